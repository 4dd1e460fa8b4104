package accounts

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Tracker is what is known of all accounts. It is safe for concurrent use.
type Tracker struct {
	markOf func(login string) Mark // nil without a cluster

	mu      sync.Mutex
	seed    maphash.Seed
	keep    uint32 // seconds
	began   uint32 // the first login that was ever noted
	people  people
	tallies tallies
	tries   tries
	twins   twins
	members members
	cases   []control.AccountCase
	swept   int  // the next shard to sweep
	saved   int  // the next shard to save
	unsaved bool // cases or began
	hurry   bool // Save must save all
}

// New returns a book that forgets persons after keep.
func New(keep time.Duration) *Tracker {
	b := &Tracker{seed: maphash.MakeSeed(), keep: uint32(keep / time.Second)}
	b.people.init(b.keep)
	return b
}

// NewShared is like New, for a node of a cluster. markOf returns the hash by which all nodes know a login.
func NewShared(keep time.Duration, markOf func(login string) Mark) *Tracker {
	b := New(keep)
	b.markOf = markOf
	return b
}

func (b *Tracker) hash(x uint64) uint64 { return maphash.Comparable(b.seed, x) }

// News is what somebody must be told or kept away because of an event. Most events have none.
type News struct {
	Stop  []netip.Addr          // sources that get no further try for a Pause
	From  int                   // from about how many addresses the password is guessed
	Cases []control.AccountCase // that were opened
}

// Note takes in an event that was read at now.
func (b *Tracker) Note(e *maillog.Event, now time.Time) (news News) {
	switch e.Kind {
	case maillog.AuthSuccess, maillog.Other: // an Other with a Login is a failure whose name another program had not told
	case maillog.AuthFailure:
		if e.Untried {
			return news
		}
	default:
		return news
	}
	name := clean(e.Login)
	if name == "" {
		return news
	}
	read := unix(now)
	at := read
	if !e.Time.IsZero() {
		at = min(at, unix(e.Time))
	}
	if !within(at, read, b.keep) {
		return news
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s := sourceOf(e.Source)
	if e.Kind == maillog.AuthSuccess {
		b.login(name, s, at, &news)
	} else {
		b.failure(name, s, max(e.Count, 1), at, &news)
	}
	if read-at > uint32(Pause/time.Second) {
		return News{} // an old log is read
	}
	return news
}

// login notes that somebody has logged in.
func (b *Tracker) login(name string, s source, at uint32, news *News) {
	if b.began == 0 || at < b.began {
		b.began, b.unsaved = at, true
	}
	a := b.people.find(name)
	isFirst := a == nil
	if isFirst {
		a = &account{Name: name}
		b.people.add(a)
		b.tallies.adopt(name)
	}
	t := b.tallies.find(a.Name)
	isNew := b.people.visit(a, s, at)
	delete(b.tries, b.try(a.Name, s))
	if isNew && t != nil && t.guess.on(at) && (!isFirst || at > b.began+learning) && !b.isCommon(a, s, t.guess.Since, at) {
		b.openCase(control.AccountCase{
			Login: a.Name, Kind: control.CaseNewNetwork, Since: when(at),
			Text: "somebody logged in from " + s.networkPrefix().String() + ", where nobody had logged in to this account, while its password was guessed",
		}, news)
	}
	b.twins.login(&b.people, a, s, at)
}

// isCommon says whether several other people have logged in from a network since before a guess, or for long: a mobile network, or an office.
// Everybody comes there one day. Whoever has found many passwords and uses them from one network cannot make it common so soon.
func (b *Tracker) isCommon(a *account, s source, guessed, now uint32) bool {
	c := b.people.networks[s.network()]
	return b.others(a, s) >= manyPeople && (c.since < guessed || c.since+learning < now)
}

func (b *Tracker) try(name string, s source) try { return try{maphash.String(b.seed, name), s} }

// failure notes that logins have failed.
func (b *Tracker) failure(name string, s source, n int, at uint32, news *News) {
	a := b.people.find(name)
	if a != nil {
		name = a.Name
	}
	t := b.tallies.of(name, a != nil, n)
	was := t.guess.on(at)
	kind := b.speaksFor(a, s, t.guess.since(at), at)
	if a != nil {
		a.failed(s, n, at, kind != stranger)
		b.people.shard(name).unsaved = true
	}
	if kind != ownPlace {
		b.failed(t, name, s, at)
	}
	if !t.guess.on(at) {
		return
	}
	t.guess.Failures += uint32(n)
	news.From = t.from(at)
	if b.tries.use(b.try(name, s), kind, n, at) {
		b.stop(s, news)
	}
	if was {
		return
	}
	for _, e := range t.early { // they have had their guess
		if within(e.at, at, hour) && e.source != s && b.speaksFor(a, e.source, 0, at) == stranger {
			b.stop(e.source, news)
		}
	}
	t.early, t.next = nil, 0
	if a != nil {
		b.people.shard(name).urgent = true
		b.openCase(control.AccountCase{Login: name, Kind: control.CaseGuessed, Since: when(at), Text: guessedText}, news)
	}
}

// guessedText has no number: it would be another one each minute.
const guessedText = "its password is guessed from many addresses"

// stop keeps a source from further tries, unless many people log in from it.
func (b *Tracker) stop(s source, news *News) {
	if b.people.sources[s] < manyPeople {
		news.Stop = append(news.Stop, s.addr())
	}
}

// Tick does what time brings: guesses end, and what is too old is forgotten. Call it once a minute.
func (b *Tracker) Tick(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := unix(now)
	b.tallies.fade(at)
	b.members.sweep(at)
	b.sweepCases(at)
	for range shards / 16 {
		b.people.sweep(&b.people.shards[b.swept], at, b.keep)
		b.swept = (b.swept + 1) % shards
	}
}
