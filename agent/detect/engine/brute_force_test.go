package engine

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The block is in the table without having been an input, as after a restart.
func TestExemptionFromPeerBlockForGuessedAccount(t *testing.T) {
	for _, tt := range []struct {
		name          string
		duration      time.Duration
		isBlockedHere bool
		wantRules     int
	}{
		{name: "only block", duration: time.Hour, wantRules: 1},
		{name: "continues a longer block", duration: 3 * day},
		{name: "blocked here too", duration: time.Hour, isBlockedHere: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t)
			f.opts.Clustered = true
			f.step(Event{&maillog.Event{
				Kind:   maillog.AuthSuccess,
				Source: addr(client).Next(),
				Time:   f.now,
				Count:  1,
				Login:  []byte("anna"),
			}})
			if tt.isBlockedHere {
				f.attack(client)
			}

			summary := score.Summary{BruteForceSources: 100}
			_, err := f.opts.Table.Merge(block.Entry{
				Origin:  "mx2",
				Prefix:  prefix(client + "/32"),
				Kind:    block.Block,
				Cause:   block.AuthBrute,
				Scope:   block.ScopeAll,
				Since:   f.now,
				Until:   f.now.Add(tt.duration),
				Stamp:   block.StampAt(f.now),
				Epoch:   1,
				Seq:     1,
				Grounds: summary.Encode(),
			}, f.now)
			f.must(err)

			if rules := f.Exemptions(f.now); len(rules) != tt.wantRules {
				t.Errorf("exemptions = %v, want %d", rules, tt.wantRules)
			}

			// The exemption is only from the peer's block.
			f.must(f.opts.Table.SetNever(f.Exemptions(f.now), f.now))
			f.logEvents(maillog.AuthFailure, 30)
			f.wantBlocked(client)
		})
	}
}

// logAccountLogin logs a successful or failed login of the one account that these tests have.
func (f *fixture) logAccountLogin(kind maillog.Kind, from string) Effects {
	event := maillog.Event{Kind: kind, Source: addr(from), Time: f.now, Count: 1, User: ownName, Login: []byte("anna")}
	return f.step(Event{&event})
}

// guessAccount lets the account's user log in, and n other clients fail once each. It returns the new cases.
func (f *fixture) guessAccount(n int) (cases []control.AccountCase) {
	f.logAccountLogin(maillog.AuthSuccess, "203.0.113.7")
	for i := range n {
		cases = append(cases, f.logAccountLogin(maillog.AuthFailure, fmt.Sprintf("198.19.%d.1", i)).Cases...)
	}
	return cases
}

func TestGuesserOfAttackedAccountIsBlockedOnceWithItsEvidence(t *testing.T) {
	f := newFixture(t)
	f.attack(client)
	f.wait(f.opts.Scoring.Block.Duration + time.Second/2) // real clocks have fractions of a second
	if cases := f.guessAccount(200); len(cases) != 1 {
		t.Errorf("the attack opens the cases %+v, want one", cases)
	}

	decisions := f.logAccountLogin(maillog.AuthFailure, client).Decisions
	if len(decisions) != 1 {
		t.Fatalf("the first failure leads to %d decisions, want 1", len(decisions))
	}
	if entry := decisions[0].Result.Entry; !score.IsForGuessedAccount(&entry) {
		t.Errorf("the block is %+v, want one that peers recognize as for a guessed account", entry)
	}
	v := decisions[0].Verdict
	if failures := v.Evidence.Counts[maillog.AuthFailure]; failures != 1 || v.PriorBlocks != 1 {
		t.Errorf("the verdict has %d failed logins and %d earlier blocks, want 1 and 1", failures, v.PriorBlocks)
	}
}

func TestAttackOnAccountLeavesBlockForBruteForceUnchanged(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.AuthFailure)
	f.guessAccount(200)

	if decisions := f.logAccountLogin(maillog.AuthFailure, client).Decisions; len(decisions) > 0 {
		t.Errorf("the failure of a blocked client leads to %d decisions, want none", len(decisions))
	}
}

func TestFailedLoginsOnSuspendedPeerDoNotCount(t *testing.T) {
	const guessers = 60 // too few for an attack, unless both nodes have as many
	newNode := func(name string) *fixture {
		f := newNamedFixture(t, name)
		f.opts.Logins = accounts.NewShared(day, func(string) accounts.LoginHash { return accounts.LoginHash{1} })
		return f
	}
	peer := newNode("mx2")
	peer.guessAccount(guessers)

	for _, isSuspended := range []bool{false, true} {
		f := newNode("mx1")
		f.opts.Logins.MergeLoginFailures("mx2", peer.opts.Logins.LoginFailures(f.now), f.now)
		f.opts.Table.Suspend("mx2", isSuspended, f.now)
		f.wait(time.Second)

		f.guessAccount(guessers)
		f.logAccountLogin(maillog.AuthFailure, client)
		f.wantBlockedIf(client, !isSuspended)
	}
}

func TestFirewallOfSuspendedPeerDoesNotResume(t *testing.T) {
	f := newFixture(t)
	f.countOnPeer(allowance.Update{Misses: 2 * allowance.Small})
	f.step(PeerEntries{f.addBlockBy("mx2", blockWithFirewall)})
	f.opts.Table.Suspend("mx2", true, f.now)
	f.wait(time.Minute)

	f.guess(1)
	f.wantState(client, free)
}

// receiveBlockForOneGuess lets a user log in near a prefix, which a peer then blocks. It refreshes the exemptions.
func (f *fixture) receiveBlockForOneGuess(p netip.Prefix) {
	f.opts.Clustered = true
	f.logAccountLogin(maillog.AuthSuccess, p.Addr().Next().String())

	entry := blockWithSummary(block.AuthBrute, score.Summary{BruteForceSources: 100})
	entry.Prefix = p
	entry.Until = f.now.Add(accounts.BlockDuration)
	f.step(PeerEntries{f.addBlockBy("mx2", entry)})
	f.must(f.opts.Table.SetNever(f.Exemptions(f.now), f.now))
}

func TestPeerBlockForManyGuessesIsPassedOnDespiteUsers(t *testing.T) {
	f := newFixture(t)
	f.logAccountLogin(maillog.AuthSuccess, client)

	out := f.step(PeerEntries{f.addBlockBy("mx2", block.Entry{Cause: block.AuthBrute})})
	if got := len(out.PeerBlocks); got != 1 {
		t.Errorf("%d blocks are passed on, want 1", got)
	}
}

// Users often connect from listed residential addresses.
func TestListedUserIsExemptFromPeerBlockForGuessedAccount(t *testing.T) {
	f := newFixture(t)
	f.confirmListing(client)
	f.receiveBlockForOneGuess(prefix(client + "/32"))

	if f.opts.Table.Blocks(prefix(client+"/32"), block.ScopeAll, f.now) {
		t.Error("all ports are blocked, want the users' ports open")
	}
}

func TestLocalOffencesEndOnlyOffendersLoginExemption(t *testing.T) {
	const offender, exempt = "2001:db8::1", "2001:db8::/64"
	f := newFixture(t)
	f.receiveBlockForOneGuess(prefix(client + "/32"))
	f.receiveBlockForOneGuess(prefix(exempt))
	users := block.Never{Prefix: prefix("2001:db8::/48"), Rule: "users", Sender: true, Ports: block.ScopeSubmission}
	f.must(f.opts.Table.SetNever(append(f.Exemptions(f.now), users), f.now))
	f.wantNotBlocked(offender)

	if !f.attack(offender).ExemptionsChanged {
		t.Error("ExemptionsChanged = false, want true")
	}
	f.wantNotBlocked(client)
	if got := f.opts.Table.Decide(singleAddress(addr(offender)), f.now).Scope; got != block.ScopeMX {
		t.Errorf("the offender's blocked ports are %v, want %v", got, block.ScopeMX)
	}
}

func TestAttackOnAccountEndsLoginExemptionOfSingleIPv6Address(t *testing.T) {
	const guesser = "2001:db8::1"
	f := newFixture(t)
	f.receiveBlockForOneGuess(prefix(guesser + "/128"))
	f.guessAccount(200)
	f.wantNotBlocked(guesser)

	for range 100 {
		f.logAccountLogin(maillog.AuthFailure, guesser)
	}
	f.wantBlocked(guesser)
}

func TestIPv6AddressWithLoginExemptionIsScored(t *testing.T) {
	const offender = "2001:db8::1"
	for _, offence := range []maillog.Kind{maillog.AuthFailure, maillog.UnknownRecipient} {
		f := newFixture(t)
		f.receiveBlockForOneGuess(prefix(offender + "/128"))
		f.wantNotBlocked(offender)

		for range 100 {
			f.logEvent(offence, offender)
		}
		f.wantBlocked(offender)
	}
}

func TestOfficeIsExemptFromPeerBlockForOneGuessOnAllPorts(t *testing.T) {
	office := prefix(client + "/32")
	f := newFixture(t)
	for range 3 {
		for user := range 20 {
			f.logName(maillog.AuthSuccess, client, nthName(user))
		}
		f.wait(day)
	}

	f.receiveBlockForOneGuess(office)
	f.wantNotBlocked(client)

	// Its own attack ends that exemption, but not the one for its users.
	f.repeatUntilBlocked(maillog.UnknownRecipient, client)
	if got := f.opts.Table.Decide(office, f.now).Scope; got != block.ScopeMX {
		t.Errorf("the office's blocked ports are %v, want %v", got, block.ScopeMX)
	}
}
