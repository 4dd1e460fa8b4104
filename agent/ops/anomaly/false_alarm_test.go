package anomaly

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A testSite is a mail host whose thirty users send mail to regular contacts and a new recipient every day.
type testSite struct {
	t            *testing.T
	detector     *Detector
	messageCount uint64
	day          int
	alarms       []string
}

// Recipients have numbers, and each is in one of seven domains.
const (
	numDomains   = 7
	newRecipient = 50_000 // the first of many to whom nobody has sent mail
)

// contact returns the n-th regular contact of a user.
func contact(user, n int) int { return user*100 + n }

// dailyRecipient returns the new recipient to whom a user sends mail on a day.
func dailyRecipient(user, day int) int { return 1e6 + day*100 + user }

// home returns the address from which a user sends mail.
func home(user int) netip.Addr { return netip.AddrFrom4([4]byte{60, byte(user), 1, 1}) }

// newTestSite returns a site that has had ordinary mail for the given number of days.
func newTestSite(t *testing.T, days int) *testSite {
	s := &testSite{t: t, detector: New(Options{Retention: testRetention})}
	for range days {
		s.runOrdinaryDay()
	}
	return s
}

// timeAt returns the time that many hours after the start of the current day.
func (s *testSite) timeAt(hour float64) time.Time {
	return testStart.Truncate(24*time.Hour).AddDate(0, 0, s.day).Add(time.Duration(hour * float64(time.Hour)))
}

// runOrdinaryDay simulates one day of ordinary mail.
func (s *testSite) runOrdinaryDay() {
	for user := range 30 {
		for n := range 6 {
			to := contact(user, n)
			if n == 5 {
				to = dailyRecipient(user, s.day)
			}
			s.send(s.timeAt(8+float64(n)), maillog.ByLogin, fmt.Sprint("user", user), home(user), to, maillog.Sent)
		}
	}
	s.day++
}

func (s *testSite) send(at time.Time, kind maillog.SenderKind, name string, from netip.Addr, to int, r maillog.Result) {
	s.messageCount++
	if kind == maillog.ByLogin {
		s.detector.ObserveLogin(name, from, at)
	}

	a, ok := s.detector.ObserveDelivery(&maillog.Outgoing{
		Time:       at,
		SenderKind: kind,
		Name:       []byte(name),
		Client:     from,
		QueueID:    []byte(queueID(s.messageCount)),
		Message:    hashOfMessage(s.messageCount),
		To:         hashOfRecipient(to),
		Domain:     uint64(to % numDomains),
		Result:     r,
	})
	if ok {
		s.alarms = append(s.alarms, fmt.Sprintf("%s: %s after %d", a.Name, a.Text, s.messageCount))
	}
}

// A mailing is a series of messages to new recipients.
type mailing struct {
	kind        maillog.SenderKind
	name        string
	from        netip.Addr
	messages    int
	startHour   float64
	perHour     float64
	firstTo     int // number of the first recipient
	bounceEvery int
}

func (s *testSite) sendMailing(m mailing) {
	for i := range m.messages {
		at := s.timeAt(m.startHour + float64(i)/m.perHour)
		s.send(at, m.kind, m.name, m.from, m.firstTo+i, bounceEvery(m.bounceEvery, i))
	}
}

// bounceEvery returns the result of message i if every n-th message bounces.
func bounceEvery(n, i int) maillog.Result {
	if n > 0 && i%n == n-1 {
		return maillog.Bounced
	}
	return maillog.Sent
}

func TestUnusualLegitimateMailRaisesNoAlarm(t *testing.T) {
	web := netip.MustParseAddr("127.0.0.1")
	hotel := netip.MustParseAddr("198.51.100.7")
	office := netip.MustParseAddr("10.3.4.5")

	const webUser = "33" // the user ID under which a shop sends mail

	for _, tt := range []struct {
		name string
		days int // of ordinary mail before
		do   func(s *testSite)
	}{
		{"first day: newsletter", 0, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByLogin, name: "news", from: home(1),
				messages: 2000, startHour: 9, perHour: 1000, firstTo: 5000, bounceEvery: 25,
			})
		}},
		{"first day: shop", 0, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByProgram, name: webUser,
				messages: 2000, startHour: 9, perHour: 1000, firstTo: 5000, bounceEvery: 25,
			})
		}},
		{"Black Friday", 20, func(s *testSite) {
			for day := range 5 {
				s.sendMailing(mailing{
					kind: maillog.ByProgram, name: webUser,
					messages: 50, perHour: 3, firstTo: newRecipient + 1000*day, bounceEvery: 25,
				})
				s.runOrdinaryDay()
			}
			s.sendMailing(mailing{
				kind: maillog.ByProgram, name: webUser,
				messages: 5000, perHour: 300, firstTo: 10 * newRecipient, bounceEvery: 20,
			})
		}},
		{"school, 8% fail", 20, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByLogin, name: "user3", from: home(3),
				messages: 800, startHour: 9, perHour: 1000, firstTo: newRecipient, bounceEvery: 12,
			})
		}},
		{"school, new login, 8% fail", 20, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByLogin, name: "office", from: home(3),
				messages: 800, startHour: 9, perHour: 1000, firstTo: newRecipient, bounceEvery: 12,
			})
		}},
		{"invoices by a machine, never seen", 20, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByAddress, from: office,
				messages: 600, startHour: 2, perHour: 1000, firstTo: newRecipient, bounceEvery: 25,
			})
		}},
		{"webmail is new", 20, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByLogin, name: "user3", from: web,
				messages: 100, startHour: 9, perHour: 1000, firstTo: newRecipient, bounceEvery: 50,
			})
		}},
		{"an invitation from a hotel", 20, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByLogin, name: "user3", from: hotel,
				messages: 20, startHour: 9, perHour: 100, firstTo: newRecipient, bounceEvery: 25,
			})
		}},
		{"the office has new addresses", 20, func(s *testSite) {
			s.sendMailing(mailing{
				kind: maillog.ByLogin, name: "user3", from: office,
				messages: 100, startHour: 9, perHour: 1000, firstTo: newRecipient, bounceEvery: 50,
			})
		}},
		{"all providers reject mail for an hour", 20, func(s *testSite) {
			for i := range 30 {
				for n := range 6 {
					to := contact(i, n)
					if n > 2 {
						to += 3e6 // a new recipient
					}
					at := s.timeAt(9 + float64(n)/10)
					s.send(at, maillog.ByLogin, fmt.Sprint("user", i), home(i), to, maillog.Bounced)
				}
			}
		}},
		{"a provider rejects all mail during a newsletter", 20, func(s *testSite) {
			isAtProvider := func(to int) bool { return to%numDomains < 2 }
			for i := range 30 {
				for n := range 5 {
					if to := contact(i, n); isAtProvider(to) {
						s.send(s.timeAt(8.9), maillog.ByLogin, fmt.Sprint("user", i), home(i), to, maillog.Bounced)
					}
				}
			}
			for i := range 500 {
				r := maillog.Sent
				if isAtProvider(newRecipient + i) {
					r = maillog.Bounced
				}
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", home(3), newRecipient+i, r)
			}
		}},
		{"this host is listed on a DNSBL", 20, func(s *testSite) {
			for i := range 100 {
				at := s.timeAt(9 + float64(i)/100)
				s.send(at, maillog.ByLogin, "user3", home(3), newRecipient+i, maillog.HostRejected)
			}
		}},
		{"monitoring", 20, func(s *testSite) {
			for minute := range 24 * 60 {
				s.send(s.timeAt(float64(minute)/60), maillog.ByAddress, "", office, 7, maillog.Sent)
			}
		}},
		{"monitoring to a full mailbox", 20, func(s *testSite) {
			for minute := range 24 * 60 {
				s.send(s.timeAt(float64(minute)/60), maillog.ByAddress, "", office, 77777, maillog.Bounced)
			}
		}},
		{"a new employee", 20, func(s *testSite) {
			for d := range 5 {
				for i := range 20 {
					at := s.timeAt(9 + float64(i)/3)
					s.send(at, maillog.ByLogin, "new", home(40+i%3), newRecipient+100*d+i, bounceEvery(20, i))
				}
				s.runOrdinaryDay()
			}
		}},
	} {
		s := newTestSite(t, tt.days)
		tt.do(s)
		if len(s.alarms) > 0 {
			t.Errorf("%s: alarms = %q, want none", tt.name, s.alarms)
		}
	}
}

// The password of a user who has only ever sent from the office is stolen. The attack is detected although hardly any
// mail bounces.
func TestCompromiseIsDetectedWithFewBounces(t *testing.T) {
	s := newTestSite(t, 0)
	for range baselineDays {
		for n := range 5 {
			s.send(s.timeAt(9), maillog.ByLogin, "anna", netip.MustParseAddr("10.3.4.5"), n, maillog.Sent)
		}
		s.day++
	}

	// The attacker uses three networks.
	for i := range 50 {
		from := netip.AddrFrom4([4]byte{byte(80 + i%3), 1, 1, 1})
		s.send(s.timeAt(9), maillog.ByLogin, "anna", from, newRecipient+i, bounceEvery(25, i))
	}
	if len(s.alarms) != 1 {
		t.Errorf("alarms = %q, want one", s.alarms)
	}
}

// A new agent reads the logs of the last two weeks. The recipients in those logs are known on the same day.
func TestBackfillMakesRecipientsKnown(t *testing.T) {
	s := newTestSite(t, 0)
	// The agent starts with an empty state, at 9:00 on the day after those two weeks.
	nothing := func(string) []byte { return nil }
	if err := s.detector.Restore(nothing, s.timeAt(24*14+9)); err != nil {
		t.Fatal(err)
	}

	for day := range 14 {
		if day == 7 {
			s.detector.Tick(s.timeAt(24*7 + 9)) // the backfill takes longer than a minute
		}
		s.runOrdinaryDay()
	}

	s.send(s.timeAt(9), maillog.ByLogin, "user3", home(3), contact(3, 0), maillog.Sent)
	for _, to := range []int{contact(3, 0), dailyRecipient(3, 0), dailyRecipient(3, 13)} {
		hash := recipientHash(&maillog.Outgoing{To: hashOfRecipient(to)})
		if !s.detector.recipients.isKnown(hash) {
			t.Errorf("recipient %d from the last two weeks is unknown, want it known", to)
		}
	}
}
