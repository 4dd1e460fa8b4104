package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// clientAddr returns the address of client i. Each client is in its own /24.
func clientAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{11, byte(i >> 8), byte(i), 1}) }

// A client is blocked at exactly its tenth unknown recipient or its seventh login name. That holds if thousands of
// clients offend at the same time and retry each name, on a host with many users, with a restart in the middle.
func TestThresholdsAreExact(t *testing.T) {
	t.Parallel()
	const clients = 3000
	for kind, threshold := range map[maillog.Kind]int{maillog.UnknownRecipient: 10, maillog.AuthFailure: 7} {
		srv := newServer()
		for i := range 5000 {
			srv.deliverToMailbox(trustedAddr, i+1)
			srv.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: trustedAddr, User: nameHash(i + 1)})
		}

		for name := range threshold {
			if name == threshold/2 {
				srv.restart(t)
			}

			// Each client tries a name of its own, and then each retries it.
			for i := range 2 * clients {
				client := i % clients
				isRetry := i >= clients
				e := maillog.Event{
					Kind:   kind,
					Source: clientAddr(client),
					User:   nameHash(firstUnusedName + 100*client + name),
					Time:   srv.now,
				}

				result := srv.ObserveInto(&e, srv.now, new(Verdict))
				if want := kind == maillog.AuthFailure && !isRetry; result.Login.IsNew() != want {
					t.Fatalf("%s: name %d, attempt %d is a new login name: %t, want %t", kind, name+1, i, !want, want)
				}
				if want := name == threshold-1; result.HasVerdict != want {
					t.Fatalf("%s: name %d of client %d causes a verdict: %t, want %t",
						kind, name+1, client, result.HasVerdict, want)
				}
			}
		}
	}
}

// A sender with credit retries more deleted mailboxes than its list of names can hold. Each must still count once.
func TestRepeatsAreRecognizedWithoutCompleteList(t *testing.T) {
	const rounds, deletedMailboxes, firstDeleted = 40, 50, 1000
	srv := newServer()
	srv.repeat(60, time.Minute, func(i int) { srv.deliverToMailbox(src, i+1) })

	srv.repeat(rounds*deletedMailboxes, time.Second, func(i int) {
		srv.tryRecipient(firstDeleted + i%deletedMailboxes)
	})

	if srv.verdicts() > 0 {
		t.Errorf("a sender that retries 50 deleted mailboxes got a verdict, want none; evidence: %s", srv.explain())
	}
}

// A client retries five names, but other offenders displace its list of names from the cache each time.
func TestRepeatsAreRecognizedAfterListIsLost(t *testing.T) {
	srv := newServer()
	srv.cfg.MaxSources = 4096
	srv.configure(srv.cfg)

	for range 10 {
		for name := 1; name <= 5; name++ {
			srv.tryRecipient(name)
			srv.failLoginAs(name)
		}
		for i := range 2 * srv.sources.histories.capacity {
			srv.observe(maillog.Event{Kind: maillog.HeloReject, Source: clientAddr(i)})
		}
		srv.wait(time.Minute)
	}

	srv.wantBlocks(t, "after retries by a client whose history was replaced before each", 0)
}

// A known client may repeat a mistake 40 times in a row. Each pause of at least ten seconds allows one more repeat for
// every three seconds.
func TestRepeatedMistakeOfKnownClientCountsOnlyIfRapid(t *testing.T) {
	user := func(srv *server) { srv.logInAs(1) }
	sender := func(srv *server) { srv.repeat(120, time.Hour, func(int) { srv.deliverToMailbox(src, 1) }) }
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
			{connections: 1, pause: 10 * time.Second, blocked: false},
			{connections: 4, pause: time.Minute, blocked: false},
			{connections: 20, pause: time.Minute, blocked: false},
			{connections: 40, pause: time.Hour, blocked: false},
			{connections: 1, pause: 2 * time.Second, blocked: true},
			{connections: 1, pause: 9 * time.Second, blocked: true},
			{connections: 30, pause: 30 * time.Second, blocked: true},
		} {
			srv := newServer()
			tt.setUp(srv)
			for range 200 {
				for range pace.connections {
					srv.observe(tt.mistake)
				}
				srv.wait(pace.pause)
			}

			if got := srv.verdicts() > 0; got != pace.blocked {
				t.Errorf("%s, %d times every %v: blocked %t, want %t: %s",
					name, pace.connections, pace.pause, got, pace.blocked, srv.explain())
			}
		}
	}
}

// Two hundred sources of a network each try one name. The network is blocked only if the names differ.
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

// Relay attempts to one domain count once, unless a client tries one recipient with a quick series of senders.
func TestRelayAttemptsWithChangingSenders(t *testing.T) {
	for _, tt := range []struct {
		name                string
		senders, recipients int
		pause               time.Duration
		blocked             bool
	}{
		{name: "relay tester", senders: 50, recipients: 1, pause: 20 * time.Second, blocked: true},
		{name: "message stuck in an outbox", senders: 1, recipients: 1, pause: 20 * time.Second},
		{name: "three senders of a household", senders: 3, recipients: 1, pause: 20 * time.Second},
		{name: "newsletter with a sender for each recipient", senders: 60, recipients: 60, pause: time.Second},
		{name: "mailing list with a sender for each message", senders: 60, recipients: 1, pause: 3 * time.Minute},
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

// Every 40 accepted messages excuse one spamtrap, up to five. Each spamtrap is tried three times, and counts once.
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
		srv.repeat(tt.messages, 3*time.Hour, func(int) { srv.deliverToMailbox(src, 1) })
		srv.repeat(3*tt.traps, time.Minute, func(i int) {
			srv.observe(maillog.Event{Kind: maillog.Trap, User: nameHash(100 + i%tt.traps)})
		})

		if got := srv.verdicts() > 0; got != tt.blocked {
			t.Errorf("%d messages, %d spamtraps: blocked %t, want %t: %s",
				tt.messages, tt.traps, got, tt.blocked, srv.explain())
		}
	}
}
