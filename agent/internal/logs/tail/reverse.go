package tail

import (
	"context"
	"iter"
	"slices"
	"time"
)

// Block is a part of a log in whole lines.
type Block struct {
	Log    string    // the ID of the input
	Ref    time.Time // when the log was last written to: the reference for stamps without a year
	Lead   []byte    // the lines before Text: a mail server names the client first, and its message later
	Text   []byte
	Size   int // bytes of the log that this is
	Wanted bool
}

// Back reads the logs of some inputs backwards, with what they were rotated to. It takes a block of each log in turn, the newest first.
// Only packed files are read forwards. A block is valid until the next one.
//
// wanted says whether a block may matter, by its raw text. The others come without Lead, and as they are: it takes long to unwrap the
// log of a container. unread has the logs that cannot be read again, such as those that come by a socket.
func Back(ctx context.Context, inputs []Input, wanted func(raw []byte) bool) (blocks iter.Seq[Block], unread []string) {
	var logs []iter.Seq[Block]
	for _, in := range inputs {
		found, ok := logsOf(ctx, in, wanted)
		if !ok {
			unread = append(unread, in.ID())
		}
		logs = append(logs, found...)
	}
	return inTurn(ctx, logs), unread
}

// logsOf returns the logs of an input; false if they are not kept.
func logsOf(ctx context.Context, in Input, wanted func([]byte) bool) (logs []iter.Seq[Block], ok bool) {
	files, journals := placesAt(in)
	for _, j := range journals {
		logs = append(logs, j.back(ctx, wanted))
	}
	if len(files) == 0 {
		return logs, len(logs) > 0
	}
	f := filesBack{ctx: ctx, id: in.ID(), paths: files, wanted: wanted, program: "container"}
	switch in := in.(type) {
	case *Container:
		f.program, f.stamp = in.program(""), in.opts.File.Stamp
	case *File:
		f.stamp = in.opts.Stamp
	case *Glob:
		f.stamp = in.opts.File.Stamp
	}
	return append(logs, f.blocks), f.readable()
}

// inTurn takes a block of each log in turn.
func inTurn(ctx context.Context, logs []iter.Seq[Block]) iter.Seq[Block] {
	if len(logs) == 1 {
		return logs[0]
	}
	return func(yield func(Block) bool) {
		var next []func() (Block, bool)
		for _, l := range logs {
			n, stop := iter.Pull(l)
			defer stop()
			next = append(next, n)
		}
		for len(next) > 0 {
			for i, n := range next {
				b, ok := n()
				if !ok {
					next[i] = nil
				} else if ctx.Err() != nil || !yield(b) {
					return
				}
			}
			next = slices.DeleteFunc(next, func(n func() (Block, bool)) bool { return n == nil })
		}
	}
}
