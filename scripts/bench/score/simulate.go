package main

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// replayOutcome is the result of replaying a synthetic mail log with one build of the agent.
type replayOutcome struct {
	blocks []replayBlock
	log    *traffic.Log // the log as the MTA would write it with these blocks in force
	// unsettled holds the prefixes whose blocks or trials still changed in the last round of the simulation.
	unsettled []netip.Prefix
}

// simulateBoth runs simulate for both builds concurrently. The outcomes are indexed by oldBuild and newBuild.
func (b *buildPair) simulateBoth(ctx context.Context, log *traffic.Log,
	scripted bool) (outcomes [2]*replayOutcome, err error) {
	var errs [2]error
	var all sync.WaitGroup
	for build := range outcomes {
		all.Go(func() { outcomes[build], errs[build] = b.simulate(ctx, build, log, scripted) })
	}
	all.Wait()
	return outcomes, errors.Join(errs[:]...)
}

// maxSimulationRounds limits how many times simulate regenerates and replays a log. A block changes the host's later
// log lines, so each successive block of a host needs another round, or about three if a trial lifts it. The blocks of
// a few hosts never settle, and the report counts those.
const maxSimulationRounds = 24

// simulate returns the blocks that a build makes when the blocks affect the clients.
//
// The agent's replay command reads a whole log, including the lines of hosts that it would already have blocked. So
// simulate works in rounds: it replays the log, regenerates the log as the MTA would have written it with the resulting
// blocks in force, and repeats until the blocks no longer change.
//
// A build may give trials, which are connections that a blocked host is allowed to make. The replay can report a trial
// only where the log shows an attempt, so the log then gets extra lines for the dropped connections (see probes.go).
//
// Logs of scripted hosts do not record which host produced each line, so they are replayed only once.
func (b *buildPair) simulate(ctx context.Context, build int, log *traffic.Log, scripted bool) (*replayOutcome, error) {
	if scripted {
		blocks, err := b.replayLines(ctx, build, log.Lines)
		if err != nil {
			return nil, err
		}
		return &replayOutcome{blocks: blocks, log: log}, nil
	}

	outcome := &replayOutcome{log: log}
	lines := log.Lines
	givesTrials := false // whether any round has shown a trial
	for range maxSimulationRounds {
		blocks, err := b.replayLines(ctx, build, lines)
		if err != nil {
			return nil, err
		}
		outcome.unsettled = changedPrefixes(outcome.blocks, blocks)
		outcome.blocks = blocks
		if len(outcome.unsettled) == 0 {
			break
		}

		// While the log is regenerated, the firewall records the attempts of blocked clients.
		firewall := newBlocklist(log.Truth.Hosts, blocks)
		outcome.log = log.WithFirewall(firewall)
		lines = outcome.log.Lines
		givesTrials = givesTrials || slices.ContainsFunc(blocks, func(b replayBlock) bool { return len(b.Trials) > 0 })
		if givesTrials {
			lines = withProbes(lines, firewall.attempts)
		}
	}
	return outcome, nil
}

// changedPrefixes returns the prefixes that have different blocks or trials in two rounds.
func changedPrefixes(previous, current []replayBlock) []netip.Prefix {
	previousByPrefix := groupByPrefix(previous)
	currentByPrefix := groupByPrefix(current)

	var changed []netip.Prefix
	for prefix := range groupByPrefix(slices.Concat(previous, current)) {
		if !slices.EqualFunc(previousByPrefix[prefix], currentByPrefix[prefix], replayBlock.hasSameEffect) {
			changed = append(changed, prefix)
		}
	}
	return changed
}

func groupByPrefix(blocks []replayBlock) map[netip.Prefix][]replayBlock {
	byPrefix := map[netip.Prefix][]replayBlock{}
	for _, b := range blocks {
		byPrefix[b.Prefix] = append(byPrefix[b.Prefix], b)
	}
	return byPrefix
}
