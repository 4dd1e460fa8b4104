package anomaly

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A testSite is a mail host whose thirty users send mail to regular contacts and a new recipient every day.
type testSite struct {
	t            *testing.T
	detector     *Detector
	messageCount uint64
	day          int
	alarms       []string
}

func newTestSite(t *testing.T, days int) *testSite {
	s := &testSite{t: t, detector: New(Options{Retention: testRetention})}
	for range days {
		s.runOrdinaryDay()
	}
	return s
}

func (s *testSite) timeAt(hour float64) time.Time {
	return testStart.Truncate(24*time.Hour).AddDate(0, 0, s.day).Add(time.Duration(hour * float64(time.Hour)))
}

// runOrdinaryDay simulates one day of ordinary mail.
func (s *testSite) runOrdinaryDay() {
	for i := range 30 {
		from := netip.AddrFrom4([4]byte{60, byte(i), 1, 1})
		for n := range 6 {
			to := i*100 + n
			if n == 5 {
				to = 1e6 + s.day*100 + i
			}
			s.send(s.timeAt(8+float64(n)), maillog.ByLogin, fmt.Sprint("user", i), from, to, maillog.Sent)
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
		QueueID:    fmt.Appendf(nil, "4Zk%dz", s.messageCount),
		Message:    s.messageCount * 0x9e3779b97f4a7c15,
		To:         hashOfRecipient(to),
		Domain:     uint64(to % 7),
		Result:     r,
	})
	if ok {
		s.alarms = append(s.alarms, fmt.Sprintf("%s: %s after %d", a.Name, a.Text, s.messageCount))
	}
}

func hashOfRecipient(n int) uint64 { return uint64(n+1) * 0xff51afd7ed558ccd }

// bounceEvery returns the result of message i if every n-th message bounces.
func bounceEvery(n, i int) maillog.Result {
	if n > 0 && i%n == n-1 {
		return maillog.Bounced
	}
	return maillog.Sent
}

func TestUnusualLegitimateMailRaisesNoAlarm(t *testing.T) {
	home := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{60, byte(i), 1, 1}) }
	web := netip.MustParseAddr("127.0.0.1")
	hotel := netip.MustParseAddr("198.51.100.7")
	office := netip.MustParseAddr("10.3.4.5")

	for _, tt := range []struct {
		name string
		days int
		do   func(s *testSite)
	}{
		{"first day: newsletter", 0, func(s *testSite) {
			for i := range 2000 {
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "news", home(1), 5000+i, bounceEvery(25, i))
			}
		}},
		{"first day: shop", 0, func(s *testSite) {
			for i := range 2000 {
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByProgram, "33", netip.Addr{}, 5000+i, bounceEvery(25, i))
			}
		}},
		{"Black Friday", 20, func(s *testSite) {
			for d := range 5 {
				for i := range 50 {
					at := s.timeAt(float64(i) / 3)
					s.send(at, maillog.ByProgram, "33", netip.Addr{}, 50000+1000*d+i, bounceEvery(25, i))
				}
				s.runOrdinaryDay()
			}
			for i := range 5000 {
				s.send(s.timeAt(float64(i)/300), maillog.ByProgram, "33", netip.Addr{}, 500000+i, bounceEvery(20, i))
			}
		}},
		{"school, 8% fail", 20, func(s *testSite) {
			for i := range 800 {
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", home(3), 50000+i, bounceEvery(12, i))
			}
		}},
		{"school, new login, 8% fail", 20, func(s *testSite) {
			for i := range 800 {
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "office", home(3), 50000+i, bounceEvery(12, i))
			}
		}},
		{"invoices by a machine, never seen", 20, func(s *testSite) {
			for i := range 600 {
				s.send(s.timeAt(2+float64(i)/1000), maillog.ByAddress, "", office, 50000+i, bounceEvery(25, i))
			}
		}},
		{"webmail is new", 20, func(s *testSite) {
			for i := range 100 {
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", web, 50000+i, bounceEvery(50, i))
			}
		}},
		{"an invitation from a hotel", 20, func(s *testSite) {
			for i := range 20 {
				s.send(s.timeAt(9+float64(i)/100), maillog.ByLogin, "user3", hotel, 50000+i, bounceEvery(25, i))
			}
		}},
		{"the office has new addresses", 20, func(s *testSite) {
			for i := range 100 {
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", office, 50000+i, bounceEvery(50, i))
			}
		}},
		{"all providers reject mail for an hour", 20, func(s *testSite) {
			for i := range 30 {
				for n := range 6 {
					to := i*100 + n
					if n > 2 {
						to = 3e6 + i*100 + n
					}
					at := s.timeAt(9 + float64(n)/10)
					s.send(at, maillog.ByLogin, fmt.Sprint("user", i), home(i), to, maillog.Bounced)
				}
			}
		}},
		{"a provider rejects all mail during a newsletter", 20, func(s *testSite) {
			for i := range 30 { // the provider hosts two of the seven domains
				for n := range 5 {
					if to := i*100 + n; to%7 < 2 {
						s.send(s.timeAt(8.9), maillog.ByLogin, fmt.Sprint("user", i), home(i), to, maillog.Bounced)
					}
				}
			}
			for i := range 500 {
				r := maillog.Sent
				if (50000+i)%7 < 2 {
					r = maillog.Bounced
				}
				s.send(s.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", home(3), 50000+i, r)
			}
		}},
		{"this host is listed on a DNSBL", 20, func(s *testSite) {
			for i := range 100 {
				s.send(s.timeAt(9+float64(i)/100), maillog.ByLogin, "user3", home(3), 50000+i, maillog.HostRejected)
			}
		}},
		{"monitoring", 20, func(s *testSite) {
			for i := range 1440 {
				s.send(s.timeAt(float64(i)/60), maillog.ByAddress, "", office, 7, maillog.Sent)
			}
		}},
		{"monitoring to a full mailbox", 20, func(s *testSite) {
			for i := range 1440 {
				s.send(s.timeAt(float64(i)/60), maillog.ByAddress, "", office, 77777, maillog.Bounced)
			}
		}},
		{"a new employee", 20, func(s *testSite) {
			for d := range 5 {
				for i := range 20 {
					at := s.timeAt(9 + float64(i)/3)
					s.send(at, maillog.ByLogin, "new", home(40+i%3), 50000+100*d+i, bounceEvery(20, i))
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
	for range 12 {
		for n := range 5 {
			s.send(s.timeAt(9), maillog.ByLogin, "anna", netip.MustParseAddr("10.3.4.5"), n, maillog.Sent)
		}
		s.day++
	}

	for i := range 50 {
		from := netip.AddrFrom4([4]byte{byte(80 + i%3), 1, 1, 1})
		s.send(s.timeAt(9), maillog.ByLogin, "anna", from, 50000+i, bounceEvery(25, i))
	}
	if len(s.alarms) != 1 {
		t.Errorf("alarms = %q, want one", s.alarms)
	}
}

// A new agent reads the logs of the last two weeks. The recipients in those logs are known on the same day.
func TestBackfillMakesRecipientsKnown(t *testing.T) {
	s := newTestSite(t, 0)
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

	s.send(s.timeAt(9), maillog.ByLogin, "user3", netip.AddrFrom4([4]byte{60, 3, 1, 1}), 300, maillog.Sent)
	for _, to := range []int{300, 1e6 + 3, 1e6 + 1303} { // a regular, the oldest and the newest recipient
		if !s.detector.recipients.isKnown(recipientHash(&maillog.Outgoing{To: hashOfRecipient(to)})) {
			t.Errorf("recipient %d from the last two weeks is unknown", to)
		}
	}
}
