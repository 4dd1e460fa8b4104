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

// answerLookups answers the PTR queries of a step with nameState. The other senders have names, unless DNS is broken.
func (f *fixture) answerLookups(out Effects) {
	for _, query := range out.PTRQueries {
		state := f.nameState
		if prefix("198.51.100.0/24").Contains(query.Client) && !f.isDNSBroken {
			state = resolve.StateVerified
		}
		f.answerLookups(f.step(PTRResult{PTRQuery: query, State: state}))
	}
}

// receiveOtherMail logs messages of other senders.
func (f *fixture) receiveOtherMail(messages int) {
	for i := range messages {
		f.logEvent(maillog.Delivered, fmt.Sprint("198.51.100.", 1+i%50))
	}
}

// settle waits for as long as a firewall may, and answers the lookups.
func (f *fixture) settle() { f.answerLookups(f.wait(allowance.MessageTime)) }

// guess logs a batch of misses without a hit. Other mail arrives before the last one.
func (f *fixture) guess(misses int) {
	for i := range misses {
		if i == misses-1 {
			f.receiveOtherMail(10)
		}
		f.answerLookups(f.logEvent(maillog.UnknownRecipient, client))
	}
	f.settle()
}

// A mailing has two hits for three misses, so that its score stays at zero.
type mailing struct {
	from                          string // client by default
	hasName, hasDomains, isBounce bool
	isAlone                       bool // the site gets no other mail
	extraHits                     int  // for three misses
}

// send logs a mailing up to a block of its client, and returns the number of misses.
func (f *fixture) send(m mailing, maxMisses int) (misses int) {
	if m.from == "" {
		m.from = client
	}

	for misses < maxMisses && !f.isBlocked(m.from) {
		if misses%3 == 0 {
			f.sendHits(m)
		}
		if !m.isAlone {
			f.logEvent(maillog.Delivered, fmt.Sprint("198.51.100.", 1+misses%50))
		}

		misses++
		f.answerLookups(f.step(Event{&maillog.Event{
			Kind:            maillog.UnknownRecipient,
			Source:          addr(m.from),
			Time:            f.now,
			Count:           1,
			User:            f.newName(),
			HasVerifiedName: m.hasName,
			AutomatedSender: m.isBounce,

			AfterAcceptedRecipient: true,
		}}))
	}

	if misses < maxMisses {
		f.settle()
	}
	return misses
}

func (f *fixture) sendHits(m mailing) {
	for range 2 + m.extraHits {
		domain := uint64(ownName)
		if m.hasDomains {
			domain = f.newName()
		}
		f.logName(maillog.Delivered, m.from, domain)
	}
}

// These are the states of a client.
const (
	free       = "not blocked"
	blocked    = "blocked with trials"
	firewalled = "firewalled"
)

func (f *fixture) wantState(from, want string) {
	f.t.Helper()
	got := free
	if p, isBlocked := f.ProbationOf(addr(from), f.now); p.IsFirewalled {
		got = firewalled
	} else if isBlocked {
		got = blocked
	}

	if got != want {
		f.t.Fatalf("%s is %s, want it %s", from, got, want)
	}
}

func TestWhoIsFirewalled(t *testing.T) {
	lookup := func(state resolve.State) func(*fixture) { return func(f *fixture) { f.nameState = state } }
	for name, tt := range map[string]struct {
		mailing
		before func(*fixture)
		want   string
	}{
		"new client":               {want: firewalled},
		"forged senders":           {mailing: mailing{hasDomains: true}, want: firewalled},
		"name":                     {mailing: mailing{hasName: true}, want: free},
		"name only in DNS":         {before: lookup(resolve.StateVerified), want: free},
		"unconfirmed name":         {before: lookup(resolve.StateMismatch), want: firewalled},
		"failed lookup":            {before: lookup(resolve.StateTemporary), want: blocked},
		"load balancer":            {mailing: mailing{hasDomains: true, isAlone: true}, want: free},
		"site without other mail":  {mailing: mailing{isAlone: true}, want: blocked},
		"more hits than misses":    {mailing: mailing{extraHits: 2}, want: free},
		"as many hits as misses":   {mailing: mailing{extraHits: 1}, want: free},
		"bounces":                  {mailing: mailing{isBounce: true}, want: blocked},
		"bounces of a mail server": {mailing: mailing{isBounce: true, hasName: true}, want: free},

		"new installation": {want: firewalled, before: func(f *fixture) { f.opts.History.SetInstallTime(f.now) }},
		"allowlisted":      {want: free, before: func(f *fixture) { f.allowRule = "domain:example.net" }},
		"login":            {want: free, before: func(f *fixture) { f.logEvent(maillog.AuthSuccess, client) }},
		"mail yesterday": {want: free, before: func(f *fixture) {
			f.logName(maillog.Delivered, client, ownName)
			f.wait(day)
		}},
		"monthly list": {want: free, before: func(f *fixture) {
			f.logName(maillog.Delivered, client, ownName)
			f.wait(31 * day)
		}},
		"mail yesterday, of which the last was discarded": {want: free, before: func(f *fixture) {
			f.logEvents(maillog.Delivered, 2)
			f.step(Event{&maillog.Event{Kind: maillog.Other, Source: addr(client), Time: f.now, RevokesDelivery: true}})
			f.wait(day)
		}},
		"attack yesterday": {want: firewalled, before: func(f *fixture) {
			f.send(mailing{}, 100)
			f.wait(day)
		}},
		"only localhost has a name": {want: blocked, before: func(f *fixture) {
			f.isDNSBroken = true
			f.step(Event{&maillog.Event{Kind: maillog.Connect, Source: addr("127.0.0.1"), HasVerifiedName: true}})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if tt.before != nil {
				tt.before(f)
			}

			f.send(tt.mailing, allowance.Medium-10)
			f.wantState(client, free)
			f.restart()
			f.send(tt.mailing, 100)
			f.wantState(client, tt.want)
		})
	}
}

func TestFirewallHoldsUntilItsBlockExpires(t *testing.T) {
	for _, from := range []string{client, "2001:db8::1"} {
		f := newFixture(t)
		f.send(mailing{from: from}, 2000)
		for range 71 {
			f.wait(time.Hour)
			f.restart()
			f.wantConnectionsAdmitted(from, 0)
		}

		f.wait(time.Hour)
		f.wantState(from, free)
		if got := f.send(mailing{from: from}, 2000); got > 30 {
			t.Errorf("%s gets %d misses after its block, want at most 30", from, got)
		}
		f.wantState(from, firewalled)
	}
}

func TestBurstIsFirewalledForAMissAfterOtherMail(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{isAlone: true}, 2000)
	for range 5 {
		f.wantState(client, blocked)
		f.restart()
		f.receiveOtherMail(1)
		f.settle()
	}
	f.wantState(client, blocked)
	for source := range f.reviews.All() {
		t.Errorf("%s is under review, want no review without another miss", source)
	}

	f.logEvents(maillog.UnknownRecipient, 20)
	f.restart() // before the decision
	f.receiveOtherMail(1)
	f.settle()
	f.wantState(client, firewalled)
}

func TestBotIsFirewalledBeyond50Guesses(t *testing.T) {
	for misses, want := range map[int]string{50: blocked, 51: firewalled} {
		f := newFixture(t)
		f.guess(misses)
		f.wantState(client, want)
	}
}

func TestEndOfResolverOutageFirewallsNoNamedServer(t *testing.T) {
	for _, inOutage := range []resolve.State{resolve.StateTemporary, resolve.StateNone} {
		f := newFixture(t)
		f.isDNSBroken = true
		f.nameState = inOutage
		f.guess(100)

		f.nameState = resolve.StateVerified
		f.step(Event{&maillog.Event{Kind: maillog.Connect, Source: addr("198.51.100.1"), HasVerifiedName: true}})
		out := f.wait(time.Second)
		f.wantState(client, blocked)
		f.answerLookups(out)
		f.settle()
		f.wantState(client, blocked)
	}
}

func TestNameEndsFirewall(t *testing.T) {
	for _, from := range []string{client, "2001:db8::1"} {
		f := newFixture(t)
		f.send(mailing{from: from}, 2000)
		f.wait(2 * day)
		f.wantState(from, firewalled)

		f.nameState = resolve.StateVerified
		f.answerLookups(f.step(Attempt{Connection: smtpConnection(from, f.nextPort())}))
		f.wantState(from, blocked)
		f.wantConnectionsAdmitted(from, dailyConnections)
	}
}

func TestFirstFirewallLastsThreeDaysInALongerBlock(t *testing.T) {
	f := newFixture(t)
	f.repeatUntilBlocked(maillog.UnknownRecipient, client)
	f.wait(10 * day)
	f.guess(100)

	f.wait(3*day - time.Minute)
	f.wantState(client, firewalled)
	f.answerLookups(f.wait(time.Minute))
	f.connect(client, 1)
	f.wantState(client, blocked)
}

// The server logs the misses of a message at once, and its hits only after a scanner has run.
func TestHitsOfAMessageEndTheBlockForItsMisses(t *testing.T) {
	for name, tt := range map[string]struct {
		misses, hits int
		delay        time.Duration
		want         string
	}{
		"few misses":    {10, 40, time.Second, free},
		"many misses":   {100, 400, 4 * time.Minute, free},
		"too few hits":  {100, 20, 4 * time.Minute, blocked},
		"hardly a hit":  {100, 2, 4 * time.Minute, firewalled},
		"hits too late": {10, 40, 6 * time.Minute, blocked},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvents(maillog.UnknownRecipient, tt.misses-1)
			f.receiveOtherMail(10)
			f.logEvents(maillog.UnknownRecipient, 1)
			f.answerLookups(f.wait(tt.delay))
			f.wantState(client, blocked)

			f.logEvents(maillog.Delivered, 1)
			f.logEvents(maillog.Recipient, tt.hits)
			f.settle()
			f.wantState(client, tt.want)
		})
	}
}

func TestHitsOfAMessageCancelAWaitingVerdict(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true
	out := f.attack(client)
	f.logEvents(maillog.Delivered, 1)
	f.logEvents(maillog.Recipient, 40)
	f.answerLookups(out)
	f.wantState(client, free)
}

func TestGatewayRaisesOneWarning(t *testing.T) {
	manual := block.Entry{Prefix: prefix(client + "/32"), Kind: block.Block, Cause: block.Manual, Scope: block.ScopeAll}
	for name, end := range map[string]func(*fixture){
		"block":             func(f *fixture) { f.applyEntry(manual) },
		"allow add":         func(f *fixture) { f.applyEntry(block.Entry{Prefix: manual.Prefix, Kind: block.Allow}) },
		"end of the attack": func(f *fixture) { f.wait(day) },
	} {
		f := newFixture(t)
		f.send(mailing{hasDomains: true, isAlone: true}, 1100)
		f.logEvents(maillog.UnknownRecipient, 600) // its score reaches the threshold too
		f.restart()

		got := f.Notices(f.now)
		if len(got) != 1 || !strings.Contains(got[0].Text, "`mxshieldctl allow add "+client+"`") {
			t.Errorf("the warnings are %v, want one with the commands", got)
		}
		end(f)
		if got := f.Notices(f.now); len(got) > 0 {
			t.Errorf("after %s, the warnings are %v, want none", name, got)
		}
	}
}

func TestBotnetCausesFewLookupsAtATime(t *testing.T) {
	f := newFixture(t)
	lookups := 0
	for i := range 200 {
		f.step(PeersAlive(i%2 == 0)) // every other verdict waits for the peers
		for range 60 {
			lookups += len(f.logEvent(maillog.UnknownRecipient, fmt.Sprintf("198.18.%d.1", i)).PTRQueries)
		}
	}
	lookups += len(f.wait(time.Second).PTRQueries)
	if lookups == 0 || lookups > maxReviewsPerTick {
		t.Errorf("200 bots cause %d lookups in a second, want 1 to %d", lookups, maxReviewsPerTick)
	}
}

func TestQuietDayMakesNoGatewayOfAnAttacker(t *testing.T) {
	f := newFixture(t)
	f.receiveOtherMail(50)
	f.wait(day)
	f.send(mailing{hasName: true, hasDomains: true}, 11_000)

	for _, messages := range []int{50, 0} {
		f.wait(26 * time.Hour)
		f.receiveOtherMail(messages)
		f.connect(client, 1)
		f.logEvents(maillog.UnknownRecipient, 600)
		f.wantDaily(trials.Failed)
	}
}

func TestFirewallResumesAfterLift(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 2000)
	want := f.probation().Until

	f.wait(time.Hour)
	f.applyEntry(block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, ""))
	f.step(Lifted(prefix(client + "/32")))
	f.wantState(client, free)

	f.send(mailing{}, 12)
	f.wantState(client, firewalled)
	if got := f.probation().Until; !got.Equal(want) {
		t.Errorf("the block ends at %v, want %v as before", got, want)
	}
}

func TestFirewallClosesTheDailyTrial(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.Delivered, client)
	f.repeatUntilBlocked(maillog.UnknownRecipient, client)
	f.wait(time.Hour)
	f.wantConnectionsAdmitted(client, dailyConnections)

	f.guess(50)
	f.logEvents(maillog.Delivered, 1)
	if open := f.OpenTrialConnections(); len(open) > 0 {
		t.Errorf("%d connections are open, want none", len(open))
	}

	f.wait(3*day - time.Minute)
	f.wantState(client, firewalled)
	f.wait(time.Minute)
	f.wantState(client, free)
}

func TestBruteForceKeepsFirewallAndTrialsForUsers(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 2000)
	f.logEvents(maillog.AuthFailure, 10)

	f.wait(2 * day)
	f.wantConnectionsAdmitted(client, 0)
	if f.connectToIMAP().Trials.Grants[0].Duration == 0 {
		t.Error("the connection to IMAP is revoked, want an ordinary trial")
	}

	f.wait(day)
	f.wantState(client, blocked)
}

func TestNamedServerIsBlockedBeyondItsAllowance(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{hasName: true}, allowance.Large)
	f.wantState(client, free)
	f.send(mailing{hasName: true}, 10)
	f.wantState(client, blocked)
}

func TestUnblockResetsAllowance(t *testing.T) {
	for from, unblocked := range map[string]string{
		client:        client + "/32",
		"198.18.0.2":  "198.18.0.0/16",
		"2001:db8::1": "2001:db8::1/128",
	} {
		f := newFixture(t)
		f.send(mailing{from: from}, 2000)
		f.applyEntry(block.Entry{Prefix: prefix(unblocked), Kind: block.Clear})
		f.step(Unblocked{prefix(unblocked)})

		f.wait(time.Minute)
		f.send(mailing{from: from}, allowance.Medium)
		f.wantState(from, free)
	}
}

func TestOutageAndOldLinesUseNoAllowance(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 1)
	for range 100 {
		existing := f.newName()
		f.logName(maillog.Recipient, client, existing)
		f.logName(maillog.UnknownRecipient, client, existing)

		old := maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Time: f.now.Add(-day), Count: 1}
		f.step(Event{&old})
	}

	if counts, _ := f.AllowanceOf(addr(client), f.now); counts.Used != 1 {
		t.Errorf("the client has used %g of its allowance, want 1", counts.Used)
	}
}
