package outcomes

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file has the events in the life of a site that give a mail server with a verified name thousands of misses.

// A siteEvent is one large mailing, after which its server sends ordinary mail.
type siteEvent struct {
	name        string
	valid, dead int
	earlierDays []int // its server has delivered mail this many days before
	isSorted    bool  // the valid recipients come first
	hasDomains  bool  // the mail has many sender domains

	server      server        // Postfix by default
	kind        *badKind      // deletedMailbox by default
	deletedDays int           // if it is set, the dead mailboxes got mail this many days before
	createdIn   time.Duration // if it is set, the dead mailboxes are deferred, and exist after this time
}

// bouncedByStore changes the lines of a delivery to those of a gateway whose mail store rejects the recipient.
var bouncedByStore = strings.NewReplacer(
	"postfix/lmtp", "postfix/smtp",
	"mx1.example.org[private/dovecot-lmtp]", "10.0.0.5[10.0.0.5]:25",
	"2.0.0, status=sent (250 2.0.0 Saved)",
	"5.1.1, status=bounced (host 10.0.0.5[10.0.0.5] said: 550 5.1.1 User unknown (in reply to RCPT TO command))",
	"=> MAILBOX <%[3]s> R=virtual_user T=dovecot_lmtp",
	"** %[3]s R=hub T=remote_smtp H=10.0.0.5 [10.0.0.5]: "+
		"SMTP error from remote mail server after RCPT TO:<%[3]s>: 550 5.1.1 User unknown",
)

func asBouncedLater(s *session, recipient string) bool {
	s.accepted++
	s.sent++
	s.log(bouncedByStore.Replace(s.server.accept), recipient, "")
	return false
}

func siteEvents() []siteEvent {
	weekly, monthly := []int{21, 14, 7}, []int{30}
	bounced := &badKind{"bounced later", asBouncedLater, invented}
	return []siteEvent{
		{name: "migration", valid: 1200, dead: 1800, createdIn: 4 * time.Hour},
		{name: "migration", valid: 1500, dead: 1500, createdIn: 4 * time.Hour},
		{name: "migration", valid: 150, dead: 150, createdIn: 4 * time.Hour},
		{name: "weekly list", valid: 4000, dead: 6000, earlierDays: weekly},
		{name: "weekly list", valid: 2000, dead: 3000, earlierDays: weekly, deletedDays: 7},
		{name: "weekly list", valid: 2000, dead: 3000, earlierDays: weekly, deletedDays: 35},
		{name: "monthly list", valid: 2000, dead: 3000, earlierDays: monthly, deletedDays: 30},
		{name: "monthly list", valid: 9000, dead: 3000, earlierDays: monthly, deletedDays: 30},
		{name: "monthly list", valid: 5000, dead: 1200, earlierDays: monthly, isSorted: true},
		{name: "new address", valid: 600, dead: 900},
		{name: "new address", valid: 1000, dead: 1500},
		{name: "new address", valid: 3000, dead: 300},
		{name: "new address", valid: 4000, dead: 6000},
		{name: "new mailing service", valid: 1000, dead: 1500, hasDomains: true},
		{name: "cancelled domain", valid: 500, dead: 1500, earlierDays: weekly, kind: &formerDomain},
		{name: "foreign backup MX", valid: 3000, dead: 5000, hasDomains: true},
		{name: "foreign backup MX", valid: 3000, dead: 5000, hasDomains: true, earlierDays: weekly},
		{name: "foreign backup MX", valid: 500, dead: 5000, hasDomains: true, earlierDays: weekly},
		{name: "Postfix gateway", valid: 1000, dead: 1500, kind: bounced},
		{name: "Postfix gateway", valid: 40, dead: 160, kind: bounced},
		{name: "Exim gateway", valid: 1000, dead: 1500, kind: bounced, server: exim},
		{name: "Exim gateway", valid: 40, dead: 160, kind: bounced, server: exim},
	}
}

func (c siteEvent) sendHistory(w *world) {
	deliver := func(daysAgo int, send func()) {
		w.spawn(func() {
			w.sleepUntil(start.Add(-time.Duration(daysAgo) * day))
			send()
		})
	}

	if c.deletedDays > 0 {
		deliver(c.deletedDays, func() {
			for i := range c.dead {
				w.deliver(w.otherSender(), c.server, invented(i))
			}
		})
	}
	for _, days := range c.earlierDays {
		deliver(days, func() {
			for i := range 50 {
				w.deliver(w.client, c.server, user(i))
			}
		})
	}
}

// compose returns the mailing, which begins with a valid recipient.
func (c siteEvent) compose(r *rand.Rand) []message {
	kind := cmp.Or(c.kind, &deletedMailbox)
	list := make([]message, c.valid+c.dead)
	for i := range list {
		switch {
		case i < c.valid:
			list[i] = message{recipient: user(i)}
		case c.createdIn > 0:
			list[i] = message{recipient: invented(i)}
		default:
			list[i] = message{recipient: kind.recipient(i - c.valid), reject: kind.reject}
		}
		if c.hasDomains {
			list[i].sender = foreign(r.IntN(50))
		}
	}

	if !c.isSorted {
		shuffle(r, list[1:])
	}
	return list
}

func (c siteEvent) send(w *world, retries *retrySchedule, mailing []message) {
	defers := func(s *session, m *message) bool {
		isMissing := isInvented(m.recipient) && w.elapsed() < c.createdIn
		return isMissing && rejectRecipient(s, m.recipient, postfix450.unknownUser)
	}
	q := queue{server: c.server, pace: time.Second / 2, retries: retries, defers: defers, isShuffled: true}.start(w)

	for _, m := range mailing {
		q.send(m)
	}
	for i := range 72 {
		w.sleep(time.Hour)
		q.send(message{recipient: user(i)})
	}
	w.stopOnceDelivered(0)
}

func TestNamedServerLosesNoMailInSiteEvents(t *testing.T) {
	events := siteEvents()
	search(t, 2, func(t *testing.T, seed uint64) string {
		r := rand.New(rand.NewPCG(seed, 9))
		c := events[(seed-1)%uint64(len(events))]
		c.server = cmp.Or(c.server, postfix)
		retries := oneOf(r, postfixRetries, sesRetries)
		setup := randomSite(r).varied(r)
		if len(c.earlierDays) > 0 {
			setup.Installed = longAgo
		}

		wasFirewalled := false
		s := scenario{siteSize: 20, age: day * time.Duration(slices.Max(append(c.earlierDays, 7, c.deletedDays)))}
		s.before = func(w *world) {
			c.sendHistory(w)
			w.sleepUntil(start.Add(-4 * day))
			setup.receiveOtherMail(w, oneOf(r, 40_000, randomMailVolume(r)))
		}
		s.run = func(w *world) {
			w.watchFirewall(1, &wasFirewalled)
			c.send(w, retries, c.compose(r))
		}

		got := simulate(setup.apply(s), seed)

		// The promise covers 500 relay denials a day, and SES gives up before the next daily trial.
		isBeyondPromise := c.kind == &formerDomain && retries == sesRetries
		switch {
		case isBeyondPromise && got.Expired > 0 && got.Expired <= c.valid/100 && !wasFirewalled:
			return "have over 500 other rejections a day, and lose up to 1% of their mail"
		case got.Expired > 0 || wasFirewalled:
			t.Errorf("seed %d: %s with %d valid and %d dead recipients: %d good messages have expired, firewalled: %t; "+
				"want neither\n%s, %+v", seed, c.name, c.valid, c.dead, got.Expired, wasFirewalled, retries, setup)
			return "lose mail, or are firewalled"
		case got.Blocks > 0:
			return "are blocked, and lose no mail"
		}
		return "are not blocked"
	})
}
