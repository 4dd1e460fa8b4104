package logsearch

import (
	"bytes"
	"context"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A Letter is a message that somebody says was accepted here.
type Letter struct {
	IDs       []string   // ids of the mail server, one of which must be that of the message; none: any message of the client
	MessageID string     // of the header, without brackets; it may stand for the ids, if somebody on our side sent the message
	Client    netip.Addr // who must have sent it; not valid: somebody on our side, and the search is for his name
	// From and To say between which times it came; zero: not known. Postfix gives short ids to new messages again and again.
	From, To time.Time
}

// in says whether the message came at a time.
func (l *Letter) in(at time.Time) bool {
	return !at.Before(l.From) && (l.To.IsZero() || !at.After(l.To))
}

// Proof is what the logs have about a Letter.
type Proof struct {
	Found   bool
	ID      string
	Time    time.Time
	Source  netip.Addr
	Sender  string // in MAIL FROM, as the log writes it; empty: the log does not say
	Own     bool   // somebody on our side sent it
	Login   string // his login, the user id of a program, or the address of a machine; empty: the log does not say
	Program bool   // it is a program on this host
}

// Letters is the result of a search for letters.
type Letters struct {
	Proofs []Proof   // in the order of the letters
	Since  time.Time // all lines from then on were searched; zero: not known
	Whole  bool      // there is nothing older
	Unread []string  // inputs that keep no log
}

const (
	lettersTime = time.Minute // for one search
)

// FindLetters looks for letters in the logs of some inputs. It searches once for all of them. It ends when all are found or the logs are
// older than the letters.
func FindLetters(ctx context.Context, inputs []tail.Input, letters []Letter) Letters {
	ctx, stop := context.WithTimeout(ctx, lettersTime)
	defer stop()
	s := letterSearch{
		search:  search{reached: map[string]time.Time{}, parser: maillog.New(maillog.Options{})},
		letters: letters, proofs: make([]Proof, len(letters)), byID: map[string][]int{}, byClient: map[netip.Addr][]int{}, byMessage: map[string][]int{}, resolved: map[resolved]bool{}, oldest: time.Now(),
	}
	for i, l := range letters {
		if len(l.IDs) == 0 && l.Client.IsValid() {
			s.byClient[l.Client] = append(s.byClient[l.Client], i)
			s.byID[l.Client.String()] = nil // so that blocks with the address are wanted
		}
		for _, id := range l.IDs {
			s.byID[id] = append(s.byID[id], i)
		}
		if word := longestWord(l.MessageID); len(word) >= 5 {
			s.byMessage[word] = append(s.byMessage[word], i)
			if _, ok := s.byID[word]; !ok {
				s.byID[word] = nil // so that blocks with it are wanted
			}
		}
		if l.From.Before(s.oldest) {
			s.oldest = l.From
		}
	}
	for id := range s.byID {
		if len(id) >= 5 {
			s.ends[endOf([]byte(id))] = true
		}
	}
	blocks, unread := tail.Back(ctx, inputs, s.wants)
	whole := true
	for b := range blocks {
		if !s.block(&b) {
			whole = false
			break
		}
	}
	s.found.Whole = whole && ctx.Err() == nil
	return Letters{s.proofs, s.since(), s.found.Whole, unread}
}

// resolved is an id that the Message-ID of a letter has led to. It counts only for mail of our own side, because anybody can copy a Message-ID.
type resolved struct {
	id     string
	letter int
}

type letterSearch struct {
	search
	letters   []Letter
	proofs    []Proof
	byID      map[string][]int
	byClient  map[netip.Addr][]int // letters without an id
	byMessage map[string][]int     // by the longest word of their Message-ID
	resolved  map[resolved]bool
	ends      [1 << 16]bool // endOf of all ids; most words of a log are told apart by it
	oldest    time.Time
}

// wants says whether a block has one of the ids.
func (s *letterSearch) wants(raw []byte) bool {
	if len(s.byID) <= 4 { // this is faster for a few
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

// idsIn yields the ids that stand in a text as words of their own, and where.
func (s *letterSearch) idsIn(text []byte) iter.Seq2[int, string] {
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
			if len(word) >= 5 && s.ends[endOf(word)] {
				if _, ok := s.byID[string(word)]; ok && !yield(from, string(word)) {
					return
				}
			}
			from = i + 1
		}
	}
}

// names says whether a word of a line stands where a mail server writes the id of the message. Else a forger could take a word for an id that
// many lines have, such as the day.
func names(line []byte, at int, word string) bool {
	before, after := line[:at], line[at+len(word):]
	for _, s := range []string{"id=", "queued as "} { // OpenSMTPD and Courier; Postfix with a filter in front of the queue
		if bytes.HasSuffix(before, []byte(s)) {
			return true
		}
	}
	for _, s := range []string{" <= ", " => ", " -> ", " >> "} { // Exim
		if bytes.HasPrefix(after, []byte(s)) {
			return true
		}
	}
	return bytes.HasPrefix(after, []byte(": ")) && bytes.HasSuffix(before, []byte(" ")) && strings.ContainsAny(word, "0123456789") // Postfix, Sendmail
}

// endOf is a hash of the last three characters of a word.
func endOf(word []byte) uint16 {
	n := len(word)
	return uint16((uint32(word[n-1]) | uint32(word[n-2])<<8 | uint32(word[n-3])<<16) * 0x9e3779b1 >> 16)
}

// idBytes are the characters of ids and addresses.
var idBytes = func() (set [256]bool) {
	for _, c := range "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-.:" {
		set[c] = true
	}
	return set
}()

// block searches one block, and says whether to go on.
func (s *letterSearch) block(b *tail.Block) bool {
	s.found.Bytes += int64(b.Size)
	s.note(b)
	if b.Wanted {
		s.resolve(b.Lead)
		s.resolve(b.Text)
		s.parser = maillog.New(maillog.Options{MaxPending: 1 << 14, Recipients: true, Outgoing: true})
		s.lines(b, b.Lead)
		s.lines(b, b.Text)
	}
	since := s.since()
	return !s.done() && s.found.Bytes < mostBytes && (since.IsZero() || since.After(s.oldest))
}

func (s *letterSearch) done() bool {
	for i := range s.proofs {
		if p := &s.proofs[i]; !p.Found || !s.letters[i].Client.IsValid() && p.Own && p.Login == "" {
			return false
		}
	}
	return true
}

func (s *letterSearch) lines(b *tail.Block, text []byte) {
	var e maillog.Event
	var o maillog.Outgoing
	for line := range bytes.Lines(text) {
		line = bytes.TrimRight(line, "\r\n")
		told := s.parser.Parse(line, b.Ref, &e)
		if s.parser.Outgoing(&o) {
			s.outgoing(&o)
		}
		if !told {
			continue
		}
		switch e.Kind {
		case maillog.Delivered, maillog.Recipient, maillog.Trap, maillog.AuthSuccess:
			for at, id := range s.idsIn(line) {
				if !names(line, at, id) {
					continue
				}
				for _, i := range s.byID[id] {
					if s.resolved[resolved{id, i}] && !ownEvent(&e) {
						continue
					}
					s.proofs[i].add(&s.letters[i], id, &e, line)
				}
			}
			if e.Kind == maillog.Delivered && !e.Submission {
				for _, i := range s.byClient[e.Source] {
					s.proofs[i].add(&s.letters[i], "", &e, line)
				}
			}
		}
	}
}

// resolve finds the ids of the messages that have a wanted Message-ID:
//
//	postfix/cleanup[7]: ID: message-id=<M>
//	sendmail[7]: ID: from=<S>, size=1, ..., msgid=<M>, ...
//	2026-12-23 10:00:00 ID <= S H=... id=M                      Exim
func (s *letterSearch) resolve(text []byte) {
	if len(s.byMessage) == 0 {
		return
	}
	for line := range bytes.Lines(text) {
		for at, word := range s.idsIn(line) {
			for _, i := range s.byMessage[word] {
				if id := idOfMessage(line, at, s.letters[i].MessageID); id != "" && !slices.Contains(s.byID[id], i) {
					s.byID[id] = append(s.byID[id], i)
					s.ends[endOf([]byte(id))], s.resolved[resolved{id, i}] = true, true
				}
			}
		}
	}
}

// idOfMessage returns the id in a line whose Message-ID has a word at a position. It is empty if that stands elsewhere in the line.
func idOfMessage(line []byte, at int, message string) string {
	start := at - strings.Index(message, longestWord(message))
	if start < 0 || !bytes.HasPrefix(line[start:], []byte(message)) {
		return ""
	}
	if after := line[start+len(message):]; len(after) > 0 && bytes.IndexByte([]byte("> \r\n"), after[0]) < 0 {
		return "" // a longer one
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

// longestWord returns the longest part of the left side of a Message-ID that idsIn can find. Many messages have the same right side.
func longestWord(message string) (longest string) {
	left, _, _ := strings.Cut(message, "@")
	for word := range strings.FieldsFuncSeq(left, func(c rune) bool { return c >= 0x80 || !idBytes[c] }) {
		if word = strings.TrimRight(word, ":."); len(word) > len(longest) {
			longest = word
		}
	}
	return longest
}

// ownEvent says whether somebody on our side sent the message.
func ownEvent(e *maillog.Event) bool { return e.Submission || e.Kind == maillog.AuthSuccess }

// outgoing takes in a message that somebody on our side sent.
func (s *letterSearch) outgoing(o *maillog.Outgoing) {
	for _, i := range s.byID[string(o.Queue)] {
		p := &s.proofs[i]
		if s.letters[i].Client.IsValid() || p.Login != "" || !s.letters[i].in(o.Time) {
			continue
		}
		*p = Proof{Found: true, ID: string(o.Queue), Time: o.Time, Source: o.Client, Own: true, Login: string(o.Name), Program: o.Writer == maillog.ByProgram}
		if o.Writer == maillog.ByAddress {
			p.Login = o.Client.String()
		}
	}
}

// add takes in a line that has an id of the letter. A client may have written the id into a line of its own. That proves nothing about
// others.
func (p *Proof) add(l *Letter, id string, e *maillog.Event, line []byte) {
	own := ownEvent(e)
	if l.Client.IsValid() && l.Client != e.Source || !l.in(e.Time) {
		return
	}
	if !p.Found {
		*p = Proof{Found: true, ID: id, Time: e.Time, Source: e.Source}
	}
	if p.Sender == "" {
		p.Sender = string(senderIn(line))
	}
	p.Own = p.Own || own
	if own && p.Login == "" {
		p.Login = string(e.Login)
	}
}
