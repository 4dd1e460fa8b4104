package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The tests in this file follow the outcomes of allowance.Decide. Most of the client's misses are on a peer, so that its
// score on this node causes no block.

// countOnPeer submits a peer's report of the client's recipients.
func (f *fixture) countOnPeer(u allowance.Update) {
	f.step(AllowanceReports{{Addr: addr(client).As16(), Update: u}})
}

// A suspect describes a client that exceeds its allowance, and the site's mail during its attack.
type suspect struct {
	own, others                   int // messages per hour
	hasName, hasDomains, isBounce bool
}

// logSuspectMail logs four hours of mail.
func (f *fixture) logSuspectMail(s suspect) {
	for hour := range 4 {
		f.wait(time.Hour)
		f.receiveOtherMail(s.others)
		for i := range s.own {
			domain := uint64(ownName)
			if s.hasDomains {
				domain = nthName(1 + (hour+i)%4) // too few for the exemption of a relay
			}
			f.logName(maillog.Delivered, client, domain)
			f.logEvent(maillog.Recipient, client)
		}
	}
}

// beginSuspectAttack lets the client attack a peer, and then logs the mail of the following hours.
func (f *fixture) beginSuspectAttack(s suspect) {
	f.countOnPeer(allowance.Update{Misses: allowance.Large, IsBounce: s.isBounce})
	f.logSuspectMail(s)
}

// logExcessMiss logs a message with a miss beyond the allowance, and returns the effects of the miss.
func (f *fixture) logExcessMiss(s suspect) Effects {
	f.countOnPeer(allowance.Update{Misses: allowance.Large, IsBounce: s.isBounce})
	out := f.step(f.completeEvent(maillog.Event{
		Kind:            maillog.UnknownRecipient,
		User:            f.newName(),
		HasVerifiedName: s.hasName,
		AutomatedSender: s.isBounce,
	}))
	f.step(f.completeEvent(maillog.Event{Kind: maillog.Recipient, MTA: maillog.Postfix})) // the end of the message
	f.answerLookups(out)
	return out
}

func (f *fixture) wantSuspectWarningIf(want bool) {
	f.t.Helper()
	if _, got := f.GatewayWarning(addr(client), f.now); got != want {
		f.t.Errorf("the operator is warned of a gateway: %t, want %t", got, want)
	}
}

func TestSanctionBeyondAllowance(t *testing.T) {
	usualMail := func(f *fixture) { // about 15 messages per hour
		f.receiveOtherMail(400)
		f.wait(day)
	}
	exempt := func(f *fixture) { f.logSuspectMail(suspect{own: 10}) }
	manyUsers := func(f *fixture) { f.logEvents(maillog.AuthSuccess, 20) }
	onDNSWL := func(f *fixture) { f.listPoints = -50 }

	// Ten messages per hour make the client exempt as a major sender, and three do not.
	for name, tt := range map[string]struct {
		suspect
		before func(*fixture)
		want   string
	}{
		"name and domains":      {suspect{own: 10, others: 15, hasName: true, hasDomains: true}, nil, free},
		"name and most mail":    {suspect{own: 10, others: 2, hasName: true}, nil, free},
		"domains and most mail": {suspect{own: 10, others: 2, hasDomains: true}, nil, free},
		"only a name":           {suspect{own: 10, others: 15, hasName: true}, nil, blocked},
		"only domains":          {suspect{own: 10, others: 15, hasDomains: true}, nil, firewalled},
		"only most mail":        {suspect{own: 10, others: 2}, nil, firewalled},

		"two signs, not exempt":           {suspect{own: 3, others: 2, hasDomains: true}, nil, blocked},
		"two signs, exempt for its users": {suspect{own: 3, others: 2, hasDomains: true}, manyUsers, blocked},
		"two signs, usual mail goes on":   {suspect{own: 20, others: 15, hasDomains: true}, usualMail, firewalled},
		"two signs, usual mail stops":     {suspect{own: 20, others: 2, hasDomains: true}, usualMail, free},
		"only domains, usual mail stops":  {suspect{own: 1, others: 2, hasDomains: true}, usualMail, blocked},

		"no sign, exempt before": {suspect{own: 10, others: 15}, exempt, free},
		"no sign, on a DNSWL":    {suspect{others: 15}, onDNSWL, free},
		"no sign, only bounces":  {suspect{others: 15, isBounce: true}, nil, blocked},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if tt.before != nil {
				tt.before(f)
			}

			f.beginSuspectAttack(tt.suspect)
			f.logExcessMiss(tt.suspect)
			f.wantState(client, tt.want)
			f.wantSuspectWarningIf(tt.want == free)
		})
	}
}

func TestDNSWLDoesNotExtendDailyTrialBeyondAllowance(t *testing.T) {
	f := newDailyFixture(t, maillog.RelayDenied)
	f.listPoints = -50

	f.logExcessMiss(suspect{hasName: true})
	f.wantDaily(trials.Failed)
}

func TestFormerGatewayIsBlockedOnlyAtItsNextMiss(t *testing.T) {
	gateway := suspect{own: 10, others: 2, hasName: true}
	f := newFixture(t)
	f.beginSuspectAttack(gateway)
	f.logExcessMiss(gateway)

	f.receiveOtherMail(100) // it no longer has most of the mail
	f.restart()
	f.settle()
	f.wantState(client, free)

	f.logExcessMiss(gateway)
	f.wantState(client, blocked)
	f.wantSuspectWarningIf(false)
}

func TestSanctionInClusterWaitsForRefreshOfExemptions(t *testing.T) {
	majorSender := suspect{own: 10, others: 15, hasName: true}
	f := newFixture(t)
	f.opts.Clustered = true
	f.RecordSavedPeer()
	f.beginSuspectAttack(majorSender)
	f.must(f.opts.Table.SetNever(f.Exemptions(f.now), f.now))

	if !f.logExcessMiss(majorSender).ExemptionsChanged {
		t.Error("ExemptionsChanged = false, want true")
	}
	f.wantState(client, free)

	f.must(f.opts.Table.SetNever(f.Exemptions(f.now), f.now))
	f.wait(time.Second)
	f.wantState(client, blocked)
}

func TestBouncesDoNotResumeLiftedFirewall(t *testing.T) {
	bounces := suspect{others: 15, isBounce: true}
	f := newFixture(t)
	f.beginSuspectAttack(bounces)
	f.step(PeerEntries{f.addBlockBy("mx2", blockWithFirewall)})
	f.applyEntry(block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, ""))

	f.logExcessMiss(bounces)
	f.wantState(client, blocked)
}

// logSendersWithTypos gives many legitimate senders a ledger.
func (f *fixture) logSendersWithTypos() {
	for i := range 256 {
		sender := fmt.Sprint("198.19.0.", i)
		f.logEvent(maillog.Delivered, sender)
		f.logEvent(maillog.UnknownRecipient, sender)
	}
}

func TestRestartKeepsGatewayWarningAmongManyLedgers(t *testing.T) {
	gateway := suspect{own: 10, others: 2, hasName: true}
	f := newFixture(t)
	f.beginSuspectAttack(gateway)
	f.logExcessMiss(gateway)
	f.logSendersWithTypos()

	f.restart()
	if got := f.Notices(f.now); len(got) != 1 || !strings.Contains(got[0].Text, client) {
		t.Errorf("the warnings are %v, want one about %s", got, client)
	}
}

// The agent stops between the report of the client's name and the next tick.
func TestFirewallOfMailServerEndsAtFirstTickAfterRestart(t *testing.T) {
	f := newFixture(t)
	f.logSendersWithTypos()
	f.countOnPeer(allowance.Update{Misses: 1})
	f.logEvent(maillog.UnknownRecipient, client)
	f.step(PeerEntries{f.addBlockBy("mx2", blockWithFirewall)})
	f.countOnPeer(allowance.Update{Traits: allowance.VerifiedName})

	f.restart()
	f.wantState(client, firewalled)
	f.wait(time.Second)
	f.wantState(client, blocked)
}

func TestUnblockedClientsDoNotDelayLaterFirewalls(t *testing.T) {
	f := newFixture(t)
	for i := range maxReviewsPerTick {
		bot := fmt.Sprintf("198.19.%d.1", i)
		f.step(AllowanceReports{{Addr: addr(bot).As16(), Update: allowance.Update{Misses: allowance.Medium}}})
		f.logEvent(maillog.UnknownRecipient, bot)
	}
	f.unblock(prefix("198.19.0.0/16"), time.Hour)
	f.wait(time.Second)

	f.guess(2 * allowance.Small)
	f.wantState(client, firewalled)
}

func TestAttemptOfFirewalledClientRepeatsLookup(t *testing.T) {
	f := newFixture(t)
	f.guess(2 * allowance.Small)
	f.wait(nameLookupInterval)
	f.wantState(client, firewalled)

	f.nameState = resolve.StateVerified
	f.answerLookups(f.sendSYN(client))
	f.wantState(client, blocked)
}

// logOffsettingHits logs a message with enough valid recipients to offset the misses of an attack.
func (f *fixture) logOffsettingHits() {
	f.logEvent(maillog.Delivered, client)
	f.logEvents(maillog.Recipient, 40)
}

func TestHitsOfAMessageLiftOnlyTheBlockForItsMisses(t *testing.T) {
	for name, tt := range map[string]struct {
		node        string
		entry       block.Entry
		wantBlocked bool
	}{
		"dictionary attack": {"mx1", block.Entry{Cause: block.Dictionary}, false},
		"another cause":     {"mx1", block.Entry{Cause: block.ProtocolAbuse}, true},
		"network":           {"mx1", block.Entry{Cause: block.Dictionary, Prefix: prefix("198.18.0.0/24")}, true},
		"on a peer":         {"mx2", block.Entry{Cause: block.Dictionary}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvents(maillog.UnknownRecipient, 5)
			f.addBlockBy(tt.node, tt.entry)

			f.logOffsettingHits()
			f.wantBlockedIf(client, tt.wantBlocked)
		})
	}
}

func TestHitsOfAMessageLiftBlockUnlessAllowanceRequiresIt(t *testing.T) {
	for name, tt := range map[string]struct {
		earlier     allowance.Update
		wantBlocked bool
	}{
		"within the allowance":     {allowance.Update{Misses: allowance.Medium / 2}, false},
		"beyond it":                {allowance.Update{Misses: allowance.Large}, true},
		"beyond it, but with hits": {allowance.Update{Misses: allowance.Large, Hits: allowance.Large}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tt.earlier.Traits = allowance.VerifiedName
			f.countOnPeer(tt.earlier)
			f.repeatUntilBlocked(maillog.UnknownRecipient, client)

			f.logOffsettingHits()
			f.wantBlockedIf(client, tt.wantBlocked)
		})
	}
}

func TestOffsetMissesOfAllowlistedClientNeedNoLedger(t *testing.T) {
	f := newFixture(t)
	f.allowRule = "domain:example.net"
	f.attack(client)
	f.logOffsettingHits()

	f.wantNoBlocks()
	if counts, ok := f.AllowanceOf(addr(client), f.now); ok {
		t.Errorf("the client has the ledger %+v, want none", counts)
	}
}

func TestRelapseAfterOffsetDoublesPause(t *testing.T) {
	f := newFixture(t)
	f.attack(client)
	f.logOffsettingHits()
	f.wait(time.Second)

	f.repeatUntilBlocked(maillog.SpamReject, client)
	f.wantPause(2 * firstPause)
}

func TestHitsOfAMessageCancelOnlySavedVerdictForMisses(t *testing.T) {
	for name, tt := range map[string]struct {
		offend        func(*fixture, string) Effects
		wantCancelled bool
	}{
		"dictionary attack": {(*fixture).attack, true},
		"DNSBL rejections":  {(*fixture).confirmListing, false},
	} {
		f := newFixture(t)
		f.needsPTR = true
		f.logEvent(maillog.UnknownRecipient, client)
		tt.offend(f, client)
		f.SaveDeferred()

		f.logOffsettingHits()
		saved, hasChanged := f.SaveDeferred()
		if got := hasChanged && string(saved) == "[]"; got != tt.wantCancelled {
			t.Errorf("%s: the saved verdict is cancelled: %t, want %t", name, got, tt.wantCancelled)
		}
	}
}

func TestGatewayThatIsExemptFromPeersFirewallCausesWarning(t *testing.T) {
	gateway := suspect{own: 10, others: 2, hasName: true}
	f := newFixture(t)
	f.opts.Clustered = true
	f.beginSuspectAttack(gateway)
	f.addBlockBy("mx2", blockWithFirewall)
	f.installPeerExemptions()

	f.logExcessMiss(gateway)
	f.wantState(client, free)
	f.wantSuspectWarningIf(true)
}

func TestHitsOfAMessageLeaveBlockAndScoreForFailedLogins(t *testing.T) {
	f := newFixture(t)
	f.logEvents(maillog.UnknownRecipient, 2)
	f.logEvents(maillog.AuthFailure, 5)
	f.applyEntry(block.Entry{
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeAll, // it continues a block for brute force
		Until:  f.now.Add(day),
	})
	want := f.currentEvidence(client).Score

	f.logOffsettingHits()
	f.wantBlocked(client)
	if got := f.currentEvidence(client).Score; got != want {
		t.Errorf("the score is %v, want still %v", got, want)
	}
}
