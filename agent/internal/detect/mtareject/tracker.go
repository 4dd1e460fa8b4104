// Package mtareject knows the DNS lists by which the mail server itself refuses clients, and whom it refused by them. If such a source
// comes back and is refused again, its list is asked about it here too:
//
//	log line "blocked using bl.example" --Refused--> a second session --ask--> Confirmed --> judge
//
// The mail server refuses the source anyway, so a block costs no mail. These rules keep it so:
//
//   - In the first refused session the sender was told why. So it leads to no block.
//   - An answer counts as the mail server counts it: by its filter, else any that is no error.
//   - A block lasts for Lasts. After that the source is blocked again when the mail server refuses it again and the list still names it.
//     So a source that is delisted is let in soon, and so is mail to people to whom the list does not apply.
//   - A list blocks nobody where the mail server takes mail of sources that it has refused by it (list.leaks). It blocks no homes where
//     people log in at port 25 (usersCome).
//   - When a list gives wrong answers, the blocks that it led to are suspended (Options.Enforce).
//
// A list is asked about nobody else.
package mtareject

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// Lasts is how long a source is blocked after a refusal.
const Lasts = 3 * time.Hour

// Settings are those of the mail server.
type Settings struct {
	Sites  []Site
	Enough int // the sum of weights from which on postscreen refuses; 0: it does not refuse by lists
}

// A Site is a list by which the mail server refuses.
type Site struct {
	Name   string // of the zone; it may begin with a key, which is secret
	Filter string // of answers, as in dnslist.ParsePattern; empty: any
	Weight int    // of a site of postscreen; 0: this list alone is enough
}

// Options is what New needs. Private, Log and Now may be left out.
type Options struct {
	Resolver  dnslist.Resolver
	Private   bool   // ask about private addresses too
	Published string // the text by which one knows lists that an mxshield publishes, see dnslist.Options
	Own       string // the zone that this host publishes
	Saved     []byte // what Save returned in an earlier life
	Settings  func(context.Context) (Settings, error)
	Known     func(netip.Addr) bool // says whether a source is known for good mail
	Confirmed func(Refusal)         // gets whom to block
	Enforce   func(zones []string)  // gets the lists that may block, see Refusal.List, whenever they change
	Log       *slog.Logger
	Now       func() time.Time
}

// Tracker is safe for concurrent use. Its functions never wait. Only New and the goroutines of Run call the functions of the
// Options.
type Tracker struct {
	o      Options
	engine *dnslist.Engine
	asks   chan question
	news   chan struct{} // there is a new list

	setting sync.Mutex // see setLists

	enforcing sync.Mutex // held while Options.Enforce is called, so that the last call is right

	mu       sync.Mutex
	lists    map[string]*list // by zone
	sites    []site
	enough   int
	sources  sources
	login    int64 // when a stranger logged in at port 25
	halved   int64 // when the counts of the lists were
	dropped  uint64
	enforced []string

	ended         bool // Run has ended
	saved         string
	savedAt       time.Time
	savedBlocking string
	budgets       []byte // of the engine
}

// Bounds.
const (
	maxLists  = 16
	maxAsks   = 4096
	workers   = 16
	queryRate = 500 // a second for each list: the resolver has most answers, because the mail server has just asked
	lookEvery = 5 * time.Second
	readEvery = time.Hour          // the settings
	lastsUsed = 7 * 24 * time.Hour // how long after its last refusal a list is in use
)

// New makes the book, and says which lists may block by what it knew before. It asks nobody before Run.
func New(o Options) *Tracker {
	if o.Now == nil {
		o.Now = time.Now
	}
	b := &Tracker{o: o, asks: make(chan question, maxAsks), news: make(chan struct{}, 1), lists: map[string]*list{}, sources: newSources()}
	budgets := b.restore(o.Saved)
	if b.halved == 0 {
		b.halved = o.Now().Unix() // there is nothing old yet
	}
	b.o.Enforce(b.blockingLocked())
	b.engine = dnslist.NewEngine(dnslist.Options{
		Resolver: o.Resolver, Private: o.Private, Published: o.Published, Saved: budgets, Log: o.Log, Now: o.Now, Workers: 1, Queue: 1, Sources: 1,
	})
	return b
}

// Run asks the lists until ctx ends.
func (b *Tracker) Run(ctx context.Context) {
	var all sync.WaitGroup
	defer func() {
		all.Wait()
		b.mu.Lock()
		defer b.mu.Unlock()
		b.ended = true
	}()
	all.Go(func() { _ = b.engine.Run(ctx) })
	for range workers {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case q := <-b.asks:
					b.answer(ctx, &q)
				}
			}
		})
	}
	look, read := time.NewTicker(lookEvery), time.NewTicker(readEvery)
	defer look.Stop()
	defer read.Stop()
	b.readSettings(ctx)
	for {
		b.enforce()
		select {
		case <-ctx.Done():
			return
		case <-look.C:
		case <-b.news:
			b.setLists()
		case <-read.C:
			b.readSettings(ctx)
		}
	}
}

// Report asks all lists in use about an address, because a person wants to know.
func (b *Tracker) Report(ctx context.Context, a netip.Addr) []dnslist.Answer {
	return b.engine.Report(ctx, a)
}

// setLists tells the engine which lists to ask.
func (b *Tracker) setLists() {
	b.setting.Lock() // else an older set could replace a newer one
	defer b.setting.Unlock()
	b.engine.SetLists(b.engineLists())
}

// ByNumber returns the zone of a list in use and the page where people ask for removal, see [dnslist.Engine.ByNumber].
func (b *Tracker) ByNumber(n uint16) (name, page string) {
	if b == nil {
		return "", ""
	}
	return b.engine.ByNumber(n)
}

// readSettings takes over the lists that the mail server names in its settings.
func (b *Tracker) readSettings(ctx context.Context) {
	s, err := b.o.Settings(ctx)
	if err != nil {
		return // what was known stays, and the log names the lists too
	}
	var sites []site
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.lists {
		l.set = false
	}
	for _, x := range s.Sites {
		if l := b.listLocked(x.Name); l != nil {
			l.set = true
			sites = append(sites, newSite(l.Zone, &x))
		}
	}
	b.sites, b.enough = sites, s.Enough
	poke(b.news) // a list may be out of use
}

// list is a DNS list by which the mail server refuses.
type list struct {
	dnslist.List
	set     bool    // the settings name it
	last    int64   // refusal
	refused float32 // sources that the mail server refused by it; halved each week, as the next two
	passed  float32 // ... and then took mail of, or a login
	failed  failures
	wasOK   bool // the last test of the list
}

// listLocked returns the list of a name in the settings or the log, or nil if it cannot confirm anything.
func (b *Tracker) listLocked(name string) *list {
	l := b.lists[dnslist.Zone(name)]
	if l != nil && !l.NoKey() {
		return l
	}
	n, err := dnslist.Refusing(name)
	if err != nil && len(b.sites) > 0 && !slices.ContainsFunc(b.sites, func(s site) bool { return s.zone != b.sites[0].zone }) {
		return b.lists[b.sites[0].zone] // the administrator hides the name of his only list, see mtaconf.RefusingLists
	}
	if err != nil || n.Zone == b.o.Own || l == nil && len(b.lists) >= maxLists {
		return nil
	}
	if l != nil && n.NoKey() {
		return l
	}
	n.Rate = queryRate
	if l == nil {
		l = &list{}
		b.lists[n.Zone] = l
	}
	l.List = n
	poke(b.news)
	return l
}

// poke signals on a channel with room for one.
func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// mostPassed is the part of the refused sources that may get through, because the DNS did not answer the mail server in time for example.
const mostPassed = 0.01

// heaviestLocked returns the site of postscreen with the highest weight. A log line has only the sum of all if postscreen drops the client.
func (b *Tracker) heaviestLocked() *list {
	best := site{}
	for _, s := range b.sites {
		if s.weight > best.weight {
			best = s
		}
	}
	return b.lists[best.zone]
}

// leaks says that the mail server takes mail from sources that it refuses by this list, because its rule does not hold for all recipients
// perhaps. Then a block would cost mail.
func (l *list) leaks() bool { return l.passed >= 0.5 && l.passed > mostPassed*l.refused }

// inUseLocked returns the lists by which the mail server refuses these days, sorted by name.
func (b *Tracker) inUseLocked() (all []*list) {
	now := b.o.Now().Unix()
	for _, zone := range slices.Sorted(maps.Keys(b.lists)) {
		if l := b.lists[zone]; l.set || now-l.last < int64(lastsUsed/time.Second) {
			all = append(all, l)
		}
	}
	return all
}

// engineLists returns the lists that the engine is to test and ask.
func (b *Tracker) engineLists() (all []dnslist.List) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, l := range b.inUseLocked() {
		if !l.NoKey() {
			all = append(all, l.List)
		}
	}
	return all
}

// enforce says which lists may block, if that has changed.
func (b *Tracker) enforce() {
	b.enforcing.Lock()
	defer b.enforcing.Unlock()
	zones := b.engine.Status().Zones
	b.mu.Lock()
	b.halveLocked()
	for _, z := range zones {
		if l := b.lists[z.Zone]; l != nil && z.IPv4.State != dnslist.New && !z.Silent { // while a list is silent, its earlier answers stand
			l.wasOK = z.IPv4.State == dnslist.OK
		}
	}
	was := b.enforced
	now := b.blockingLocked()
	b.mu.Unlock()
	if !slices.Equal(now, was) {
		b.o.Enforce(now)
	}
}

// blockingLocked returns the lists that may block.
func (b *Tracker) blockingLocked() (zones []string) {
	for _, l := range b.inUseLocked() {
		if !l.wasOK || l.leaks() {
			continue
		}
		if zones = append(zones, l.Zone); l.Homes() != "" && !b.usersComeLocked() {
			zones = append(zones, l.Homes())
		}
	}
	b.enforced = zones
	return zones
}

// halveLocked lets old counts fade.
func (b *Tracker) halveLocked() {
	now := b.o.Now().Unix()
	if now-b.halved < int64(7*24*time.Hour/time.Second) {
		return
	}
	b.halved = now
	for _, l := range b.lists {
		l.refused, l.passed = l.refused/2, l.passed/2
		l.failed.agreed, l.failed.denied = l.failed.agreed/2, l.failed.denied/2
	}
}
