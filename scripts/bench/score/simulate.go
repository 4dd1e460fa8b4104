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

// replayOutcome is the result of replaying a log with one build.
type replayOutcome struct {
	blocks []replayBlock
	log    *traffic.Log // the log as the MTA would write it with these blocks in force
}

// simulateBoth runs simulate for the old and the new build concurrently.
func (b *buildPair) simulateBoth(ctx context.Context, l *traffic.Log, personas bool) (outs [2]*replayOutcome, err error) {
	var errs [2]error
	var all sync.WaitGroup
	for i := range outs {
		all.Go(func() { outs[i], errs[i] = b.simulate(ctx, i, l, personas) })
	}
	all.Wait()
	return outs, errors.Join(errs[:]...)
}

// maxSimulationRounds limits how many times the simulate method regenerates and replays a log. Each block changes the
// host's later log lines, so a host that is blocked n times needs n rounds.
const maxSimulationRounds = 8

// simulate returns the blocks that a build makes when the blocks affect the clients. The replay command reads the whole
// log, including the lines of hosts that it would have blocked. simulate therefore regenerates the log as the MTA would
// have written it with those blocks in force, and repeats until the blocks no longer change.
//
// Logs of scripted hosts (personas) do not record which host produced each line, so they are replayed only once.
func (b *buildPair) simulate(ctx context.Context, which int, l *traffic.Log, personas bool) (*replayOutcome, error) {
	current := l
	var last []replayBlock
	for range maxSimulationRounds {
		path, err := b.writeLog(current, which)
		if err != nil {
			return nil, err
		}
		blocks, err := b.replay(ctx, which, path)
		if err != nil {
			return nil, err
		}
		if slices.EqualFunc(blocks, last, func(x, y replayBlock) bool { return x.Prefix == y.Prefix && x.At.Equal(y.At) && x.Until.Equal(y.Until) }) {
			break
		}
		if last = blocks; personas {
			break
		}
		current = l.WithFirewall(newBlocklist(l.Truth.Hosts, blocks))
	}
	return &replayOutcome{last, current}, nil
}

// blocklist implements traffic.Firewall. It admits every connection that no block covers.
type blocklist map[netip.Prefix][]replayBlock // blocks by source prefix (see traffic.SourcePrefix)

func newBlocklist(hosts []traffic.Host, blocks []replayBlock) blocklist {
	d := blocklist{}
	for _, h := range hosts {
		for _, b := range blocks {
			// Start the block slightly later, so that the line that caused it stays in the log. That line's timestamp
			// is rounded down.
			b.At = b.At.Add(time.Microsecond)
			if area := traffic.SourcePrefix(h.Prefix.Addr()); b.Prefix.Overlaps(h.Prefix) {
				d[area] = append(d[area], b)
			}
		}
	}
	return d
}

// firstBlock returns the earliest block that would drop a connection from the given address during the given time
// range.
func (l blocklist) firstBlock(a netip.Addr, login bool, from, to time.Duration) (first replayBlock, ok bool) {
	for _, b := range l[traffic.SourcePrefix(a)] {
		if b.Prefix.Contains(a) && (b.Scope == "all" || !login) && b.At.Before(traffic.Start.Add(to)) && b.Until.After(traffic.Start.Add(from)) && (!ok || b.At.Before(first.At)) {
			first, ok = b, true
		}
	}
	return first, ok
}

func (l blocklist) Enter(a netip.Addr, login bool, now time.Duration) bool {
	_, isBlocked := l.firstBlock(a, login, now, now)
	return !isBlocked
}

func (l blocklist) Leave(a netip.Addr, login bool, from, to time.Duration) (cut time.Duration, ok bool) {
	b, ok := l.firstBlock(a, login, from, to)
	return b.At.Sub(traffic.Start), ok
}
