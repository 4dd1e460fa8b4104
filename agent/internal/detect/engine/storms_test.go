package engine

import (
	"testing"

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
