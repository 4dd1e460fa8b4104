package engine

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestRecheckLiftsBlockOnlyAfterDelisting(t *testing.T) {
	type points = map[uint16]float64
	one, two := []uint16{1}, []uint16{1, 2}

	for name, tt := range map[string]struct {
		lists      []uint16 // that counted towards the block
		counted    int
		rejections int // included in counted, as a stored block may have them
		isFromPeer bool
		now        points
		failed     []uint16
		isLifted   bool
	}{
		"delisted":                {lists: one, counted: 140, now: points{1: 0}, isLifted: true},
		"peer's block":            {lists: one, counted: 140, isFromPeer: true, now: points{1: 0}, isLifted: true},
		"peer gives more points":  {lists: one, counted: 100, isFromPeer: true, now: points{1: 40}},
		"still listed":            {lists: one, counted: 140, now: points{1: 140}},
		"strong code remains":     {lists: one, counted: 140, now: points{1: 50}},
		"weak code remains":       {lists: one, counted: 100, now: points{1: 40}, isLifted: true},
		"weak list remains":       {lists: two, counted: 100, now: points{1: 0, 2: 40}, isLifted: true},
		"weak listing unchanged":  {lists: one, counted: 40, now: points{1: 40, 2: 0}},
		"rejections, unchanged":   {lists: one, counted: 100, rejections: 3, now: points{1: 40}},
		"rejections, delisted":    {lists: one, counted: 100, rejections: 3, now: points{1: 0, 2: 25}, isLifted: true},
		"query fails":             {lists: two, counted: 100, now: points{2: 0}, failed: one},
		"other list fails":        {lists: one, counted: 100, now: points{1: 0}, failed: []uint16{2}, isLifted: true},
		"list was removed":        {lists: one, counted: 100, isLifted: true},
		"only the peer has it":    {lists: one, counted: 100, isFromPeer: true, now: points{2: 0}},
		"lists not recorded":      {now: points{1: 0}, isLifted: true},
		"not recorded, one fails": {now: points{2: 0}, failed: one},
		"not recorded, no answer": {},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			summary := score.Summary{
				Category: rules.CategorySpam,
				Points:   100,
				Lists:    tt.lists,
				Rules:    []score.SummaryRule{{Rule: rules.DNSBLListed, Times: tt.rejections, Points: tt.counted}},
			}
			entry := block.Entry{
				Prefix:  singleAddress(addr(client)),
				Kind:    block.Block,
				Cause:   block.DNSBL,
				Scope:   block.ScopeMX,
				Origin:  f.opts.Node,
				Until:   f.now.Add(day),
				Grounds: summary.Encode(),
			}
			if tt.isFromPeer {
				entry.Origin = f.mergePeerBlock(block.DNSBL, 0).Origin
			} else {
				f.applyEntry(entry)
			}

			f.wait(time.Minute)
			f.step(Recheck{Block: entry, Points: tt.now, Failed: tt.failed})
			f.wantBlockedIf(client, !tt.isLifted)
		})
	}
}

// The points of an ended listing must not block the client again.
func TestRecheckClearsListingPoints(t *testing.T) {
	f := newFixture(t)
	out := f.step(DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 140}})
	f.wantBlocked(client)

	f.wait(time.Minute)
	f.step(Recheck{Block: out.Decisions[0].Result.Entry, Points: map[uint16]float64{1: 0}})
	f.logEvent(maillog.SpamReject, client)
	f.wantNotBlocked(client)
}

func TestFilterRejectionEndsTrialOnlyIfItIsForListing(t *testing.T) {
	for mentionsDNSBL, want := range map[bool]trials.Outcome{true: trials.Failed, false: trials.Running} {
		f := newListedFixture(t)
		f.step(Event{&maillog.Event{
			Kind: maillog.Other, Source: addr(client), Time: f.now, Count: 1,
			Unexplained: true, MentionsDNSBL: mentionsDNSBL,
		}})
		if got := f.probation().Last.Outcome; got != want {
			t.Errorf("MentionsDNSBL = %t: outcome = %v, want %v", mentionsDNSBL, got, want)
		}
	}
}

func TestPassedTrialOfIPv6NetworkLiftsDNSBLBlockOfItsAddress(t *testing.T) {
	const sender = "2001:db8::25"
	f := newFixture(t)
	f.confirmListing(sender)
	f.wait(time.Hour)
	f.applyEntry(block.Entry{
		Prefix: netip.MustParsePrefix("2001:db8::/64"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  f.now.Add(3 * day),
	})

	f.waitWithRetry(sender, day)
	f.connect(sender, 1)
	f.logEvent(maillog.Delivered, sender)
	f.wantNotBlocked(sender)
}

// The peers have contributed more points than the listing, which must not be mistaken for the end of a return code.
func TestRecheckComparesOnlyPointsOfListing(t *testing.T) {
	f := newFixture(t)
	f.step(DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 40}})
	out := f.step(PeerScore{Client: addr(client), SharedScore: score.SharedScore{Points: 70}})
	entry := f.wantBlockDecision(out).Result.Entry

	f.wait(time.Minute)
	f.step(Recheck{Block: entry, Points: map[uint16]float64{1: 40}})
	f.wantBlocked(client)
}

func TestBlockForDNSBLRejectionsNeedsNoRecheck(t *testing.T) {
	f := newFixture(t)
	entry := f.wantBlockDecision(f.confirmListing(client)).Result.Entry

	if NeedsRecheck(&entry) {
		t.Error("NeedsRecheck = true, want false for a block that a trial can end")
	}
}
