package tail

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// This file resumes reading in logs that were rotated and compressed while the agent was down.

// openCompressed opens the compressed rotations of the log that have lines after the checkpoint, oldest first. found
// lists the uncompressed files that are already open. failed is the number of files that could not be read.
func (fo *follower) openCompressed(ctx context.Context, found []*openFile) (list []*openFile, failed int) {
	files := slices.DeleteFunc(oldlogs.Predecessors(fo.path), func(path string) bool {
		_, err := os.Stat(strings.TrimSuffix(path, filepath.Ext(path)))
		return !oldlogs.IsCompressed(path) || err == nil // if the uncompressed file exists, compression is in progress
	})
	files = files[:min(len(files), maxRotatedFiles)]
	budget := fo.opts.MaxBackfill
	for _, path := range slices.Backward(files) {
		s, err := fo.decompressUnread(ctx, path, &budget)
		switch {
		case err != nil:
			failed++
			fo.Log.Warn("cannot read compressed log; skipping it", "input", fo.InputID, "error", err)
		case s != nil && slices.ContainsFunc(found, func(o *openFile) bool { return string(o.head) == string(s.head) }):
			s.close()
		case s != nil:
			list = append(list, s)
		}
	}
	return list, failed
}

// decompressUnread decompresses the data after the checkpoint into an unlinked temporary file, so that it can be read
// like any other log. The data before the checkpoint becomes a hole in a sparse file. It returns nil if nothing follows
// the checkpoint. budget is the number of bytes that all temporary files together may still use.
func (fo *follower) decompressUnread(ctx context.Context, path string, budget *int64) (s *openFile, err error) {
	compressedFile, _, err := OpenRegular(path)
	if err != nil {
		return nil, err
	}
	defer compressedFile.Close()
	fi, err := compressedFile.Stat()
	if err != nil {
		return nil, err
	}
	later := fi.ModTime().After(fo.unreadSince) // compression tools preserve the modification time
	var head []byte
	text, err := oldlogs.Decompress(ctx, compressedFile, path)
	if err == nil {
		head, err = io.ReadAll(io.LimitReader(text, stream.MaxHeadSize))
	}
	if err != nil && later {
		return nil, fmt.Errorf("decompress %s: %w", path, err)
	}
	n := len(head)
	if err != nil || n == 0 {
		return nil, nil
	}
	from := int64(0)
	known := false
	for _, p := range fo.resumePositions {
		if p.N > 0 && p.N <= n && stream.HeadHash(head[:p.N]) == p.Head {
			from = max(from, p.Offset)
			known = true
		}
	}
	if !known && !later {
		return nil, nil
	}
	f, err := os.CreateTemp("", "mxshield-log-")
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			f.Close()
		}
	}()
	if err = os.Remove(f.Name()); err != nil {
		return nil, err
	}
	if _, err = f.Write(head); err != nil {
		return nil, err
	}
	end := int64(n)
	if from > end {
		if _, err = io.CopyN(io.Discard, text, from-end); err != nil {
			return nil, fmt.Errorf("decompress %s: %w", path, err)
		}
		if end, err = f.Seek(from, io.SeekStart); err != nil {
			return nil, err
		}
	}
	more, err := io.CopyN(f, text, *budget+1)
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("decompress %s: %w", path, err)
	}
	*budget -= more
	if *budget < 0 {
		*budget = 0
		err = fmt.Errorf("decompress %s: more than %d MB of data after the checkpoint", path, fo.opts.MaxBackfill>>20)
		return nil, err
	}
	if err = f.Truncate(end + more); err != nil {
		return nil, err
	}
	if fi, err = f.Stat(); err != nil {
		return nil, err
	}
	st := fi.Sys().(*syscall.Stat_t)
	return &openFile{file: f, dev: uint64(st.Dev), ino: st.Ino, head: head, pos: from}, nil
}

// countLostFiles returns how many of the files named in the checkpoint are missing from list.
func (fo *follower) countLostFiles(list []*openFile) (lost int) {
	for _, p := range fo.resumePositions {
		if p.N > 0 && !slices.ContainsFunc(list, func(s *openFile) bool { return s.matchesHead(p) }) {
			lost++
		}
	}
	return lost
}

// reportLostLines warns that lines may have been missed and records that in Status.
func (fo *follower) reportLostLines(files int) {
	fo.Log.Warn("checkpointed log file not found; lines may have been missed", "input", fo.InputID,
		"files", files, "hint", "add delaycompress to the logrotate config")
	fo.Status.Update(func(s *stream.Status) { s.LossDetectedAt = time.Now() })
}
