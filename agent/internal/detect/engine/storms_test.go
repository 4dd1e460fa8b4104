package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// hangUp logs sessions that end without a message or a login. A client with stormLimit of them is blocked.
func (f *fixture) hangUp(client string, times int) {
	for range times {
		f.step(Event{&maillog.Event{Kind: maillog.Disconnect, Source: addr(client), Time: f.now, Count: 1}})
	}
}

func TestStormOfExemptAddressDoesNotCountAgainstNeighbor(t *testing.T) {
	const monitor, neighbor = "2001:db8:1::1", "2001:db8:1::2"
	f := newFixture(t)
	exemptions["allow add"](f, singleAddress(addr(monitor)))

	f.hangUp(monitor, stormLimit-1)
	f.hangUp(neighbor, stormLimit-1)
	f.wantNotBlocked(neighbor)

	f.hangUp(neighbor, 1)
	f.wantBlocked(neighbor)
}

func TestStormBlockGetsTrialsWithoutServerName(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	f.hangUp(client, stormLimit)

	if p, ok := f.ProbationOf(addr(client), f.now); !ok || p.NeedsServerName {
		t.Errorf("ProbationOf = %+v, %t; want trials that need no server name", p, ok)
	}
}

// A trial has only two connections, so the storm may be slower in it.
func TestSlowStormFailsATrialUnlessStormsAreOff(t *testing.T) {
	for _, isOn := range []bool{true, false} {
		f := newFixture(t)
		if !isOn {
			f.opts.Scoring.RulePoints = map[string]float64{"storm": 0}
			f.opts.History = history.New(Scoring(f.opts.Scoring, f.opts.Table, 0))
		}
		f.repeatUntilBlocked(maillog.UnknownRecipient, client)
		f.wait(firstPause)
		f.connect(client, 1)

		for range stormLimit {
			f.wait(3 * time.Second)
			f.hangUp(client, 1)
		}

		if hasFailed := f.probation().Last.Outcome == trials.Failed; hasFailed != isOn {
			t.Errorf("the trial has failed: %t, want %t", hasFailed, isOn)
		}
	}
}

func TestStormIsRecognizedAmongManyClients(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	other := addr("198.18.0.0")

	// A hundred other clients hang up between any two sessions of the storm.
	for range stormLimit {
		f.hangUp(client, 1)
		for range 100 {
			other = other.Next()
			f.hangUp(other.String(), 1)
		}
	}

	f.wantBlocked(client)
	if n := f.storms.counts.Len(); n > maxStormCounters {
		t.Errorf("50,000 clients left %d counters, want at most %d", n, maxStormCounters)
	}
}

func TestStormBlockCountsItsSessionsAsEvents(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	f.hangUp(client, stormLimit)

	if by := f.opts.Table.Decide(singleAddress(addr(client)), f.now).By; by == nil || by.Hits != stormLimit {
		t.Errorf("the block is %+v, want one with %d events", by, stormLimit)
	}
}

// A queue that hits a rate limit a few times a minute is no storm, unless it also holds all its connections.
func TestLimitHitsAreStormOnlyWithHeldConnections(t *testing.T) {
	for _, holdsConnections := range []bool{false, true} {
		f := newFixture(t)
		for range 70 {
			f.wait(time.Minute)
			f.step(Event{&maillog.Event{
				Kind:             maillog.RateLimit,
				Source:           addr(client),
				Time:             f.now,
				Count:            5,
				HoldsConnections: holdsConnections,
			}})
		}
		f.wantBlockedIf(client, holdsConnections)
	}
}
