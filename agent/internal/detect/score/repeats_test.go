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
		srv := newServer()
		for i := range 5000 {
			srv.deliver(trustedAddr, i+1)
			srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(i + 1)})
		}

		for name := range threshold {
			if name == threshold/2 {
				srv.restart(t)
			}

			for i := range 2 * clients {
				e := maillog.Event{
					Kind:   kind,
					Source: clientAddr(i % clients),
					User:   nameHash(1e6 + 100*(i%clients) + name),
					Time:   srv.now,
				}

				if kind == maillog.AuthFailure {
					if got, want := srv.IsNewLoginName(&e), i < clients; got != want {
						t.Fatalf("IsNewLoginName of name %d, attempt %d = %t, want %t", name+1, i, got, want)
					}
				}

				_, got := srv.Observe(&e, srv.now)
				if want := name == threshold-1; got != want {
					t.Fatalf("%s: name %d of client %d causes a verdict: %t, want %t",
						kind, name+1, i%clients, got, want)
				}
			}
		}
	}
}

func TestRepeatsAreRecognizedWithoutCompleteList(t *testing.T) {
	srv := newServer()
	srv.repeat(60, time.Minute, func(i int) { srv.deliver(src, i+1) })
	srv.repeat(40*50, time.Second, func(i int) { srv.tryRecipient(1000 + i%50) })
	if srv.verdicts() > 0 {
		t.Errorf("a sender that retries 50 deleted mailboxes got a verdict, want none; evidence: %s", srv.explain())
	}

	srv = newServer()
	srv.cfg.MaxSources = 4096
	srv.configure(srv.cfg)

	srv.repeat(10, time.Minute, func(round int) {
		srv.repeat(5, 0, func(i int) {
			srv.tryRecipient(i + 1)
			srv.login(i+1, false)
		})
		for i := range 2 * srv.sources.histories.capacity {
			srv.observe(maillog.Event{Kind: maillog.HeloReject, Source: clientAddr(i)})
		}
	})
	srv.wantBlocks(t, "after retries by a client whose history was replaced before each", 0)
}

func TestRepeatedMistakeOfKnownClientCountsOnlyIfRapid(t *testing.T) {
	user := func(srv *server) { srv.login(1, true) }
	sender := func(srv *server) { srv.repeat(120, time.Hour, func(int) { srv.deliver(src, 1) }) }
	neighbor := func(srv *server) {
		srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: src.Next(), User: nameHash(2)})
	}
	failedLogin := maillog.Event{Kind: maillog.AuthFailure, User: nameHash(2)}

	for name, tt := range map[string]struct {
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
		}{
			{1, 10 * time.Second, false},
			{4, time.Minute, false},
			{20, time.Minute, false},
			{40, time.Hour, false},
			{1, 2 * time.Second, true},
			{1, 9 * time.Second, true},
			{30, 30 * time.Second, true},
		} {
			srv := newServer()
			tt.setUp(srv)
			srv.repeat(200, pace.pause, func(int) {
				srv.repeat(pace.connections, 0, func(int) { srv.observe(tt.mistake) })
			})

			if got := srv.verdicts() > 0; got != pace.blocked {
				t.Errorf("%s, %d times every %v: blocked %t, want %t: %s",
					name, pace.connections, pace.pause, got, pace.blocked, srv.explain())
			}
		}
	}
}

func TestNetworkCountsEachNameOnce(t *testing.T) {
	for _, kind := range []maillog.Kind{maillog.UnknownRecipient, maillog.AuthFailure, maillog.RelayDenied} {
		for _, host := range []func(int) netip.Addr{hostIn24, subnetIn56, subnetIn48} {
			for names, want := range map[int]int{1: 0, 8: 0, 200: 1} {
				srv := newServer()
				srv.repeat(200, 5*time.Second, func(i int) {
					srv.observe(maillog.Event{Kind: kind, Source: host(i), User: nameHash(1 + i%names)})
				})
				if len(srv.blocks) != want {
					t.Errorf("%s, %d names from the network of %s: %d blocks, want %d",
						kind, names, host(0), len(srv.blocks), want)
				}
			}
		}
	}
}

func TestNetworkEvidenceCountsDistinctLoginNames(t *testing.T) {
	srv := newServer()
	srv.repeat(20, time.Second, func(i int) {
		srv.observe(maillog.Event{Kind: maillog.AuthFailure, Source: hostIn24(i), User: nameHash(100 + i)})
		srv.observe(maillog.Event{Kind: maillog.AuthFailure, Source: hostIn24(i), User: nameHash(1)})
	})
	if e := srv.blocks[0].Evidence; e.LoginNames != e.Offenders+1 {
		t.Errorf("the evidence is %q, want one name for each host and one that all have tried", e.Describe())
	}
}

func TestRelayAttemptsWithChangingSenders(t *testing.T) {
	for _, tt := range []struct {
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
		srv := newServer()
		srv.repeat(60, tt.pause, func(i int) {
			sender := uint32(nameHash(1 + i%tt.senders))
			srv.observe(maillog.Event{Kind: maillog.RelayDenied, User: addressAt(1, 1+i%tt.recipients), Sender: sender})
		})

		if got := len(srv.blocks) > 0; got != tt.blocked {
			t.Errorf("%s: blocked %t, want %t: %s", tt.name, got, tt.blocked, srv.explain())
		}
	}
}

func TestAcceptedMessagesExcuseSpamtraps(t *testing.T) {
	for _, tt := range []struct {
		messages, traps int
		blocked         bool
	}{
		{messages: 39, traps: 1, blocked: true},
		{messages: 40, traps: 1, blocked: false},
		{messages: 79, traps: 2, blocked: true},
		{messages: 80, traps: 2, blocked: false},
		{messages: 400, traps: 5, blocked: false},
		{messages: 400, traps: 6, blocked: true},
	} {
		srv := newServer()
		srv.repeat(tt.messages, 3*time.Hour, func(int) { srv.deliver(src, 1) })
		srv.repeat(3*tt.traps, time.Minute, func(i int) {
			srv.observe(maillog.Event{Kind: maillog.Trap, User: nameHash(100 + i%tt.traps)})
		})

		if got := srv.verdicts() > 0; got != tt.blocked {
			t.Errorf("%d messages, %d spamtraps: blocked %t, want %t: %s",
				tt.messages, tt.traps, got, tt.blocked, srv.explain())
		}
	}
}
