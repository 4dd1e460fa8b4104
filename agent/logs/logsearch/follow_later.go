package logsearch

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/wordscan"
	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A message can wait in the queue for days, so its end may be in a newer block or file than its arrival. The search has
// passed these already. This file reads them again, and parses only the lines that have the queue ID of such a message.

const (
	followTimeout    = 1500 * time.Millisecond
	maxFollowedLines = 50_000
	maxOpenMessages  = 8 // each needs a scan of its own
)

// An openMessage is an accepted message whose fate is not decided at the end of its block.
type openMessage struct {
	accepted  Match    // the match for its arrival
	queueIDs  []string // see message.queueIDs
	position  int64    // Result.BytesSearched after its block
	earlyHold logLine  // see message.earlyHold
}

func (s *search) newOpenMessage(accepted Match, m *message) *openMessage {
	return &openMessage{
		accepted:  accepted,
		queueIDs:  m.queueIDs(maxCopyDepth),
		position:  s.result.BytesSearched,
		earlyHold: logLine{bytes.Clone(m.earlyHold.text), m.earlyHold.ref},
	}
}

// followOpenMessages updates the matches whose messages were still in the queue at the end of their block. A match
// that cannot be followed within the limits keeps the state that its block shows.
func (s *search) followOpenMessages(ctx context.Context, inputs []stream.Input) {
	var open []*openMessage
	matches := s.result.matches()
	needed := matches
	if !s.query.isFromPeer { // a peer decides for itself which hosts count
		needed = matches[:len(matches)-len(s.result.events)]
	}
	for _, m := range needed {
		if m.open != nil && len(open) < maxOpenMessages && !slices.Contains(open, m.open) {
			open = append(open, m.open)
		}
	}
	if len(open) == 0 {
		return
	}

	ctx, stop := context.WithTimeout(ctx, followTimeout)
	defer stop()
	messages := s.readMessages(ctx, inputs, open)

	// A message that has failed no longer hides an earlier accepted one, so all matches are added again.
	s.result.Latest = Latest{}
	s.result.Others = Latest{}
	s.result.events = nil
	for _, m := range matches {
		switch {
		case m.open == nil:
			s.addMatch(m)
		case messages[m.open] != nil:
			s.addWithFate(m.open.accepted, messages[m.open].fate())
		default:
			m.MayHaveLeftQueue = m.IsQueued
			s.addMatch(m)
		}
	}
}

// matches returns all matches that the result has kept. The latest ones come first, and then those for a peer.
func (r *Result) matches() []Match {
	var matches []Match
	for _, m := range slices.Concat(r.Latest.all(), r.Others.all()) {
		matches = append(matches, *m)
	}
	return append(matches, slices.SortedFunc(maps.Values(r.events), newestFirst)...)
}

// readMessages returns what all of their lines show about the open messages. It returns nil if it cannot read them all.
func (s *search) readMessages(
	ctx context.Context, inputs []stream.Input, open []*openMessage,
) map[*openMessage]*message {
	ids := map[string]bool{}
	var position int64
	var earlyHolds []logLine
	for _, o := range open {
		earlyHolds = append(earlyHolds, o.earlyHold)
		position = max(position, o.position)
		for _, id := range o.queueIDs {
			ids[id] = true
		}
	}

	// A message that is requeued or passed to a filter gets a new queue ID, whose lines need another pass.
	var f *follower
	for depth, known := 0, 0; depth <= maxCopyDepth && known < len(ids); depth++ {
		known = len(ids)
		lines, isComplete := s.linesWithIDs(ctx, inputs, slices.Collect(maps.Keys(ids)), position)
		if !isComplete {
			return nil
		}

		f = newFollower(s.parser)
		for _, line := range slices.Concat(earlyHolds, lines) {
			progress := s.parser.Progress(line.text, line.ref)
			f.observe(&progress, line)
			if ids[string(progress.PreviousID)] {
				ids[string(progress.QueueID)] = true
			}
			if ids[string(progress.QueueID)] && len(progress.NextID) >= minIDLength {
				ids[string(progress.NextID)] = true
			}
		}
	}
	f.linkResubmissions()

	// The time tells a message from others with the same queue ID.
	messages := map[*openMessage]*message{}
	for _, o := range open {
		for _, m := range f.accepted {
			if string(m.id) == o.queueIDs[0] && !f.timeOf(m.arrival).After(o.accepted.Time) {
				messages[o] = m
			}
		}
	}
	return messages
}

// linesWithIDs returns copies of the lines that contain one of the queue IDs or report a bulk deletion, oldest first.
// It reads the logs up to the block that ends at a position of the first pass, and one more, because they may have
// grown.
func (s *search) linesWithIDs(
	ctx context.Context, inputs []stream.Input, ids []string, position int64,
) (lines []logLine, isComplete bool) {
	words := wordscan.New(append(ids, maillog.BulkDeletionMarker)...)
	hasFailed := false
	blocks, _ := reread.Backward(ctx, inputs, words.Matches, func(error) { hasFailed = true })

	var byBlock [][]logLine
	var count int
	var bytesRead int64
	for b := range blocks {
		if b.Relevant {
			found := linesWithAny(&b, words)
			byBlock = append(byBlock, found)
			count += len(found)
		}
		if count > maxFollowedLines {
			return nil, false
		}
		if bytesRead >= position && !b.HasNewerRest {
			break
		}
		bytesRead += int64(b.Size)
	}
	if ctx.Err() != nil || hasFailed && bytesRead < position {
		return nil, false
	}

	// The blocks of a compressed file, and those of several logs, are not in order.
	slices.Reverse(byBlock)
	slices.SortStableFunc(byBlock, func(a, b []logLine) int { return s.startOf(a).Compare(s.startOf(b)) })
	return slices.Concat(byBlock...), true
}

// startOf returns the time of the first line, or zero.
func (s *search) startOf(lines []logLine) (at time.Time) {
	if len(lines) > 0 {
		at, _ = s.parser.Timestamp(lines[0].text, lines[0].ref)
	}
	return at
}

// linesWithAny returns copies of the lines of a block that contain one of the words. It omits the summary of a
// deletion by queue ID, which would put all other waiting messages in doubt.
func linesWithAny(b *reread.Block, words *wordscan.Set) (lines []logLine) {
	var offsets []int
	for offset := range words.LinesExcept(b.Text, maillog.EndsInDeletionByID) {
		offsets = append(offsets, offset)
	}
	for line, ref := range b.Only(nil, offsets).Lines() {
		lines = append(lines, logLine{line, ref})
	}
	return lines
}
