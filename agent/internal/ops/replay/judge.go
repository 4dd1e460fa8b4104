package replay

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file scores the events of a replay, and finds the block of a source.

// Parsing takes about as long as scoring, so each has its own goroutine. Events are passed between them in order, in batches.
const (
	batchEvents = 4096
	batches     = 3
)

// startJudging scores the events that passEvent passes on. The returned function ends this, and returns when all events have
// been scored.
func (r *replay) startJudging() (stop func()) {
	if r.opts.events {
		return func() {}
	}
	full, done := make(chan []maillog.Event, batches), make(chan struct{})
	r.full, r.empty = full, make(chan []maillog.Event, batches)
	for range batches {
		r.empty <- make([]maillog.Event, 0, batchEvents)
	}
	r.batch = <-r.empty
	go func() {
		defer close(done)
		for b := range full {
			for i := range b {
				r.each(&b[i])
			}
			r.empty <- b[:0]
		}
	}()
	return func() {
		full <- r.batch
		close(full)
		<-done
	}
}

// nextEvent returns where to write the next event. passEvent passes it on.
func (r *replay) nextEvent() *maillog.Event {
	if r.opts.events {
		return &r.one
	}
	n := len(r.batch)
	return &r.batch[:n+1][n]
}

// passEvent passes on the event of nextEvent, unless it changes nothing. A third of the events of a day are connects and
// disconnects, which change nothing.
func (r *replay) passEvent() {
	if r.opts.events {
		r.print(&r.one)
		return
	}
	n := len(r.batch) + 1
	if e := &r.batch[:n][n-1]; r.idle[e.Kind] && !e.Undone {
		return
	}
	if r.batch = r.batch[:n]; n == batchEvents {
		r.full <- r.batch
		r.batch = <-r.empty
	}
}

// event scores an event.
func (r *replay) event(e *maillog.Event) {
	at := e.Time
	if at.IsZero() {
		at = r.now
	}
	if r.since.IsZero() {
		r.since = at
		r.scorer.Installed(at)
	}
	if at.After(r.now) {
		r.now = at
	}
	r.count(e, at)
	v := &r.verdict
	ok := r.scorer.ObserveInto(e, at, v)
	r.notices = append(r.notices, r.scorer.News()...)
	if ok {
		r.judge(v, e.Source, at)
	} else {
		v = nil
	}
	if e.Kind == maillog.AuthFailure && isInternal(e.Source) {
		r.countProxyFailures(e.Source, e.Count, v)
	}
	r.guessed(e, at)
	r.refused(e, at)
}

// refused notes whom the mail server refuses by a DNS list in a second session. The log does not tell when sessions end, because the reader
// leaves such lines out.
func (r *replay) refused(e *maillog.Event, at time.Time) {
	if r.refusals == nil {
		return
	}
	r.refusals.Note(e, false, at, at)
	for x, ok := r.refusals.Due(); ok; x, ok = r.refusals.Due() {
		acc, _ := r.scorer.Lookup(x.Source, at)
		if acc.Evidence.Accepted > 0 || acc.Evidence.Logins > 0 || r.table.Decide(r.prefix(x.Source), at).Never != nil {
			continue
		}
		if r.ifListed[x.Words] == nil {
			r.ifListed[x.Words] = map[netip.Addr]bool{}
		}
		r.ifListed[x.Words][x.Source] = true
	}
}

// judge passes a verdict through the gates.
func (r *replay) judge(v *score.Verdict, source netip.Addr, at time.Time) {
	o := r.judges.Enter(&policy.Case{Verdict: v, Source: source, Now: at})
	if o.Gate != "" || o.Err != nil {
		if r.spared[v.Prefix] == nil {
			r.spared[v.Prefix] = sparedOf(&o, v.Prefix, v.Cause, at, v.Evidence.Words())
		}
		return
	}
	b := &replayBlock{
		Prefix: v.Prefix, Cause: v.Cause, Scope: v.Scope, At: at.UTC(), First: v.Evidence.First, Until: v.Until,
		Evidence: v.Evidence.Words(), Rules: v.Evidence.Reason(), source: source, wide: v.Prefix != v.Source, shortened: v.Shortened,
	}
	r.estimateUsage(source, &v.Evidence)
	if b.First.IsZero() { // with very many sources, the first offence may be forgotten
		b.First = at.UTC()
	}
	b.After = max(0, at.Sub(b.First).Seconds())
	r.blocks = append(r.blocks, b)
	r.addBlock(b)
}

// addBlock adds a block to the index of blockOf.
func (r *replay) addBlock(b *replayBlock) {
	r.blocked[b.Prefix], r.wide = b, r.wide || b.wide
	r.last.addr, r.newest = netip.Addr{}, b
	a, hosts := b.Prefix.Addr(), 1
	if a.Is4() {
		hosts = 1 << (32 - b.Prefix.Bits()) // a /24
	}
	for range hosts {
		x := near(a)
		r.near[x/64] |= 1 << (x % 64)
		a = a.Next()
	}
}

// blockOf returns the narrowest block that covers an address, or nil.
func (r *replay) blockOf(a netip.Addr) *replayBlock {
	if list := r.blocksOf(a); len(list) > 0 {
		return list[0]
	}
	return nil
}

// blocksOf returns the latest block of an address, of its source and of each network around it, in this order and
// whether expired or not. The list is valid until the next call.
func (r *replay) blocksOf(a netip.Addr) []*replayBlock {
	if x := near(a); r.near[x/64]>>(x%64)&1 == 0 {
		return nil
	}
	if a == r.last.addr {
		return r.last.blocks
	}
	r.last.addr, r.last.blocks = a, r.last.blocks[:0]
	widths := []int{128, 64, 56, 48}
	if a.Is4() {
		if widths = []int{32, 24}; !r.wide {
			widths = widths[:1]
		}
	}
	for _, bits := range widths {
		if p, _ := a.Prefix(bits); r.blocked[p] != nil {
			r.last.blocks = append(r.last.blocks, r.blocked[p])
		}
	}
	return r.last.blocks
}

// nearBits is the size of a bitmap that shows whether an address, or any address in its /48, may be blocked. It saves the
// search in the map for most sources.
const nearBits = 1 << 18

func near(a netip.Addr) uint64 {
	b := a.As16()
	x := binary.BigEndian.Uint64(b[:]) >> 16
	if a.Is4() {
		x = uint64(binary.BigEndian.Uint32(b[12:]))
	}
	return x * 0x9e3779b97f4a7c15 >> (64 - 18)
}

func (r *replay) prefix(a netip.Addr) netip.Prefix { return block.SourceOf(a, r.cfg.Block.IPv6Prefix) }
