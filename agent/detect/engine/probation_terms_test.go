package engine

import (
	"cmp"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The tests in this file cover the terms of a probation that follow from a client's blocks.

// addBlockBy adds a block that a node has just made, without telling the engine. By default, it blocks the client for
// a day. It returns the complete entry.
func (f *fixture) addBlockBy(node string, entry block.Entry) block.Entry {
	f.t.Helper()
	entry.Origin = node
	entry.Kind = block.Block
	entry.Prefix = cmp.Or(entry.Prefix, prefix(client+"/32"))
	entry.Scope = entry.Cause.Scope()
	entry.Since = f.now
	entry.Until = cmp.Or(entry.Until, f.now.Add(day))
	entry.Stamp = block.StampAt(f.now)
	entry.Epoch = 1
	entry.Seq = f.newName() >> 40 // any unique number will do
	if entry.IsForListing() {
		entry.Epoch = block.ListEpoch(entry.Epoch)
		f.opts.Table.SetRejectingLists([]uint16{entry.List}, f.now)
	}

	if node == f.opts.Node {
		f.applyEntry(entry)
		return entry
	}
	_, err := f.opts.Table.Merge(entry, f.now)
	f.must(err)
	return entry
}

// blockWithSummary returns an entry for addBlockBy.
func blockWithSummary(cause block.Cause, summary score.Summary) block.Entry {
	return block.Entry{Cause: cause, Grounds: summary.Encode()}
}

// These are entries for addBlockBy.
var (
	blockForRejections = block.Entry{Cause: block.DNSBL, List: dnsbl.ListNumber(mtaDNSBL)}
	blockForListPoints = blockWithSummary(block.DNSBL, score.Summary{Points: 140})
	blockWithFirewall  = blockWithSummary(block.Dictionary, score.Summary{
		AllowanceResult: score.AllowanceResult{ExceedsAllowance: true, IsFirewalled: true},
	})
)

func TestNextMailTrial(t *testing.T) {
	start := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)
	early, ordinary, late := start.Add(time.Hour), start.Add(2*time.Hour), start.Add(3*time.Hour)
	for name, tt := range map[string]struct {
		edit func(*Probation)
		want time.Time
	}{
		"ordinary trial first": {func(*Probation) {}, ordinary},
		"daily trial first":    {func(p *Probation) { p.NextDaily = early }, early},
		"only daily trials":    {func(p *Probation) { p.Ordinary = trials.Denied }, late},
		"firewalled":           {edit: func(p *Probation) { p.IsFirewalled = true }},
		"needs a server name":  {edit: func(p *Probation) { p.NeedsServerName = true }},
		"block ends first":     {edit: func(p *Probation) { p.Until = early }},
	} {
		p := Probation{
			Block:  trials.Block{Until: start.Add(day)},
			Status: trials.Status{Next: ordinary, NextDaily: late},
		}
		tt.edit(&p)
		if got := p.NextMailTrial(); !got.Equal(tt.want) {
			t.Errorf("%s: NextMailTrial = %v, want %v", name, got, tt.want)
		}
	}
}

func TestIsTrialDueAgreesWithNextConnection(t *testing.T) {
	for name, tt := range map[string]struct {
		cause   block.Cause
		hasMail bool
		after   time.Duration
		want    bool
	}{
		"during the pause":     {cause: block.Dictionary, after: time.Minute},
		"after the pause":      {cause: block.Dictionary, after: firstPause, want: true},
		"stalls":               {cause: block.Flood, after: firstPause},
		"stalls of a sender":   {cause: block.Flood, hasMail: true, after: firstPause, want: true},
		"spamtrap":             {cause: block.Trap, after: firstPause},
		"spamtrap of a sender": {cause: block.Trap, hasMail: true, after: day / 2, want: true},
	} {
		f := newFixture(t)
		if tt.hasMail {
			f.logEvent(maillog.Delivered, client)
		}
		f.addBlockBy("mx1", block.Entry{Cause: tt.cause})
		f.wait(tt.after)

		isDue := f.IsTrialDue(addr(client), f.now)
		isAdmitted := f.connect(client, 1) == 1
		if isDue != tt.want || isAdmitted != tt.want {
			t.Errorf("%s: IsTrialDue = %t, admitted: %t; want both %t", name, isDue, isAdmitted, tt.want)
		}
	}
}

func TestProbationNamesBlockThatDeniesTrials(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.RelayDenied)
	f.addBlockBy("mx2", block.Entry{Cause: block.Trap})

	if got := f.probation().KnownOnlyCause; got != block.Trap {
		t.Errorf("KnownOnlyCause = %v, want %v", got, block.Trap)
	}
}

func TestProbationDescribesFirewall(t *testing.T) {
	f := newFixture(t)
	f.guess(2 * allowance.Small)

	p := f.probation()
	if want := f.now.Add(f.opts.Scoring.Block.Duration); !p.FirewalledUntil.Equal(want) {
		t.Errorf("FirewalledUntil = %v, want %v", p.FirewalledUntil, want)
	}
	if p.AllowanceSize != allowance.Small {
		t.Errorf("AllowanceSize = %d, want %d", p.AllowanceSize, allowance.Small)
	}
}

func TestInstallationIsNewOnlyForItsFirstDays(t *testing.T) {
	for age, want := range map[time.Duration]bool{score.NewInstallPeriod / 2: true, score.NewInstallPeriod: false} {
		f := newTrialFixture(t, noHistory, maillog.RelayDenied)
		f.opts.History.SetInstallTime(f.now.Add(-age))

		if got := f.probation().IsNewInstall; got != want {
			t.Errorf("%v after the installation, IsNewInstall = %t, want %t", age, got, want)
		}
	}
}

// A feed closes only the MX ports.
func TestClientOnFeedHasTrialsOnlyForLogins(t *testing.T) {
	f := newTrialFixture(t, maillog.Delivered, maillog.AuthFailure)
	f.addBlock(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.Feed})

	p := f.probation()
	if p.Ordinary != trials.Due {
		t.Errorf("the phase of the ordinary trials is %d, want Due", p.Ordinary)
	}
	if p.Daily != trials.Denied || !p.NextDaily.IsZero() {
		t.Errorf("the daily trials have the phase %d and start at %v, want Denied and no time", p.Daily, p.NextDaily)
	}
}

// If all ports are blocked, the wait of a bot on port 25 must not hide the attempts of the users at its address.
func TestFirewalledClientWaitsByPortIfAllPortsAreBlocked(t *testing.T) {
	for cause, wantPort := range map[block.Cause]uint16{block.Dictionary: 0, block.AuthBrute: 25} {
		f := newFixture(t)
		f.addBlockBy("mx1", block.Entry{Cause: cause})
		f.addBlockBy("mx2", blockWithFirewall)

		if got := f.sendSYN(client).Trials.Offers[0]; got.Count > 0 || got.Port != wantPort {
			t.Errorf("%v: the attempt gets %+v, want a wait with the port %d", cause, got, wantPort)
		}
	}
}

// The client has a block of this node too. An accepted message is not enough for a peer's block from scoring.
func TestWhichBlocksOfPeersOutlastAnAcceptedMessage(t *testing.T) {
	for name, tt := range map[string]struct {
		entry       block.Entry
		isSuspended bool
		wantBlocked bool
	}{
		"from scoring":            {entry: block.Entry{Cause: block.Dictionary}, wantBlocked: true},
		"DNSBL rejections":        {entry: blockForRejections},
		"from scoring, suspended": {entry: block.Entry{Cause: block.Dictionary}, isSuspended: true},
		"manual, suspended":       {entry: block.Entry{Cause: block.Manual}, isSuspended: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTrialFixture(t, noHistory, maillog.RelayDenied)
			f.addBlockBy("mx2", tt.entry)
			f.opts.Table.Suspend("mx2", tt.isSuspended, f.now)

			f.beginTrial(client)
			f.logEvent(maillog.Delivered, client)
			f.wantBlockedIf(client, tt.wantBlocked)
		})
	}
}

// In a dry run, for example, the node gives no trials although block.probation has its default.
func TestListingIsBlockedBrieflyOnNodeWithoutTrials(t *testing.T) {
	f := newFixture(t)
	f.opts.GivesTrials = false

	f.confirmListing(client)
	f.wantBlockLeft(client, block.DNSBLTrialInterval)
}

func TestBlockFromFeedIsNoRelapseIntoBruteForce(t *testing.T) {
	nextTrial := func(isOnFeed bool) time.Time {
		f := newFixture(t)
		f.repeatUntilBlocked(maillog.AuthFailure, client)
		f.beginTrial(client)
		f.logEvent(maillog.AuthSuccess, client)
		f.wait(time.Minute)
		f.wantNotBlocked(client)

		if isOnFeed {
			f.addBlockBy("mx2", block.Entry{Cause: block.Feed, Until: f.now.Add(time.Hour)})
		}
		f.logEvent(maillog.AuthFailure, client)
		f.wait(day)
		f.addBlockBy("mx1", block.Entry{Cause: block.AuthBrute})
		return f.probation().Next
	}

	if got, want := nextTrial(true), nextTrial(false); !got.Equal(want) {
		t.Errorf("the first trial after the relapse is at %v, want %v as without the feed", got, want)
	}
}

func TestBlockForComplaintsHasNoTrialOnItsFirstDay(t *testing.T) {
	origin := newFixture(t)
	origin.logEvents(maillog.Delivered, 3)
	firstTrial := origin.now.Add(day)
	origin.step(Complaints{Client: addr(client), Reporters: 20, Weight: 20, IsNew: true, Time: origin.now})
	origin.wantBlocked(client)
	peer := newNamedFixture(t, "mx2")
	peer.pull(origin)

	for _, f := range []*fixture{origin, peer} {
		for range 23 {
			f.wait(time.Hour)
			f.wantConnectionsAdmitted(client, 0)
			f.restart()
		}
		if p := f.probation(); !p.NextMailTrial().Equal(firstTrial) {
			t.Errorf("on %s, the next trial is at %v, want %v", f.opts.Node, p.NextMailTrial(), firstTrial)
		}

		f.wait(time.Hour)
		if f.connect(client, 1) != 1 {
			t.Errorf("%s gives no trial after a day, want one", f.opts.Node)
		}
	}

	origin.logEvents(maillog.Delivered, 1)
	origin.disconnect()
	origin.wait(3 * time.Hour)
	origin.wantNotBlocked(client)
}
