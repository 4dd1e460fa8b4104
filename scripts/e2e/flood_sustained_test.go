//go:build linux

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A botBehavior is what a bot does after it has connected. It returns when the connection is closed.
type botBehavior func(c net.Conn)

// stayIdle never sends anything.
func stayIdle(c net.Conn) { _, _ = io.Copy(io.Discard, c) }

// sendHalfCommand waits for the greeting, and sends a command without its line ending.
func sendHalfCommand(c net.Conn) {
	if _, _, err := textproto.NewReader(bufio.NewReader(c)).ReadResponse(220); err == nil {
		fmt.Fprint(c, "EHLO bot")
		stayIdle(c)
	}
}

// dripCommands sends a NOOP command every second.
func dripCommands(c net.Conn) {
	text := textproto.NewConn(c)
	_, _, err := text.ReadResponse(220)
	for ; err == nil; _, _, err = text.ReadResponse(250) {
		time.Sleep(time.Second)
		_ = text.PrintfLine("NOOP")
	}
}

// startBots makes each source connect again and again until the test ends. The bots take turns in their behavior.
func (r *rig) startBots(sources []netip.Addr, to netip.AddrPort, behaviors ...botBehavior) {
	ctx := r.t.Context()
	connect := func(from netip.Addr, behave botBehavior) {
		dialCtx, cancel := context.WithTimeout(ctx, 4*time.Second)
		defer cancel()
		conn, err := r.topology.Net.Dial(dialCtx, from, to)
		if err != nil {
			return
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		behave(conn)
	}

	var bots sync.WaitGroup
	r.t.Cleanup(bots.Wait)
	for i, from := range sources {
		bots.Go(func() {
			for ctx.Err() == nil {
				connect(from, behaviors[i%len(behaviors)])
				time.Sleep(200 * time.Millisecond)
			}
		})
	}
}

// TestMailServersAreAdmittedFirstInFlood has first-time senders deliver mail in a flood that admits hardly any other
// unknown client.
func TestMailServersAreAdmittedFirstInFlood(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t) // if DNS queries time out on a busy machine, the agent suspends the DNSBLs for a minute
	const config = "dns: {resolvers: [127.0.0.1], lists: [bl.example.net, wl.example.net*-2]}\n"
	r := newRig(t, lab.Options{ProcessLimit: 20}, config)

	// One sender is on the DNSWL. The others have a mail server's name, and one of them is on the DNSBL.
	senders := lab.Sources(lab.Senders4, 5)
	listed := senders[3]
	allowlisted := senders[4]

	// The first two records are the test entries of the lists.
	records := []string{"2.0.0.127.bl.example.net. A 127.0.0.2", "2.0.0.127.wl.example.net. A 127.0.0.2"}
	for i, a := range senders {
		reverse, err := dns.ReverseAddr(a.String())
		mustSucceed(t, err)
		octets := strings.TrimSuffix(reverse, "in-addr.arpa.")
		if a == allowlisted {
			records = append(records, octets+"wl.example.net. A 127.0.0.2")
			continue
		}
		if a == listed {
			records = append(records, octets+"bl.example.net. A 127.0.0.2")
		}
		name := fmt.Sprintf("mail.sender%d.example.", i)
		records = append(records, reverse+" PTR "+name, name+" A "+a.String())
	}
	r.serveDNSRecords(records...)

	r.start()
	r.startBots(lab.Sources(lab.Attack4, 400), mxAddr, dripCommands)
	r.eventually("hardly any unknown client is admitted", func() bool {
		flood := r.status().Flood
		return !flood.Since.IsZero() && flood.Share < 0.005 && flood.Waiting < 5 // Share is the fraction admitted
	})

	for _, a := range senders {
		want := "admitted before most of them, because it has non-generic reverse DNS"
		switch a {
		case listed:
			want = "admitted last, because it is listed on a DNSBL"
		case allowlisted:
			want = "admitted before most of them, because it is listed on a DNSWL"
		}
		r.eventually(fmt.Sprintf("why says that %s is %s", a, want), func() bool {
			r.connectTimesOut(a, mxAddr) // a connection attempt makes the agent look up the sender
			return strings.Contains(r.why(a).Waits, want)
		})
		if a == listed {
			continue
		}

		// Each attempt has two SYNs. Without priority, about one in fifty would succeed.
		o := lab.LegitimateOptions{Talk: lab.Talk{Connect: 1800 * time.Millisecond, Reply: waitTimeout}}
		accepted := 0
		for attempt := 0; attempt < 8 && accepted == 0; attempt++ {
			accepted = r.sendMail(a, mxAddr, o).Accepted
		}
		if accepted == 0 {
			t.Errorf("%s was not admitted in eight short attempts", a)
		}
	}
}

// sendSlowly starts a mail transaction, and returns a function that completes it. The message takes the given time.
func (r *rig) sendSlowly(
	from netip.Addr, to netip.AddrPort, recipient string, duration time.Duration,
) (finish func() error) {
	r.t.Helper()
	conn, err := r.topology.Net.Dial(r.t.Context(), from, to)
	mustSucceed(r.t, err)
	r.t.Cleanup(func() { conn.Close() })
	text := textproto.NewConn(conn)
	_, _, err = text.ReadResponse(220)
	mustSucceed(r.t, err)

	// After an error, the remaining commands are skipped.
	command := func(line string, want int) {
		if err == nil {
			_ = text.PrintfLine("%s", line)
			_, _, err = text.ReadResponse(want)
		}
	}

	return func() error {
		command("EHLO mail.example.net", 250)
		command("MAIL FROM:<sender@example.net>", 250)
		command("RCPT TO:<"+recipient+">", 250)
		command("DATA", 354)
		fmt.Fprint(conn, "Subject: test\r\n\r\n")
		twoKilobytes := strings.Repeat(strings.Repeat("x", 78)+"\r\n", 25)
		for range duration / time.Second {
			fmt.Fprint(conn, twoKilobytes)
			time.Sleep(time.Second)
		}
		command(".", 250)
		return err
	}
}

// TestOnlySessionsWithoutProgressAreClosed floods a mail server with three kinds of stalled session, while one sender
// is slow and another waits for the server. The config makes a single stall block its client, which shows why each
// session was closed.
func TestOnlySessionsWithoutProgressAreClosed(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	const config = "weights: {stalled: 100, stalled-no-name: 100}\n"

	// Postfix takes 15 seconds to reply to the recipient user2.
	postfix := lab.Options{
		ProcessLimit: 20,
		Main: map[string]string{
			"smtpd_restriction_classes":    "slow",
			"slow":                         "sleep 15",
			"smtpd_recipient_restrictions": "check_recipient_access inline:{user2@example.org=slow}",
		},
	}

	for name, tt := range map[string]struct {
		start func(t *testing.T) *rig
		ipv6  bool
	}{
		"postfix": {start: func(t *testing.T) *rig { return newRig(t, postfix, config) }},
		"postscreen": {start: func(t *testing.T) *rig {
			o := postfix
			o.Postscreen = true
			return newRig(t, o, config)
		}},
		"container, IPv6": {ipv6: true, start: func(t *testing.T) *rig {
			r, l := newContainerRig(t, config)
			r.startPostfixInContainer(l, "postfix", postfix)
			r.publishPort(25, 0, 25)
			return r
		}},
		"exim": {start: func(t *testing.T) *rig { return newEximRig(t, config) }},
	} {
		t.Run(name, func(t *testing.T) {
			r := tt.start(t)
			r.start()

			senders, bots := lab.Sources(lab.Senders4, 2), lab.Sources(lab.Attack4, 36)
			if tt.ipv6 {
				senders, bots = lab.Sources(lab.Senders6, 2), lab.Sources(lab.Attack6, 36)
			}
			to := r.smtpAddr(senders[0])

			// Both senders are in a session when the flood starts.
			results := make(chan error, 2)
			slow := r.sendSlowly(senders[0], to, "user1@example.org", 15*time.Second)
			go func() { results <- slow() }()
			waiting := r.sendSlowly(senders[1], to, "user2@example.org", 0)
			go func() { results <- waiting() }()

			// The bots take turns in their behavior. At least one bot with each behavior must be blocked.
			behaviors := []botBehavior{stayIdle, sendHalfCommand, dripCommands}
			r.startBots(bots, to, behaviors...)
			for kind, name := range []string{"is idle", "sends half a command", "drips commands"} {
				var ofKind []netip.Addr
				for i := kind; i < len(bots); i += len(behaviors) {
					ofKind = append(ofKind, bots[i])
				}
				r.eventually("a bot that "+name+" is blocked", func() bool { return r.hasFloodBlock(ofKind) })
			}

			for range senders {
				if err := <-results; err != nil {
					t.Errorf("a legitimate sender was cut off: %v", err)
				}
			}
		})
	}
}

// TestFloodBehindPostscreenIsDetectedLate starts the agent when idle bots hold all smtpd processes, and as many bots
// have passed postscreen and wait for one.
func TestFloodBehindPostscreenIsDetectedLate(t *testing.T) {
	testenv.Require(t, testenv.Long)
	const processes = 20
	r := newRig(t, lab.Options{ProcessLimit: processes, Postscreen: true}, "weights: {stalled-no-name: 100}\n")

	bots := lab.Sources(lab.Attack4, 2*processes)
	r.startBots(bots, mxAddr, stayIdle)
	r.eventually("all bots have passed postscreen", func() bool {
		return countLines(t, r.mta.LogPath(), "PASS NEW") >= len(bots)
	})

	r.start()
	r.eventually("a bot is blocked", func() bool { return r.hasFloodBlock(bots) })
}

// hasFloodBlock reports whether any of the sources is blocked for flooding. An IPv6 source is blocked with its /64.
func (r *rig) hasFloodBlock(sources []netip.Addr) bool {
	r.t.Helper()
	list := r.mustCtl("list", "--limit", "0", "--cause", "flood", "-o", "json")
	return slices.ContainsFunc(sources, func(a netip.Addr) bool {
		prefix := block.SourceOf(a, 64)
		return strings.Contains(list, `"`+prefix.String()+`"`)
	})
}

// TestFloodEndsWhenAttackersAreBlocked floods a port with idle clients that keep returning. Each must be blocked for
// stalling, and flood mode must then end.
func TestFloodEndsWhenAttackersAreBlocked(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	for _, tt := range []struct {
		to         netip.AddrPort
		wantScope  block.Scope
		wantReason string
	}{
		{mxAddr, block.ScopeMX, "stalled-no-name"},
		{submissionAddr, block.ScopeAll, "stalled-submission 3x"},
	} {
		t.Run(fmt.Sprint(tt.to.Port()), func(t *testing.T) {
			// With fewer than ten processes, no session may exceed its allowance, which keeps the test short.
			r := newRig(t, lab.Options{ProcessLimit: 9}, "")
			r.serveDNSRecords() // no bot has a PTR record
			r.start()
			bots := lab.Sources(lab.Attack4, 12)
			r.startBots(bots, tt.to, stayIdle)

			// Each bot is blocked for stalling.
			var reasons []string
			for _, a := range bots {
				w := r.awaitBlock(a)
				expectScope(t, w, tt.wantScope)
				expectContains(t, "why", w.Words, "without sending mail")
				reasons = append(reasons, w.Rules())
			}
			// A session that stalls before its client has been looked up counts under the rule "stalled".
			if !strings.Contains(strings.Join(reasons, "\n"), tt.wantReason) {
				t.Errorf("the rules are %q, want %q among them", reasons, tt.wantReason)
			}

			r.eventually("flood mode has ended", func() bool {
				s := r.status()
				return s.Flood.Since.IsZero() && s.FloodSubmission.Since.IsZero()
			})

			r.mustCtl("unblock", bots[0].String())
			if r.connectTimesOut(bots[0], tt.to) {
				t.Errorf("%s cannot connect after an unblock", bots[0])
			}
		})
	}
}

// TestOneAddressWithIdleConnectionsIsBlocked opens 22 idle connections from one address. They fill Exim, whereas
// Postfix gives the address only half of its processes.
func TestOneAddressWithIdleConnectionsIsBlocked(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	limit := map[string]string{"smtpd_client_connection_count_limit": "10"}
	for server, start := range map[string]func(*testing.T) *rig{
		"postfix": func(t *testing.T) *rig {
			return newRig(t, lab.Options{ProcessLimit: 20, Main: limit}, "weights: {over-limit: 0}\n")
		},
		"exim": func(t *testing.T) *rig { return newEximRig(t, autoFloodConfig) },
	} {
		t.Run(server, func(t *testing.T) {
			r := start(t)
			r.serveDNSRecords() // the bot has no PTR record
			r.startWithKnownSender()

			bot := lab.Sources(lab.Attack4, 1)
			r.startBots(slices.Repeat(bot, 22), mxAddr, stayIdle)
			if why := r.awaitBlock(bot[0]); !strings.Contains(why.Rules(), "stalled") {
				t.Errorf("the rules of the block are %q, want stalled sessions", why.Rules())
			}
		})
	}
}
