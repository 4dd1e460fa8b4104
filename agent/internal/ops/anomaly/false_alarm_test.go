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
	x := &testSite{t: t, detector: New(Options{Retention: testRetention})}
	for range days {
		x.runOrdinaryDay()
	}
	return x
}

func (x *testSite) timeAt(hour float64) time.Time {
	return testStart.Truncate(24*time.Hour).AddDate(0, 0, x.day).Add(time.Duration(hour * float64(time.Hour)))
}

// runOrdinaryDay simulates one day of ordinary mail.
func (x *testSite) runOrdinaryDay() {
	for i := range 30 {
		from := netip.AddrFrom4([4]byte{60, byte(i), 1, 1})
		for n := range 6 {
			to := i*100 + n
			if n == 5 {
				to = 1e6 + x.day*100 + i
			}
			x.send(x.timeAt(8+float64(n)), maillog.ByLogin, fmt.Sprint("user", i), from, to, maillog.Sent)
		}
	}
	x.day++
}

func (x *testSite) send(at time.Time, w maillog.SenderKind, name string, from netip.Addr, to int, r maillog.Result) {
	x.messageCount++
	if w == maillog.ByLogin {
		x.detector.ObserveLogin(name, from, at)
	}
	a, ok := x.detector.ObserveDelivery(&maillog.Outgoing{
		Time:       at,
		SenderKind: w,
		Name:       []byte(name),
		Client:     from,
		QueueID:    fmt.Appendf(nil, "4Zk%dz", x.messageCount),
		Message:    x.messageCount * 0x9e3779b97f4a7c15,
		To:         hashOfRecipient(to),
		Domain:     uint64(to % 7),
		Result:     r,
	})
	if ok {
		x.alarms = append(x.alarms, fmt.Sprintf("%s: %s after %d", a.Name, a.Text, x.messageCount))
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
	office := netip.MustParseAddr("10.3.4.5")
	for _, c := range []struct {
		name string
		days int
		do   func(x *testSite)
	}{
		{"first day: newsletter", 0, func(x *testSite) {
			for i := range 2000 {
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByLogin, "news", home(1), 5000+i, bounceEvery(25, i))
			}
		}},
		{"first day: shop", 0, func(x *testSite) {
			for i := range 2000 {
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByProgram, "33", netip.Addr{}, 5000+i, bounceEvery(25, i))
			}
		}},
		{"Black Friday", 20, func(x *testSite) {
			for d := range 5 {
				for i := range 50 {
					x.send(x.timeAt(float64(i)/3), maillog.ByProgram, "33", netip.Addr{}, 50000+1000*d+i, bounceEvery(25, i))
				}
				x.runOrdinaryDay()
			}
			for i := range 5000 {
				x.send(x.timeAt(float64(i)/300), maillog.ByProgram, "33", netip.Addr{}, 500000+i, bounceEvery(20, i))
			}
		}},
		{"school, 8% fail", 20, func(x *testSite) {
			for i := range 800 {
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", home(3), 50000+i, bounceEvery(12, i))
			}
		}},
		{"school, new login, 8% fail", 20, func(x *testSite) {
			for i := range 800 {
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByLogin, "office", home(3), 50000+i, bounceEvery(12, i))
			}
		}},
		{"invoices by a machine, never seen", 20, func(x *testSite) {
			for i := range 600 {
				x.send(x.timeAt(2+float64(i)/1000), maillog.ByAddress, "", office, 50000+i, bounceEvery(25, i))
			}
		}},
		{"webmail is new", 20, func(x *testSite) {
			for i := range 100 {
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", web, 50000+i, bounceEvery(50, i))
			}
		}},
		{"an invitation from a hotel", 20, func(x *testSite) {
			for i := range 20 {
				x.send(x.timeAt(9+float64(i)/100), maillog.ByLogin, "user3", netip.MustParseAddr("198.51.100.7"), 50000+i, bounceEvery(25, i))
			}
		}},
		{"the office has new addresses", 20, func(x *testSite) {
			for i := range 100 {
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", office, 50000+i, bounceEvery(50, i))
			}
		}},
		{"all providers reject mail for an hour", 20, func(x *testSite) {
			for i := range 30 {
				for n := range 6 {
					to := i*100 + n
					if n > 2 {
						to = 3e6 + i*100 + n
					}
					x.send(x.timeAt(9+float64(n)/10), maillog.ByLogin, fmt.Sprint("user", i), home(i), to, maillog.Bounced)
				}
			}
		}},
		{"a provider rejects all mail during a newsletter", 20, func(x *testSite) {
			for i := range 30 { // the provider hosts two of the seven domains
				for n := range 5 {
					if to := i*100 + n; to%7 < 2 {
						x.send(x.timeAt(8.9), maillog.ByLogin, fmt.Sprint("user", i), home(i), to, maillog.Bounced)
					}
				}
			}
			for i := range 500 {
				r := maillog.Sent
				if (50000+i)%7 < 2 {
					r = maillog.Bounced
				}
				x.send(x.timeAt(9+float64(i)/1000), maillog.ByLogin, "user3", home(3), 50000+i, r)
			}
		}},
		{"this host is listed on a DNSBL", 20, func(x *testSite) {
			for i := range 100 {
				x.send(x.timeAt(9+float64(i)/100), maillog.ByLogin, "user3", home(3), 50000+i, maillog.HostRejected)
			}
		}},
		{"monitoring", 20, func(x *testSite) {
			for i := range 1440 {
				x.send(x.timeAt(float64(i)/60), maillog.ByAddress, "", office, 7, maillog.Sent)
			}
		}},
		{"monitoring to a full mailbox", 20, func(x *testSite) {
			for i := range 1440 {
				x.send(x.timeAt(float64(i)/60), maillog.ByAddress, "", office, 77777, maillog.Bounced)
			}
		}},
		{"a new employee", 20, func(x *testSite) {
			for d := range 5 {
				for i := range 20 {
					x.send(x.timeAt(9+float64(i)/3), maillog.ByLogin, "new", home(40+i%3), 50000+100*d+i, bounceEvery(20, i))
				}
				x.runOrdinaryDay()
			}
		}},
	} {
		x := newTestSite(t, c.days)
		c.do(x)
		if len(x.alarms) > 0 {
			t.Errorf("%s: %q", c.name, x.alarms)
		}
	}
}

// The password of a user who has only ever sent from the office is stolen. The attack is detected although hardly any
// mail bounces.
func TestCompromiseIsDetectedWithFewBounces(t *testing.T) {
	x := newTestSite(t, 0)
	for range 12 {
		for n := range 5 {
			x.send(x.timeAt(9), maillog.ByLogin, "anna", netip.MustParseAddr("10.3.4.5"), n, maillog.Sent)
		}
		x.day++
	}
	for i := range 50 {
		x.send(x.timeAt(9), maillog.ByLogin, "anna", netip.AddrFrom4([4]byte{byte(80 + i%3), 1, 1, 1}), 50000+i, bounceEvery(25, i))
	}
	if len(x.alarms) != 1 {
		t.Errorf("%q", x.alarms)
	}
}

// A new agent reads the logs of the last two weeks. The recipients in those logs are known on the same day.
func TestBackfillMakesRecipientsKnown(t *testing.T) {
	x := newTestSite(t, 0)
	nothing := func(string) []byte { return nil }
	if err := x.detector.Restore(nothing, x.timeAt(24*14+9)); err != nil {
		t.Fatal(err)
	}
	for day := range 14 {
		if day == 7 {
			x.detector.Tick(x.timeAt(24*7 + 9)) // the backfill takes longer than a minute
		}
		x.runOrdinaryDay()
	}
	x.send(x.timeAt(9), maillog.ByLogin, "user3", netip.AddrFrom4([4]byte{60, 3, 1, 1}), 300, maillog.Sent)
	for _, to := range []int{300, 1e6 + 3, 1e6 + 1303} { // a regular, the oldest and the newest recipient
		if !x.detector.recipients.isKnown(recipientHash(&maillog.Outgoing{To: hashOfRecipient(to)})) {
			t.Errorf("recipient %d from the last two weeks is unknown", to)
		}
	}
}
