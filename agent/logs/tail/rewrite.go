package tail

import (
	"bufio"
	"io"
	"math"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// This file handles a log that is replaced by an edited copy of itself, as sed -i, an editor, or cp and mv leave it.
// The copy may be a new file or the same one, and any of its lines may have been removed or changed.
//
// Each file that takes the place of another is compared with the fingerprint of that predecessor: hashes of the first
// line and of the last eight lines read (the recent lines), and their timestamps. If it is a copy, reading continues
// after the lines that have already been read. Otherwise the log was rotated or emptied, and the file is read from its
// start. For example, after the lines A, B and C have been read:
//
//	A C D    is a copy without B; reading continues at D
//	D E      is a new log; reading starts at D

// A predecessor is a file whose place at the log's path has been taken by other content.
type predecessor struct {
	file     *openFile       // may be closed; for a file in a checkpoint, only the fingerprint is set
	position stream.Position // identifies the file by its inode and its first bytes
	// skipUntil is set once the successor is known to be a copy. The copy may still be incomplete, so old lines are
	// skipped until the first new line appears, but no longer than until this time.
	skipUntil time.Time
}

// asPredecessor returns f as the predecessor of another file, or nil if no line has been read from f.
func (f *openFile) asPredecessor() *predecessor {
	if f.fingerprint.isEmpty() {
		return nil
	}
	return &predecessor{file: f, position: f.position()}
}

// savedPredecessor returns the file of a saved read position as a predecessor, or nil if p has no fingerprint.
func savedPredecessor(p stream.Position, savedAt time.Time) *predecessor {
	saved := fingerprint{fingerprintData: *decodeFingerprint(p.Fingerprint), readAt: savedAt}
	if saved.isEmpty() {
		return nil
	}
	return &predecessor{file: &openFile{fingerprint: saved}, position: p}
}

// skipCopiedLines moves f past the lines that it has in common with its predecessor. The copy may still be incomplete,
// so each poll calls it again, until it clears f.predecessor to show that f is ready to be read.
func (fo *follower) skipCopiedLines(f *openFile) error {
	original := f.predecessor
	isFirstCall := original.skipUntil.IsZero()
	if isFirstCall {
		if !fo.isCopy(f, original) {
			f.predecessor = nil
			return nil
		}
		fo.Log.Info("log file replaced by a copy; skipping the lines that were already read", "input", fo.InputID)
		original.file.replaced = true
	}

	posBefore := f.pos
	done, err := fo.seekPastOldLines(f, &original.file.fingerprint, isFirstCall)
	if err != nil {
		return err
	}
	if f.pos > posBefore || isFirstCall {
		f.loadFingerprint(fo.opts.ParseTimestamp)
		fo.dirty = true
	}

	// Only bulk writes extend the time. Otherwise, a clock that was set back would hide new lines for a long time.
	if isFirstCall || f.pos-posBefore > stream.MaxLine {
		original.skipUntil = time.Now().Add(fo.opts.Linger)
	}
	if done || time.Now().After(original.skipUntil) {
		f.predecessor = nil
	}
	return nil
}

// isCopy reports whether f is a copy of p, and not the log's continuation.
func (fo *follower) isCopy(f *openFile, p *predecessor) bool {
	old := &p.file.fingerprint
	old.updateTimes(p.file.head, fo.opts.ParseTimestamp)

	// A file that starts after the last old line is a continuation, unless it has the same first line.
	firstLine, startTime := describeFirstLine(f.head, fo.opts.ParseTimestamp)
	hasTimes := startTime != 0 && old.LastTime != 0
	sameFirstLine := firstLine != 0 && firstLine == old.First
	if hasTimes && startTime > old.LastTime && !sameFirstLine {
		return false
	}

	// hasRecentLine may read the whole file, so it is called last.
	hasRecentLine := func() bool {
		end, _, _ := fo.findRecentLine(f, old, 0) // the next read reports an error
		return end > 0
	}

	// If p has become a rotated file, f is most likely the new log.
	if fo.wasRotated(p, f) {
		// A server can log the same line twice within a second, so only an older line is proof of a copy.
		return hasTimes && startTime < old.LastTime && (sameFirstLine || hasRecentLine())
	}

	// p is gone. If all its lines were changed, only their timestamps show that they are old. New lines can also be
	// slightly out of order, but only if they were written at about the time at which the last old line was read.
	startsInOldPeriod := hasTimes && startTime >= old.FirstTime
	isJustRead := f.changedAt().Sub(old.readAt) < time.Second
	mayBeNew := isJustRead && startTime > old.LastTime-record.MaxLogDelay.Microseconds()
	return (startsInOldPeriod && !mayBeNew) || sameFirstLine || hasRecentLine()
}

// wasRotated reports whether p still exists under the name of a rotated log, in a file other than f. A file that cannot
// be decompressed is assumed to be p if it was created after the last line of p was read.
func (fo *follower) wasRotated(p *predecessor, f *openFile) bool {
	all, matches := fo.locate(p.position, time.Time{})
	isOther := func(r rotatedFile) bool { return r.fileID != f.fileID }
	mayBeP := func(r rotatedFile) bool {
		isRecent := r.ctime.After(p.file.fingerprint.readAt.Add(-fo.opts.Linger))
		return r.isCompressed() && isRecent && fo.isEmpty(r)
	}
	return slices.ContainsFunc(matches, isOther) || slices.ContainsFunc(all, mayBeP)
}

// seekPastOldLines moves f past the last line that old identifies, and then past the lines that are not newer than
// the last line of old, which are changed versions of old lines. done is false if more old lines may follow.
//
// A line with the same timestamp as the last old line may be either. It counts as old only in the first call, because
// a line that arrives later is more likely to be new.
func (fo *follower) seekPastOldLines(f *openFile, old *fingerprint, isFirstCall bool) (done bool, err error) {
	recentEnd, linesLeft, err := fo.findRecentLine(f, old, f.pos)
	if err != nil {
		return false, err
	}
	f.pos = max(f.pos, recentEnd)
	if linesLeft == 0 {
		return true, nil
	}

	// The newest old lines were not found, so they were changed or removed. Skip at most linesLeft further lines.
	isOld := func(line []byte, lineEnd int64) bool {
		if old.LastTime == 0 { // without timestamps or a known line, the offset is the best estimate
			return isFirstCall && recentEnd == 0 && lineEnd <= old.End
		}
		t := lineTime(line, fo.opts.ParseTimestamp)
		if isFirstCall {
			return t <= old.LastTime
		}
		return t < old.LastTime
	}

	err = scanLines(f.text, f.pos, func(line []byte, lineEnd int64) bool {
		done = linesLeft == 0 || !isOld(line, lineEnd)
		if done {
			return false
		}
		f.pos = lineEnd
		linesLeft--
		return true
	})
	return done, err
}

// findRecentLine searches f, starting at the given offset, for the last line that is one of the recent lines of old.
// It returns the offset after that line, and how many lines followed it in old. If there is no such line, these are 0
// and math.MaxInt, because any number of old lines may then follow.
func (fo *follower) findRecentLine(f *openFile, old *fingerprint, from int64) (end int64, linesAfter int, err error) {
	linesAfter = math.MaxInt
	err = scanLines(f.text, from, func(line []byte, lineEnd int64) bool {
		n, ok := old.linesAfter(line)
		// In a log with timestamps, a line without one continues another line and may occur again at any time.
		if ok && (old.LastTime == 0 || lineTime(line, fo.opts.ParseTimestamp) != 0) {
			end = lineEnd
			linesAfter = n
		}
		return true
	})
	return end, linesAfter, err
}

// scanLines calls yield with each complete line from the given offset on, and with the offset after its newline, until
// yield returns false. An overlong line is passed as an empty one.
func scanLines(file io.ReaderAt, offset int64, yield func(line []byte, end int64) bool) error {
	r := bufio.NewReaderSize(io.NewSectionReader(file, offset, math.MaxInt64-offset), stream.MaxLine+1)
	isOverlong := false
	for {
		line, err := r.ReadSlice('\n')
		offset += int64(len(line))
		switch {
		case err == bufio.ErrBufferFull:
			isOverlong = true
			continue
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case isOverlong:
			line = line[len(line)-1:] // keep only the newline
			isOverlong = false
		}

		if !yield(line[:len(line)-1], offset) {
			return nil
		}
	}
}
