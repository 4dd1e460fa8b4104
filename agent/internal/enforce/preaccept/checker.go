// Package preaccept implements dns.before_accept. The kernel drops the first SYN of a source that it has not seen for a day, and
// reports the source here. TCP sends the SYN again after a second. In this second the DNS lists are asked, and the source is
// blocked or let in.
//
// A SYN can have a forged address. So it only leads to a question, and the answer only leads to a local block
// (block.ApplyLocal). Such a block is not shared, not stored and no evidence for the score, and it ends when the listing ends.
//
// The state file has how many SYNs were held today, so an agent that restarts often does not hold more.
//
// If anything fails, connections are accepted. The kernel holds SYNs only while beat renews the permission, and beat does not
// renew it when no DNS server answers.
package preaccept

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

const (
	holdBeat    = 500 * time.Millisecond
	holdLease   = 2 * time.Second // the kernel stops holding SYNs this long after the last beat
	holdRate    = 200             // how many first SYNs a second are held, if the lists may be asked that often
	holdAtOnce  = 256             // how many sources are looked up at a time
	holdMargin  = 20 * time.Millisecond
	holdLeast   = 2 * time.Second  // the shortest block; a shorter one would end before the SYN comes again
	holdSave    = 10 * time.Second // how often the state of the gate is stored, if it changes
	knownEvery  = 6 * time.Hour
	knownStep   = 4096 // how many sources of the scorer are read under one lock
	holdAnswers = 8192 // how many answers are kept for `why`
)

// Checker asks the DNS lists about new sources before their first connection is accepted. It is nil without
// dns.before_accept.
type Checker struct {
	o        Options
	log      *slog.Logger
	alarms   *health.Warnings
	shield   *bpf.Shield
	resolver *resolve.Resolver
	lists    *dnslist.Engine
	names    *allowlist.Names
	slots    chan struct{}
	wake     wake.Bell // signals that the gate has closed, so that beat runs at once

	mu      sync.Mutex // guards the fields below
	points  float64
	gate    holdGate
	kept    time.Time // when the state of the gate was last stored
	ended   bool      // run has ended
	deaf    bool      // the reports of the kernel cannot be read
	asking  map[netip.Prefix]struct{}
	answers map[netip.Prefix]*heldAnswer
	order   []netip.Prefix // the keys of answers; a ring, in which next is the oldest
	next    int
	stats   control.Hold
}

// heldAnswer is the result of one lookup.
type heldAnswer struct {
	at    time.Time
	took  time.Duration
	words string
	found dnslist.Finding
	until time.Time // the end of the block; zero: there is none
}

// Options of New.
type Options struct {
	Config      *config.Config
	Shield      *bpf.Shield // nil in a dry run
	Lists       *dnslist.Engine
	Resolver    *resolve.Resolver
	Names       *allowlist.Names
	Table       *block.Table
	State       *store.Writer
	Warnings    *health.Warnings
	Log         *slog.Logger
	Off         func() bool                 // reports whether the shield is switched off
	Spared      func(netip.Addr) bool       // reports whether nothing that the lists say could block a source
	HoldsOwn    func(netip.Prefix) bool     // reports whether a prefix contains an own address or a gateway
	Blocked     func(netip.Prefix)          // is told of each block
	LookUpAgain func(netip.Addr)            // has the name of a blocked source looked up later, because it could not be found out
	Score       func(func(s *score.Scorer)) // calls a function with the scores, which nobody changes meanwhile
}

// New continues with the number of SYNs that an earlier agent held today.
func New(o Options) *Checker {
	cfg, saved := o.Config, o.State.Saved(holdKey)
	if !cfg.DNS.BeforeAccept || o.Shield == nil {
		return nil
	}
	h := &Checker{
		o: o, log: o.Log, alarms: o.Warnings, shield: o.Shield, resolver: o.Resolver, lists: o.Lists, names: o.Names,
		slots: make(chan struct{}, holdAtOnce), wake: wake.New(), points: cfg.DNS.BeforePoints(cfg.Block.Threshold),
		gate: newHoldGate(HoldBudget(cfg.DNS.Lists), time.Now()), asking: map[netip.Prefix]struct{}{}, answers: map[netip.Prefix]*heldAnswer{},
	}
	h.gate.load(saved, time.Now())
	o.State.Register(holdKey, h.save)
	return h
}

// HoldBudget returns how many first SYNs may be held each second. It is limited by how often the lists may be asked, because
// other sources would wait in vain.
func HoldBudget(lists []dnslist.List) int {
	rate := 0.0
	for _, l := range lists {
		rate = max(rate, l.Rate)
	}
	return int(min(holdRate, max(1, rate)))
}

// holdKey is where the state file has the state of the gate.
const holdKey = "hold"

// save returns the state of the gate for the state file. It returns false if the state has not changed or was stored a moment
// ago.
func (h *Checker) save() ([]byte, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	if since := now.Sub(h.kept); !h.gate.news || !h.ended && since >= 0 && since < holdSave {
		return nil, false
	}
	b := h.gate.save()
	h.kept = now
	return b, b != nil
}

// Retune applies the points and the query limits of a new config. Whether SYNs are held at all is fixed when the program is
// loaded.
func (h *Checker) Retune(cfg *config.Config) {
	budget := HoldBudget(cfg.DNS.Lists)
	if err := h.shield.SetHoldBudget(budget); err != nil {
		h.alarms.Warn("hold budget", "the new limit for held connections did not reach the kernel; the old one stays", err)
		return
	}
	h.alarms.Clear("hold budget")
	h.mu.Lock()
	defer h.mu.Unlock()
	h.points = cfg.DNS.BeforePoints(cfg.Block.Threshold)
	h.gate.setBudget(budget, time.Now())
}

// heldSource returns the prefix that the kernel treats as one source.
func heldSource(a netip.Addr) netip.Prefix { return block.SourceOf(a, block.SourceBits6) }

// Run asks about new sources until ctx ends. If it fails, no SYN is held, and the rest of the agent continues.
func (h *Checker) Run(ctx context.Context) {
	if h == nil {
		return
	}
	var all sync.WaitGroup
	defer func() {
		all.Wait()
		h.mu.Lock()
		h.ended = true
		h.mu.Unlock()
	}()
	h.tellKnown(ctx)
	all.Go(func() {
		err := h.shield.FirstSeen(ctx, func(f bpf.First) { h.takeSYN(ctx, &all, f) })
		if err != nil {
			h.mu.Lock()
			h.deaf = true
			h.mu.Unlock()
			h.alarms.Warn("hold", "dns.before_accept has stopped: new sources are accepted before the DNS lists have answered", err)
		}
	})
	beat, known := time.NewTicker(holdBeat), time.NewTicker(knownEvery)
	defer beat.Stop()
	defer known.Stop()
	for {
		h.beat()
		select {
		case <-ctx.Done():
			_ = h.shield.HoldAlive(time.Time{}, time.Time{}) // without this call it would end after holdLease
			return
		case <-beat.C:
		case <-h.wake:
		case <-known.C:
			h.tellKnown(ctx)
		}
	}
}

// beat renews the time for which the kernel may hold SYNs. It also ends the blocks that are due to a list that has been
// suspended since.
func (h *Checker) beat() {
	now := time.Now()
	v4, v6, why := h.open(now)
	until := func(open bool) time.Time {
		if !open {
			return time.Time{}
		}
		return now.Add(holdLease)
	}
	if err := h.shield.HoldAlive(until(v4), until(v6)); err != nil {
		v4, v6, why = false, false, err.Error()
	}
	h.mu.Lock()
	was := h.stats
	h.stats.IPv4, h.stats.IPv6, h.stats.Why = v4, v6, why
	var wrong []*heldAnswer
	for _, a := range h.answers {
		if now.Before(a.until) && !h.lists.Stands(&a.found) {
			wrong = append(wrong, a)
			a.until, a.words = time.Time{}, a.words+"; let go again: the list is suspended"
		}
	}
	h.mu.Unlock()
	for _, a := range wrong {
		h.endBlock(a.found.Source, now)
	}
	on, wasOn := v4 || v6, was.IPv4 || was.IPv6
	if on == wasOn && (on || was.Why != "") {
		return
	}
	switch {
	case on && h.alarms.Due("hold on", time.Minute, now):
		h.log.Info("new sources are asked about before they are accepted", "ipv4", v4, "ipv6", v6)
	case !on && h.alarms.Due("hold off", time.Minute, now):
		h.log.Info("new sources are accepted unasked", "why", why)
	}
}

// open returns for which address families SYNs may be held now. If for none, why is the reason.
func (h *Checker) open(now time.Time) (v4, v6 bool, why string) {
	h.mu.Lock()
	deaf, why, points := h.deaf, h.gate.open(now), h.points
	h.mu.Unlock()
	switch {
	case deaf:
		return false, false, "the kernel's news cannot be read"
	case h.o.Off():
		return false, false, "the shield is off"
	case why != "":
		return false, false, why
	case len(h.slots) == cap(h.slots):
		return false, false, "too many wait for an answer"
	case h.noResolver():
		return false, false, "no DNS server answers"
	}
	return h.lists.CanAsk(points)
}

// noResolver reports whether no DNS server has answered lately.
func (h *Checker) noResolver() bool {
	for _, s := range h.resolver.Status().Servers {
		if !s.Down {
			return false
		}
	}
	return true
}

// tellKnown passes the known senders to the kernel, so that it never holds them.
func (h *Checker) tellKnown(ctx context.Context) {
	n := 0
	for from := 0; n < bpf.KnownSources && ctx.Err() == nil; {
		var list []netip.Addr
		h.o.Score(func(s *score.Scorer) {
			from = s.EachKnown(from, knownStep, time.Now(), func(p netip.Prefix) { list = append(list, p.Addr()) })
		})
		if n += len(list); n > bpf.KnownSources {
			list = list[:len(list)-(n-bpf.KnownSources)]
		}
		if err := h.shield.Known(list); err != nil {
			h.alarms.Warn("hold known", "known senders may have to wait a second", err)
			return
		}
		if from == 0 {
			break
		}
	}
	h.alarms.Clear("hold known")
	h.mu.Lock()
	h.stats.Known = min(n, bpf.KnownSources)
	h.mu.Unlock()
}

// takeSYN starts to look up the source of a first SYN. It does not wait for the result.
func (h *Checker) takeSYN(ctx context.Context, all *sync.WaitGroup, f bpf.First) {
	now, key := time.Now(), heldSource(f.Source)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stats.Held++
	if h.gate.held(now) {
		h.wake.Ring()
	}
	if _, asked := h.asking[key]; asked {
		return
	}
	select {
	case h.slots <- struct{}{}:
	default:
		h.stats.Busy++
		return
	}
	h.asking[key] = struct{}{}
	all.Go(func() {
		h.askBefore(ctx, f)
		h.mu.Lock()
		delete(h.asking, key)
		h.mu.Unlock()
		<-h.slots
	})
}

// askBefore looks up a held source, and blocks it or lets it in.
func (h *Checker) askBefore(ctx context.Context, f bpf.First) {
	began := time.Now()
	ans := &heldAnswer{at: began, found: dnslist.Finding{Source: f.Source}}
	if rule, ok := h.names.Allowed(f.Source); ok {
		h.finish(ans, &h.stats.Spared, "it is allowed by "+rule)
		return
	}
	if h.o.Spared(f.Source) {
		h.finish(ans, &h.stats.Spared, "nothing the lists say could block it")
		return
	}
	until, unsure := f.Until.Add(-holdMargin), false
	var names chan resolve.Names
	if h.names.ByName() { // an allow by domain may cover it
		names = make(chan resolve.Names, 1)
		var asked sync.WaitGroup
		defer asked.Wait()
		asked.Go(func() {
			ctx, cancel := context.WithDeadline(ctx, until)
			defer cancel()
			names <- h.resolver.FCrDNS(ctx, f.Source)
		})
	}
	h.mu.Lock()
	points := h.points
	h.mu.Unlock()
	h.lists.Before(ctx, f.Source, until, points, func(found dnslist.Finding, listed bool) {
		if listed && names != nil {
			n := <-names
			if rule, _ := h.names.Learn(f.Source, &n); rule != "" {
				h.finish(ans, &h.stats.Spared, "it is allowed by "+rule)
				return
			}
			unsure = n.State == resolve.StateTemporary
		}
		now := time.Now()
		ans.found, ans.took = found, now.Sub(began)
		switch {
		case !now.Before(f.Until):
			// The source has been let in by now, and the log will show what it does.
			h.finish(ans, &h.stats.Unanswered, "no answer in time")
		case !listed && len(found.Unknown) > 0:
			h.finish(ans, &h.stats.Unanswered, "not enough is known: "+found.Unknown[0])
		case !listed:
			h.finish(ans, &h.stats.Clean, "not listed, or not enough")
		default:
			if err := h.blockBefore(ans, now); err != nil {
				h.finish(ans, &h.stats.Spared, err.Error())
				return
			}
			if unsure { // as for a verdict, look the name up again later; it may end the block
				h.o.LookUpAgain(f.Source)
			}
			h.finish(ans, &h.stats.Listed, found.Words())
		}
	})
}

// blockBefore blocks a listed source.
func (h *Checker) blockBefore(ans *heldAnswer, now time.Time) error {
	f := &ans.found
	e := block.Entry{Prefix: h.heldPrefix(f.Source), Kind: block.Block, Cause: block.DNSBL, Scope: block.DNSBL.Scope(), Until: now.Add(max(f.TTL, holdLeast)), Hits: 1}
	res, err := h.o.Table.ApplyLocal(e, now)
	if err != nil {
		return err
	}
	if res.Unenforced != "" {
		return fmt.Errorf("the kernel did not take the block: %s", res.Unenforced)
	}
	ans.until = e.Until
	h.alarms.LogBlock(res.Entry, "asked before it was accepted: "+f.Words(), "", now)
	h.o.Blocked(e.Prefix)
	return nil
}

// heldPrefix returns the prefix to block: the whole source, or a single address if our own network is in the same source.
func (h *Checker) heldPrefix(a netip.Addr) netip.Prefix {
	p := block.SourceOf(a, h.o.Config.Block.IPv6Prefix)
	if h.o.HoldsOwn(p) {
		return netip.PrefixFrom(a, a.BitLen())
	}
	return p
}

// endBlock ends a block that blockBefore made. If the table refuses this because of an unblock or a rule, the block has ended
// already.
func (h *Checker) endBlock(a netip.Addr, now time.Time) {
	p := h.heldPrefix(a)
	res, err := h.o.Table.ApplyLocal(block.Entry{Prefix: p, Kind: block.Block, Cause: block.DNSBL, Scope: block.DNSBL.Scope(), Until: now, Hits: 1}, now)
	if err == nil && res.Unenforced != "" {
		h.log.Error("a block by a suspended list cannot be ended early", "source", a, "error", res.Unenforced)
	}
	h.StopHolding(heldSource(a))
}

// finish ends a lookup. It tells the kernel to let the source in, or to report it again after its block. It adds 1 to count,
// and keeps the answer for `why`.
func (h *Checker) finish(ans *heldAnswer, count *uint64, words string) {
	ans.words = words
	what := h.shield.Release
	if !ans.until.IsZero() {
		what = h.shield.Forget
	}
	err := what(ans.found.Source)
	h.mu.Lock()
	defer h.mu.Unlock()
	*count++
	if ms := float64(ans.took) / float64(time.Millisecond); ms > 0 {
		if h.stats.Millis == 0 {
			h.stats.Millis = ms
		}
		h.stats.Millis += (ms - h.stats.Millis) / 16
	}
	if err != nil {
		ans.words += "; the kernel was not told: " + err.Error()
	}
	key := heldSource(ans.found.Source)
	if _, known := h.answers[key]; !known {
		if len(h.order) < holdAnswers {
			h.order = append(h.order, key)
		} else {
			delete(h.answers, h.order[h.next])
			h.order[h.next] = key
			h.next = (h.next + 1) % holdAnswers
		}
	}
	h.answers[key] = ans
}

// StopHolding tells the kernel not to hold a source that a person has unblocked.
func (h *Checker) StopHolding(p netip.Prefix) {
	if h == nil || !p.IsSingleIP() && p != heldSource(p.Addr()) {
		return
	}
	if err := h.shield.Known([]netip.Addr{p.Addr()}); err != nil && !errors.Is(err, context.Canceled) {
		h.log.Warn("an unblocked source may have to wait a second", "prefix", p, "error", err)
	}
}

// Why returns the answer that the lists gave before the first connection of a source.
func (h *Checker) Why(p netip.Prefix) string {
	if h == nil {
		return ""
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	a := h.answers[heldSource(p.Addr())]
	if a == nil {
		return ""
	}
	s := fmt.Sprintf("the DNS lists were asked at %s, before its first connection was accepted", control.LocalTime(a.at))
	if a.took > 0 {
		s += fmt.Sprintf(" (%d ms)", a.took.Milliseconds())
	}
	return s + ": " + a.words
}

// Status adds the held sources to the status.
func (h *Checker) Status(to *control.Status, warnings map[string]string) {
	if h == nil {
		return
	}
	untold := h.shield.Untold()
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.stats
	s.Points, s.Budget, s.Untold = h.points, int(h.gate.budget), untold
	to.Hold = &s
	if s.Why != "" {
		warnings["hold off"] = "new sources are accepted before the DNS lists have answered: " + s.Why
	}
}

// Words describes dns.before_accept for `check`.
func Words(points float64, lists []dnslist.List) string {
	names := make([]string, 0, len(lists))
	for _, l := range lists {
		names = append(names, l.Name)
	}
	slices.Sort(names)
	return fmt.Sprintf("the first connection of a source in a day waits a second while %s asked; from %g points on the source is blocked for as long as it is listed; at most %s a second", hint.Count(len(names), "list is", "lists are"), points, hint.Count(HoldBudget(lists), "connection waits", "connections wait"))
}
