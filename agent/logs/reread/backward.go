// Package reread gives access to the lines that log inputs have retained on disk. It lists the files and journals
// behind an input, and reads them from newest to oldest.
package reread

import (
	"context"
	"iter"

	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// Backward reads the logs of the inputs, including rotated files, from newest to oldest. It yields one block from
// each log in turn. The blocks within a compressed file come oldest first. A block is valid until the next one is
// yielded.
//
// isRelevant reports whether a block's raw text may contain a match. It is called once for each block, just before the
// block is yielded. If a file holds a container's records, only the first lines of an irrelevant block are yielded,
// because decoding is slow.
//
// unread lists the IDs of the inputs that cannot be reread, such as sockets. onError is called during the iteration for
// each log that cannot be read to its end; it may be nil.
func Backward(
	ctx context.Context, inputs []stream.Input, isRelevant func(raw []byte) bool, onError func(error),
) (blocks iter.Seq[Block], unread []string) {
	if onError == nil {
		onError = func(error) {}
	}

	var logs []iter.Seq[Block]
	for _, in := range inputs {
		found, ok := reverseReaders(ctx, in, isRelevant, onError)
		if !ok {
			unread = append(unread, in.ID())
		}
		logs = append(logs, found...)
	}
	return interleave(ctx, logs), unread
}

// reverseReaders returns a block iterator for each log of an input. ok is false if the input retains no readable log.
func reverseReaders(
	ctx context.Context, in stream.Input, isRelevant func([]byte) bool, onError func(error),
) (logs []iter.Seq[Block], ok bool) {
	files, journals := backingLogs(in)
	for _, j := range journals {
		logs = append(logs, readJournalBackward(ctx, j, isRelevant, onError))
	}
	if len(files) == 0 {
		return logs, len(logs) > 0
	}

	reader := reverseFileReader{
		ctx:        ctx,
		id:         in.ID(),
		paths:      files,
		isRelevant: isRelevant,
		onError:    onError,
		program:    ContainerProgram(in),
	}
	if in, ok := in.(interface{ FileOptions() tail.FileOptions }); ok {
		reader.parseTimestamp = in.FileOptions().ParseTimestamp
	}
	return append(logs, reader.blocks), reader.isReadable()
}

// interleave yields one block from each log in turn.
func interleave(ctx context.Context, logs []iter.Seq[Block]) iter.Seq[Block] {
	if len(logs) == 1 {
		return logs[0]
	}
	return func(yield func(Block) bool) {
		var readers []func() (Block, bool)
		for _, log := range logs {
			pull, stop := iter.Pull(log)
			defer stop()
			readers = append(readers, pull)
		}

		// The readers form a queue. One that has yielded a block goes to the back.
		for len(readers) > 0 {
			pull := readers[0]
			readers = readers[1:]
			b, ok := pull()
			if !ok {
				continue
			}
			if ctx.Err() != nil || !yield(b) {
				return
			}
			readers = append(readers, pull)
		}
	}
}
