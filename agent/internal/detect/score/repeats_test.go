package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// clientAddr returns the address of client i. Each client is in its own /24.
func clientAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{11, byte(i >> 8), byte(i), 1}) }

// Thousands of clients offend at the same time and retry each name, on a host with many recipients and users, with a
// restart in the middle.
func TestThresholdsAreExact(t *testing.T) {
	t.Parallel()
	const clients = 3000
	for kind, threshold := range map[maillog.Kind]int{maillog.UnknownRecipient: 10, maillog.AuthFailure: 7} {
		x := newServer()
		for i := range 5000 {
			x.deliver(trustedAddr, i+1)
			x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(i + 1)})
		}
		for name := range threshold {
			if name == threshold/2 {
				x.restart(t)
			}
			for i := range 2 * clients {
				e := maillog.Event{
					Kind:   kind,
					Source: clientAddr(i % clients),
					User:   nameHash(1e6 + 100*(i%clients) + name),
					Time:   x.now,
				}
				if kind == maillog.AuthFailure && x.IsNewLoginName(&e) != (i < clients) {
					t.Fatalf("IsNewLoginName of name %d, attempt %d = %t", name, i, i >= clients)
				}
				if _, got := x.Observe(&e, x.now); got != (name == threshold-1) {
					t.Fatalf("%s: name %d of client %d caused a verdict: %t", kind, name+1, i%clients, got)
				}
			}
		}
	}
}

func TestRepeatsAreRecognizedWithoutCompleteList(t *testing.T) {
	x := newServer()
	x.repeat(60, time.Minute, func(i int) { x.deliver(src, i+1) })
	x.repeat(40*50, time.Second, func(i int) { x.tryRecipient(1000 + i%50) })
	if len(x.blocks)+len(x.exempted) > 0 {
		t.Errorf("a sender that retries 50 deleted mailboxes was blocked: %s", x.explain())
	}

	x = newServer()
	x.cfg.MaxSources = 4096
	x.configure(x.cfg)
	x.repeat(10, time.Minute, func(round int) {
		x.repeat(5, 0, func(i int) {
			x.tryRecipient(i + 1)
			x.login(i+1, false)
		})
		for i := range 2 * x.sources.histories.capacity {
			x.observe(maillog.Event{Kind: maillog.HeloReject, Source: clientAddr(i)})
		}
	})
	if len(x.blocks) > 0 {
		t.Errorf("a client whose history was replaced before each retry was blocked: %s", x.explain())
	}
}

func TestRepeatedMistakeOfKnownClientCountsOnlyIfRapid(t *testing.T) {
	user := func(x *server) { x.login(1, true) }
	sender := func(x *server) { x.repeat(120, time.Hour, func(int) { x.deliver(src, 1) }) }
	neighbor := func(x *server) {
		x.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: src.Next(), User: nameHash(2)})
	}
	failedLogin := maillog.Event{Kind: maillog.AuthFailure, User: nameHash(2)}
	for name, c := range map[string]struct {
		setUp   func(*server)
		mistake maillog.Event
	}{
		"deleted account":               {user, failedLogin},
		"no name in the log":            {user, maillog.Event{Kind: maillog.AuthFailure}},
		"account of the same network":   {neighbor, failedLogin},
		"outdated password of a sender": {sender, failedLogin},
		"pregreet":                      {sender, maillog.Event{Kind: maillog.Pregreet}},
		"protocol error":                {sender, maillog.Event{Kind: maillog.ProtocolError}},
		"AUTH not offered":              {sender, maillog.Event{Kind: maillog.AuthFailure, PasswordUnchecked: true}},
	} {
		for _, pace := range []struct {
			connections int
			pause       time.Duration
			blocked     bool
		}{{1, 10 * time.Second, false}, {4, time.Minute, false}, {20, time.Minute, false}, {40, time.Hour, false},
			{1, 2 * time.Second, true}, {1, 9 * time.Second, true}, {30, 30 * time.Second, true}} {
			x := newServer()
			c.setUp(x)
			x.repeat(200, pace.pause, func(int) { x.repeat(pace.connections, 0, func(int) { x.observe(c.mistake) }) })
			if got := len(x.blocks)+len(x.exempted) > 0; got != pace.blocked {
				t.Errorf("%s, %d times every %v: blocked %t, want %t: %s",
					name, pace.connections, pace.pause, got, pace.blocked, x.explain())
			}
		}
	}
}

func TestNetworkCountsEachNameOnce(t *testing.T) {
	for _, kind := range []maillog.Kind{maillog.UnknownRecipient, maillog.AuthFailure, maillog.RelayDenied} {
		for _, host := range []func(int) netip.Addr{hostIn24, subnetIn56, subnetIn48} {
			for names, want := range map[int]int{1: 0, 8: 0, 200: 1} {
				x := newServer()
				x.repeat(200, 5*time.Second, func(i int) {
					x.observe(maillog.Event{Kind: kind, Source: host(i), User: nameHash(1 + i%names)})
				})
				if len(x.blocks) != want {
					t.Errorf("%s, %d names from the network of %s: %d blocks, want %d", kind, names, host(0), len(x.blocks), want)
				}
			}
		}
	}
}

func TestNetworkEvidenceCountsDistinctLoginNames(t *testing.T) {
	x := newServer()
	x.repeat(20, time.Second, func(i int) {
		x.observe(maillog.Event{Kind: maillog.AuthFailure, Source: hostIn24(i), User: nameHash(100 + i)})
		x.observe(maillog.Event{Kind: maillog.AuthFailure, Source: hostIn24(i), User: nameHash(1)})
	})
	if e := x.blocks[0].Evidence; e.LoginNames != e.Offenders+1 {
		t.Errorf("got %q, want one name for each host and one that all have tried", e.Describe())
	}
}

func TestRelayAttemptsWithChangingSenders(t *testing.T) {
	for _, c := range []struct {
		name                string
		senders, recipients int
		pause               time.Duration
		blocked             bool
	}{
		{"relay tester", 50, 1, 20 * time.Second, true},
		{"message stuck in an outbox", 1, 1, 20 * time.Second, false},
		{"three senders of a household", 3, 1, 20 * time.Second, false},
		{"newsletter with a sender for each recipient", 60, 60, time.Second, false},
		{"mailing list with a sender for each message", 60, 1, 3 * time.Minute, false},
	} {
		x := newServer()
		x.repeat(60, c.pause, func(i int) {
			sender := uint32(nameHash(1 + i%c.senders))
			x.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 1+i%c.recipients), Sender: sender})
		})
		if got := len(x.blocks) > 0; got != c.blocked {
			t.Errorf("%s: blocked %t, want %t: %s", c.name, got, c.blocked, x.explain())
		}
	}
}

func TestAcceptedMessagesExcuseSpamtraps(t *testing.T) {
	for _, c := range []struct {
		messages, traps int
		blocked         bool
	}{{39, 1, true}, {40, 1, false}, {79, 2, true}, {80, 2, false}, {400, 5, false}, {400, 6, true}} {
		x := newServer()
		x.repeat(c.messages, 3*time.Hour, func(int) { x.deliver(src, 1) })
		x.repeat(3*c.traps, time.Minute, func(i int) {
			x.observe(maillog.Event{Kind: maillog.Trap, User: nameHash(100 + i%c.traps)})
		})
		if got := len(x.blocks)+len(x.exempted) > 0; got != c.blocked {
			t.Errorf("%d messages, %d spamtraps: blocked %t, want %t: %s", c.messages, c.traps, got, c.blocked, x.explain())
		}
	}
}
