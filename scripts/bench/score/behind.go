package main

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// outcome is what a build makes of a log.
type outcome struct {
	blocks []blocked
	log    *traffic.Log // as the mail server behind this build writes it
}

// both asks both builds at the same time.
func (b *builds) both(ctx context.Context, l *traffic.Log, personas bool) (outs [2]*outcome, err error) {
	var errs [2]error
	var all sync.WaitGroup
	for i := range outs {
		all.Go(func() { outs[i], errs[i] = b.behind(ctx, i, l, personas) })
	}
	all.Wait()
	return outs, errors.Join(errs[:]...)
}

// rounds is how often a log is made anew at most. Each round settles one more block of the host that has most of them.
const rounds = 8

// behind finds the blocks that a build makes if the hosts feel them. Replay reads a log to its end, whomever it would block in it. So the
// log is made again, as the mail server behind these blocks would have written it, until replay finds the same blocks in it.
//
// Of personas nobody knows which lines are whose, so they feel nothing.
func (b *builds) behind(ctx context.Context, which int, l *traffic.Log, personas bool) (*outcome, error) {
	seen := l
	var last []blocked
	for range rounds {
		path, err := b.write(seen, which)
		if err != nil {
			return nil, err
		}
		blocks, err := b.replay(ctx, which, path)
		if err != nil {
			return nil, err
		}
		if slices.EqualFunc(blocks, last, func(x, y blocked) bool { return x.Prefix == y.Prefix && x.At.Equal(y.At) && x.Until.Equal(y.Until) }) {
			break
		}
		if last = blocks; personas {
			break
		}
		seen = l.Behind(newDoor(l.Truth.Hosts, blocks))
	}
	return &outcome{last, seen}, nil
}

// door lets in who is not blocked.
type door map[netip.Prefix][]blocked // by traffic.Area

func newDoor(hosts []traffic.Host, blocks []blocked) door {
	d := door{}
	for _, h := range hosts {
		for _, b := range blocks {
			b.At = b.At.Add(time.Microsecond) // the line that led to the block is written, and its stamp is rounded down
			if area := traffic.Area(h.Prefix.Addr()); b.Prefix.Overlaps(h.Prefix) {
				d[area] = append(d[area], b)
			}
		}
	}
	return d
}

// shut returns the first block that closes a port between two times.
func (d door) shut(a netip.Addr, login bool, from, to time.Duration) (first blocked, ok bool) {
	for _, b := range d[traffic.Area(a)] {
		if b.Prefix.Contains(a) && (b.Scope == "all" || !login) && b.At.Before(traffic.Start.Add(to)) && b.Until.After(traffic.Start.Add(from)) && (!ok || b.At.Before(first.At)) {
			first, ok = b, true
		}
	}
	return first, ok
}

func (d door) Enter(a netip.Addr, login bool, now time.Duration) bool {
	_, shut := d.shut(a, login, now, now)
	return !shut
}

func (d door) Leave(a netip.Addr, login bool, from, to time.Duration) (cut time.Duration, ok bool) {
	b, ok := d.shut(a, login, from, to)
	return b.At.Sub(traffic.Start), ok
}
