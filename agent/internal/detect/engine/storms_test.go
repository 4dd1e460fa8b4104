package engine

import (
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func (x *fixture) hangUp(client string, times int) {
	for range times {
		x.step(Event{&maillog.Event{Kind: maillog.Disconnect, Source: addr(client), Time: x.now, Count: 1}})
	}
}

func TestStormOfExemptAddressDoesNotCountAgainstNeighbor(t *testing.T) {
	const monitor, neighbor = "2001:db8:1::1", "2001:db8:1::2"
	x := newFixture(t)
	exemptions["allow add"](x, singleAddress(addr(monitor)))

	x.hangUp(monitor, stormLimit-1)
	x.hangUp(neighbor, stormLimit-1)
	x.wantBlocked(neighbor, false)

	x.hangUp(neighbor, 1)
	x.wantBlocked(neighbor, true)
}

func TestStormBlockGetsTrialsWithoutServerName(t *testing.T) {
	const client = "198.51.100.7"
	x := newFixture(t)
	x.hangUp(client, stormLimit)

	if p, ok := x.ProbationOf(addr(client), x.now); !ok || p.NeedsServerName {
		t.Errorf("ProbationOf = %+v, %t; want trials that need no server name", p, ok)
	}
}

func TestStormIsRecognizedAmongManyClients(t *testing.T) {
	const client = "198.51.100.7"
	x := newFixture(t)
	other := addr("198.18.0.0")
	for range stormLimit {
		x.hangUp(client, 1)
		for range 100 {
			other = other.Next()
			x.hangUp(other.String(), 1)
		}
	}

	x.wantBlocked(client, true)
	if n := x.storms.counts.Len(); n > maxStormCounters {
		t.Errorf("50,000 clients left %d counters, want at most %d", n, maxStormCounters)
	}
}
