package tail

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// This file turns the bytes of a log's open files into batches of lines. The work passes down these functions:
//
//	drainAll, drainFile   visit each open file, and close a rotated one that is finished
//	drain                 reads a file in chunks, and checks after each that the file was not truncated
//	addLines, addLine     split a chunk into lines, and unwrap the records of a container's log
//	appendToBatch, flush  collect the lines, and send them with a checkpoint: the read positions after these lines

// drainAll reads every open file to its end, oldest first. It closes rotated files that have been idle for Linger.
func (fo *follower) drainAll(ctx context.Context) error {
	for i := 0; i < len(fo.files); {
		removed, err := fo.drainFile(ctx, i)
		if err != nil {
			return err
		}
		if !removed {
			i++
		}
	}
	return nil
}

// drainFile reads fo.files[i] to its end. It reports whether it has removed the file from fo.files, so that another
// file may now be at that index.
func (fo *follower) drainFile(ctx context.Context, i int) (removed bool, err error) {
	f := fo.files[i]
	isRotated := i < len(fo.files)-1

	// With copytruncate, logrotate first creates an empty rotated file, and then copies the current file into it. Such
	// a copy must not be read, because its original is open too.
	if isRotated && len(f.head) == 0 {
		f.head, err = ReadHead(f.text)
		if err != nil {
			return false, fo.readError(err)
		}
		if f.isCopyOfAny(fo.files) {
			fo.removeFile(i)
			return true, nil
		}
	}

	// A rotated file stays open for Linger after its last write, because the mail server may still have it open. Check
	// for idleness before reading, so that the file is closed only after one more read has found nothing.
	idleSince := stream.Later(f.rotatedAt, f.lastGrowth)
	expired := isRotated && !f.rotatedAt.IsZero() && time.Since(idleSince) > fo.opts.Linger
	offsetBefore := f.readOffset()

	truncated, err := fo.drain(ctx, f)
	if err != nil {
		return false, err
	}
	f.drained = true
	if truncated {
		fo.handleTruncation(i)
		return true, nil
	}
	if !expired || f.readOffset() != offsetBefore {
		return false, nil
	}

	// The file is finished. If its last line has no newline, that line is dropped, because it may end in the middle of
	// an IP address. Linux extends a file page by page during a write, so logrotate's copy can end anywhere in a line.
	if d, ok := f.text.(*decompressor); ok && d.damage() != nil {
		fo.reportLostLines(d.damage())
	}
	fo.recordFinalPosition(f)
	if fo.opts.onFileClosed != nil && len(f.head) > 0 {
		fo.opts.onFileClosed(f.position())
	}
	fo.removeFile(i)
	return true, nil
}

// removeFile closes fo.files[i] and removes it from the next checkpoint.
func (fo *follower) removeFile(i int) {
	fo.files[i].close()
	fo.files = slices.Delete(fo.files, i, i+1)
	fo.dirty = true
}

// readBufferPool holds the read buffers. Even with thousands of files, only a few are read at a time.
var readBufferPool = sync.Pool{New: func() any {
	b := make([]byte, 256<<10)
	return &b
}}

// maxLingeringFiles is the number of open files at which writes no longer keep a rotated file open.
const maxLingeringFiles = 16

// drain reads f up to its current size. truncated reports whether f must be closed because its content does not
// continue what has been read from it.
func (fo *follower) drain(ctx context.Context, f *openFile) (truncated bool, err error) {
	chunk := fo.readBuf
	if chunk == nil {
		pooled := readBufferPool.Get().(*[]byte)
		defer readBufferPool.Put(pooled)
		chunk = *pooled
	}

	if d, ok := f.text.(*decompressor); ok {
		if err := d.verify(); err != nil {
			return false, err
		}
	}

	// An empty rotated file may become logrotate's copy at any moment, even after drainFile has checked that.
	mayBecomeCopy := len(f.head) == 0 && f != fo.files[len(fo.files)-1]

	// A file that has replaced another may be an edited copy of it. It is not read until the lines that they share have
	// been skipped. skipCopiedLines then clears f.predecessor, which can take several polls.
	if f.predecessor != nil {
		validity, _, err := f.validateRead(0)
		if err != nil {
			return false, fo.readError(err)
		}
		if validity != readValid {
			return true, nil
		}

		if err := fo.skipCopiedLines(f); err != nil {
			return false, fo.readError(err)
		}
		if f.predecessor != nil {
			return false, nil // more old lines may follow
		}
	}

	limit := int64(-1) // set to the size at the first read, so that a fast writer cannot keep the loop going
	writtenAfter := f.unreadSince
	started := time.Now()
	for {
		fo.runTestHook()
		n, err := f.text.ReadAt(chunk, f.readOffset())
		if err != nil && err != io.EOF {
			return false, fo.readError(err)
		}

		// Check that the bytes continue what has been read before.
		validity, size, err := f.validateRead(n)
		if err != nil {
			return false, fo.readError(err)
		}
		isCopy := mayBecomeCopy && f.isCopyOfAny(fo.files)
		if validity == readReplaced || isCopy {
			return true, nil
		}

		if limit < 0 {
			limit = size
		}

		// A write to a rotated file keeps it open for longer.
		isLateWrite := n > 0 && f.drained && !f.rotatedAt.IsZero()
		if isLateWrite && len(fo.files) < maxLingeringFiles {
			f.lastGrowth = time.Now()
		}
		fo.zoneDetector.RecordArrival(writtenAfter, time.Now(), chunk[:n])
		if err := fo.addLines(ctx, f, chunk[:n]); err != nil {
			return false, err
		}

		if validity == readThenTruncated {
			return true, nil
		}
		if n == 0 || f.readOffset() >= limit {
			f.unreadSince = started // any unread data was written after this call started
			return false, nil
		}
	}
}

// readError adds the log's path to err.
func (fo *follower) readError(err error) error { return fmt.Errorf("read %s: %w", fo.path, err) }

// addLines adds the lines in chunk to the batch. chunk must directly follow the data that was last read from f.
func (fo *follower) addLines(ctx context.Context, f *openFile, chunk []byte) error {
	for len(chunk) > 0 {
		posBefore := f.pos
		chunk = f.skipNULs(chunk)
		if f.pos != posBefore {
			fo.dirty = true
		}

		line, rest, size, ok := f.nextLine(chunk)
		if !ok {
			return nil
		}
		if err := fo.addLine(ctx, f, line, size); err != nil {
			return err
		}
		if size == int64(len(line))+1 { // the line was not truncated
			f.fingerprint.add(line, f.readOffset())
		}
		chunk = rest
	}
	return nil
}

// maxPendingBytes is how many bytes the checkpoint may lag while a container line is incomplete. It limits how much is
// reread after a crash.
const maxPendingBytes = 1 << 20

// addLine decodes a line, adds it to the batch, and advances f past it. size is the line's length in the file.
func (fo *follower) addLine(ctx context.Context, f *openFile, line []byte, size int64) error {
	line = bytes.TrimSuffix(line, []byte("\r"))
	format := f.recordFormat(fo.opts.ParseTimestamp)
	if format == record.Plain {
		zone := fo.zoneDetector.ZoneForLine(line)
		if fo.isTooOld(line, zone) {
			f.advance(size)
			fo.dirty = true
			return nil
		}
		fo.skipBefore = time.Time{} // the first line that is not too old ends the skipping
		return fo.appendToBatch(ctx, f, line, size, zone)
	}

	// This is a container's record. It yields no line if it is invalid, or holds only a fragment of a line.
	decoded, err := fo.decoder.Decode(format, line)
	if err != nil {
		fo.CountSkipped(err)
		f.advancePending(size)
		if !fo.decoder.HasPending() || f.pendingBytes > maxPendingBytes {
			f.advance(0) // no further bytes, but pos moves past the pending ones
			fo.dirty = true
		}
		return nil
	}

	// If the container's other output stream has an incomplete line, the checkpoint stays before it. The line added
	// here may then be read twice after a crash.
	return fo.appendToBatch(ctx, f, decoded.Text, size, decoded.RefTime.Location())
}

// isTooOld reports whether a line should be skipped because it is older than FileOptions.SkipBefore. Lines that were
// just written are never skipped.
func (fo *follower) isTooOld(line []byte, zone *time.Location) bool {
	if fo.skipBefore.IsZero() || fo.opts.ParseTimestamp == nil || fo.zoneDetector.IsLive() {
		return false
	}
	at, ok := fo.opts.ParseTimestamp(line, time.Now().In(zone))
	return !ok || at.Before(fo.skipBefore.Truncate(time.Second))
}

// appendToBatch appends a line to the batch and advances f past it. It flushes the batch first if that is full or has a
// different time zone.
func (fo *follower) appendToBatch(
	ctx context.Context, f *openFile, line []byte, size int64, zone *time.Location,
) error {
	if !fo.Accepts(line, zone) {
		if err := fo.flush(ctx, stream.NotAtEnd); err != nil {
			return err
		}
	}
	if err := fo.limitBatchSpan(ctx, line, zone); err != nil {
		return err
	}

	fo.Add(line, zone)
	fo.dirty = true
	if fo.decoder.HasPending() {
		f.advancePending(size)
		return nil
	}
	if truncated := f.advance(size); truncated {
		fo.TruncatedLines++
	}
	return nil
}

// limitBatchSpan flushes the batch if the file is synchronized with others and line is more than maxSyncSkew after the
// batch's first line. It also records the timestamp of a line that starts a batch.
func (fo *follower) limitBatchSpan(ctx context.Context, line []byte, zone *time.Location) error {
	if fo.synchronizer == nil {
		return nil
	}
	t, ok := fo.synchronizer.lineTime(line, zone)
	if !ok {
		return nil
	}

	if fo.PendingLines() > 0 && t.Sub(fo.batchStart) > maxSyncSkew {
		if err := fo.flush(ctx, stream.NotAtEnd); err != nil {
			return err
		}
	}
	if fo.PendingLines() == 0 {
		fo.batchStart = t
	}
	return nil
}

// flush sends the pending lines with a checkpoint that covers them. atEnd indicates that the end of the log was
// reached. It fails only if ctx is done.
func (fo *follower) flush(ctx context.Context, atEnd bool) error {
	checkpoint, lag := fo.prepareCheckpoint()
	batchBytes := int64(fo.PendingBytes())
	batch := fo.TakeBatch(atEnd)
	batch.IsBacklog = !fo.hasReadBacklog
	batch.EndsWrite = len(batch.Lines) > 0 && lag == 0 && !slices.ContainsFunc(fo.files, (*openFile).mayEndWithinWrite)

	hasChanges := fo.HasNews(&batch) || fo.dirty
	if hasChanges && !fo.hasNoFile() {
		fo.updateStatus(lag+batchBytes, atEnd) // update Status first, because the send may block
		if fo.synchronizer != nil {
			if err := fo.synchronizer.wait(ctx, fo.InputID, fo.batchStart); err != nil {
				return err
			}
		}
		if err := fo.Deliver(ctx, batch, checkpoint); err != nil {
			return err
		}
		fo.dirty = false
	}

	if atEnd {
		fo.leaveSynchronizer()
	}
	fo.updateStatus(lag, atEnd)
	return nil
}

// minPageSize divides the size of a memory page on all platforms.
const minPageSize = 4096

// mayEndWithinWrite reports whether the end of a file may be within the text of one write by its program. Linux extends
// a file page by page during a write, and a container's runtime stores each line by itself.
func (f *openFile) mayEndWithinWrite() bool {
	isPlain := f.format != nil && *f.format == record.Plain
	return f.size > 0 && (f.size%minPageSize == 0 || !isPlain)
}

// prepareCheckpoint updates the size and the fingerprint of each open file. It returns the current read positions, and
// the number of bytes that follow them.
func (fo *follower) prepareCheckpoint() (checkpoint stream.Checkpoint, lag int64) {
	checkpoint = stream.Checkpoint{Time: fo.lastRotationCheck.UnixMicro(), Zones: fo.zoneDetector.Save()}
	if len(fo.files) == 0 {
		checkpoint.Time = fo.unreadSince.UnixMicro()
	}

	for _, f := range fo.files {
		f.fingerprint.updateTimes(f.head, fo.opts.ParseTimestamp)
		isDeleted := false
		if fi, err := f.file.Stat(); err == nil {
			f.size = f.textSize(fi)
			lag += max(0, f.size-f.pos)
			isDeleted = sysStat(fi).Nlink == 0
		}
		// A deleted file that was replaced by a copy is left out, because a restart would report it as lost.
		if isDeleted && f.replaced {
			continue
		}
		checkpoint.Files = append(checkpoint.Files, f.position())
	}
	return checkpoint, lag
}

// hasNoFile reports whether no file is open and there is not even an empty file at the path.
func (fo *follower) hasNoFile() bool {
	return len(fo.files) == 0 && (fo.unreadSince.IsZero() || fo.fileMissing)
}

// updateStatus updates Status. lag is the number of bytes remaining.
func (fo *follower) updateStatus(lag int64, atEnd bool) {
	fo.ReportProgress(func(s *stream.Status) {
		s.Lag = lag
		s.TimeZoneNote = fo.zoneDetector.Describe(time.Now())
		s.CRLineEnds = slices.ContainsFunc(fo.files, (*openFile).hasCRLineEnds)
		s.Compressed = slices.ContainsFunc(fo.files, (*openFile).hasCompressedData)
		if fo.hasNoFile() {
			return
		}

		s.Missing = false
		s.HiddenByProtectHome = false
		s.State = stream.Reading
		s.Detail = ""
		if atEnd {
			s.State = stream.Following
			if n := len(fo.files) - 1; n > 0 {
				s.Detail = "finishing " + hint.Count(n, "rotated file", "rotated files")
			}
		}
	})

	fo.file.mu.Lock()
	defer fo.file.mu.Unlock()
	if n := len(fo.files); n > 0 {
		current := fo.files[n-1]
		fo.file.ino = current.ino
		fo.file.size = current.size
	}
}
