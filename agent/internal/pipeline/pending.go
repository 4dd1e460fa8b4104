package pipeline

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// This file is about verdicts that wait for the reverse names of their source, because the source may be allowed by domain. The
// names are looked up when a source first appears, so a verdict seldom has to wait. If it does, log lines are processed in the
// meantime. If the names cannot be found in time, the source is blocked, and its names are looked up again later. A log line
// cannot bring that about, because a blocked source appears in no log.

const (
	namePatience = time.Second
	MaxHeld      = 256    // verdicts that can wait at a time; others do not wait
	maxUnsure    = 10_000 // blocked sources whose names are looked up again
	unsureEvery  = 2 * time.Second
	unsureAtOnce = 16
)

// unsureAfter is how long to wait before each new lookup of names that could not be found.
var unsureAfter = [...]time.Duration{10 * time.Second, time.Minute, 10 * time.Minute, time.Hour, 6 * time.Hour}

// Held is a verdict that waits. It is stored, because the lines that led to it will not be read again.
type Held struct {
	Verdict score.Verdict `json:"verdict"`
	Source  netip.Addr    `json:"source"`
}

// pending holds the verdicts that wait for names, and blocked sources whose names must be looked up again. The pipeline's lock guards the fields below toAsk,
// because a verdict must leave held in the same batch of the state file that has its block.
type pending struct {
	p        *Pipeline
	names    *allowlist.Names
	resolver *resolve.Resolver // if nil, no verdict waits
	log      *slog.Logger
	toAsk    chan Held

	held   map[netip.Prefix]Held // waiting verdicts, by the prefix that they would block
	news   bool                  // held has changed since it was last stored
	unsure map[netip.Addr]unsure // blocked sources whose names must be looked up again
}

func newPending(p *Pipeline) *pending {
	n := &pending{
		p: p, names: p.o.Names, resolver: p.o.Resolver, log: p.o.Log,
		toAsk: make(chan Held, MaxHeld), held: map[netip.Prefix]Held{}, unsure: map[netip.Addr]unsure{},
	}
	p.o.State.Register(HeldKey, n.saveLocked)
	return n
}

type unsure struct {
	next  time.Time
	tries int
}

const HeldKey = "held"

// learn passes the reverse names that a lookup has found to the senders.
func (n *pending) learn(f *dnslist.Finding) {
	if rule, news := n.names.Learn(f.Source, &resolve.Names{State: f.RDNS, Verified: f.Names}); news {
		n.log.Debug("a source belongs to an allowed domain", "source", f.Source, "rule", rule)
	}
}

// waitLocked makes a verdict wait if the names of its source matter and are not known yet. settle continues with it. It returns
// false if the verdict need not wait.
func (n *pending) waitLocked(v *score.Verdict, source netip.Addr) bool {
	if !n.names.ByName() || n.resolver == nil {
		return false
	}
	if _, ok := n.names.Allowed(source); ok {
		return false
	}
	// All addresses of a /64 are one source. Its names are those of the address that was seen first.
	if f, ok := n.p.o.Lists.recent(source); ok && f.Source == source {
		switch f.RDNS {
		case resolve.StateVerified, resolve.StateNone, resolve.StateMismatch:
			n.learn(&f) // the senders may not have it yet
			return false
		}
	}
	if _, waits := n.held[v.Prefix]; waits {
		return true
	}
	h := Held{*v, source}
	if len(n.held) < MaxHeld && !n.resolver.Deaf() {
		select {
		case n.toAsk <- h:
			n.held[v.Prefix], n.news = h, true
			return true
		default:
		}
	}
	n.lookUpAgainLocked(source, 0, time.Now())
	return false
}

// saveLocked returns the waiting verdicts for the state file, if they have changed.
func (n *pending) saveLocked() ([]byte, bool) {
	if !n.news {
		return nil, false
	}
	n.news = false
	list := make([]Held, 0, len(n.held))
	for _, h := range n.held {
		list = append(list, h)
	}
	b, err := json.Marshal(list)
	if err != nil {
		return nil, false
	}
	return b, true
}

// resume continues with the verdicts that waited when the agent was killed.
func (n *pending) resume() {
	var list []Held
	saved := n.p.o.State.Saved(HeldKey)
	if len(saved) > 0 {
		if err := json.Unmarshal(saved, &list); err != nil {
			n.log.Warn("verdicts that waited for a name cannot be read from the state file; the sources are watched on", "error", err)
		}
	}
	now := time.Now()
	n.p.mu.Lock()
	defer n.p.mu.Unlock()
	for i := range list[:min(len(list), MaxHeld)] {
		h := &list[i]
		if h.Source.IsValid() && h.Verdict.Prefix.IsValid() && h.Verdict.Source.IsValid() && h.Verdict.Cause != block.Manual && h.Verdict.Until.After(now) {
			n.p.EvaluateLocked(&h.Verdict, h.Source, now)
		}
	}
	n.news = len(saved) > 0
}

// run looks up the names that verdicts wait for, and names of blocked sources that could not be found in time.
func (n *pending) run(ctx context.Context) {
	var all sync.WaitGroup
	again := time.NewTicker(unsureEvery)
	defer again.Stop()
	for {
		select {
		case h := <-n.toAsk:
			all.Go(func() { n.settle(ctx, h) })
			continue
		case <-again.C:
			for _, a := range n.dueAgain(time.Now()) {
				all.Go(func() { n.askAgain(ctx, a) })
			}
			continue
		case <-ctx.Done():
		}
		break
	}
	all.Wait()
	for { // verdicts that still wait when the agent stops get their block now
		select {
		case h := <-n.toAsk:
			n.settle(ctx, h)
		default:
			return
		}
	}
}

// settle waits a moment for the names of a source, and then continues with the verdict.
func (n *pending) settle(ctx context.Context, h Held) {
	ask, cancel := context.WithTimeout(ctx, namePatience)
	names := n.resolver.FCrDNS(ask, h.Source)
	cancel()
	n.names.Learn(h.Source, &names)
	now := time.Now()
	n.p.mu.Lock()
	defer n.p.mu.Unlock()
	delete(n.held, h.Verdict.Prefix)
	n.news = true
	c := policy.Case{Verdict: &h.Verdict, Source: h.Source, Now: now}
	n.p.recordLocked(&c, n.p.policy.Resume(&c, policy.Asked))
	if names.State == resolve.StateTemporary {
		n.lookUpAgainLocked(h.Source, 0, now)
	}
}

// lookUpAgainLocked has the names of a source looked up again later.
func (n *pending) lookUpAgainLocked(a netip.Addr, tries int, now time.Time) {
	if _, known := n.unsure[a]; tries >= len(unsureAfter) || !known && len(n.unsure) >= maxUnsure {
		delete(n.unsure, a)
		return
	}
	n.unsure[a] = unsure{now.Add(unsureAfter[tries]), tries}
}

// dueAgain returns some sources whose names should be looked up again now.
func (n *pending) dueAgain(now time.Time) (list []netip.Addr) {
	n.p.mu.Lock()
	defer n.p.mu.Unlock()
	for a, u := range n.unsure {
		if len(list) == unsureAtOnce {
			break
		}
		if now.Before(u.next) && u.next.Sub(now) <= unsureAfter[len(unsureAfter)-1] {
			continue
		}
		if !n.p.o.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now).Drop {
			delete(n.unsure, a)
			continue
		}
		list = append(list, a)
		n.unsure[a] = unsure{now.Add(time.Minute), u.tries} // not again while the lookup runs
	}
	return list
}

func (n *pending) askAgain(ctx context.Context, a netip.Addr) {
	ask, cancel := context.WithTimeout(ctx, 2*namePatience)
	names := n.resolver.FCrDNS(ask, a)
	cancel()
	rule, news := n.names.Learn(a, &names)
	now := time.Now()
	was := n.p.o.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now)
	n.p.mu.Lock()
	defer n.p.mu.Unlock()
	if names.State == resolve.StateTemporary {
		n.lookUpAgainLocked(a, n.unsure[a].tries+1, now)
		return
	}
	delete(n.unsure, a)
	if news && was.Rule == block.RuleBlock {
		n.log.Info("was blocked before its name could be found out: it is let in, an allowed sender", "source", a, "by", rule)
	}
}

// maxDoubted is how many blocked sources are looked up when somebody allows a domain, beginning with the newest. That takes two
// minutes.
const maxDoubted = 1000

// lookUpBlocked has the names of blocked sources looked up, because somebody who allows a domain may do so for one of them.
func (n *pending) lookUpBlocked(now time.Time) {
	if !n.names.ByName() {
		return
	}
	blocks, _ := n.p.o.Table.List(block.Query{Limit: maxDoubted}, now)
	n.p.mu.Lock()
	defer n.p.mu.Unlock()
	for i := range blocks {
		a := blocks[i].Prefix.Addr()
		if _, known := n.unsure[a]; blocks[i].Prefix.IsSingleIP() && blocks[i].Automatic() && (known || len(n.unsure) < maxUnsure) {
			n.unsure[a] = unsure{next: now}
		}
	}
}

// RunLookups performs the reverse DNS lookups for pending verdicts and blocked sources until ctx ends.
func (p *Pipeline) RunLookups(ctx context.Context) { p.pending.run(ctx) }

// LookUpBlocked schedules reverse DNS lookups for the newest blocks, after a domain was added to the allowlist.
func (p *Pipeline) LookUpBlocked(now time.Time) { p.pending.lookUpBlocked(now) }

// LookUpLater schedules another reverse DNS lookup for a blocked source whose first one failed.
func (p *Pipeline) LookUpLater(a netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending.lookUpAgainLocked(a, 0, time.Now())
}
