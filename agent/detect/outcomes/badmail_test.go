package outcomes

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// This file has the senders that keep mixing good mail with mail that the server does not take.

func rejectRecipient(s *session, recipient, reply string) (isDeferred bool) {
	s.reject(recipient, reply)
	return strings.HasPrefix(reply, "4")
}

func asUnknown(s *session, recipient string) bool {
	return rejectRecipient(s, recipient, s.server.unknownUser)
}

func asBounce(s *session, recipient string) bool {
	s.sender = ""
	return asUnknown(s, recipient)
}

func asRelay(s *session, recipient string) bool {
	return rejectRecipient(s, recipient, s.server.relayDenied)
}

func asBadSender(code string) rejection {
	return func(s *session, recipient string) bool {
		return rejectRecipient(s, recipient, code+" <"+s.sender+">: Sender address rejected: Domain not found")
	}
}

func asContent(reason string) rejection {
	return func(s *session, recipient string) bool {
		afterData(strings.ReplaceAll(s.server.rejectData, "REASON", reason))(s, recipient)
		return false
	}
}

var discardedByAmavis = strings.NewReplacer(
	"postfix/lmtp", "postfix/smtp",
	"mx1.example.org[private/dovecot-lmtp]", "127.0.0.1[127.0.0.1]:10024",
	"2.0.0, status=sent (250 2.0.0 Saved)", "2.7.0, status=sent (250 2.7.0 Ok, discarded, id=01234-01 - spam)",
).Replace(postfix.accept)

func asDiscarded(s *session, recipient string) bool {
	s.accepted++
	s.sent++
	s.log(discardedByAmavis, recipient, "")
	return false
}

// A badKind is a kind of mail that the server does not take.
type badKind struct {
	name      string
	reject    rejection
	recipient func(int) string // nil for an existing recipient
}

func (k badKind) String() string { return k.name }

var (
	spam           = badKind{"spam", asContent("Spam message rejected"), nil}
	failedDMARC    = badKind{"DMARC failure", asContent("rejected by DMARC policy for example.net"), nil}
	deletedMailbox = badKind{"deleted mailbox", asUnknown, invented}
	backscatter    = badKind{"backscatter", asBounce, invented}
	formerDomain   = badKind{"former domain", asRelay, foreign}

	// These kinds have only the log lines of Postfix.
	discardedSpam  = badKind{"discarded spam", asDiscarded, nil}
	rejectedSender = badKind{"rejected sender", asBadSender("550 5.1.8"), nil}
	deferredSender = badKind{"deferred sender", asBadSender("450 4.1.8"), nil}
)

// A mixedSender sends for nine days, so that each message is delivered or has expired at the end of the simulation.
// Its fields are exported so that fmt uses their String methods.
type mixedSender struct {
	Server       server
	IsGreylisted bool
	Retries      *retrySchedule
	IsShuffled   bool // see queue

	HistoryDays int // days with good mail before the start
	PerDay      int
	MailingDays int // days between its mailings of PerDay messages; 0 if it sends steadily
	Recipients  int // existing recipients

	BadKinds []badKind
	BadShare float64
	BadNames int // different nonexistent recipients and senders; 0 if each is new
	Backlog  int // bad messages that it sends first

	// A bot at its address guesses a login on the users' ports at this interval, unless it is 0.
	GuessInterval time.Duration
	GuessServer   server
	GuessesUsers  bool
}

func (c mixedSender) scenario(name string) scenario {
	return scenario{
		name:     name,
		siteSize: max(100, c.Recipients),
		age:      time.Duration(c.HistoryDays) * day,
		before:   c.sendHistory,
		run:      func(w *world) { c.run(w, c.newQueue(w).send) },
	}
}

// otherSender returns the address of one of the site's other senders.
func (w *world) otherSender() netip.Addr {
	return netip.AddrFrom4([4]byte{198, 18, 0, byte(1 + w.rand.IntN(100))})
}

func (c mixedSender) sendHistory(w *world) {
	// Without other mail, the client would be exempt as a major sender.
	w.poll(20*time.Minute, func() { w.deliver(w.otherSender(), postfix, user(0)) })

	for days := c.HistoryDays; days > 0; days-- {
		w.sleepUntil(start.Add(-time.Duration(days) * day))
		for range 1 + w.rand.IntN(5) {
			w.deliver(w.client, c.Server, user(w.rand.IntN(c.Recipients)))
			w.sleep(time.Hour)
		}
	}
}

func (c mixedSender) newQueue(w *world) *queue {
	q := queue{server: c.Server, pace: time.Second / 2, retries: c.Retries, isShuffled: c.IsShuffled}
	if c.IsGreylisted {
		q.defers = greylisting(postgrey)()
	}
	return q.start(w)
}

func (c mixedSender) run(w *world, send func(message)) {
	r := rand.New(rand.NewPCG(w.rand.Uint64(), 0)) // so that the mail does not depend on the blocks
	if c.GuessInterval > 0 {
		w.poll(c.GuessInterval, func() { c.guess(w) })
	}
	for range c.Backlog {
		send(c.compose(r, 1))
	}

	for at := time.Duration(0); at < 9*day-7*time.Hour; {
		w.sleepUntil(start.Add(at))
		size := c.PerDay
		at += time.Duration(c.MailingDays) * day
		if c.MailingDays == 0 {
			size = 1
			at += time.Duration(r.ExpFloat64() * float64(day) / float64(c.PerDay))
		}

		for range size {
			send(c.compose(r, c.BadShare))
		}
	}
}

func (c mixedSender) guess(w *world) {
	name := invented(w.rand.Int())
	if c.GuessesUsers {
		name = user(w.rand.IntN(100))
	}
	w.spawn(func() { w.sendWrongPassword(c.GuessServer, name, 1) })
}

func (c mixedSender) compose(r *rand.Rand, badShare float64) message {
	m := message{recipient: user(r.IntN(c.Recipients))}
	if r.Float64() >= badShare {
		return m
	}

	name := r.Int()
	if c.BadNames > 0 {
		name %= c.BadNames
	}

	kind := c.BadKinds[r.IntN(len(c.BadKinds))]
	m.reject = kind.reject
	if kind.recipient != nil {
		m.recipient = kind.recipient(name)
	} else {
		m.sender = foreign(name)
	}
	return m
}

// variants returns the scenarios of a sender with few recipients, as Postfix and as Exim.
func (c mixedSender) variants() []scenario {
	c.Server = postfix
	c.Recipients = 3
	c.IsShuffled = true
	asExim := c
	asExim.Retries = eximRetries
	return []scenario{c.scenario("from Postfix"), asExim.scenario("from Exim")}
}

// mixedSenders returns the families that show how long the good mail of typical senders waits.
func mixedSenders() []family {
	forwarder := func(days int) []scenario {
		return mixedSender{HistoryDays: days, PerDay: 300, BadKinds: []badKind{spam}, BadShare: 0.8}.variants()
	}
	partner := func(backlog int, kind badKind, names int) []scenario {
		c := mixedSender{HistoryDays: 3, PerDay: 10, Backlog: backlog, BadKinds: []badKind{kind}, BadNames: names}
		return c.variants()
	}
	besideGuesser := mixedSender{HistoryDays: 3, PerDay: 10, GuessInterval: time.Minute, GuessServer: dovecot}

	return []family{
		{name: "forwarders: 80% spam, mail on two days", scenarios: forwarder(2)},
		{name: "forwarders: 80% spam, no earlier mail", limit: result{HoursWaited: 3}, scenarios: forwarder(0)},
		{name: "partners: 1,000 spam messages", scenarios: partner(1000, spam, 0)},
		{
			name:      "partners: 500 deleted mailboxes",
			limit:     result{HoursWaited: 3},
			scenarios: partner(500, deletedMailbox, 0),
		}, {
			name:      "partners: 1,500 messages for a former domain",
			limit:     result{HoursWaited: 3},
			scenarios: partner(1500, formerDomain, 1),
		},
		{name: "partners: beside a guesser", limit: result{HoursWaited: 3}, scenarios: besideGuesser.variants()},
	}
}

// Whether the spam of a forwarder adds points must not depend on how the server logs its rejection.
func TestSpamOfRegularSenderAddsNoPoints(t *testing.T) {
	for _, to := range mxServers {
		for days, wantBlocks := range map[int]int{1: 1, 2: 0} {
			c := mixedSender{Server: to, HistoryDays: days, Recipients: 1}
			s := c.scenario("")
			s.run = func(w *world) {
				w.stopAfter(10 * time.Minute)
				bot{server: to, name: user, attempt: sendSpam, pace: time.Second, listSize: 1}.scenario().run(w)
			}

			if got := simulate(s, 1).Blocks; got != wantBlocks {
				t.Errorf("%s, mail on %d days: %d blocks, want %d", to, days, got, wantBlocks)
			}
		}
	}
}
