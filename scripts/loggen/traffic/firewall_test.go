package traffic

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// timedFirewall blocks a set of hosts for a fixed period.
type timedFirewall struct {
	hosts    map[netip.Prefix]bool
	from, to time.Duration
	last     time.Duration // time of the previous call of Enter
	t        *testing.T
}

// Enter reports whether a session may begin. Its calls must be in the order of time.
func (f *timedFirewall) Enter(addr netip.Addr, _ bool, now time.Duration) bool {
	if now < f.last {
		f.t.Errorf("Enter called for time %v after time %v", now, f.last)
	}
	f.last = now
	return !f.hosts[SourcePrefix(addr)] || now < f.from || now >= f.to
}

// Leave reports whether the block begins during a session, and when.
func (f *timedFirewall) Leave(addr netip.Addr, _ bool, from, to time.Duration) (time.Duration, bool) {
	return f.from, f.hosts[SourcePrefix(addr)] && from < f.from && f.from < to
}

// A firewall that admits everything must not change the log. A blocked host must produce no lines. Its messages must
// arrive after the block ends, with the recorded delay, and a one-day block must not lose any.
func TestWithFirewallDelaysMailOfBlockedHosts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	log, err := NewRandomized(RandomizedOptions{Seed: 7, Days: 3})
	if err != nil {
		t.Fatal(err)
	}

	unfiltered := log.WithFirewall(&timedFirewall{t: t})
	if !slices.Equal(unfiltered.Lines, log.Lines) {
		t.Error("a firewall that admits everything changed the log")
	}

	// Block every second host for one day.
	firewall := &timedFirewall{hosts: map[netip.Prefix]bool{}, from: 12 * time.Hour, to: 36 * time.Hour, t: t}
	before := map[netip.Prefix]Host{}
	for i, h := range log.Truth.Hosts {
		before[h.Prefix] = h
		firewall.hosts[h.Prefix] = i%2 == 0
	}
	filtered := log.WithFirewall(firewall)

	// The ground truth must show delays for the blocked hosts only.
	late := 0
	for _, h := range filtered.Truth.Hosts {
		was := before[h.Prefix]
		if !firewall.hosts[h.Prefix] {
			if len(h.Late) > 0 {
				t.Errorf("%s, %s was not blocked, but has %d delayed messages, want 0", h.Prefix, h.Role, len(h.Late))
			}
			got := slices.Sorted(slices.Values(h.Messages))
			want := slices.Sorted(slices.Values(was.Messages))
			if !slices.Equal(got, want) {
				t.Errorf("%s, %s was not blocked, but has messages at %v, want %v", h.Prefix, h.Role, got, want)
			}
			continue
		}

		if len(h.Messages) != len(was.Messages) {
			t.Errorf("%s, %s: got %d messages, want %d", h.Prefix, h.Role, len(h.Messages), len(was.Messages))
		}
		for _, second := range slices.Concat(h.Messages, h.Logins) {
			at := time.Duration(second) * time.Second
			if at > firewall.from && at < firewall.to-time.Second {
				t.Errorf("%s, %s got through at %v, during the block", h.Prefix, h.Role, at)
			}
		}
		for _, delay := range h.Late {
			// The longest backoff may have started just before the block ended.
			const maxDelay = int((25*time.Hour + 12*time.Minute) / time.Second)
			late++
			if delay.By > maxDelay {
				t.Errorf("%s, %s: got a delay of %d s, want at most %d s", h.Prefix, h.Role, delay.By, maxDelay)
			}
		}
	}
	if late < 100 {
		t.Errorf("got %d delayed messages, want at least 100", late)
	}

	// The log must have no line of a blocked host during the block.
	for _, line := range filtered.Lines {
		addr, err := clientOfLine(line)
		if err != nil || !firewall.hosts[SourcePrefix(addr)] {
			continue
		}
		timestamp, _, _ := strings.Cut(line, " ")
		logged, _ := time.Parse(time.RFC3339, timestamp)
		if at := logged.Sub(Start); at > firewall.from && at < firewall.to {
			t.Fatalf("a blocked host produced the line %s", line)
		}
	}
}

// clientOfLine parses the address in the second pair of brackets of a log line. The first pair holds the PID.
func clientOfLine(line string) (netip.Addr, error) {
	_, rest, _ := strings.Cut(line, "[")
	_, rest, _ = strings.Cut(rest, "[")
	text, _, _ := strings.Cut(rest, "]")
	return netip.ParseAddr(text)
}

// endlessTrial is a TrialFirewall that blocks every client and admits every connection as a trial.
type endlessTrial struct{ timedFirewall }

func (*endlessTrial) IsBlocked(netip.Addr, bool, time.Duration) bool { return true }

// A rejected recipient ends a trial. The sender connects again only if the message has another recipient.
func TestTrialEndsAtRejectionAndOnlyOtherRecipientsAreRetried(t *testing.T) {
	for _, tt := range []struct {
		to                          []string
		wantConnects, wantDelivered int
	}{
		{to: []string{"try1@example.org"}, wantConnects: 1, wantDelivered: 0}, // an unknown user
		{to: []string{"try1@example.org", "u1@example.org"}, wantConnects: 2, wantDelivered: 1},
	} {
		// The site rejects unknown recipients at once, and defers nothing.
		s := newSite(RandomizedOptions{Seed: 1, Days: 1})
		s.greylistDelay = 0
		s.bouncesUnknownRecipients = false
		s.defersUnknownRecipients = false
		s.userDBOutage = period{}

		a := s.newActor("198.18.0.1", "sender", false)
		s.attemptDelivery(a, message{from: "s@example.net", to: tt.to})
		filtered := s.buildLog().WithFirewall(&endlessTrial{timedFirewall{t: t}})

		text := strings.Join(filtered.Lines, "\n")
		if got := strings.Count(text, ": connect from"); got != tt.wantConnects {
			t.Errorf("message to %v: got %d connections, want %d", tt.to, got, tt.wantConnects)
		}
		if got := strings.Count(text, "reject: RCPT"); got != 1 {
			t.Errorf("message to %v: got %d rejections, want 1", tt.to, got)
		}
		if got := len(filtered.Truth.Hosts[0].Messages); got != tt.wantDelivered {
			t.Errorf("message to %v: got %d deliveries, want %d", tt.to, got, tt.wantDelivered)
		}
	}
}
