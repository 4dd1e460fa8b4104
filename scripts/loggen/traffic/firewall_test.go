package traffic

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// timedFirewall blocks a set of hosts for a fixed period.
type timedFirewall struct {
	hosts    map[netip.Prefix]bool
	from, to time.Duration
	last     time.Duration
	t        *testing.T
}

func (s *timedFirewall) Enter(a netip.Addr, _ bool, now time.Duration) bool {
	if now < s.last {
		s.t.Errorf("Enter called for time %v after time %v", now, s.last)
	}
	s.last = now
	return !s.hosts[SourcePrefix(a)] || now < s.from || now >= s.to
}

func (s *timedFirewall) Leave(a netip.Addr, _ bool, from, to time.Duration) (time.Duration, bool) {
	return s.from, s.hosts[SourcePrefix(a)] && from < s.from && s.from < to
}

// A firewall that admits everything must not change the log. A blocked host must produce no lines. Its messages must
// arrive after the block ends, with the recorded delay, and a one-day block must not lose any.
func TestWithFirewallDelaysMailOfBlockedHosts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	l, err := NewRandomized(RandomizedOptions{Seed: 7, Days: 3})
	if err != nil {
		t.Fatal(err)
	}
	if same := l.WithFirewall(&timedFirewall{t: t}); !slices.Equal(same.Lines, l.Lines) {
		t.Error("a firewall that admits everything changed the log")
	}
	d := &timedFirewall{hosts: map[netip.Prefix]bool{}, from: 12 * time.Hour, to: 36 * time.Hour, t: t}
	before := map[netip.Prefix]Host{}
	for i, h := range l.Truth.Hosts {
		before[h.Prefix] = h
		d.hosts[h.Prefix] = i%2 == 0
	}
	filtered := l.WithFirewall(d)
	late := 0
	for _, h := range filtered.Truth.Hosts {
		was := before[h.Prefix]
		if !d.hosts[h.Prefix] {
			if len(h.Late) > 0 || !slices.Equal(slices.Sorted(slices.Values(h.Messages)), slices.Sorted(slices.Values(was.Messages))) {
				t.Errorf("%s, %s was not blocked, but has %d messages, %d of them delayed; want %d", h.Prefix, h.Role, len(h.Messages), len(h.Late), len(was.Messages))
			}
			continue
		}
		if len(h.Messages) != len(was.Messages) {
			t.Errorf("%s, %s: got %d messages, want %d", h.Prefix, h.Role, len(h.Messages), len(was.Messages))
		}
		for _, at := range slices.Concat(h.Messages, h.Logins) {
			if at := time.Duration(at) * time.Second; at > d.from && at < d.to-time.Second {
				t.Errorf("%s, %s got through at %v, during the block", h.Prefix, h.Role, at)
			}
		}
		for _, x := range h.Late {
			// The longest backoff may have started just before the block ended.
			late++
			if x.By > int((25*time.Hour+12*time.Minute)/time.Second) {
				t.Errorf("%s, %s: delay of %d s is too long", h.Prefix, h.Role, x.By)
			}
		}
	}
	if late < 100 {
		t.Errorf("got %d delayed messages, want at least 100", late)
	}
	for _, line := range filtered.Lines {
		_, rest, _ := strings.Cut(line, "[")
		_, rest, _ = strings.Cut(rest, "[")
		text, _, _ := strings.Cut(rest, "]")
		a, err := netip.ParseAddr(text)
		if err != nil || !d.hosts[SourcePrefix(a)] {
			continue
		}
		at, _ := time.Parse(time.RFC3339, line[:32])
		if at := at.Sub(Start); at > d.from && at < d.to {
			t.Fatalf("a blocked host produced the line %s", line)
		}
	}
}

// endlessTrial is a TrialFirewall that blocks every client and admits every connection as a trial.
type endlessTrial struct{ timedFirewall }

func (*endlessTrial) IsBlocked(netip.Addr, bool, time.Duration) bool { return true }

func TestTrialEndsAtRejectionAndOnlyOtherRecipientsAreRetried(t *testing.T) {
	for _, c := range []struct {
		to                          []string
		wantConnects, wantDelivered int
	}{
		{[]string{"try1@example.org"}, 1, 0},
		{[]string{"try1@example.org", "u1@example.org"}, 2, 1},
	} {
		s := newSite(RandomizedOptions{Seed: 1, Days: 1})
		s.greylistDelay = 0
		s.bouncesUnknownRecipients = false
		s.defersUnknownRecipients = false
		s.userDBOutage = [2]time.Duration{}
		a := s.newActor("198.18.0.1", "sender", false)
		s.attemptDelivery(a, message{from: "s@example.net", to: c.to})
		filtered := s.buildLog().WithFirewall(&endlessTrial{timedFirewall{t: t}})
		text := strings.Join(filtered.Lines, "\n")
		connects := strings.Count(text, ": connect from")
		rejections := strings.Count(text, "reject: RCPT")
		delivered := len(filtered.Truth.Hosts[0].Messages)
		if connects != c.wantConnects || rejections != 1 || delivered != c.wantDelivered {
			t.Errorf("message to %v: got %d connections, %d rejections and %d deliveries, want %d, 1 and %d",
				c.to, connects, rejections, delivered, c.wantConnects, c.wantDelivered)
		}
	}
}
