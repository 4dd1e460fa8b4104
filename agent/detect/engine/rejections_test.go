package engine

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

type noCachedListings struct{}

func (noCachedListings) CachedListing(netip.Addr) (dnslist.Finding, bool) {
	return dnslist.Finding{}, false
}

func TestBlockForPointsHasTrialsOnlyAfterRejection(t *testing.T) {
	for name, tt := range map[string]struct {
		event      maillog.Event
		wantTrials bool
	}{
		"spam":         {maillog.Event{Kind: maillog.SpamReject}, true},
		"DNSBL":        {maillog.Event{Kind: maillog.DNSBLReject}, true},
		"other":        {maillog.Event{Kind: maillog.Other, Fault: maillog.ClientFault}, true},
		"connection":   {maillog.Event{Kind: maillog.Connect}, false},
		"deferral":     {maillog.Event{Kind: maillog.DNSBLReject, Temporary: true}, false},
		"failed login": {maillog.Event{Kind: maillog.AuthFailure}, false},
		"submission":   {maillog.Event{Kind: maillog.SpamReject, Submission: true}, false},
		"old line":     {maillog.Event{Kind: maillog.DNSBLReject, Time: time.Unix(1e9, 0)}, false},
	} {
		for _, isLoggedFirst := range []bool{true, false} {
			f := newFixture(t)
			f.opts.Listings = noCachedListings{}
			tt.event.Source = addr(client)
			tt.event.Count = 1

			if isLoggedFirst {
				f.step(Event{&tt.event})
			}
			out := f.step(DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 140}})
			until := out.Decisions[0].Result.Entry.Until
			if !isLoggedFirst {
				f.wait(time.Second)
				f.step(Event{&tt.event})
			}

			f.wait(maxRejectionAge + time.Hour) // only the block shows the rejection now, as on a peer
			p := f.probation()
			if got := p.Ordinary != trials.Denied; got != tt.wantTrials || !p.Until.Equal(until) {
				t.Errorf("%s, logged first: %t: trials: %t, expiry %v; want %t, %v",
					name, isLoggedFirst, got, p.Until, tt.wantTrials, until)
			}
		}
	}
}

func TestBlockForPointsHasTrialsIfPeersBlockShowsRejection(t *testing.T) {
	spam := score.Summary{Points: 140, Rules: []score.SummaryRule{{Rule: rules.Spam, Times: 1, Points: 10}}}
	for name, tt := range map[string]struct {
		entry      block.Entry
		wantTrials bool
	}{
		"only points":          {blockForListPoints, false},
		"DNSBL rejections":     {blockForRejections, true},
		"only points for spam": {blockWithSummary(block.DNSBL, spam), true},
	} {
		f := newFixture(t)
		f.addBlockBy("mx1", blockForListPoints)
		f.addBlockBy("mx2", tt.entry)

		if got := f.probation().Ordinary != trials.Denied; got != tt.wantTrials {
			t.Errorf("%s: the client gets trials: %t, want %t", name, got, tt.wantTrials)
		}
	}
}

// Each update of a block is stored, and sent to all peers.
func TestRejectionUpdatesOnlyOwnBlockThatLacksIt(t *testing.T) {
	network := blockWithSummary(block.DNSBL, score.Summary{Offenders: 20})
	network.Prefix = prefix("198.18.0.0/24")
	for name, tt := range map[string]struct {
		node       string
		entry      block.Entry
		wantUpdate bool
	}{
		"first rejection": {"mx1", blockForListPoints, true},
		"next rejection":  {"mx1", blockWithSummary(block.DNSBL, score.Summary{Points: 140, WasRejected: true}), false},
		"another cause":   {"mx1", blockWithSummary(block.Dictionary, score.Summary{Points: 140}), false},
		"network":         {"mx1", network, false},
		"on a peer":       {"mx2", blockForListPoints, false},
	} {
		f := newFixture(t)
		f.addBlockBy(tt.node, tt.entry)
		before := f.opts.Table.CoveringEntries(prefix(client + "/32"))

		f.logRejection(smtpdRejection)
		after := f.opts.Table.CoveringEntries(prefix(client + "/32"))
		if got := !slices.Equal(before, after); got != tt.wantUpdate {
			t.Errorf("%s: the block table is updated: %t, want %t", name, got, tt.wantUpdate)
		}
		if f.probation().Ordinary == trials.Denied {
			t.Errorf("%s: the rejected client gets no trials, want trials", name)
		}
	}
}
