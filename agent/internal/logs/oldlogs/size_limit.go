package oldlogs

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"
)

var errLimitReached = errors.New("size limit reached")

// limitSize returns the most recently written logs that together hold Options.MaxBytes of text, oldest first. It sets
// maxBytes in each, so that of the log that crosses the limit, only the start will be read.
//
// Sizes are measured by decompressing, because most formats do not record them reliably. If ctx has a deadline,
// measuring stops after a third of the time, which leaves enough time to decompress the same text again and parse it.
func (r *reader) limitSize(ctx context.Context, logs []*cursor) (selected []*cursor) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/3)
		defer cancel()
	}

	newestFirst := slices.Clone(logs)
	slices.SortStableFunc(newestFirst, func(a, b *cursor) int { return b.RefTime.Compare(a.RefTime) })

	remaining := r.opts.MaxBytes
	for _, c := range newestFirst {
		size, fits := c.measure(ctx, remaining)
		remaining -= size
		switch {
		case fits:
			c.maxBytes = size + 1 // lets the reader reach the log's end or its error, but not follow a growing file
		case size > 0:
			c.maxBytes = size
			r.notef("reading only the first %d bytes of %s because of the size or time limit", size, c.Name)
		default:
			r.notef("skipping %s because of the size or time limit", c.Name)
			continue
		}
		selected = append(selected, c)
	}

	slices.Reverse(selected)
	return selected
}

// measure counts the bytes of the log's text until it reaches limit or ctx is done. fits reports whether it counted all
// readable text. It ignores read errors, because they recur when the log is parsed.
func (l *Log) measure(ctx context.Context, limit int64) (size int64, fits bool) {
	if l.file == nil {
		return limit, false // measuring would consume the stream
	}
	if text, err := l.decode(ctx); err == nil {
		size, _ = io.CopyN(io.Discard, text, limit+1)
	}
	return min(size, limit), size <= limit && ctx.Err() == nil
}

// limitedReader returns errLimitReached at its limit instead of io.EOF, so that an incomplete last line is discarded.
type limitedReader struct{ io.LimitedReader }

func (l *limitedReader) Read(b []byte) (int, error) {
	if l.N <= 0 {
		return 0, errLimitReached
	}
	return l.LimitedReader.Read(b)
}
