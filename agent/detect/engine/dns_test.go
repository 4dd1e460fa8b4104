package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestEventsThatCauseDNSBLQueries(t *testing.T) {
	for name, tt := range map[string]struct {
		event maillog.Event
		want  bool
	}{
		"connection":                  {maillog.Event{Kind: maillog.Connect}, true},
		"connection of a user":        {maillog.Event{Kind: maillog.Connect, Submission: true}, false},
		"end of a session":            {maillog.Event{Kind: maillog.Disconnect}, false},
		"DNSBL rejection":             {maillog.Event{Kind: maillog.DNSBLReject}, true},
		"DNSBL rejection of a bounce": {maillog.Event{Kind: maillog.DNSBLReject, AutomatedSender: true}, false},
		"other rejection of a bounce": {maillog.Event{Kind: maillog.UnknownRecipient, AutomatedSender: true}, true},
	} {
		if got := newFixture(t).logWithDefaults(tt.event).QueryLists; got != tt.want {
			t.Errorf("%s: QueryLists = %t, want %t", name, got, tt.want)
		}
	}
}

func TestMissingPTRBlocksIfItsRuleHasEnoughPoints(t *testing.T) {
	for state, want := range map[resolve.State]bool{
		resolve.StateNone:      true,
		resolve.StateMismatch:  true,
		resolve.StateVerified:  false,
		resolve.StateTemporary: false,
	} {
		t.Run(fmt.Sprint(state), func(t *testing.T) {
			f := newFixture(t)
			f.opts.Scoring.RulePoints = map[string]float64{"no-reverse-name": f.opts.Scoring.Block.Threshold}
			f.opts.History = history.New(Scoring(f.opts.Scoring, f.opts.Table, 0))

			f.step(DNSResult{&dnslist.Finding{Source: addr(client), RDNS: state}})
			f.wantBlockedIf(client, want)
		})
	}
}

func TestListedSYNBlocksOnlyClientWithoutCreditOrExemption(t *testing.T) {
	for name, tt := range map[string]struct {
		prepare func(*fixture)
		want    bool
	}{
		"unknown client":     {func(*fixture) {}, true},
		"accepted mail":      {func(f *fixture) { f.logEvent(maillog.Delivered, client) }, false},
		"allowlisted domain": {func(f *fixture) { f.allowRule = "domain:example.net" }, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.prepare(f)

			if got := f.CanBlockSYN(addr(client), f.now); got != tt.want {
				t.Errorf("CanBlockSYN = %t, want %t", got, tt.want)
			}
			f.step(ListedSYN{Client: addr(client), TTL: time.Minute})
			f.wantBlockedIf(client, tt.want)
		})
	}
}

// An attacker could otherwise clear its score with a spoofed SYN.
func TestListedSYNInGracePeriodKeepsScoreOfNetwork(t *testing.T) {
	const unblocked, attacker = "2001:db8::25", "2001:db8::bad"
	f := newFixture(t)
	f.unblock(singleAddress(addr(unblocked)), time.Hour)
	f.logEvent(maillog.UnknownRecipient, attacker)

	f.step(ListedSYN{Client: addr(unblocked), TTL: time.Minute})

	if f.currentEvidence(attacker).Score == 0 {
		t.Error("the attacker has no points, want those of its offence")
	}
}

func TestConfirmedListingCountsOnlyInRunningTrialForListing(t *testing.T) {
	t.Run("running trial", func(t *testing.T) {
		f := newListedFixture(t)

		f.confirmListing(client)
		if got := f.probation().Last.Outcome; got != trials.Failed {
			t.Errorf("the outcome is %v, want %v", got, trials.Failed)
		}
	})

	t.Run("failed trial", func(t *testing.T) {
		f := newListedFixture(t)
		f.logRejection(smtpdRejection)

		for range 10 {
			f.wantConnectionsRevoked(f.confirmListing(client), 0)
		}
	})

	t.Run("trial for a dictionary attack", func(t *testing.T) {
		f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
		f.connect(client, 1)

		for range 10 {
			f.confirmListing(client)
		}
		if got := f.probation().Last.Outcome; got != trials.Running {
			t.Errorf("the outcome is %v, want %v", got, trials.Running)
		}
	})
}

func TestLackOfTrialsShortensOnlyLongDNSBLBlocks(t *testing.T) {
	const attacker, short = "198.51.100.7", block.DNSBLTrialInterval / 2
	f := newFixture(t)
	f.opts.GivesTrials = false

	f.attack(attacker)
	f.wantBlockLeft(attacker, f.opts.Scoring.Block.Duration)

	f.opts.Scoring.Block.Duration = short
	f.confirmListing(client)
	f.wantBlockLeft(client, short)
}
