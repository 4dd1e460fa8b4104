package engine

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// wantDueVerdicts checks the time until the next wait for peers ends, and the clients whose wait has ended.
func (f *fixture) wantDueVerdicts(wantNext time.Duration, want ...netip.Addr) {
	f.t.Helper()
	if got, next := f.DueVerdicts(f.now); !slices.Equal(got, want) || next != wantNext {
		f.t.Fatalf("DueVerdicts = %v, %v; want %v, %v", got, next, want, wantNext)
	}
}

func TestWaitsForPeersEndInOrder(t *testing.T) {
	const clients = 10
	const interval = replyTimeout / clients
	nthClient := func(n int) string { return fmt.Sprintf("198.18.%d.1", n) }

	f := newFixture(t)
	f.step(PeersAlive(true))
	for i := range clients {
		f.attack(nthClient(i))
		f.wait(interval)
	}

	for i := range clients - 1 {
		f.wantDueVerdicts(interval, addr(nthClient(i)))
		f.wait(interval)
	}
	f.wantDueVerdicts(0, addr(nthClient(clients-1)))
}

func TestWaitForPeersEndsIfClockIsSetBack(t *testing.T) {
	f := newFixture(t)
	f.step(PeersAlive(true))
	f.attack(client)

	f.wait(-time.Hour)
	f.wantDueVerdicts(0, addr(client))
}

func TestVerdictWaitsOnlyForOutstandingReplies(t *testing.T) {
	for name, tt := range map[string]struct{ sinceQuery, wantWait time.Duration }{
		"replies are outstanding": {replyTimeout / 2, replyTimeout / 2},
		"replies are overdue":     {replyTimeout, 0},
		"replies are outdated":    {queryTTL, replyTimeout},
		"clock was set back":      {-time.Hour, replyTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.step(PeersAlive(true))
			f.step(PeerScore{Client: addr(client), JustAsked: true})
			f.wait(tt.sinceQuery)

			f.attack(client)
			f.wantDueVerdicts(tt.wantWait)
			f.wantBlockedIf(client, tt.wantWait == 0)
		})
	}
}

func TestVerdictDoesNotWaitForScoresThatAreNotShared(t *testing.T) {
	for name, attack := range map[string]func(*fixture) Effects{
		"network": func(f *fixture) Effects { return f.attackFromManyHosts("198.18.0.%d") },
		"NAT64":   func(f *fixture) Effects { return f.attack("64:ff9b::198.51.100.7") },
		"wide IPv6 source": func(f *fixture) Effects {
			f.opts.Scoring.Block.IPv6Prefix = 56
			f.opts.History = history.New(Scoring(f.opts.Scoring, f.opts.Table, 0))
			return f.attack("2001:db8::1")
		},
	} {
		f := newFixture(t)
		f.step(PeersAlive(true))

		if attack(f).AwaitsPeers {
			t.Errorf("%s: the verdict waits for the peers, want a decision at once", name)
		}
	}
}

func TestVerdictsWaitForPeersAgainAfterFloodOfQueries(t *testing.T) {
	f := newFixture(t)
	f.step(PeersAlive(true))
	bot := addr("198.18.0.0")
	for range maxPeerQueries {
		bot = bot.Next()
		f.peers.startWait(bot, f.now)
	}

	f.attack("198.51.100.7")
	f.wantBlocked("198.51.100.7")

	f.wait(queryTTL)
	f.attack("203.0.113.7")
	f.wantDueVerdicts(replyTimeout)
}

// wantSavedVerdicts checks that the deferred verdicts have changed and that there are n of them, and returns them.
func (f *fixture) wantSavedVerdicts(n int) (saved SavedVerdicts) {
	f.t.Helper()
	data, hasChanged := f.SaveDeferred()
	if !hasChanged {
		f.t.Fatalf("SaveDeferred reports no change, want %d verdicts", n)
	}

	f.must(json.Unmarshal(data, &saved))
	if len(saved) != n {
		f.t.Fatalf("SaveDeferred = %s, want %d verdicts", data, n)
	}
	return saved
}

// savedAttackVerdict returns the saved verdict of an agent that has stopped during the PTR lookup for an attacker.
func savedAttackVerdict(t *testing.T) SavedVerdicts {
	t.Helper()
	f := newFixture(t)
	f.needsPTR = true
	f.attack(client)
	return f.wantSavedVerdicts(1)
}

func TestVerdictIsSavedUntilItsLookupEnds(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true

	out := f.step(savedAttackVerdict(t))
	f.wantNotBlocked(client)
	f.wantSavedVerdicts(1)

	if queries := f.logWithDefaults(maillog.Event{Kind: maillog.Trap}).PTRQueries; len(queries) > 0 {
		t.Errorf("a further offence leads to the queries %v, want none", queries)
	}
	if data, hasChanged := f.SaveDeferred(); hasChanged {
		t.Errorf("SaveDeferred during the lookup = %s, want no change", data)
	}

	f.answerLookups(out)
	f.wantBlocked(client)
	f.wantSavedVerdicts(0)
}

func TestUnusableSavedVerdictIsDiscarded(t *testing.T) {
	for name, edit := range map[string]func(*deferredVerdict){
		"expired":    func(d *deferredVerdict) { d.Verdict.Until = d.Verdict.Since },
		"manual":     func(d *deferredVerdict) { d.Verdict.Cause = block.Manual },
		"no verdict": func(d *deferredVerdict) { d.Verdict = nil },
		"no client":  func(d *deferredVerdict) { d.Client = netip.Addr{} },
		"no prefix":  func(d *deferredVerdict) { d.Verdict.Prefix = netip.Prefix{} },
		"no source":  func(d *deferredVerdict) { d.Verdict.Source = netip.Prefix{} },
	} {
		t.Run(name, func(t *testing.T) {
			saved := savedAttackVerdict(t)
			edit(&saved[0])
			f := newFixture(t)

			if got := f.step(saved).Decisions; len(got) > 0 {
				t.Errorf("the decisions are %+v, want none", got)
			}
			f.wantNoBlocks()
			f.wantSavedVerdicts(0)
		})
	}
}

func TestLookupForConnectionAttemptCannotDecideOnFirewall(t *testing.T) {
	f := newFixture(t)
	f.attack(client)
	f.wait(day / 2)

	queries := f.sendSYN(client).PTRQueries
	if len(queries) != 1 || queries[0].IsForAllowance() {
		t.Errorf("the attempt leads to the queries %v, want one that is not for the allowance", queries)
	}
}

// The summary determines the client's trials on all nodes, and the lists that a recheck queries.
func TestRestartDuringLookupKeepsSummaryOfBlock(t *testing.T) {
	for name, offend := range map[string]func(*fixture){
		"dictionary attack": func(f *fixture) { f.attack(client) },
		"listing":           (*fixture).scoreListing,
		"storm":             func(f *fixture) { f.hangUp(client, 10*stormLimit) },
		"allowance": func(f *fixture) {
			f.countOnPeer(allowance.Update{Misses: allowance.Large, Traits: allowance.VerifiedName})
			f.logEvent(maillog.UnknownRecipient, client)
		},
	} {
		t.Run(name, func(t *testing.T) {
			uninterrupted := newFixture(t)
			offend(uninterrupted)

			f := newFixture(t)
			f.needsPTR = true
			offend(f)
			f.restartDuringLookup()
			f.answerLookups(f.restartDuringLookup())

			if got, want := f.blockSummary(), uninterrupted.blockSummary(); !reflect.DeepEqual(got, want) {
				t.Errorf("the summary after two restarts is %+v, want %+v", got, want)
			}
		})
	}
}

func TestRejectedClientGetsTrialsAfterRestartDuringLookup(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true
	f.scoreListing()
	f.answerLookups(f.restartDuringLookup())
	f.logRejection(smtpdRejection)

	f.restart() // only the block shows the rejection now, as on a peer
	if f.probation().Ordinary == trials.Denied {
		t.Error("the rejected client gets no trials, want trials")
	}
}

func TestSavedVerdictNeedsNoValidSummary(t *testing.T) {
	for _, summary := range [][]byte{nil, {0xff}} {
		saved := savedAttackVerdict(t)
		saved[0].Verdict.Evidence.SavedSummary = summary

		f := newFixture(t)
		f.step(saved)
		f.wantBlocked(client)
	}
}

// scoreListing submits a listing of the client that suffices for a block.
func (f *fixture) scoreListing() {
	finding := dnslist.Finding{Source: addr(client), TotalPoints: 140}
	finding.Listings = []dnslist.Listing{{Zone: "bl.example.net", Points: 140}}
	f.opts.Listings = cachedFinding(finding)
	f.step(DNSResult{&finding})
}

// restartDuringLookup restarts the engine with an empty DNSBL cache, and resumes its deferred verdict.
func (f *fixture) restartDuringLookup() Effects {
	f.t.Helper()
	saved := f.wantSavedVerdicts(1)
	f.opts.Listings = noCachedListings{}
	f.restart()
	return f.step(saved)
}

// blockSummary returns the summary of the client's block.
func (f *fixture) blockSummary() score.Summary {
	f.t.Helper()
	f.wantState(client, blocked)
	summary, _ := score.DecodeSummary(f.opts.Table.Decide(singleAddress(addr(client)), f.now).By.Grounds)
	return summary
}
