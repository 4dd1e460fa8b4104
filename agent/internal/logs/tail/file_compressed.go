package tail

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// This file reads on in logs that were rotated and packed while the agent was down.

// openPacked opens the packed files beside the log that have lines behind the mark, the oldest first. failed is how many could not be
// read. found are the files that were there unpacked.
func (fo *follower) openPacked(ctx context.Context, found []*source) (list []*source, failed int) {
	files := slices.DeleteFunc(olderFiles(fo.path), func(path string) bool {
		_, err := os.Stat(strings.TrimSuffix(path, filepath.Ext(path)))
		return !compressed(path) || err == nil // it is being packed just now
	})
	files = files[:min(len(files), maxRotated)]
	room := fo.opts.Back
	for _, path := range slices.Backward(files) {
		s, err := fo.unpackOn(ctx, path, &room)
		switch {
		case err != nil:
			failed++
			fo.log.Warn("cannot read a packed log; skipping it", "input", fo.id, "error", err)
		case s != nil && slices.ContainsFunc(found, func(o *source) bool { return string(o.head) == string(s.head) }):
			s.close()
		case s != nil:
			list = append(list, s)
		}
	}
	return list, failed
}

// unpackOn unpacks what is behind the mark into a file without a name, so that it can be read like any other log. What is before the
// mark becomes a hole. It returns nil if there is nothing behind the mark. room is how many bytes all such files may have.
func (fo *follower) unpackOn(ctx context.Context, path string, room *int64) (s *source, err error) {
	packed, _, err := openRegular(path)
	if err != nil {
		return nil, err
	}
	defer packed.Close()
	fi, err := packed.Stat()
	if err != nil {
		return nil, err
	}
	later := fi.ModTime().After(fo.since) // programs that pack a file keep its time
	text, done, err := unpack(ctx, packed, filepath.Ext(path))
	if err != nil {
		if !later {
			err = nil
		}
		return nil, err
	}
	defer done()
	head := make([]byte, headMax)
	n, err := io.ReadFull(text, head)
	if head = head[:n]; n == 0 || err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, nil
	}
	from, known := int64(0), false
	for _, p := range fo.resume {
		if p.N > 0 && p.N <= n && headHash(head[:p.N]) == p.Head {
			from, known = max(from, p.Offset), true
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
			return nil, fmt.Errorf("unpack %s: %w", path, err)
		}
		if end, err = f.Seek(from, io.SeekStart); err != nil {
			return nil, err
		}
	}
	more, err := io.CopyN(f, text, *room+1)
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("unpack %s: %w", path, err)
	}
	if *room -= more; *room < 0 {
		*room = 0
		err = fmt.Errorf("unpack %s: it has more than %d MB since the checkpoint", path, fo.opts.Back>>20)
		return nil, err
	}
	if err = f.Truncate(end + more); err != nil {
		return nil, err
	}
	if fi, err = f.Stat(); err != nil {
		return nil, err
	}
	st := fi.Sys().(*syscall.Stat_t)
	return &source{f: f, dev: uint64(st.Dev), ino: st.Ino, head: head, pos: from}, nil
}

// lostAfter counts the places of the mark that are in none of the files.
func (fo *follower) lostAfter(list []*source) (lost int) {
	for _, p := range fo.resume {
		if p.N > 0 && !slices.ContainsFunc(list, func(s *source) bool { return s.isCopy(p) }) {
			lost++
		}
	}
	return lost
}

// tellLost says that lines were missed.
func (fo *follower) tellLost(files int) {
	fo.log.Warn("cannot find the file that the checkpoint is in; lines after the checkpoint may be missed", "input", fo.id,
		"files", files, "hint", "rotate with delaycompress")
	fo.board.update(func(s *Status) { s.Lost = time.Now() })
}
