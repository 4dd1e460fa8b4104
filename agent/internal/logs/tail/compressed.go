package tail

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// This file resumes reading in logs that were rotated and compressed while the agent was down. For example, the agent
// stopped at offset 5000 of mail.log, which has since become mail.log.2.gz. The checkpoint (the saved read positions)
// identifies that file by a hash of its first bytes, called its head. The text from offset 5000 on is decompressed into
// a temporary file, which is then read like any other rotated file.

// openCompressed opens the compressed rotations of the log that have lines after the checkpoint, oldest first. It skips
// those with the same head as a file in alreadyOpen. failed is the number of files that could not be read.
func (fo *follower) openCompressed(ctx context.Context, alreadyOpen []*openFile) (opened []*openFile, failed int) {
	paths := slices.DeleteFunc(oldlogs.Predecessors(fo.path), func(path string) bool {
		_, err := os.Stat(strings.TrimSuffix(path, filepath.Ext(path)))
		isBeingCompressed := err == nil // the uncompressed file still exists
		return !oldlogs.IsCompressed(path) || isBeingCompressed
	})
	paths = paths[:min(len(paths), maxRotatedFiles)] // the newest come first

	budget := fo.opts.MaxBackfill
	for _, path := range slices.Backward(paths) {
		f, err := fo.decompressUnread(ctx, path, &budget)
		switch {
		case err != nil:
			failed++
			fo.Log.Warn("cannot read compressed log; skipping it", "input", fo.InputID, "error", err)
		case f == nil: // nothing follows the checkpoint
		case slices.ContainsFunc(alreadyOpen, func(other *openFile) bool { return bytes.Equal(other.head, f.head) }):
			f.close()
		default:
			opened = append(opened, f)
		}
	}
	return opened, failed
}

// decompressUnread decompresses the data after the checkpoint into an unlinked temporary file, so that it can be read
// like any other log. The data before the checkpoint becomes a hole in a sparse file. It returns nil if nothing follows
// the checkpoint. budget is the number of bytes that all temporary files together may still use.
func (fo *follower) decompressUnread(ctx context.Context, path string, budget *int64) (*openFile, error) {
	compressed, fi, err := OpenRegular(path)
	if err != nil {
		return nil, err
	}
	defer compressed.Close()

	// Compression tools preserve the modification time, so it shows whether lines were written after the checkpoint.
	isNewer := fi.ModTime().After(fo.unreadSince)

	// Decompress only the head at first. A damaged file matters only if it can have unread lines.
	var head []byte
	text, err := oldlogs.Decompress(ctx, compressed, path)
	if err == nil {
		head, err = io.ReadAll(io.LimitReader(text, stream.MaxHeadSize))
	}
	if err != nil && isNewer {
		return nil, fmt.Errorf("decompress %s: %w", path, err)
	}
	if err != nil || len(head) == 0 {
		return nil, nil
	}

	// Resume at the checkpoint's position in this file. Without one, a newer file is read from its start.
	f := &openFile{head: head}
	isInCheckpoint := false
	for _, p := range fo.resumePositions {
		if !p.WasEmpty() && f.matchesHead(p) {
			f.pos = max(f.pos, p.Offset)
			isInCheckpoint = true
		}
	}
	if !isInCheckpoint && !isNewer {
		return nil, nil
	}

	f.file, err = os.CreateTemp("", "mxshield-log-")
	if err != nil {
		return nil, err
	}
	if err := fo.fillTempFile(f, text, path, budget); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// fillTempFile unlinks the new temporary file of f, and writes to it the head and the data from the read position on.
// text yields the content of the compressed file at path, after the head. The size of the data is taken from budget.
func (fo *follower) fillTempFile(f *openFile, text io.Reader, path string, budget *int64) error {
	if err := os.Remove(f.file.Name()); err != nil {
		return err
	}
	if _, err := f.file.Write(f.head); err != nil {
		return err
	}

	// Leave a hole in place of the lines that have been read.
	headSize := int64(len(f.head))
	start := max(f.pos, headSize)
	if _, err := io.CopyN(io.Discard, text, start-headSize); err != nil {
		return fmt.Errorf("decompress %s: %w", path, err)
	}
	if _, err := f.file.Seek(start, io.SeekStart); err != nil {
		return err
	}

	// Copy one byte more than the budget allows, to learn whether the rest fits.
	copied, err := io.CopyN(f.file, text, *budget+1)
	if err != nil && err != io.EOF {
		return fmt.Errorf("decompress %s: %w", path, err)
	}
	*budget -= copied
	if *budget < 0 {
		*budget = 0
		return fmt.Errorf("decompress %s: more than %d MB of data after the checkpoint", path, fo.opts.MaxBackfill>>20)
	}
	if err := f.file.Truncate(start + copied); err != nil { // a hole at the end must count towards the size
		return err
	}

	// From here on, the temporary file stands for the compressed one.
	fi, err := f.file.Stat()
	if err != nil {
		return err
	}
	st := sysStat(fi)
	f.dev = uint64(st.Dev)
	f.ino = st.Ino
	return nil
}

// countLostFiles returns how many of the non-empty files in the checkpoint are missing from found.
func (fo *follower) countLostFiles(found []*openFile) (lost int) {
	for _, p := range fo.resumePositions {
		if !p.WasEmpty() && !slices.ContainsFunc(found, func(f *openFile) bool { return f.matchesHead(p) }) {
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
