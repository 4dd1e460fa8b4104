package engine

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// pull gives f the entries that a peer has made for the client.
func (f *fixture) pull(peer *fixture) {
	for _, entry := range peer.opts.Table.CoveringEntries(singleAddress(addr(client))) {
		if entry.Origin != peer.opts.Node || peer == f {
			continue
		}
		_, err := f.opts.Table.Merge(entry, f.now)
		f.must(err)
		if !f.isIgnoredHere(&entry) {
			f.step(PeerEntries{entry})
		}
	}
}

func (f *fixture) firewalledUntil() time.Time {
	p, _ := f.ProbationOf(addr(client), f.now)
	return p.FirewalledUntil
}

// The nodes get no reports of each other's ledgers, and each other's entries at random times.
func TestNodesWithSameEntriesAgreeOnFirewall(t *testing.T) {
	const seeds = 200
	firewalls := 0
	for seed := range uint64(seeds) {
		r := rand.New(rand.NewPCG(seed, 0))
		var nodes []*fixture
		for i := range 3 {
			nodes = append(nodes, newNamedFixture(t, fmt.Sprint("mx", i+1)))
		}

		for range 12 {
			f := nodes[r.IntN(3)]
			f.actAtRandom(r, nodes[r.IntN(3)])
			now := f.now.Add(time.Duration(1+r.IntN(600)) * time.Minute)
			for _, node := range nodes {
				node.now = now
			}
		}

		for _, f := range nodes {
			for _, i := range r.Perm(3) {
				f.pull(nodes[i])
				f.opts.Table.Suspend(nodes[i].opts.Node, false, f.now)
			}
		}
		want := nodes[0].firewalledUntil()
		for _, f := range nodes[1:] {
			if got := f.firewalledUntil(); !got.Equal(want) {
				t.Errorf("seed %d: the firewall ends at %v on %s, want %v as on mx1", seed, got, f.opts.Node, want)
			}
		}
		if !want.IsZero() {
			firewalls++
		}
	}

	if firewalls < seeds/10 || firewalls > seeds*9/10 {
		t.Errorf("%d of %d histories end with a firewall, want both outcomes to be common", firewalls, seeds)
	}
}

func (f *fixture) actAtRandom(r *rand.Rand, peer *fixture) {
	switch r.IntN(12) {
	case 0, 1, 2:
		f.guess(60)
	case 3:
		f.logEvents(maillog.AuthFailure, 10)
	case 4:
		f.logEvents(maillog.Delivered, 1)
	case 5:
		f.nameState = resolve.StateVerified
		f.answerLookups(f.step(Attempt{Connection: smtpConnection(client, f.nextPort())}))
	case 6:
		f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear})
		f.step(Unblocked{prefix(client + "/32")})
	case 7:
		f.opts.Table.Suspend(peer.opts.Node, peer != f, f.now)
	case 8:
		f.restart()
	default:
		f.pull(peer)
		f.settle()
	}
}

func TestWhatEndsAPeersFirewall(t *testing.T) {
	report := AllowanceReports{{Addr: addr(client).As16(), Update: allowance.Update{Traits: allowance.VerifiedName}}}
	for name, tt := range map[string]struct {
		prepare func(*fixture)
		want    string
	}{
		"nothing":          {func(*fixture) {}, firewalled},
		"mail on the peer": {func(f *fixture) { f.logEvent(maillog.Delivered, client) }, blocked},
		"a reported name":  {func(f *fixture) { f.step(report) }, blocked},
		"a sender that is known for its attack": {func(f *fixture) {
			f.opts.History.Senders.MergeFromPeer([]netip.Addr{addr(client)}, f.now)
		}, firewalled},
	} {
		t.Run(name, func(t *testing.T) {
			origin, peer := newFixture(t), newNamedFixture(t, "mx2")
			tt.prepare(peer)
			origin.wait(day)
			origin.repeatUntilBlocked(maillog.AuthFailure, client)
			origin.guess(60)

			peer.now = origin.now
			peer.pull(origin)
			peer.settle()
			origin.settle()
			origin.pull(peer)
			origin.wantState(client, tt.want)
			peer.wantState(client, tt.want)
		})
	}
}

func TestOriginClearResetsTheAllowancesOfItsFirewalls(t *testing.T) {
	origin, peer := newFixture(t), newNamedFixture(t, "mx2")
	origin.guess(60)
	peer.logEvent(maillog.Delivered, client)
	peer.now = origin.now
	peer.pull(origin)

	for _, node := range []string{"mx3", "mx1"} {
		peer.step(OriginCleared(node))
		if _, got := peer.AllowanceOf(addr(client), peer.now); got != (node == "mx3") {
			t.Errorf("after clearing %s, the client has a ledger: %t, want %t", node, got, !got)
		}
	}
}

func TestPeerLearnsThatNamedClientIsMailServer(t *testing.T) {
	origin, peer := newFixture(t), newNamedFixture(t, "mx2")
	origin.opts.Clustered = true
	origin.send(mailing{hasName: true}, 1)

	peer.step(AllowanceReports(origin.TakeAllowanceReports()))

	if got, _ := peer.AllowanceOf(addr(client), peer.now); !got.IsMailServer() {
		t.Errorf("the peer has the traits %b, want those of a mail server", got.Traits)
	}
}

func TestMissesWithoutMailAreReportedUntilTheBlock(t *testing.T) {
	for pause, want := range map[time.Duration]bool{time.Hour: true, 0: false} {
		f := newFixture(t)
		f.opts.Clustered = true
		for range 45 {
			f.logEvent(maillog.UnknownRecipient, client)
			f.wait(pause)
		}

		if got := len(f.TakeAllowanceReports()) > 0; got != want {
			t.Errorf("misses that are %v apart are reported: %t, want %t", pause, got, want)
		}
	}
}

// pullNewFirewall lets another node firewall the client now, and gives f its entry. It returns that node.
func (f *fixture) pullNewFirewall() *fixture {
	origin := newNamedFixture(f.t, "mx3")
	origin.now = f.now
	origin.guess(60)

	f.now = origin.now
	f.pull(origin)
	return origin
}

func TestFirewallOfASuspendedPeerDeniesNoTrials(t *testing.T) {
	f := newFixture(t)
	origin := f.pullNewFirewall()
	f.logEvents(maillog.AuthFailure, 20)
	f.wantState(client, firewalled)

	f.opts.Table.Suspend(origin.opts.Node, true, f.now)
	f.wantState(client, blocked)
}

func TestPeersFirewallOpensALedgerOnlyForAClientWithAPast(t *testing.T) {
	for name, tt := range map[string]struct {
		before func(*fixture)
		want   bool
	}{
		"unknown client": {func(*fixture) {}, false},
		"one message after the first week": {func(f *fixture) {
			f.wait(10 * day)
			f.logEvent(maillog.Delivered, client)
		}, true},
		"login": {func(f *fixture) { f.logEvent(maillog.AuthSuccess, client) }, true},
		"daily trials for mail on a peer": {func(f *fixture) {
			f.wait(day)
			f.pull(newTrialFixture(t, maillog.Delivered, maillog.RelayDenied))
			f.wait(day)
			f.connect(client, 1)
		}, true},
	} {
		f := newNamedFixture(t, "mx2")
		f.receiveOtherMail(1)
		tt.before(f)
		f.pullNewFirewall()
		if got := f.clientHasLedger(); got != tt.want {
			t.Errorf("%s: the client has a ledger: %t, want %t", name, got, tt.want)
		}
	}
}

func TestPeersFirewallEndsTheExemptionForMail(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{isAlone: true}, allowance.Medium/2)
	if !f.isExemptForMail(addr(client), f.now) {
		t.Fatal("the site's only sender is not exempt, want it exempt")
	}

	f.pullNewFirewall()
	if f.isExemptForMail(addr(client), f.now) {
		t.Error("the firewalled client is exempt, want no exemption")
	}
}

func TestOriginOfAFirewallLearnsOfAMailServerEvenIfTheReportIsLost(t *testing.T) {
	f := newFixture(t)
	f.opts.Clustered = true
	f.send(mailing{hasName: true}, 1)
	f.TakeAllowanceReports()

	origin := f.pullNewFirewall()
	f.wantMailServerReported()

	f.settle()
	origin.settle()
	origin.pull(f)
	origin.sendSYN(client)
	if !origin.clientLedger().IsMailServer() {
		t.Error("the client is no mail server on the node that has firewalled it, want it to be one")
	}
}

func TestEndOfFirewallKeepsTheReasonOnEveryNode(t *testing.T) {
	peer := newFixture(t)
	origin := peer.pullNewFirewall()
	reasons := func(f *fixture) (list []string) {
		for _, b := range f.opts.Table.CoveringBlocks(prefix(client+"/32"), f.now) {
			summary, _ := score.DecodeSummary(b.Grounds)
			list = append(list, summary.Reason())
		}
		return slices.Compact(list)
	}
	want := reasons(origin)

	for _, f := range []*fixture{origin, peer} {
		f.wait(day)
		f.nameState = resolve.StateVerified
		f.answerLookups(f.sendSYN(client))
		f.wantState(client, blocked)
		if got := reasons(f); !slices.Equal(got, want) || got[0] == "" {
			t.Errorf("the blocks on %s have the reasons %q, want %q", f.opts.Node, got, want)
		}
	}
}
