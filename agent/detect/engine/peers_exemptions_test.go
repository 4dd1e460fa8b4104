package engine

import (
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file tests the exemptions that keep the blocks of peers from affecting this node's senders and users.

func TestSharedAddressesOverrideBlocksOnlyOnNodeWithPeers(t *testing.T) {
	const gateway, office = "198.51.100.7", "203.0.113.7"
	for name, tt := range map[string]struct {
		prepare  func(*fixture)
		isExempt bool
	}{
		"no peer":         {func(f *fixture) { f.step(PeersAlive(false)) }, false},
		"live peer":       {func(f *fixture) { f.step(PeersAlive(true)) }, true},
		"saved peer":      {(*fixture).RecordSavedPeer, true},
		"entry of a peer": {func(f *fixture) { f.mergePeerBlock(block.Dictionary, 0) }, true},
		"former member": {isExempt: false, prepare: func(f *fixture) {
			f.mergePeerBlock(block.Dictionary, 0)
			f.opts.Clustered = false
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.opts.Clustered = true
			for range 50 {
				f.logEvent(maillog.Delivered, gateway)
				f.logEvent(maillog.AuthSuccess, office)
			}
			f.addBlock(block.Entry{Prefix: prefix(gateway + "/32"), Cause: block.AuthBrute})
			f.addBlock(block.Entry{Prefix: prefix(office + "/32"), Cause: block.AuthBrute})
			tt.prepare(f)

			f.installPeerExemptions()

			f.wantBlockedIf(gateway, !tt.isExempt)
			want := block.ScopeAll
			if tt.isExempt {
				want = block.ScopeMX
			}
			if got := f.opts.Table.Decide(prefix(office+"/32"), f.now).Scope; got != want {
				t.Errorf("the blocked ports of the office are %v, want %v", got, want)
			}
		})
	}
}

// installPeerExemptions passes the engine's exemptions to the block table, as the driver does.
func (f *fixture) installPeerExemptions() {
	f.t.Helper()
	f.must(f.opts.Table.SetNever(f.Exemptions(f.now), f.now))
}

func TestOnlyFirstContactWithPeerChangesExemptions(t *testing.T) {
	f := newFixture(t)
	for i, isAlive := range []PeersAlive{false, true, false, true} {
		if got, want := f.step(isAlive).ExemptionsChanged, i == 1; got != want {
			t.Errorf("input %d, PeersAlive(%t): ExemptionsChanged = %t, want %t", i, isAlive, got, want)
		}
	}
}

// newPeerGuessFixture returns a node with a user in the client's network. mx2 has just blocked the client for one
// failed login, and the block table does not yet have the exemption.
func newPeerGuessFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.opts.Clustered = true
	f.logWithDefaults(maillog.Event{Kind: maillog.AuthSuccess, Source: addr(client).Next(), Login: []byte("anna")})

	summary := score.Summary{BruteForceSources: 100}
	out := f.replicateFrom(newNamedFixture(t, "mx2"), block.Entry{
		Prefix:  prefix(client + "/32"),
		Kind:    block.Block,
		Cause:   block.AuthBrute,
		Scope:   block.ScopeAll,
		Until:   f.now.Add(accounts.BlockDuration),
		Grounds: summary.Encode(),
	})
	if !out.ExemptionsChanged {
		t.Fatal("ExemptionsChanged after the peer's block = false, want true")
	}
	return f
}

func TestWhatEndsExemptionFromPeersBlock(t *testing.T) {
	for name, tt := range map[string]struct {
		act       func(*fixture)
		wantRules int
	}{
		"block expires":     {act: func(f *fixture) { f.wait(accounts.BlockDuration) }},
		"peer is suspended": {act: func(f *fixture) { f.opts.Table.Suspend("mx2", true, f.now) }},
		"login was a thief's": {act: func(f *fixture) {
			f.opts.Logins.ForgetTheft(&accounts.Theft{Login: "anna", Until: f.now}, nil, f.now)
		}},
		"only another block remains": {act: func(f *fixture) {
			peer := newNamedFixture(f.t, "mx3")
			peer.attack(client)
			f.pull(peer)
			f.wait(accounts.BlockDuration)
		}},
		"attack on this node": {act: func(f *fixture) { f.wantBlockDecision(f.attack(client)) }},
		"attack that a DNSWL excuses": {wantRules: 1, act: func(f *fixture) {
			f.listPoints = -50
			f.attack(client)
		}},
		"DNSBL listing": {wantRules: 1, act: func(f *fixture) { f.confirmListing(client) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newPeerGuessFixture(t)
			f.installPeerExemptions()
			f.wantNotBlocked(client)

			tt.act(f)
			if got := f.Exemptions(f.now); len(got) != tt.wantRules {
				t.Errorf("the exemptions are %v, want %d", got, tt.wantRules)
			}
		})
	}
}

func TestOwnBlockEndsExemptionThatIsNotYetInstalled(t *testing.T) {
	f := newPeerGuessFixture(t)
	f.step(savedAttackVerdict(t))

	f.installPeerExemptions()
	f.wantBlocked(client)
}
