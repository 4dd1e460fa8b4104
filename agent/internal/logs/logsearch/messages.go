package logsearch

import (
	"bytes"
	"context"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/reread"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A Message identifies an email that was reportedly accepted by this host.
type Message struct {
	// IDs lists candidate queue IDs, one of which must match. If it is empty, any message from Client matches.
	IDs []string
	// MessageID is the Message-ID header without angle brackets. An outbound message can be found by this header if its
	// queue ID is unknown.
	MessageID string
	// Client is the IP address that the message must have come from. If it is zero, the message is outbound and the
	// search looks for the local user who sent it.
	Client netip.Addr
	// From and To bound the arrival time; a zero value means unknown. The bounds are needed because Postfix reuses
	// short queue IDs.
	From, To time.Time
}

// inTimeRange reports whether at lies in the time range in which the message may have arrived.
func (l *Message) inTimeRange(at time.Time) bool {
	return !at.Before(l.From) && (l.To.IsZero() || !at.After(l.To))
}

// MessageEvidence holds the details that a log search found about one Message.
type MessageEvidence struct {
	Found       bool
	ID          string
	Time        time.Time
	Source      netip.Addr
	Sender      string // MAIL FROM address as logged; empty if not logged
	Outbound    bool   // the message was sent by a local user, program or machine
	Login       string // sender's login name, program UID or machine address; empty if not logged
	FromProgram bool   // the sender is a program on this host
}

// MessageResults is the result of FindMessages.
type MessageResults struct {
	Evidence      []MessageEvidence // one element per message, in the order requested
	SearchedSince time.Time         // all lines from this time on were searched; zero if unknown
	Complete      bool              // the search reached the start of the logs
	Unsearchable  []string          // IDs of the inputs that cannot be searched
	ReadErrors    []error           // one for each log that could not be read to its end
}

const (
	messageSearchTimeout = time.Minute // time limit for one call of FindMessages
)

// FindMessages searches the logs of the inputs for all given messages in a single pass. It stops when every message is
// found or when the logs are older than the oldest message.
func FindMessages(ctx context.Context, inputs []stream.Input, messages []Message) MessageResults {
	ctx, stop := context.WithTimeout(ctx, messageSearchTimeout)
	defer stop()
	s := messageSearch{
		search:          search{oldestTimestamps: map[string]time.Time{}, parser: maillog.New(maillog.Options{})},
		messages:        messages,
		evidence:        make([]MessageEvidence, len(messages)),
		byID:            map[string][]int{},
		byClient:        map[netip.Addr][]int{},
		byMessageID:     map[string][]int{},
		resolvedIDs:     map[resolvedID]bool{},
		earliestArrival: time.Now(),
	}
	for i, l := range messages {
		if len(l.IDs) == 0 && l.Client.IsValid() {
			s.byClient[l.Client] = append(s.byClient[l.Client], i)
			s.byID[l.Client.String()] = nil // add the address as a search word, so that log blocks with it are parsed
		}
		for _, id := range l.IDs {
			s.byID[id] = append(s.byID[id], i)
		}
		if word := longestWord(l.MessageID); len(word) >= 5 {
			s.byMessageID[word] = append(s.byMessageID[word], i)
			if _, ok := s.byID[word]; !ok {
				s.byID[word] = nil // add a search word, so that log blocks with it are parsed
			}
		}
		if l.From.Before(s.earliestArrival) {
			s.earliestArrival = l.From
		}
	}
	for id := range s.byID {
		if len(id) >= 5 {
			s.idSuffixes[suffixHash([]byte(id))] = true
		}
	}
	blocks, unread := reread.Backward(ctx, inputs, s.isRelevant, s.recordReadError)
	whole := true
	for b := range blocks {
		if !s.searchBlock(&b) {
			whole = false
			break
		}
	}
	s.result.Complete = whole && ctx.Err() == nil
	return MessageResults{s.evidence, s.searchedSince(), s.result.Complete, unread, s.result.ReadErrors}
}

// resolvedID is a queue ID that was found by searching for a message's Message-ID. It counts as a match only for
// outbound mail, because any remote sender can copy a Message-ID.
type resolvedID struct {
	id           string
	messageIndex int
}

type messageSearch struct {
	search
	messages    []Message
	evidence    []MessageEvidence
	byID        map[string][]int
	byClient    map[netip.Addr][]int // indexes of the messages without a queue ID, by client address
	byMessageID map[string][]int     // message indexes by the longest word of the Message-ID
	resolvedIDs map[resolvedID]bool
	// idSuffixes is a prefilter that is true at the suffixHash of every wanted ID, so most words need no map lookup.
	idSuffixes      [1 << 16]bool
	earliestArrival time.Time
}

// isRelevant reports whether an undecoded block of a log contains one of the IDs being searched for.
func (s *messageSearch) isRelevant(raw []byte) bool {
	if len(s.byID) <= 4 { // substring search is faster for a few IDs
		for id := range s.byID {
			if bytes.Contains(raw, []byte(id)) {
				return true
			}
		}
		return false
	}
	for range s.idsIn(raw) {
		return true
	}
	return false
}

// idsIn yields the offset and value of each wanted ID that occurs in text as a whole word.
func (s *messageSearch) idsIn(text []byte) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		from := 0
		for i := 0; i <= len(text); i++ {
			if i < len(text) && idBytes[text[i]] {
				continue
			}
			word := text[from:i]
			for len(word) > 0 && (word[len(word)-1] == ':' || word[len(word)-1] == '.') {
				word = word[:len(word)-1]
			}
			if len(word) >= 5 && s.idSuffixes[suffixHash(word)] {
				if _, ok := s.byID[string(word)]; ok && !yield(from, string(word)) {
					return
				}
			}
			from = i + 1
		}
	}
}

// isQueueIDField reports whether the word at the given offset is in a position where an MTA logs the queue ID. Without
// this check, a forged abuse report could give a common word, such as the date, as its queue ID and match many lines.
func isQueueIDField(line []byte, at int, word string) bool {
	before := line[:at]
	after := line[at+len(word):]
	for _, s := range []string{"id=", "queued as "} { // OpenSMTPD, Courier, and Postfix with a before-queue filter
		if bytes.HasSuffix(before, []byte(s)) {
			return true
		}
	}
	for _, s := range []string{" <= ", " => ", " -> ", " >> "} { // Exim logs one of these arrows after the queue ID
		if bytes.HasPrefix(after, []byte(s)) {
			return true
		}
	}
	// Postfix and Sendmail log the queue ID as " ID: ".
	return bytes.HasPrefix(after, []byte(": ")) && bytes.HasSuffix(before, []byte(" ")) && strings.ContainsAny(word, "0123456789")
}

// suffixHash hashes the last three bytes of a word.
func suffixHash(word []byte) uint16 {
	n := len(word)
	return uint16((uint32(word[n-1]) | uint32(word[n-2])<<8 | uint32(word[n-3])<<16) * 0x9e3779b1 >> 16)
}

// idBytes is the set of bytes that can occur in queue IDs and IP addresses.
var idBytes = func() (set [256]bool) {
	for _, c := range "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-.:" {
		set[c] = true
	}
	return set
}()

// searchBlock searches one block of a log and reports whether the search should continue.
func (s *messageSearch) searchBlock(b *reread.Block) bool {
	s.result.BytesSearched += int64(b.Size)
	s.recordProgress(b)
	if b.Relevant {
		s.resolveMessageIDs(b.Preceding)
		s.resolveMessageIDs(b.Text)
		s.parser = maillog.New(maillog.Options{MaxPending: 1 << 14, Recipients: true, Outgoing: true})
		s.parseLines(b.PrecedingLines())
		s.parseLines(b.Lines())
	}
	since := s.searchedSince()
	return !s.allFound() && s.result.BytesSearched < maxSearchBytes && (since.IsZero() || since.After(s.earliestArrival))
}

func (s *messageSearch) allFound() bool {
	for i := range s.evidence {
		if p := &s.evidence[i]; !p.Found || !s.messages[i].Client.IsValid() && p.Outbound && p.Login == "" {
			return false
		}
	}
	return true
}

func (s *messageSearch) parseLines(lines iter.Seq2[[]byte, time.Time]) {
	var e maillog.Event
	var o maillog.Outgoing
	for line, ref := range lines {
		parsed := s.parser.Parse(line, ref, &e)
		if s.parser.Outgoing(&o) {
			s.recordOutgoing(&o)
		}
		if !parsed {
			continue
		}
		switch e.Kind {
		case maillog.Delivered, maillog.Recipient, maillog.Trap, maillog.AuthSuccess:
			for at, id := range s.idsIn(line) {
				if !isQueueIDField(line, at, id) {
					continue
				}
				for _, i := range s.byID[id] {
					if s.resolvedIDs[resolvedID{id, i}] && !isOutbound(&e) {
						continue
					}
					s.evidence[i].addLine(&s.messages[i], id, &e, line)
				}
			}
			if e.Kind == maillog.Delivered && !e.Submission {
				for _, i := range s.byClient[e.Source] {
					s.evidence[i].addLine(&s.messages[i], "", &e, line)
				}
			}
		}
	}
}

// resolveMessageIDs finds the queue IDs of the messages that have a wanted Message-ID, from lines such as these:
//
//	postfix/cleanup[7]: ID: message-id=<M>
//	sendmail[7]: ID: from=<S>, size=1, ..., msgid=<M>, ...
//	2026-12-23 10:00:00 ID <= S H=... id=M                      Exim
func (s *messageSearch) resolveMessageIDs(text []byte) {
	if len(s.byMessageID) == 0 {
		return
	}
	for line := range bytes.Lines(text) {
		for at, word := range s.idsIn(line) {
			for _, i := range s.byMessageID[word] {
				if id := queueIDForMessageID(line, at, s.messages[i].MessageID); id != "" && !slices.Contains(s.byID[id], i) {
					s.byID[id] = append(s.byID[id], i)
					s.idSuffixes[suffixHash([]byte(id))] = true
					s.resolvedIDs[resolvedID{id, i}] = true
				}
			}
		}
	}
}

// queueIDForMessageID returns the queue ID in a log line if the line's Message-ID field equals message, and ""
// otherwise. The longest word of the Message-ID is at the given offset in the line.
func queueIDForMessageID(line []byte, at int, message string) string {
	start := at - strings.Index(message, longestWord(message))
	if start < 0 || !bytes.HasPrefix(line[start:], []byte(message)) {
		return ""
	}
	if after := line[start+len(message):]; len(after) > 0 && bytes.IndexByte([]byte("> \r\n"), after[0]) < 0 {
		return "" // the line has a longer Message-ID with the same prefix
	}
	before := line[:start]
	var id []byte
	switch {
	case bytes.HasSuffix(before, []byte(": message-id=<")), bytes.HasSuffix(before, []byte(", msgid=<")):
		_, id, _ = bytes.Cut(before, []byte("]: "))
		id, _, _ = bytes.Cut(id, []byte(": "))
	case bytes.HasSuffix(before, []byte(" id=")):
		id, _, _ = bytes.Cut(before, []byte(" <= "))
		id = id[bytes.LastIndexByte(id, ' ')+1:]
	}
	if len(id) < 5 || bytes.ContainsAny(id, " <>=") {
		return ""
	}
	return string(id)
}

// longestWord returns the longest run of queue ID characters (see idBytes) before the "@" of a Message-ID, for use as a
// search word. The part after the "@" is unsuitable because many messages share it.
func longestWord(message string) (longest string) {
	left, _, _ := strings.Cut(message, "@")
	for word := range strings.FieldsFuncSeq(left, func(c rune) bool { return c >= 0x80 || !idBytes[c] }) {
		word = strings.TrimRight(word, ":.")
		if len(word) > len(longest) {
			longest = word
		}
	}
	return longest
}

// isOutbound reports whether the event belongs to a message from a local user: one that came through the submission
// service or after a successful login.
func isOutbound(e *maillog.Event) bool { return e.Submission || e.Kind == maillog.AuthSuccess }

// recordOutgoing records the sender of an outbound message as evidence for the wanted messages with the same queue ID.
func (s *messageSearch) recordOutgoing(o *maillog.Outgoing) {
	for _, i := range s.byID[string(o.QueueID)] {
		p := &s.evidence[i]
		if s.messages[i].Client.IsValid() || p.Login != "" || !s.messages[i].inTimeRange(o.Time) {
			continue
		}
		*p = MessageEvidence{
			Found:       true,
			ID:          string(o.QueueID),
			Time:        o.Time,
			Source:      o.Client,
			Outbound:    true,
			Login:       string(o.Name),
			FromProgram: o.SenderKind == maillog.ByProgram,
		}
		if o.SenderKind == maillog.ByAddress {
			p.Login = o.Client.String()
		}
	}
}

// addLine adds a log line that contains one of the message's IDs to the evidence. If Message.Client is set, lines about
// other clients are ignored, because a client can inject any ID into a line about its own session.
func (p *MessageEvidence) addLine(l *Message, id string, e *maillog.Event, line []byte) {
	outbound := isOutbound(e)
	if l.Client.IsValid() && l.Client != e.Source || !l.inTimeRange(e.Time) {
		return
	}
	if !p.Found {
		*p = MessageEvidence{Found: true, ID: id, Time: e.Time, Source: e.Source}
	}
	if p.Sender == "" {
		p.Sender = string(envelopeSender(line))
	}
	p.Outbound = p.Outbound || outbound
	if outbound && p.Login == "" {
		p.Login = string(e.Login)
	}
}
