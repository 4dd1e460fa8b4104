package feeds

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
	"github.com/mxshield/mxshield/agent/listfile"
)

// This file follows the decisions of CrowdSec, as one of its bouncers. Its local API (LAPI) tells all of them once, and then what is new and
// what is over since it was asked last. It keeps that time for each key. So whoever uses the same key takes decisions away from us, and an
// answer that is lost is not repeated. Both heal when all is asked for again.
const (
	pollEvery  = 10 * time.Second // as CrowdSec's own firewall bouncer does by default
	pollFailed = 30 * time.Second // after a failure; doubles up to pollRarely
	pollRarely = 5 * time.Minute
	allEvery   = time.Hour
	doubtFor   = 3 * time.Minute // how long an answer that lacks many decisions must stay so
	doubtFrom  = 10              // ... which are so many, and a tenth of all
	grace      = time.Minute     // after which a decision ends whose end the LAPI has not told
)

// decision is one of CrowdSec that is in force here.
type decision struct {
	origin string // for the usage metrics
	until  time.Time
	drops  uint64 // that the usage metrics have counted
}

// crowd is what CrowdSec has decided.
type crowd struct {
	decisions map[netip.Prefix]decision
	complete  bool // it has told all at least once: before that, the list in force may be an old one
	changed   bool
}

// take takes over what the LAPI told. all means that it told everything.
func (c *crowd) take(s *stream, all bool, now time.Time) {
	old := c.decisions
	if all || c.decisions == nil {
		c.decisions = make(map[netip.Prefix]decision, len(s.bans))
	}
	if !all { // first what is over: the same address may have a new decision
		for _, p := range s.over {
			c.remove(p)
		}
	}
	for _, b := range s.bans {
		was, there := old[b.prefix]
		c.changed = c.changed || !there
		until := now.Add(b.lasts)
		if twice := c.decisions[b.prefix]; twice.until.After(until) {
			until = twice.until
		}
		c.decisions[b.prefix] = decision{origin: b.origin, until: until, drops: was.drops}
	}
	if all {
		c.changed = c.changed || !c.complete || len(old) != len(c.decisions)
		c.complete = true
	}
	for p, d := range c.decisions {
		if now.Sub(d.until) > grace {
			c.remove(p)
		}
	}
}

func (c *crowd) remove(p netip.Prefix) {
	if _, there := c.decisions[p]; there {
		delete(c.decisions, p)
		c.changed = true
	}
}

func (c *crowd) list() *block.Prefixes {
	list := new(block.Prefixes)
	for p := range c.decisions {
		_ = list.Add(p) // prefix has left out what is too wide
	}
	return list
}

// prefix returns what a decision is about, if it is a ban of an address or a network that can be a mail client's.
func (d *told) prefix() (p netip.Prefix, ok bool) {
	if d.Type != "ban" {
		return p, false
	}
	var err error
	switch strings.ToLower(d.Scope) {
	case "ip":
		p, err = block.ParsePrefix(d.Value)
	case "range":
		if p, err = netip.ParsePrefix(d.Value); err == nil {
			p, err = block.ParsePrefix(p.Masked().String())
		}
	default: // a country, a provider, a user
		return p, false
	}
	return p, err == nil && !listfile.Nowhere(p) && new(block.Prefixes).Add(p) == nil
}

// from is the origin as CrowdSec's other bouncers write it: of a subscribed list it has the name.
func (d *told) from() string {
	if d.Origin == "lists" {
		return "lists:" + d.Scenario
	}
	return d.Origin
}

// follow asks the LAPI again and again until ctx ends.
func (w *watch) follow(ctx context.Context) {
	f := newFollower(w, time.Now())
	for {
		wait := f.ask(ctx, time.Now())
		if !sleep(ctx, wait) {
			return
		}
	}
}

// follower is what one who follows the decisions must remember.
type follower struct {
	*watch
	crowd crowd
	lapi  *lapi
	tries int       // that failed, since the last success
	all   time.Time // when all decisions were told last; zero: they must be told anew
	doubt time.Time // since when such an answer lacks many; zero: it does not
	usage usage
}

func newFollower(w *watch, now time.Time) *follower {
	return &follower{watch: w, usage: usage{began: now, sent: now}}
}

// ask takes over what CrowdSec has decided since the last call. It returns how long to wait for the next one.
func (f *follower) ask(ctx context.Context, now time.Time) (wait time.Duration) {
	asked := time.Now()
	if now.Sub(f.all).Abs() >= allEvery {
		f.all = time.Time{}
	}
	s, err := f.news(ctx)
	if ctx.Err() != nil {
		return 0
	}
	if err != nil {
		f.crowd.take(new(stream), false, now) // some may have ended meanwhile
		f.told(&f.crowd, err, now)
		f.all = time.Time{}
		var later *fetch.Later
		if errors.As(err, &later) {
			return time.Until(later.Until)
		}
		f.tries++
		return min(pollFailed<<min(f.tries-1, 8), pollRarely)
	}
	f.tries = 0
	if f.all.IsZero() {
		if lack := f.lack(s, now); lack > 0 {
			if f.crowd.decisions != nil { // else the list in force is all that is known
				f.crowd.take(&stream{bans: s.bans}, false, now)
			}
			f.told(&f.crowd, fmt.Errorf("its answer lacks %d decisions whose end has not come, as if its database were busy; it is asked again, and believed if it stays so", lack), now)
			return pollFailed
		}
		f.all = now
		f.crowd.take(s, true, now)
	} else {
		f.crowd.take(s, false, now)
	}
	f.told(&f.crowd, nil, now)
	f.usage.send(ctx, f.lapi, f.of, &f.crowd, now)
	return min(max(pollEvery, 20*time.Since(asked)), pollRarely) // a million decisions take seconds
}

// lack returns how many decisions that are in force are missing in what should be all, as long as that is not to be believed. While its
// database does not answer, the LAPI tells none or some, as if these were all (CrowdSec's issue 4691).
func (f *follower) lack(s *stream, now time.Time) (n int) {
	told := make(map[netip.Prefix]bool, len(s.bans))
	for _, b := range s.bans {
		told[b.prefix] = true
	}
	known := len(f.crowd.decisions)
	for p, d := range f.crowd.decisions {
		if !told[p] && d.until.After(now.Add(grace)) {
			n++
		}
	}
	if f.crowd.decisions == nil { // the agent has started, and has only the list
		l, _ := f.inForce()
		known = l.List.Len()
		l.List.Each(func(p netip.Prefix) bool {
			if !told[p] {
				n++
			}
			return true
		})
	}
	if n < doubtFrom || n*10 < known {
		f.doubt = time.Time{}
		return 0
	}
	if f.doubt.IsZero() {
		f.doubt = now
	}
	if now.Sub(f.doubt).Abs() >= doubtFor {
		f.doubt = time.Time{}
		return 0
	}
	return n
}

// news asks for what is new, or for all. Before that it reads the key, which may be another one by now.
func (f *follower) news(ctx context.Context) (s *stream, err error) {
	defer f.of.survive(&err)
	if f.all.IsZero() {
		key, err := keyOf(f.Feed)
		if err != nil {
			return nil, err
		}
		f.lapi = newLAPI(f.LAPI, key, f.of.o.Agent)
	}
	return f.lapi.stream(ctx, f.all.IsZero())
}

// told brings the decisions into force if they have changed. err is what asking for them came to.
func (w *watch) told(c *crowd, err error, now time.Time) {
	_ = w.update(func(r *record) {
		was := *r
		switch {
		case c.changed || err == nil && !w.hasCopy(r):
			w.offer(r, c.list(), now)
			if r.Waiting != nil {
				w.withdraw(c, now)
			}
			c.changed = false
		case err == nil:
			w.confirm(r, now)
		}
		if err != nil {
			r.Checked, r.Problem, r.Since, r.Tries = was.Checked, was.Problem, was.Since, was.Tries
			r.failed(now, short(err))
		}
	})
}

// withdraw takes out of the list in force what CrowdSec has deleted, while the new list waits.
func (w *watch) withdraw(c *crowd, now time.Time) {
	l, _ := w.inForce()
	var rest block.Prefixes
	l.List.Each(func(p netip.Prefix) bool {
		if _, there := c.decisions[p]; there {
			_ = rest.Add(p) // it was in a list before
		}
		return true
	})
	if rest.Len() == l.List.Len() {
		return
	}
	l.List = rest
	if _, err := w.of.o.Table.Put(l, true); err != nil {
		w.of.o.Log.Warn("deleted decisions of CrowdSec are still in force", "feed", w.Name, "error", err)
	}
}
