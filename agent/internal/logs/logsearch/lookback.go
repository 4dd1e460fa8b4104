// Package logsearch searches the mail server's logs backwards for one sender: when its last mail was accepted, what refused it last, and
// which hosts used its name. It keeps nothing.
//
// Logs may have many gigabytes. So a block of a log is parsed only if it has the name or an address of the sender at all, and a search
// ends after some time. Found says how far it got.
package logsearch

import (
	"bytes"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Bounds of a search.
const (
	longest    = 8 * time.Second         // for a sender of whom nothing is found
	longEnough = 1500 * time.Millisecond // if an accepted mail was found
	mostBytes  = 16 << 30
	maxSources = 50
	maxForgers = 10
)

// Query says whose mail is looked for: mail with this name in MAIL FROM, and mail from these clients. Names are in lower case.
type Query struct {
	Mailbox string // the address in MAIL FROM; empty: any in Domain. Newsletters have another one than people see
	Domain  string // the domain in MAIL FROM, or one above it
	Clients []netip.Prefix
	// Allowed says who may use the name; nil: anybody. Mail of others is no mail of the sender. They are only among the Sources.
	Allowed func(netip.Addr) bool
}

// Find is a line about the sender.
type Find struct {
	Time   time.Time
	Source netip.Addr
	Kind   maillog.Kind // Delivered, or why it was refused
	Line   string       // fit to be shown
	Log    string
	Node   string // the peer whose log it is in, in which case Line and Log are empty
}

// Source is a host that used the sender's name.
type Source struct {
	Addr     netip.Addr
	Last     time.Time
	Accepted bool // at least one of its mails was accepted
	Forger   bool // it may not use the name
}

// Found is the result of a search.
type Found struct {
	Accepted *Find     // the last mail that was accepted
	Refused  *Find     // the last refusal
	Others   bool      // there is nothing of the Mailbox: these two are of others in its Domain
	Sources  []Source  // the latest first; at most 50, and 10 forgers
	Since    time.Time // all lines from then on were searched; zero: not known
	Bytes    int64
	Whole    bool     // there is nothing older
	Unread   []string // inputs that keep no log

	events map[eventKey]peerEvent // the last acceptance and the last rejection of each of the Sources
}

// Search looks for a sender in the logs of some inputs, until ctx ends or it has searched long enough.
func Search(ctx context.Context, inputs []tail.Input, q Query) Found {
	ctx, stop := context.WithTimeout(ctx, longest)
	defer stop()
	s := search{q: q, began: time.Now(), reached: map[string]time.Time{}, parser: maillog.New(maillog.Options{})}
	if q.Domain != "" {
		s.needles = append(s.needles, []byte(q.Domain))
	}
	for _, p := range q.Clients {
		s.needles = append(s.needles, addressNeedle(p))
	}
	blocks, unread := tail.Back(ctx, inputs, s.wants)
	s.found.Unread, s.found.Whole = unread, true
	for b := range blocks {
		if !s.block(&b) {
			s.found.Whole = false
			break
		}
	}
	if ctx.Err() != nil {
		s.found.Whole = false
	}
	if s.found.Accepted == nil && s.found.Refused == nil {
		s.found.Accepted, s.found.Refused = s.others.accepted, s.others.refused
		s.found.Others = s.others != finds{}
	}
	s.found.Since = s.since()
	slices.SortFunc(s.found.Sources, func(a, b Source) int { return b.Last.Compare(a.Last) })
	return s.found
}

type search struct {
	q       Query
	needles [][]byte // one of them is in every block that matters
	began   time.Time
	lower   []byte
	parser  *maillog.Parser
	reached map[string]time.Time // the oldest stamp by log
	found   Found
	others  finds // of others in the domain of the mailbox
}

type finds struct{ accepted, refused *Find }

// wants says whether a block has the sender's name or address at all.
func (s *search) wants(raw []byte) bool {
	low := s.lowered(raw)
	return slices.ContainsFunc(s.needles, func(n []byte) bool { return bytes.Contains(low, n) })
}

// block searches one block, and says whether to go on.
func (s *search) block(b *tail.Block) bool {
	s.found.Bytes += int64(b.Size)
	s.note(b)
	if b.Wanted {
		s.parser = maillog.New(maillog.Options{MaxPending: 1 << 14, Recipients: true})
		s.lines(b, b.Lead, false)
		s.lines(b, b.Text, true)
	}
	spent := time.Since(s.began)
	return s.found.Bytes < mostBytes && (s.found.Accepted == nil && s.others.accepted == nil || spent < longEnough)
}

// note remembers how far back a log was read.
func (s *search) note(b *tail.Block) {
	for line := range bytes.Lines(b.Text[:min(len(b.Text), 64<<10)]) {
		if at, ok := s.parser.Stamp(bytes.TrimRight(line, "\r\n"), b.Ref); ok {
			if was, known := s.reached[b.Log]; !known || at.Before(was) {
				s.reached[b.Log] = at
			}
			return
		}
	}
}

// since is the time from which on all logs were read.
func (s *search) since() (at time.Time) {
	times := slices.SortedFunc(maps.Values(s.reached), time.Time.Compare)
	switch {
	case len(times) == 0:
		return at
	case s.found.Whole:
		return times[0]
	}
	return times[len(times)-1]
}

// lines parses lines. Those of the lead only tell who the clients are.
func (s *search) lines(b *tail.Block, text []byte, count bool) {
	var e maillog.Event
	for line := range bytes.Lines(text) {
		line = bytes.TrimRight(line, "\r\n")
		if !s.parser.Parse(line, b.Ref, &e) || !count {
			continue
		}
		if yes, others := s.about(line, &e); yes {
			s.add(b, line, &e, others)
		}
	}
}

// add takes in an event about the sender.
func (s *search) add(b *tail.Block, line []byte, e *maillog.Event, others bool) {
	accepted := e.Kind == maillog.Delivered || e.Kind == maillog.Recipient && e.MTA == maillog.OpenSMTPD // which names the sender only there
	if !accepted && !refuses(e, line) {
		return
	}
	forger := !s.allowed(e.Source)
	if s.source(e, accepted, forger) {
		s.found.record(e, accepted)
	}
	if forger {
		return
	}
	to := &s.found.Refused
	switch {
	case accepted && others:
		to = &s.others.accepted
	case others:
		to = &s.others.refused
	case accepted:
		to = &s.found.Accepted
	}
	if *to == nil || e.Time.After((*to).Time) {
		*to = &Find{Time: e.Time, Source: e.Source, Kind: e.Kind, Line: maillog.Redact(line), Log: b.Log}
	}
}

func (s *search) allowed(a netip.Addr) bool {
	return s.q.Allowed == nil || s.client(a) || s.q.Allowed(a)
}

// source notes that a host used the name. A flood of forgers leaves room for those who may. It reports whether the host is listed.
func (s *search) source(e *maillog.Event, accepted, forger bool) bool {
	list, most := s.found.Sources, maxSources
	if forger {
		most = maxForgers
	}
	same := 0
	for i := range list {
		if o := &list[i]; o.Addr == e.Source {
			o.Accepted = o.Accepted || accepted
			if e.Time.After(o.Last) {
				o.Last = e.Time
			}
			return true
		} else if o.Forger == forger {
			same++
		}
	}
	if same < most {
		s.found.Sources = append(list, Source{e.Source, e.Time, accepted, forger})
	}
	return same < most
}
