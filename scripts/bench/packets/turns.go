//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// The speed of a virtual CPU changes within a second. The filters that are compared therefore take turns of about 25
// milliseconds, and each is first in every other round.

// warmUpTime is how long the filters get the flood before the first round, so that an agent has noticed it.
const warmUpTime = 1500 * time.Millisecond

// A series holds a filter's rates in million packets per CPU second, for each traffic and round.
type series [len(traffics)][]float64

// measureInTurns returns a series for each site.
func measureInTurns(ctx context.Context, sites ...*site) ([]series, error) {
	for start := time.Now(); time.Since(start) < warmUpTime; {
		for _, s := range sites {
			if _, err := s.measure(ctx, traffics[synColumn]); err != nil {
				return nil, err
			}
		}
	}

	results := make([]series, len(sites))
	for round := range *rounds {
		for column, t := range traffics {
			for turn := range sites {
				i := (round + turn) % len(sites)
				rate, err := sites[i].measure(ctx, t)
				if err != nil {
					return nil, fmt.Errorf("%s: %w", t.name, err)
				}
				results[i][column] = append(results[i][column], rate)
			}
		}
	}
	return results, nil
}

// measure returns the rate of one turn. It repeats the turn unless the filter was in the right state, and has dropped
// or passed the packets as it should.
func (s *site) measure(ctx context.Context, t traffic) (rate float64, err error) {
	err = harness.Await(ctx, "a turn is valid", func() error {
		before, err := s.tcpSegments()
		if err := errors.Join(err, s.updateGenerator()); err != nil {
			return err
		}
		s.generator.received.Store(0)
		rates, err := s.timeBatches(ctx, t)
		if err != nil {
			return err
		}

		rate = median(rates)
		after, err := s.tcpSegments()
		return errors.Join(err, s.verifyPassed(t, after-before), s.verifyState())
	})
	return rate, err
}

// verifyPassed returns an error unless about the right number of a turn's packets have reached TCP.
func (s *site) verifyPassed(t traffic, passed int) error {
	const clientSegments = 30 // the SMTP clients may add as many

	want := 0
	if t.unblockedEvery > 0 && !s.dropsAll {
		want = batchesPerTurn * batchSize / t.unblockedEvery
	}
	if sources := t.generatedSources(s.sources); sources > s.sources {
		want += int(s.generator.received.Load()) * (sources - s.sources) / sources
	}

	if passed < want/2 || passed > 2*want+clientSegments {
		return fmt.Errorf("%d packets reached TCP, want about %d", passed, want)
	}
	return nil
}
