package logsearch

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A coverage is the part of the logs that one search has read.
type coverage struct {
	hasEnded bool // the search needs no further blocks

	bytesSearched int64
	reachedStart  bool     // the logs had no further blocks
	unsearchable  []string // see Result.Unsearchable
	readErrors    []error  // see Result.ReadErrors

	oldestTimestamps map[string]time.Time // oldest timestamp reached, by input ID
	coveredSince     map[string]time.Time // the same, without a compressed file that has been read only in part
}

// scanLogs passes the blocks of the logs to searchBlock, newest first, until all searches have ended or ctx is done. It
// adds each block to the coverage of the searches that have not ended before it. For isRelevant, see reread.Backward.
func scanLogs(
	ctx context.Context, inputs []stream.Input, isRelevant func([]byte) bool, searchBlock func(*reread.Block),
	coverages ...*coverage,
) {
	active := slices.Clone(coverages)
	onError := func(err error) {
		for _, c := range active {
			c.readErrors = append(c.readErrors, err)
		}
	}

	blocks, unread := reread.Backward(ctx, inputs, isRelevant, onError)
	for _, c := range active {
		c.unsearchable = slices.Clone(unread)
		c.oldestTimestamps = map[string]time.Time{}
		c.coveredSince = map[string]time.Time{}
	}

	parser := maillog.New(maillog.Options{})
	for b := range blocks {
		start := firstTimestamp(parser, &b)
		for _, c := range active {
			c.add(&b, start)
		}
		searchBlock(&b)

		active = slices.DeleteFunc(active, func(c *coverage) bool { return c.hasEnded || c.bytesSearched >= maxSearchBytes })
		if len(active) == 0 {
			return
		}
	}

	for _, c := range active {
		c.reachedStart = ctx.Err() == nil
	}
}

// firstTimestamp returns the first timestamp in a block, or zero if it has none.
func firstTimestamp(parser *maillog.Parser, b *reread.Block) time.Time {
	for line, ref := range b.Lines() {
		if at, ok := parser.Timestamp(line, ref); ok {
			return at
		}
	}
	return time.Time{}
}

// add records that the search has read a block. start is the block's first timestamp, or zero.
func (c *coverage) add(b *reread.Block, start time.Time) {
	c.bytesSearched += int64(b.Size)
	if start.IsZero() {
		return
	}

	if oldest, known := c.oldestTimestamps[b.InputID]; !known || start.Before(oldest) {
		c.oldestTimestamps[b.InputID] = start
	}
	if !b.HasNewerRest {
		c.coveredSince[b.InputID] = c.oldestTimestamps[b.InputID]
	}
}

// searchedSince returns the time after which the lines of all logs have been searched, or zero if that is unknown.
func (c *coverage) searchedSince() time.Time {
	reached := slices.SortedFunc(maps.Values(c.coveredSince), time.Time.Compare)
	switch {
	case len(reached) == 0 || len(reached) < len(c.oldestTimestamps):
		return time.Time{}
	case c.reachedStart: // no log has older lines
		return reached[0]
	}
	return reached[len(reached)-1] // the log that has been searched least far back
}
