package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestLiveMemberReplacesTheOneAtItsAddress(t *testing.T) {
	for _, failsFirst := range []bool{true, false} {
		table := newMemberTable("self", wireV1, time.Now)
		otherPort := tableNode("other-port", 1)
		otherPort.Port++
		table.update(otherPort, Failed)

		table.update(tableNode("old", 1), Alive)
		if failsFirst {
			table.update(tableNode("old", 1), Failed)
		}
		table.update(tableNode("new", 1), Alive)
		if !failsFirst {
			table.update(tableNode("old", 1), Failed)
		}

		state, _ := json.Marshal(table.save())
		if got, want := savedNames(t, state), []string{"new", "other-port"}; !slices.Equal(got, want) {
			t.Errorf("failure detected first: %t: members = %v, want %v", failsFirst, got, want)
		}
	}
}

// openOffline returns a cluster without sockets or goroutines.
func openOffline(t *testing.T, o Options) *Cluster {
	t.Helper()
	c := &Cluster{opts: o}
	peers, err := parsePeers(o.Peers, DefaultPort)
	if err := errors.Join(err, c.applyOptions()); err != nil {
		t.Fatal(err)
	}

	c.rejoiner = c.newRejoiner(peers, DefaultPort)
	c.rejoiner.isSelf = func(netip.AddrPort) bool { return false }
	c.configHash = configHash(o.Name, peers)
	c.restoreMembers(peers)
	return c
}

// The members "b" and "unlisted" crash. Only the steps of a removal make the node forget b.
func TestOnlyARemovedMemberIsForgotten(t *testing.T) {
	const name, ipOfB, otherIP = "mx.example.org", "192.0.2.2", "192.0.2.9"
	const lookupFails = ""
	now := time.Now()
	var never time.Time

	for _, tt := range []struct {
		what          string
		before, after string // the configured peer
		answer        string // for name, after the crash
		clearedAt     time.Time
		wantForgotten bool
	}{
		{"address removed", ipOfB, otherIP, ipOfB, never, true},
		{"name removed", name, otherIP, ipOfB, never, true},
		{"address replaced by name", ipOfB, name, ipOfB, never, false},
		{"another peer removed", otherIP, "192.0.2.10", ipOfB, now, false},
		{"left DNS and cleared", name, name, otherIP, now, true},
		{"left DNS", name, name, otherIP, never, false},
		{"left DNS and cleared yesterday", name, name, otherIP, now.Add(-24 * time.Hour), false},
		{"cleared", name, name, ipOfB, now, false},
		{"cleared in a DNS outage", name, name, lookupFails, now, false},
	} {
		for _, restarts := range []bool{false, true} {
			answer := ipOfB
			opts := Options{Name: "a", Peers: []string{tt.before}}
			opts.ClearedAt = func() map[string]time.Time {
				return map[string]time.Time{"b": tt.clearedAt, "unlisted": tt.clearedAt}
			}
			opts.tuning.lookupHost = func(context.Context, string) ([]netip.Addr, error) {
				a, err := netip.ParseAddr(answer)
				return []netip.Addr{a}, err
			}
			c := openOffline(t, opts)
			c.members.update(tableNode("b", 2), Failed)
			c.members.update(tableNode("unlisted", 3), Failed)
			c.rejoiner.resolveNames(t.Context())

			answer = tt.answer
			opts.Peers = []string{tt.after}
			if err := c.SetPeers(opts.Peers); err != nil {
				t.Fatal(err)
			}
			if restarts {
				opts.State = c.State()
				c = openOffline(t, opts)
			}
			c.rejoiner.forgetUnlisted()
			c.rejoiner.resolveNames(t.Context())
			c.rejoiner.forgetUnlisted()

			want := []string{"b", "unlisted"}
			if tt.wantForgotten {
				want = want[1:]
			}
			if got := savedNames(t, c.State()); !slices.Equal(got, want) {
				t.Errorf("%s, restart: %t: members = %v, want %v", tt.what, restarts, got, want)
			}
		}
	}
}

func TestLiveMemberIsForgottenOnlySoonAfterItsRemoval(t *testing.T) {
	for failsAfter, want := range map[time.Duration]int{time.Minute: 0, 2 * removalWindow: 1} {
		c := openOffline(t, Options{Name: "a", Peers: []string{"192.0.2.2"}})
		c.members.update(tableNode("b", 2), Alive)
		if err := c.SetPeers(nil); err != nil {
			t.Fatal(err)
		}
		c.rejoiner.peersChangedAt = time.Now().Add(-failsAfter)
		c.rejoiner.forgetUnlisted()

		c.members.update(tableNode("b", 2), Failed)
		c.rejoiner.forgetUnlisted()
		if got := len(c.members.save()); got != want {
			t.Errorf("failure %s after the removal: %d members, want %d", failsAfter, got, want)
		}
	}
}

func TestSetPeersJoinsANewPeer(t *testing.T) {
	t.Parallel()
	a, b := startNode(t, "a", clusterKey, nil), startNode(t, "b", clusterKey, nil)
	if err := a.SetPeers([]string{b.Addr().String()}); err != nil {
		t.Fatal(err)
	}
	waitForMembership(t, a, b)
}
