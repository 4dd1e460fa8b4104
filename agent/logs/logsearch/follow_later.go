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
// It reads them once for all searches.

const (
	followTimeout    = 1500 * time.Millisecond
	maxFollowedLines = 50_000 // of one search
	maxOpenMessages  = 8      // of one search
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
		position:  s.bytesSearched,
		earlyHold: logLine{bytes.Clone(m.earlyHold.text), m.earlyHold.ref},
	}
}

// followOpenMessages updates the matches whose messages were still in the queue at the end of their block. A match
// that cannot be followed within the limits keeps the state that its block shows.
func followOpenMessages(ctx context.Context, inputs []stream.Input, searches []*search) {
	ctx, stop := context.WithTimeout(ctx, followTimeout)
	defer stop()

	var followUps []*followUp
	for _, s := range searches {
		if open := s.openMessages(); len(open) > 0 {
			followUps = append(followUps, newFollowUp(s, open))
		}
	}

	// A message that is requeued or passed to a filter gets a new queue ID, whose lines need another pass.
	pending := followUps
	for depth := 0; depth <= maxCopyDepth && len(pending) > 0; depth++ {
		pending = readLaterLines(ctx, inputs, pending)
	}

	for _, u := range followUps {
		u.search.updateOpenMatches(u.messages())
	}
}

// openMessages returns the messages that the search must follow.
func (s *search) openMessages() (open []*openMessage) {
	needed := s.result.matches()
	if !s.query.isFromPeer { // a peer decides for itself which hosts count
		needed = needed[:len(needed)-len(s.result.events)]
	}
	for _, m := range needed {
		if m.open != nil && len(open) < maxOpenMessages && !slices.Contains(open, m.open) {
			open = append(open, m.open)
		}
	}
	return open
}

// updateOpenMatches replaces the matches of open messages by what all of their lines show. messages lacks those that
// could not be followed.
func (s *search) updateOpenMatches(messages map[*openMessage]*message) {
	matches := s.result.matches()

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
	return append(matches, r.sortedEvents()...)
}

// A followUp holds the state of following the open messages of one search.
type followUp struct {
	search   *search
	open     []*openMessage
	queueIDs map[string]bool // of the messages and their copies
	position int64           // that of the message which the search has found last

	follower *follower // has observed all lines with the queue IDs; nil if they could not be read
}

func newFollowUp(s *search, open []*openMessage) *followUp {
	u := &followUp{search: s, open: open, queueIDs: map[string]bool{}}
	for _, o := range open {
		u.position = max(u.position, o.position)
		for _, id := range o.queueIDs {
			u.queueIDs[id] = true
		}
	}
	return u
}

// observe passes the lines with the queue IDs to a new follower. It reports whether they name further queue IDs.
func (u *followUp) observe(lines []logLine) (hasNewIDs bool) {
	var earlyHolds []logLine
	for _, o := range u.open {
		earlyHolds = append(earlyHolds, o.earlyHold)
	}

	known := len(u.queueIDs)
	parser := u.search.openParser
	u.follower = newFollower(parser)
	for _, line := range slices.Concat(earlyHolds, lines) {
		progress := parser.Progress(line.text, line.ref)
		u.follower.observe(&progress, line)
		if u.queueIDs[string(progress.PreviousID)] {
			u.queueIDs[string(progress.QueueID)] = true
		}
		if u.queueIDs[string(progress.QueueID)] && len(progress.NextID) >= minIDLength {
			u.queueIDs[string(progress.NextID)] = true
		}
	}
	return len(u.queueIDs) > known
}

// messages returns what all of their lines show about the open messages. It returns nil if they could not all be read.
func (u *followUp) messages() map[*openMessage]*message {
	f := u.follower
	if f == nil {
		return nil
	}
	f.linkResubmissions()

	// The time tells a message from others with the same queue ID.
	messages := map[*openMessage]*message{}
	for _, o := range u.open {
		for _, m := range f.accepted {
			if string(m.id) == o.queueIDs[0] && !f.timeOf(m.arrival).After(o.accepted.Time) {
				messages[o] = m
			}
		}
	}
	return messages
}

// readLaterLines makes one pass over the logs, and gives each follow-up the lines that contain one of its queue IDs or
// report a bulk deletion. It returns the follow-ups that have found further queue IDs.
func readLaterLines(ctx context.Context, inputs []stream.Input, followUps []*followUp) (pending []*followUp) {
	var collectors []*lineCollector
	var allWords []string
	for _, u := range followUps {
		words := slices.AppendSeq([]string{maillog.BulkDeletionMarker}, maps.Keys(u.queueIDs))
		collectors = append(collectors, &lineCollector{words: wordscan.New(words...), position: u.position})
		allWords = append(allWords, words...)
	}
	collectLines(ctx, inputs, wordscan.New(allWords...), collectors)

	for i, u := range followUps {
		u.follower = nil
		if !collectors[i].isComplete {
			continue
		}
		if u.observe(collectors[i].oldestFirst(u.search.openParser)) {
			pending = append(pending, u)
		}
	}
	return pending
}

// A lineCollector collects the lines that contain one of its words. It needs the logs up to the block that ends at a
// position of the first pass, and one more, because they may have grown.
type lineCollector struct {
	words    *wordscan.Set
	position int64

	byBlock    [][]logLine
	count      int  // of the lines
	isComplete bool // it has got all of its lines, and they are at most maxFollowedLines
}

// collectLines reads the logs until no collector needs more. allWords has the words of all collectors.
func collectLines(ctx context.Context, inputs []stream.Input, allWords *wordscan.Set, collectors []*lineCollector) {
	hasFailed := false
	blocks, _ := reread.Backward(ctx, inputs, allWords.Matches, func(error) { hasFailed = true })

	active := slices.Clone(collectors)
	var bytesRead int64
	for b := range blocks {
		var lines []logLine
		if b.Relevant {
			lines = linesWithAny(b.Decoded(), allWords)
		}
		for _, c := range active {
			c.add(lines)
			c.isComplete = !c.isOverLimit() && bytesRead >= c.position && !b.HasNewerRest
		}

		active = slices.DeleteFunc(active, func(c *lineCollector) bool { return c.isComplete || c.isOverLimit() })
		if len(active) == 0 {
			return
		}
		bytesRead += int64(b.Size)
	}

	for _, c := range active {
		c.isComplete = ctx.Err() == nil && (!hasFailed || bytesRead >= c.position)
	}
}

// add keeps those lines of a block that contain one of the collector's words.
func (c *lineCollector) add(lines []logLine) {
	var own []logLine
	for _, line := range lines {
		if c.words.Matches(line.text) {
			own = append(own, line)
		}
	}

	if len(own) > 0 {
		c.byBlock = append(c.byBlock, own)
		c.count += len(own)
	}
}

func (c *lineCollector) isOverLimit() bool { return c.count > maxFollowedLines }

// oldestFirst returns the collected lines. The blocks of a compressed file, and those of several logs, are not read in
// order, so it sorts them by their first lines.
func (c *lineCollector) oldestFirst(parser *maillog.Parser) []logLine {
	startOf := func(lines []logLine) time.Time {
		at, _ := parser.Timestamp(lines[0].text, lines[0].ref)
		return at
	}

	byBlock := slices.Clone(c.byBlock)
	slices.Reverse(byBlock)
	slices.SortStableFunc(byBlock, func(a, b []logLine) int { return startOf(a).Compare(startOf(b)) })
	return slices.Concat(byBlock...)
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
