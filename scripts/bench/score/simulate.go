package main

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// replayOutcome is the result of replaying a log with one build.
type replayOutcome struct {
	blocks []replayBlock
	log    *traffic.Log // the log as the MTA would write it with these blocks in force
	// unsettled holds the prefixes whose blocks or trials still changed in the last round of the simulation.
	unsettled []netip.Prefix
}

// simulateBoth runs simulate for the old and the new build concurrently.
func (b *buildPair) simulateBoth(ctx context.Context, l *traffic.Log,
	scripted bool) (outs [2]*replayOutcome, err error) {
	var errs [2]error
	var all sync.WaitGroup
	for i := range outs {
		all.Go(func() { outs[i], errs[i] = b.simulate(ctx, i, l, scripted) })
	}
	all.Wait()
	return outs, errors.Join(errs[:]...)
}

// maxSimulationRounds limits how many times the simulate method regenerates and replays a log. Each block changes the
// host's later log lines and needs one round. A block that a trial lifts needs about three. A few hosts
// never settle, so the report counts them.
const maxSimulationRounds = 24

// simulate returns the blocks that a build makes when the blocks affect the clients. The replay command reads the whole
// log, including the lines of hosts that it would have blocked. simulate therefore regenerates the log as the MTA would
// have written it with those blocks in force, and repeats until the blocks and their trials no longer change. If the
// build gives trials, the replayed log also has probes for the dropped connections (see probes.go).
//
// Logs of scripted hosts do not record which host produced each line, so they are replayed only once.
func (b *buildPair) simulate(ctx context.Context, build int, log *traffic.Log, scripted bool) (*replayOutcome, error) {
	out := &replayOutcome{log: log}
	lines := log.Lines
	givesTrials := false
	for range maxSimulationRounds {
		path, err := b.writeLog(lines, build)
		if err != nil {
			return nil, err
		}
		blocks, err := b.replay(ctx, build, path)
		if err != nil {
			return nil, err
		}

		if scripted {
			out.blocks = blocks
			break
		}
		out.unsettled = changedPrefixes(out.blocks, blocks)
		out.blocks = blocks
		if len(out.unsettled) == 0 {
			break
		}

		firewall := newBlocklist(log.Truth.Hosts, blocks)
		out.log = log.WithFirewall(firewall)
		lines = out.log.Lines
		givesTrials = givesTrials || slices.ContainsFunc(blocks, func(b replayBlock) bool { return len(b.Trials) > 0 })
		if givesTrials {
			lines = withProbes(lines, firewall.attempts)
		}
	}
	return out, nil
}

// changedPrefixes returns the prefixes that have different blocks or trials in two rounds.
func changedPrefixes(previous, current []replayBlock) []netip.Prefix {
	byPrefix := map[netip.Prefix][2][]replayBlock{}
	for i, blocks := range [2][]replayBlock{previous, current} {
		for _, b := range blocks {
			pair := byPrefix[b.Prefix]
			pair[i] = append(pair[i], b)
			byPrefix[b.Prefix] = pair
		}
	}

	var changed []netip.Prefix
	for prefix, pair := range byPrefix {
		if !slices.EqualFunc(pair[0], pair[1], replayBlock.hasSameEffect) {
			changed = append(changed, prefix)
		}
	}
	return changed
}
