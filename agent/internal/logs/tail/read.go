package tail

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// drainAll reads every open file to its end, oldest first. It closes rotated files that have been idle for Linger.
func (fo *follower) drainAll(ctx context.Context) error {
	for i := 0; i < len(fo.files); i++ {
		s := fo.files[i]
		if len(s.head) == 0 && i < len(fo.files)-1 { // the file was empty when opened; it may be logrotate's copy
			var err error
			if s.head, err = ReadHead(s.file); err != nil {
				return fmt.Errorf("read %s: %w", fo.path, err)
			}
			if fo.isCopyOfOpenFile(s, nil) {
				s.close()
				fo.files = append(fo.files[:i], fo.files[i+1:]...)
				fo.dirty = true
				i--
				continue
			}
		}
		// Check for idleness before reading, so that a rotated file is closed only after one more read has found
		// nothing.
		expired := i < len(fo.files)-1 && !s.rotatedAt.IsZero() && time.Since(stream.Later(s.rotatedAt, s.lastGrowth)) > fo.opts.Linger
		from := s.readOffset()
		cut, err := fo.drain(ctx, s)
		if err != nil {
			return err
		}
		if cut {
			more, err := fo.handleTruncation(i)
			if err != nil {
				return err
			}
			if more {
				i--
			}
			continue
		}
		if !expired || s.readOffset() != from {
			continue
		}
		if len(s.partialLine) > 0 { // the last line has no newline and will never get one
			size := int64(len(s.partialLine)) + s.skippedBytes
			if err := fo.addLine(ctx, s, s.partialLine, size); err != nil {
				return err
			}
		}
		fo.recordFinalPosition(s)
		if fo.opts.onFileClosed != nil && len(s.head) > 0 {
			fo.opts.onFileClosed(s.position())
		}
		s.close()
		fo.files = append(fo.files[:i], fo.files[i+1:]...)
		fo.dirty = true
		i--
	}
	return nil
}

// readBufferPool holds the read buffers. Even with thousands of files, only a few are read at a time.
var readBufferPool = sync.Pool{New: func() any {
	b := make([]byte, 256<<10)
	return &b
}}

// drain reads s up to its current size. truncated reports whether s must be reread from its start.
func (fo *follower) drain(ctx context.Context, s *openFile) (truncated bool, err error) {
	defer func() {
		if err == nil {
			s.drained = true
		}
	}()
	chunk := fo.readBuf
	if chunk == nil {
		lent := readBufferPool.Get().(*[]byte)
		defer readBufferPool.Put(lent)
		chunk = *lent
	}
	if s.predecessor != nil {
		state, _, err := s.validateRead(0)
		if err == nil && state == readValid {
			err = fo.skipCopiedLines(s)
		}
		if err != nil {
			return false, fmt.Errorf("read %s: %w", fo.path, err)
		}
		if s.predecessor != nil {
			return state != readValid, nil
		}
	}
	limit := int64(-1)
	since := s.unreadSince
	started := time.Now()
	for {
		fo.runTestHook()
		n, err := s.file.ReadAt(chunk, s.readOffset())
		if err != nil && err != io.EOF {
			return false, fmt.Errorf("read %s: %w", fo.path, err)
		}
		state, size, err := s.validateRead(n)
		if err != nil {
			return false, fmt.Errorf("read %s: %w", fo.path, err)
		}
		if state == readReplaced {
			return true, nil
		}
		if limit < 0 {
			limit = size
		}
		if n > 0 && s.drained && !s.rotatedAt.IsZero() && len(fo.files) < 16 {
			s.lastGrowth = time.Now()
		}
		fo.zoneDetector.RecordArrival(since, time.Now(), chunk[:n])
		if err := fo.addLines(ctx, s, chunk[:n]); err != nil {
			return false, err
		}
		if state == readThenTruncated {
			return true, nil
		}
		if n == 0 || s.readOffset() >= limit {
			s.unreadSince = started // any unread data was written after this call started
			return false, nil
		}
	}
}

// addLines adds the lines in b to the batch. b must directly follow the data that was previously read from s.
func (fo *follower) addLines(ctx context.Context, s *openFile, b []byte) error {
	for len(b) > 0 {
		before := s.pos
		b = s.skipNULs(b)
		if s.pos != before {
			fo.dirty = true
			if len(b) == 0 {
				return nil
			}
		}
		line, rest, size, ok := s.nextLine(b)
		if !ok {
			return nil
		}
		if err := fo.addLine(ctx, s, line, size); err != nil {
			return err
		}
		if size == int64(len(line))+1 { // the line was not truncated
			s.fingerprint.add(line, s.readOffset())
		}
		b = rest
	}
	return nil
}

// maxPendingBytes is how many bytes the checkpoint may lag while a container line is incomplete. It limits how much is
// reread after a crash.
const maxPendingBytes = 1 << 20

// addLine decodes a line, adds it to the batch, and advances s past it.
func (fo *follower) addLine(ctx context.Context, s *openFile, line []byte, size int64) error {
	line = bytes.TrimSuffix(line, []byte("\r"))
	format := s.recordFormat()
	if format == record.Plain {
		zone := fo.zoneDetector.ZoneForLine(line)
		if !fo.skipBefore.IsZero() && fo.isTooOld(line, zone) {
			s.advance(size)
			fo.dirty = true
			return nil
		}
		return fo.appendToBatch(ctx, s, line, size, zone)
	}

	decoded, err := fo.decoder.Decode(format, line)
	if err != nil {
		fo.CountSkipped(err)
		s.advancePending(size)
		if !fo.decoder.HasPending() || s.pendingBytes > maxPendingBytes {
			s.advance(0)
			fo.dirty = true
		}
		return nil
	}

	// If the container's other output stream has an incomplete line, the checkpoint stays before it. The line added
	// here may then be read twice after a crash.
	return fo.appendToBatch(ctx, s, decoded.Text, size, decoded.RefTime.Location())
}

// isTooOld reports whether a line should be skipped because it is older than FileOptions.SkipBefore. Lines that were
// just written are never skipped.
func (fo *follower) isTooOld(line []byte, zone *time.Location) bool {
	if fo.opts.ParseTimestamp != nil && !fo.zoneDetector.IsLive() {
		if at, ok := fo.opts.ParseTimestamp(line, time.Now().In(zone)); !ok || at.Before(fo.skipBefore.Truncate(time.Second)) {
			return true
		}
	}
	fo.skipBefore = time.Time{}
	return false
}

// appendToBatch appends a line to the batch. It flushes the batch first if that is full or has a different time zone.
func (fo *follower) appendToBatch(ctx context.Context, s *openFile, line []byte, size int64, zone *time.Location) error {
	if !fo.Accepts(line, zone) {
		if err := fo.flush(ctx, false); err != nil {
			return err
		}
	}
	if fo.synchronizer != nil {
		if t, ok := fo.synchronizer.lineTime(line, zone); ok {
			if fo.PendingLines() > 0 && t.Sub(fo.batchStart) > maxSyncSkew {
				if err := fo.flush(ctx, false); err != nil {
					return err
				}
			}
			if fo.PendingLines() == 0 {
				fo.batchStart = t
			}
		}
	}
	fo.Add(line, zone)
	fo.dirty = true
	if fo.decoder.HasPending() {
		s.advancePending(size)
	} else if s.advance(size) {
		fo.TruncatedLines++
	}
	return nil
}

// flush sends the pending lines with a checkpoint that covers them. end indicates that the end of the input was
// reached.
func (fo *follower) flush(ctx context.Context, end bool) error {
	m := stream.Checkpoint{Time: fo.lastRotationCheck.UnixMicro(), Zones: fo.zoneDetector.Save()}
	if len(fo.files) == 0 {
		m.Time = fo.unreadSince.UnixMicro()
	}
	lag := int64(0)
	for _, s := range fo.files {
		s.fingerprint.updateTimes(s.head, fo.opts.ParseTimestamp)
		isDeleted := false
		if fi, err := s.file.Stat(); err == nil {
			lag += max(0, fi.Size()-s.pos)
			s.size = fi.Size()
			isDeleted = fi.Sys().(*syscall.Stat_t).Nlink == 0
		}
		if !s.replaced || !isDeleted { // a restart would report a file that was replaced by a copy as lost
			m.Files = append(m.Files, s.position())
		}
	}
	size := int64(fo.PendingBytes())
	b := fo.TakeBatch(end)
	if fo.hasNoFile() || !fo.HasNews(&b) && !fo.dirty {
		if end {
			fo.leaveSynchronizer()
		}
		fo.updateStatus(lag, end)
		return nil
	}
	fo.updateStatus(lag+size, end) // update Status first, because the send may block
	if fo.synchronizer != nil {
		if err := fo.synchronizer.wait(ctx, fo.InputID, fo.batchStart); err != nil {
			return err
		}
	}
	if err := fo.Deliver(ctx, b, m); err != nil {
		return err
	}
	fo.dirty = false
	if end {
		fo.leaveSynchronizer()
	}
	fo.updateStatus(lag, end)
	return nil
}

// hasNoFile reports whether no file is open and there is not even an empty file at the path.
func (fo *follower) hasNoFile() bool {
	return len(fo.files) == 0 && (fo.unreadSince.IsZero() || fo.fileMissing)
}

// updateStatus updates Status. lag is the number of bytes remaining.
func (fo *follower) updateStatus(lag int64, end bool) {
	fo.ReportProgress(func(s *stream.Status) {
		s.Lag, s.TimeZoneNote = lag, fo.zoneDetector.Describe(time.Now())
		s.CRLineEnds = slices.ContainsFunc(fo.files, (*openFile).hasCRLineEnds)
		if !fo.hasNoFile() {
			s.Missing = false
			s.HiddenByProtectHome = false
		}
		switch {
		case fo.hasNoFile():
		case end:
			s.State = stream.Following
			s.Detail = ""
			if n := len(fo.files) - 1; n > 0 {
				s.Detail = "finishing " + hint.Count(n, "rotated file", "rotated files")
			}
		default:
			s.State = stream.Reading
			s.Detail = ""
		}
	})
	fo.file.mu.Lock()
	defer fo.file.mu.Unlock()
	if n := len(fo.files); n > 0 {
		fo.file.ino, fo.file.size = fo.files[n-1].ino, fo.files[n-1].size
	}
}
