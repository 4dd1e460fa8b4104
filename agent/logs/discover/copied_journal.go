package discover

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// A copiedJournal is a journal whose lines syslog also writes to files. New lines are read from the journal, and past
// ones from the files, which usually go back further and are faster to search.
//
// At the first start, and whenever the files were the last input, it reads them to their end, and continues after the
// same line in the journal. FileCheckpoints is the way back.
type copiedJournal struct {
	*journal.Input
	files       []string
	activeUnits []string
	uncopied    []*journal.Input // for the past lines of the servers that the files lack
	fileOpts    tail.FileOptions
	checkpoints map[string][]byte // by input ID
}

func newCopiedJournal(l Log, file tail.FileOptions, checkpoints map[string][]byte, o journal.Options) *copiedJournal {
	c := &copiedJournal{files: l.Copies, activeUnits: l.ActiveUnits, fileOpts: file, checkpoints: checkpoints}
	if len(l.uncopiedUnits) > 0 {
		c.uncopied = []*journal.Input{journal.New(l.uncopiedUnits, o)}
	}

	o.MailFacility = true
	c.Input = journal.New(slices.Concat(l.Units, l.ActiveUnits), o)
	return c
}

// Logs returns the files and journals that hold the past lines.
func (c *copiedJournal) Logs() ([]string, []*journal.Input) { return c.files, c.uncopied }

func fileID(path string) string { return Log{File: path}.Name() }

// Run implements stream.Input.
func (c *copiedJournal) Run(ctx context.Context, checkpointData []byte, out chan<- stream.Batch) error {
	saved, err := stream.DecodeCheckpoint(checkpointData)
	wasReadLater := func(path string) bool {
		file, _ := stream.DecodeCheckpoint(c.checkpoints[fileID(path)])
		return file.Time > saved.Time
	}

	if err != nil || slices.ContainsFunc(c.files, wasReadLater) {
		checkpointData = c.checkpointAfter(ctx, c.readFiles(ctx, out)).Encode()
		start := stream.Batch{Input: c.ID(), Checkpoint: checkpointData, ReadTime: time.Now()}
		if ctx.Err() != nil || !stream.Send(ctx, out, start) {
			return nil
		}
	}

	// After a crash, a file must resume at the journal's time, and not where it was last read.
	for _, path := range c.files {
		if !stream.SendDeletion(ctx, out, fileID(path), "") {
			return nil
		}
	}
	return c.Input.Run(ctx, checkpointData, out)
}

// readFiles sends the unread lines of the files to out. It returns the last lines of the file that ends latest.
func (c *copiedJournal) readFiles(ctx context.Context, out chan<- stream.Batch) (last []line) {
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	batches := make(chan stream.Batch)
	behind := map[string]stream.Input{}
	for _, path := range c.files {
		file := tail.NewFile(path, c.fileOpts)
		behind[file.ID()] = file
		checkpoint := c.checkpoints[file.ID()]
		readers.Go(func() { _ = file.Run(ctx, checkpoint, batches) }) // a failure shows in its status
	}

	for len(behind) > 0 && ctx.Err() == nil {
		select {
		case b := <-batches:
			stream.Send(ctx, out, b)
			c.checkpoints[b.Input] = b.Checkpoint
			if b.CaughtUp {
				delete(behind, b.Input)
			}
		case <-time.After(time.Second):
			maps.DeleteFunc(behind, func(_ string, file stream.Input) bool {
				status := file.Status()
				return status.Missing || status.State == stream.Failed
			})
		}
	}

	for _, path := range c.files {
		end := int64(math.MaxInt64)
		if checkpoint, _ := stream.DecodeCheckpoint(c.checkpoints[fileID(path)]); len(checkpoint.Files) > 0 {
			end = checkpoint.Files[len(checkpoint.Files)-1].Offset
		}
		if lines := sampleLogBefore(path, end).lines(); endTime(lines).After(endTime(last)) {
			last = lines
		}
	}
	return last
}

// endTime returns the time of the last line, or the zero time.
func endTime(lines []line) time.Time {
	if len(lines) == 0 {
		return time.Time{}
	}
	return lines[len(lines)-1].time
}

// maxSearchedRecords limits the search for a line in the journal. Beyond it, the line's time decides.
const maxSearchedRecords = 50_000

// checkpointAfter returns the position in the journal that follows the lines of a file.
func (c *copiedJournal) checkpointAfter(ctx context.Context, read []line) stream.Checkpoint {
	if len(read) == 0 {
		return stream.Checkpoint{Time: time.Now().UnixMicro()}
	}

	recent, _ := journalLines(ctx, c.Input, endTime(read).Add(-maxSyslogDelay), maxSearchedRecords)
	if end, ok := findEnd(read, recent); ok {
		return stream.Checkpoint{Time: end.time.UnixMicro(), Cursor: end.cursor}
	}
	return stream.Checkpoint{Time: endTime(read).UnixMicro()}
}

// FileCheckpoints converts the last checkpoint of a journal to those of the files to which syslog copies it, by input
// ID. They let a config that names the files continue with the next line. It returns none for any other input.
func FileCheckpoints(ctx context.Context, in stream.Input, checkpointData []byte) map[string][]byte {
	c, ok := in.(*copiedJournal)
	checkpoint, err := stream.DecodeCheckpoint(checkpointData)
	if !ok || err != nil {
		return nil
	}

	at := checkpoint.Timestamp()
	read := c.linesUpTo(ctx, at)
	c.awaitCopies(ctx, at)

	checkpoints := map[string][]byte{}
	for _, path := range c.files {
		if position, ok := positionAfter(path, read, at); ok {
			file := stream.Checkpoint{Time: checkpoint.Time, Files: []stream.Position{position}}
			checkpoints[fileID(path)] = file.Encode()
		}
	}
	return checkpoints
}

// linesUpTo returns the journal's last lines up to a time. It retries, because systemd stops a service by signaling all
// of its processes, which can include a journalctl that has just started.
func (c *copiedJournal) linesUpTo(ctx context.Context, at time.Time) []line {
	const maxAttempts = 3
	for attempt := 1; ; attempt++ {
		lines, isComplete := journalLines(ctx, c.Input, at.Add(-2*time.Second), maxSearchedRecords)
		if isComplete || attempt == maxAttempts || !task.Sleep(ctx, 100*time.Millisecond) {
			return slices.DeleteFunc(lines, func(l line) bool { return l.time.After(at) })
		}
	}
}

// awaitCopies gives syslog time to write the journal's lines up to a time, because the agent can read them first.
func (c *copiedJournal) awaitCopies(ctx context.Context, at time.Time) {
	const maxWait = 2 * time.Second
	hasLaterLine := func(path string) bool { return endTime(sampleLog(path).lines()).After(at) }
	for time.Since(at) < maxWait && !slices.ContainsFunc(c.files, hasLaterLine) {
		if !task.Sleep(ctx, 200*time.Millisecond) {
			return
		}
	}
}

// positionAfter returns the position in a file that follows the journal's lines up to a time. It fails if that is not
// near the file's end.
func positionAfter(path string, read []line, at time.Time) (p stream.Position, ok bool) {
	file, info, err := tail.OpenRegular(path)
	if err != nil {
		return p, false
	}
	defer file.Close()

	lines := sampleLogBefore(path, info.Size()).lines()
	end, ok := findEnd(read, lines)
	if !ok {
		older := slices.DeleteFunc(lines, func(l line) bool { return l.time.After(at) })
		if len(older) == 0 {
			return p, false
		}
		end = older[len(older)-1]
	}

	head := make([]byte, stream.MaxHeadSize)
	n, _ := file.ReadAt(head, 0)
	stat := info.Sys().(*syscall.Stat_t)
	p = stream.Position{
		Dev:    stat.Dev,
		Ino:    stat.Ino,
		Offset: info.Size() - int64(end.bytesAfter),
		N:      n,
		Head:   stream.HeadHash(head[:n]),
	}
	return p, p.Offset >= 0 // otherwise, the line is in a rotated file
}
