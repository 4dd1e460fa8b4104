package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file tests the content of a decision: what is blocked, and what the operator and the peers learn about it.

// attackFromManyHosts runs a dictionary attack in which no host reaches the threshold, until their network has a
// verdict. It returns the effects of the last event. The format turns a number into the address of a host.
func (f *fixture) attackFromManyHosts(format string) Effects {
	f.t.Helper()
	for host := 1; host < 100; host++ {
		for range 3 {
			out := f.logEvent(maillog.UnknownRecipient, fmt.Sprintf(format, host))
			if len(out.Decisions) > 0 || out.AwaitsPeers {
				return out
			}
		}
	}

	f.t.Fatalf("the attack from %s led to no verdict, want one", format)
	return Effects{}
}

// wantBlockDecision checks that a step has made exactly one decision, which is a block, and returns it.
func (f *fixture) wantBlockDecision(out Effects) Decision {
	f.t.Helper()
	if len(out.Decisions) != 1 || out.Decisions[0].Gate != nil {
		f.t.Fatalf("the decisions are %+v, want one block", out.Decisions)
	}
	return out.Decisions[0]
}

func TestDNSWLAtMostDoublesThreshold(t *testing.T) {
	usual := newFixture(t).repeatUntilBlocked(maillog.UnknownRecipient, client)
	f := newFixture(t)
	f.listPoints = -10 * f.opts.Scoring.Block.Threshold

	if got := f.repeatUntilBlocked(maillog.UnknownRecipient, client); got != 2*usual {
		t.Errorf("the client is blocked after %d unknown recipients, want %d", got, 2*usual)
	}
}

func TestDNSWLExcusesNeitherNetworkNorSpamtrap(t *testing.T) {
	for name, edit := range map[string]func(*score.Verdict){
		"network":  func(v *score.Verdict) { v.Prefix = prefix("198.18.0.0/24") },
		"spamtrap": func(v *score.Verdict) { v.Cause = block.Trap },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.listPoints = -f.opts.Scoring.Block.Threshold
			saved := savedAttackVerdict(t)
			f.step(saved)
			f.wantNotBlocked(client)

			edit(saved[0].Verdict)
			f.step(saved)
			f.wantBlocked(client)
		})
	}
}

func TestWhichBlockedClientsMayBeLegitimate(t *testing.T) {
	withMail := func(t *testing.T) *fixture {
		f := newFixture(t)
		f.logEvent(maillog.Delivered, client)
		return f
	}
	withMailInTrial := func(t *testing.T) *fixture { // such mail does not make the client known
		f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
		f.connect(client, 1)
		f.logEvent(maillog.Delivered, client)
		return f
	}

	for name, tt := range map[string]struct {
		start                  func(*testing.T) *fixture
		exceedsAllowance, want bool
	}{
		"no mail":                               {start: newFixture},
		"mail":                                  {start: withMail, want: true},
		"mail in a trial":                       {start: withMailInTrial, want: true},
		"no mail, beyond the allowance":         {start: newFixture, exceedsAllowance: true},
		"mail in a trial, beyond the allowance": {start: withMailInTrial, exceedsAllowance: true, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := tt.start(t)
			saved := savedAttackVerdict(t)
			saved[0].Verdict.Evidence.ExceedsAllowance = tt.exceedsAllowance

			if got := f.wantBlockDecision(f.step(saved)).MayBeLegitimate; got != tt.want {
				t.Errorf("MayBeLegitimate = %t, want %t", got, tt.want)
			}
		})
	}
}

func TestBlockOfNetworkDoesNotDependOnItsLastOffender(t *testing.T) {
	const hosts = "2001:db8:0:%x::1"
	first := newFixture(t)
	want := first.wantBlockDecision(first.attackFromManyHosts(hosts))

	f := newFixture(t)
	f.opts.History.Senders.MergeFromPeer([]netip.Addr{want.Client}, f.now)
	got := f.wantBlockDecision(f.attackFromManyHosts(hosts))

	if got.Verdict.Prefix != want.Verdict.Prefix {
		t.Errorf("with a known last offender, %v is blocked, want %v", got.Verdict.Prefix, want.Verdict.Prefix)
	}
	if got.MayBeLegitimate {
		t.Error("MayBeLegitimate = true, want false for a network")
	}
}

func TestNeighborIsNotBlockedForPointsOfNarrowedBlock(t *testing.T) {
	const host, attacker, neighbor = "2001:db8::1", "2001:db8::bad", "2001:db8::25"
	for name, prepare := range map[string]func(*fixture){
		"own network":    func(f *fixture) { f.step(OwnAddrs{Host: []netip.Addr{addr(host)}}) },
		"shared network": func(f *fixture) { f.logEvent(maillog.Delivered, host) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			prepare(f)
			f.repeatUntilBlocked(maillog.UnknownRecipient, attacker)

			f.logEvent(maillog.UnknownRecipient, neighbor)
			f.wantNotBlocked(neighbor)
		})
	}
}

func TestRenewedBlockOfAddressDoesNotBlockSharedNetwork(t *testing.T) {
	f := newFixture(t)
	for i := range maxSingleAddressBlocks {
		f.confirmListing(fmt.Sprint("2001:db8::", 1+i))
	}
	f.wait(f.opts.Scoring.Block.Duration - time.Minute)

	f.wantBlockDecision(f.confirmListing("2001:db8::1"))
	f.wantNotBlocked("2001:db8::25")
}

// The client's last message is complete, so its firewall is not preceded by an ordinary block.
func TestFirewallInSharedNetworkCoversOnlyOffender(t *testing.T) {
	const attacker, neighbor = "2001:db8::bad", "2001:db8::25"
	f := newFixture(t)
	f.send(mailing{from: attacker}, allowance.Medium-10)
	f.sendHits(mailing{from: attacker, extraHits: 50}) // keeps its score below the threshold

	var lookups Effects
	for range 20 {
		lookups.PTRQueries = append(lookups.PTRQueries, f.logEvent(maillog.UnknownRecipient, attacker).PTRQueries...)
	}
	f.logWithDefaults(maillog.Event{Kind: maillog.Disconnect, MTA: maillog.Postfix, Source: addr(attacker)})
	f.wantNotBlocked(attacker)

	f.answerLookups(lookups)
	f.wantState(attacker, firewalled)
	f.wantNotBlocked(neighbor)
}

// cachedFinding is a DNSBL cache that has the same finding for every client.
type cachedFinding dnslist.Finding

func (c cachedFinding) CachedListing(netip.Addr) (dnslist.Finding, bool) {
	return dnslist.Finding(c), true
}

func TestBlockRecordsItsEvidence(t *testing.T) {
	listings := []dnslist.Listing{{Zone: mtaDNSBL, Points: 140}}
	finding := dnslist.Finding{Source: addr(client), Listings: listings, TotalPoints: 140}
	attack := maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Count: 25}
	rejected := RejectedClient{Source: addr(client), List: mtaDNSBL, Description: "bl.example (XBL)", Sessions: 3}

	for name, tt := range map[string]struct {
		in    Input
		hits  uint32
		lists string
	}{
		"dictionary attack": {Event{&attack}, 25, finding.Describe()},
		"DNSBL rejections":  {rejected, 3, rejected.Description},
		"listed SYN":        {ListedSYN{Client: addr(client), TTL: time.Minute}, 1, finding.Describe()},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.opts.Listings = cachedFinding(finding)

			d := f.wantBlockDecision(f.step(tt.in))
			if got := d.Result.Entry.Hits; got != tt.hits {
				t.Errorf("the block counts %d events, want %d", got, tt.hits)
			}
			if got := d.Verdict.Evidence.Lists; got != tt.lists {
				t.Errorf("the evidence names the lists %q, want %q", got, tt.lists)
			}
			if got, want := d.Verdict.Evidence.ListNumbers, finding.ListNumbers(); !slices.Equal(got, want) {
				t.Errorf("the evidence has the list numbers %v, want %v", got, want)
			}
		})
	}
}

// A summary has little room, so it holds only the facts that affect the trials of its block.
func TestBlockSummaryHasFactsThatPeersNeedForTrials(t *testing.T) {
	type facts struct{ hasDelivered, hasName, wasRejected bool }
	attack := Event{&maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Count: 25}}
	listing := DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 140}}

	for name, tt := range map[string]struct {
		earlier maillog.Event // it shows a verified name
		in      Input
		want    facts
	}{
		"attack after a connection": {maillog.Event{Kind: maillog.Connect}, attack, facts{hasName: true}},
		"attack after a submission": {maillog.Event{Kind: maillog.Connect, Submission: true}, attack, facts{}},
		"attack after a message":    {maillog.Event{Kind: maillog.Delivered}, attack, facts{hasDelivered: true}},
		"listing":                   {maillog.Event{Kind: maillog.Connect}, listing, facts{}},
		"listing after a rejection": {maillog.Event{Kind: maillog.DNSBLReject}, listing, facts{wasRejected: true}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.earlier.HasVerifiedName = true
			f.logWithDefaults(tt.earlier)

			summary, err := score.DecodeSummary(f.wantBlockDecision(f.step(tt.in)).Result.Entry.Grounds)
			f.must(err)
			if got := (facts{summary.HasDelivered, summary.HasName, summary.WasRejected}); got != tt.want {
				t.Errorf("the summary has %+v, want %+v", got, tt.want)
			}
		})
	}
}
