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

func stayIdle(c net.Conn) { _, _ = io.Copy(io.Discard, c) }

func sendHalfCommand(c net.Conn) {
	if _, _, err := textproto.NewReader(bufio.NewReader(c)).ReadResponse(220); err == nil {
		fmt.Fprint(c, "EHLO bot")
		stayIdle(c)
	}
}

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
	var all sync.WaitGroup
	r.t.Cleanup(all.Wait)
	for i, from := range sources {
		all.Go(func() {
			for ctx.Err() == nil {
				dial, cancel := context.WithTimeout(ctx, 4*time.Second)
				if c, err := r.topology.Net.Dial(dial, from, to); err == nil {
					stop := context.AfterFunc(ctx, func() { c.Close() })
					behaviors[i%len(behaviors)](c)
					stop()
					c.Close()
				}
				cancel()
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
	r := newRig(t, lab.Options{ProcessLimit: 20}, "dns: {resolvers: [127.0.0.1], lists: [bl.example.net, wl.example.net*-2]}\n")
	senders := lab.Sources(lab.Senders4, 5)
	listed := senders[3]
	allowlisted := senders[4]
	records := []string{"2.0.0.127.bl.example.net. A 127.0.0.2", "2.0.0.127.wl.example.net. A 127.0.0.2"}
	for i, a := range senders {
		reverse, err := dns.ReverseAddr(a.String())
		mustSucceed(t, err)
		switch octets := strings.TrimSuffix(reverse, "in-addr.arpa."); a {
		case allowlisted:
			records = append(records, octets+"wl.example.net. A 127.0.0.2")
			continue
		case listed:
			records = append(records, octets+"bl.example.net. A 127.0.0.2")
		}
		name := fmt.Sprintf("mail.sender%d.example.", i)
		records = append(records, reverse+" PTR "+name, name+" A "+a.String())
	}
	r.serveDNSRecords(records...)
	r.start()
	r.startBots(lab.Sources(lab.Attack4, 400), mxAddr, dripCommands)
	r.eventually("hardly any unknown client is admitted", func() bool {
		f := r.status().Flood
		return !f.Since.IsZero() && f.Share < 0.005 && f.Waiting < 5
	})

	for _, a := range senders {
		want := "admitted before most of them, because it has a mail server's name"
		switch a {
		case listed:
			want = "admitted last, because it is listed on a DNSBL"
		case allowlisted:
			want = "admitted before most of them, because it is listed on a DNSWL"
		}
		r.eventually(fmt.Sprintf("why says that %s is %s", a, want), func() bool {
			r.connectTimesOut(a, mxAddr)
			return strings.Contains(r.why(a).Waits, want)
		})
		if a == listed {
			continue
		}
		// Each attempt has two SYNs. Without priority, about one in fifty would succeed.
		o := lab.LegitimateOptions{Talk: lab.Talk{Connect: 1800 * time.Millisecond, Reply: waitTimeout}}
		accepted := 0
		for attempt := 0; attempt < 8 && accepted == 0; attempt++ {
			accepted = lab.SendLegitimateMail(t.Context(), r.topology.Net, a, mxAddr, o).Accepted
		}
		if accepted == 0 {
			t.Errorf("%s was not admitted in eight short attempts", a)
		}
	}
}

// sendSlowly starts a mail transaction, and returns a function that completes it. The message takes the given time.
func (r *rig) sendSlowly(from netip.Addr, to netip.AddrPort, recipient string, duration time.Duration) (finish func() error) {
	r.t.Helper()
	c, err := r.topology.Net.Dial(r.t.Context(), from, to)
	mustSucceed(r.t, err)
	r.t.Cleanup(func() { c.Close() })
	text := textproto.NewConn(c)
	_, _, err = text.ReadResponse(220)
	mustSucceed(r.t, err)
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
		fmt.Fprint(c, "Subject: test\r\n\r\n")
		for range duration / time.Second {
			fmt.Fprint(c, strings.Repeat(strings.Repeat("x", 78)+"\r\n", 25))
			time.Sleep(time.Second)
		}
		command(".", 250)
		return err
	}
}

// TestOnlySessionsWithoutProgressAreClosed floods a mail server with three kinds of stalled session, while one sender is
// slow and another waits for the server. The config makes a single stall block its client, which shows why each session
// was closed.
func TestOnlySessionsWithoutProgressAreClosed(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	const config = "weights: {stalled: 100, stalled-no-name: 100}\n"
	postfix := lab.Options{
		ProcessLimit: 20,
		Main: map[string]string{
			"smtpd_restriction_classes":    "slow",
			"slow":                         "sleep 15",
			"smtpd_recipient_restrictions": "check_recipient_access inline:{user2@example.org=slow}",
		},
	}
	for name, c := range map[string]struct {
		start         func(t *testing.T) *rig
		to            netip.AddrPort
		bots, senders netip.Prefix
	}{
		"postfix": {func(t *testing.T) *rig { return newRig(t, postfix, config) }, mxAddr, lab.Attack4, lab.Senders4},
		"postscreen": {func(t *testing.T) *rig {
			o := postfix
			o.Postscreen = true
			return newRig(t, o, config)
		}, mxAddr, lab.Attack4, lab.Senders4},
		"container, IPv6": {func(t *testing.T) *rig {
			r, l := newContainerRig(t, config)
			r.startPostfixInContainer(l, "postfix", postfix)
			r.publishPort(25, 0, 25)
			return r
		}, mxAddr6, lab.Attack6, lab.Senders6},
		"exim": {func(t *testing.T) *rig {
			d := daemon{name: "exim", kind: lab.KindExim, logPath: eximLog, agentConfig: config}
			r := d.newRig(t)
			r.installMTAProgram(t, lab.KindExim, "exim4", "conf/exim4", "/etc/exim4")
			return r
		}, mxAddr, lab.Attack4, lab.Senders4},
	} {
		t.Run(name, func(t *testing.T) {
			r := c.start(t)
			r.start()
			senders := lab.Sources(c.senders, 2)
			results := make(chan error, 2)
			slow := r.sendSlowly(senders[0], c.to, "user1@example.org", 15*time.Second)
			go func() { results <- slow() }()
			waiting := r.sendSlowly(senders[1], c.to, "user2@example.org", 0)
			go func() { results <- waiting() }()

			bots := lab.Sources(c.bots, 36)
			behaviors := []botBehavior{stayIdle, sendHalfCommand, dripCommands}
			r.startBots(bots, c.to, behaviors...)
			for kind := range behaviors {
				r.eventually(fmt.Sprintf("a bot of kind %d is blocked for stalling", kind), func() bool {
					list := r.mustCtl("list", "--limit", "0", "--cause", "flood", "-o", "json")
					for i := kind; i < len(bots); i += len(behaviors) {
						if strings.Contains(list, `"`+block.SourceOf(bots[i], 64).String()+`"`) {
							return true
						}
					}
					return false
				})
			}
			for range senders {
				if err := <-results; err != nil {
					t.Errorf("a legitimate sender was cut off: %v", err)
				}
			}
		})
	}
}

// TestFloodEndsWhenAttackersAreBlocked floods a port with idle clients that keep returning.
func TestFloodEndsWhenAttackersAreBlocked(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	for _, c := range []struct {
		to         netip.AddrPort
		wantScope  block.Scope
		wantReason string
	}{{mxAddr, block.ScopeMX, "stalled-no-name"}, {submissionAddr, block.ScopeAll, "stalled-submission 3x"}} {
		t.Run(fmt.Sprint(c.to.Port()), func(t *testing.T) {
			// With fewer than ten processes, no session may exceed its allowance, which keeps the test short.
			r := newRig(t, lab.Options{ProcessLimit: 9}, "")
			r.serveDNSRecords()
			r.start()
			bots := lab.Sources(lab.Attack4, 12)
			r.startBots(bots, c.to, stayIdle)
			var reasons []string
			for _, a := range bots {
				w := r.awaitBlock(a)
				if w.Decision.Scope != c.wantScope || !strings.Contains(w.Words, "without sending mail") {
					t.Errorf("%s: scope %s, text %q; want %s", a, w.Decision.Scope, w.Words, c.wantScope)
				}
				reasons = append(reasons, w.Rules())
			}
			// A session that stalls before its client has been looked up counts under the rule "stalled".
			if !strings.Contains(strings.Join(reasons, "\n"), c.wantReason) {
				t.Errorf("the rules are %q, want %q among them", reasons, c.wantReason)
			}
			r.eventually("flood mode has ended", func() bool {
				s := r.status()
				return s.Flood.Since.IsZero() && s.FloodSubmission.Since.IsZero()
			})
			r.mustCtl("unblock", bots[0].String())
			if r.connectTimesOut(bots[0], c.to) {
				t.Errorf("%s cannot connect after an unblock", bots[0])
			}
		})
	}
}

// One address fills Exim, whereas Postfix gives it only half of its processes.
func TestOneAddressWithIdleConnectionsIsBlocked(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	limit := map[string]string{"smtpd_client_connection_count_limit": "10"}
	for server, start := range map[string]func(*testing.T) *rig{
		"postfix": func(t *testing.T) *rig {
			return newRig(t, lab.Options{ProcessLimit: 20, Main: limit}, "weights: {over-limit: 0}\n")
		},
		"exim": func(t *testing.T) *rig { return serversWithoutBacklog[0].start(t, "auto") },
	} {
		t.Run(server, func(t *testing.T) {
			r := start(t)
			r.serveDNSRecords()
			r.startWithKnownSender()

			bot := lab.Sources(lab.Attack4, 1)
			r.startBots(slices.Repeat(bot, 22), mxAddr, stayIdle)
			if why := r.awaitBlock(bot[0]); !strings.Contains(why.Rules(), "stalled") {
				t.Errorf("the rules of the block are %q, want stalled sessions", why.Rules())
			}
		})
	}
}
