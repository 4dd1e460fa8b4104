package api_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// This file has the helpers that the tests of several handlers share.

// These constants name the forever argument of the methods that add a block or an allowlist entry.
const permanent, temporary = true, false

// blockEntry returns a block of an IP address or CIDR range that lasts for an hour.
func blockEntry(t testing.TB, prefix string, cause block.Cause) block.Entry {
	t.Helper()
	p, err := block.ParsePrefix(prefix)
	if err != nil {
		t.Fatal(err)
	}
	until := time.Now().Add(time.Hour)
	return block.Entry{Prefix: p, Kind: block.Block, Cause: cause, Scope: cause.Scope(), Until: until}
}

func applyEntry(t testing.TB, agent *agenttest.Agent, e block.Entry) {
	t.Helper()
	if _, err := agent.Table.Apply(e, time.Now()); err != nil {
		t.Fatal(err)
	}
}

// blockAll blocks IP addresses or CIDR ranges for an hour.
func blockAll(t testing.TB, agent *agenttest.Agent, cause block.Cause, prefixes ...string) {
	t.Helper()
	for _, prefix := range prefixes {
		applyEntry(t, agent, blockEntry(t, prefix, cause))
	}
}

// wantDropped checks that the agent drops the packets of each address.
func wantDropped(t *testing.T, when string, agent *agenttest.Agent, addrs ...string) {
	t.Helper()
	wantDroppedIf(t, true, when, agent, addrs...)
}

// wantPassed checks that the agent passes the packets of each address.
func wantPassed(t *testing.T, when string, agent *agenttest.Agent, addrs ...string) {
	t.Helper()
	wantDroppedIf(t, false, when, agent, addrs...)
}

// wantDroppedIf checks that the agent drops the packets of each address if want is true, and passes them otherwise.
func wantDroppedIf(t *testing.T, want bool, when string, agent *agenttest.Agent, addrs ...string) {
	t.Helper()
	for _, addr := range addrs {
		if got := agent.Drops(addr); got != want {
			t.Errorf("%s: %s is dropped = %t, want %t", when, addr, got, want)
		}
	}
}

// wantEqual reports the differences between got and want.
func wantEqual[T any](t *testing.T, what string, got, want T, options ...cmp.Option) {
	t.Helper()
	options = append(options, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{}), cmpopts.EquateEmpty())
	if diff := cmp.Diff(want, got, options...); diff != "" {
		t.Errorf("%s mismatch (-want +got):\n%s", what, diff)
	}
}

func wantContains(t *testing.T, what, text, want string) {
	t.Helper()
	if !strings.Contains(text, want) {
		t.Errorf("%s = %q, want it to contain %q", what, text, want)
	}
}

// apiError returns err as an error of the control API, and ends the test if it is none.
func apiError(t *testing.T, what string, err error) *control.Error {
	t.Helper()
	apiErr, ok := errors.AsType[*control.Error](err)
	if !ok {
		t.Fatalf("%s: error = %v, want a *control.Error", what, err)
	}
	return apiErr
}
