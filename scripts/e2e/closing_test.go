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
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// greet opens an SMTP session that ends with ctx, and reads the greeting and the reply to EHLO.
func (r *rig) greet(ctx context.Context, from netip.Addr, to netip.AddrPort) (*textproto.Conn, error) {
	conn, err := r.topology.Net.Dial(ctx, from, to)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })

	session := textproto.NewConn(conn)
	if _, _, err := session.ReadResponse(220); err != nil {
		return nil, err
	}
	_ = session.PrintfLine("EHLO client.example.net") // reading the reply fails too
	_, _, err = session.ReadResponse(250)
	return session, err
}

// unknownRecipients returns a MAIL command and n RCPT commands.
func unknownRecipients(from netip.Addr, n int) string {
	commands := "MAIL FROM:<a@example.net>\r\n"
	for i := range n {
		commands += fmt.Sprintf("RCPT TO:<guess%d.%x@example.org>\r\n", i, from.AsSlice())
	}
	return commands
}

// startPipeliningBots starts a new bot at each interval until the test ends. A bot sends 20 unknown recipients at once,
// which is enough for a block.
func (r *rig) startPipeliningBots(interval time.Duration) {
	var all sync.WaitGroup
	r.t.Cleanup(all.Wait)
	runBot := func(from netip.Addr) {
		ctx, cancel := context.WithTimeout(r.t.Context(), 30*time.Second)
		defer cancel()
		if session, err := r.greet(ctx, from, mxAddr); err == nil {
			_ = session.PrintfLine("%sQUIT", unknownRecipients(from, 20))
			_, _ = io.Copy(io.Discard, session.R)
		}
	}

	all.Go(func() {
		ticks := time.Tick(interval)
		for i := 0; r.t.Context().Err() == nil; i++ {
			// Consecutive bots are in different /24 networks, from 198.18.0.0 to 198.18.199.0.
			const networks = 200
			bot := netip.AddrFrom4([4]byte{198, 18, byte(i % networks), byte(1 + i/networks)})
			all.Go(func() { runBot(bot) })
			<-ticks
		}
	})
}

// serveSlowFilter serves Postfix's policy protocol. It counts the requests, and answers them once release is closed.
func (r *rig) serveSlowFilter(addr string, release <-chan struct{}) *atomic.Int64 {
	var requests atomic.Int64
	r.serveTCP(addr, func(conn net.Conn) {
		defer conn.Close()
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			if lines.Text() == "" { // an empty line ends a request
				requests.Add(1)
				<-release
				fmt.Fprint(conn, "action=DUNNO\n\n")
			}
		}
	})
	return &requests
}

// TestMessageInASlowFilterGetsItsReply blocks clients while their messages are in a filter. The agent must not close
// their connections before the reply, even if blocked bots fill its list of connections that wait to be closed.
func TestMessageInASlowFilterGetsItsReply(t *testing.T) {
	runFirst(t)
	filter := netip.AddrPortFrom(lab.MX4, 10023).String()
	options := lab.Options{
		ProcessLimit: 40,
		Main:         map[string]string{"smtpd_end_of_data_restrictions": "check_policy_service inet:" + filter},
	}
	const config = "block: {probation: off}\n"

	t.Run("host", func(t *testing.T) {
		r := newRig(t, options, config)
		r.testSlowFilter(filter)
	})
	t.Run("container", func(t *testing.T) {
		r, l := newContainerRig(t, config)
		r.startPostfixInContainer(l, "postfix1", options)
		r.publishPort(25, 0, 25)
		r.testSlowFilter(filter)
	})
}

// testSlowFilter runs the scenario on a Postfix that consults the policy service at the address filter.
func (r *rig) testSlowFilter(filter string) {
	t := r.t
	ctx, cancel := context.WithTimeout(t.Context(), 4*waitTimeout)
	defer cancel()
	filtering, release := context.WithCancel(ctx)
	defer release()
	messages := r.serveSlowFilter(filter, filtering.Done())
	r.start()

	// Two clients send a message each, which stays in the filter.
	const message = "From: a@example.net\r\nDate: Mon, 2 Mar 2026 12:00:00 +0000\r\n\r\nHello\r\n"
	senders := map[netip.Addr]*textproto.Conn{}
	for from, to := range map[netip.Addr]netip.AddrPort{lab.Legitimate4: mxAddr, lab.Legitimate6: mxAddr6} {
		session, err := r.greet(ctx, from, to)
		mustSucceed(t, err)
		fmt.Fprint(session.W, unknownRecipients(from, 1))
		fmt.Fprint(session.W, "RCPT TO:<user1@example.org>\r\n")
		fmt.Fprintf(session.W, "BDAT %d LAST\r\n%s", len(message), message)
		mustSucceed(t, session.W.Flush())
		senders[from] = session
	}
	r.eventually("both messages are in the filter", func() bool { return messages.Load() == 2 })
	start := time.Now()

	// Both clients are blocked, and so are many bots.
	r.mustCtl("block", lab.Legitimate4.String(), lab.Legitimate6.String(), "--yes")
	r.startPipeliningBots(400 * time.Millisecond)
	r.eventually("bots that do not fit into the list are disconnected", func() bool { return r.status().Ended >= 3 })
	if testenv.Long.IsMet() { // keep the messages in the filter for 90 seconds
		time.Sleep(90*time.Second - time.Since(start))
	}

	// Each client gets the reply to its message, but none to a later command.
	for _, session := range senders {
		mustSucceed(t, session.PrintfLine("NOOP"))
	}
	release()

	for from, session := range senders {
		replies, err := io.ReadAll(session.R)
		lines := strings.Split(strings.TrimSpace(string(replies)), "\n")
		if ctx.Err() != nil {
			t.Errorf("%s got %q and then %v at the test's timeout, want a reset before that", from, lines, err)
		}
		// The replies are those to MAIL, two RCPT commands and BDAT.
		if len(lines) != 4 || !strings.Contains(lines[3], "queued as") {
			t.Errorf("%s got %q and then %v, want four replies, the last with \"queued as\"", from, lines, err)
		}
	}
}

// TestMessageBehindTLSRelayArrivesOnce blocks a client while its message is in a filter of Courier. After STARTTLS,
// the relay process couriertls holds the socket, and waits for the client although the server is busy.
func TestMessageBehindTLSRelayArrivesOnce(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	d := daemon{kind: lab.KindCourier, logPath: syslogLog, options: lab.Options{TLS: true, Inbox: true}}
	r := d.newRig(t)
	courier := r.mta.(*lab.Daemon)

	// Courier sends the names of a message's files to each socket in the directory allfilters.
	filter, err := net.Listen("unix", filepath.Join(r.dir, "mta/log/filter"))
	mustSucceed(t, err)
	defer filter.Close()
	_, err = courier.Run("sh", "-ec", `chmod 777 /var/log/filter; ln -s /var/log/filter /var/lib/courier/allfilters/slow
		echo esmtp >/etc/courier/enablefiltering`)
	mustSucceed(t, err)
	r.start()

	sent := make(chan error, 1)
	go func() {
		sent <- new(platform).send(r, platformMessage{client: lab.Legitimate4, to: "user1", body: "only-once"})
		filter.Close() // in case the message has not reached it
	}()
	request, err := filter.Accept()
	if err != nil {
		t.Fatalf("the message did not reach the filter: %v", <-sent)
	}
	defer request.Close()

	r.mustCtl("block", lab.Legitimate4.String(), "--yes")
	time.Sleep(8 * time.Second)
	fmt.Fprint(request, "200 Ok\n")

	if err := <-sent; err != nil {
		t.Errorf("sending the message failed with %q, want the server's confirmation", err)
	}
	r.eventually("the message has arrived once", func() bool { return strings.Count(courier.Inbox(), "only-once") == 1 })
}

// TestBlockedBotsDoNotFillTheServer has 100 first-time senders connect while 20 new bots arrive each second. At least
// 95 of the senders must be greeted within two seconds.
func TestBlockedBotsDoNotFillTheServer(t *testing.T) {
	testenv.Require(t, testenv.Long)
	runAlone(t)

	for server, start := range map[string]func(*testing.T) *rig{
		"postfix": func(t *testing.T) *rig { return newRig(t, lab.Options{Main: harness.StockPostfixSettings}, "") },
		"exim":    func(t *testing.T) *rig { return newEximRig(t, autoFloodConfig) },
	} {
		t.Run(server, func(t *testing.T) {
			r := start(t)
			r.start()
			r.startPipeliningBots(50 * time.Millisecond)
			time.Sleep(10 * time.Second)

			var senders sync.WaitGroup
			var greeted atomic.Int64
			for i := range 100 {
				senders.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					defer cancel()
					sender := netip.AddrFrom4([4]byte{198, 18, 250, byte(1 + i)}) // a network without bots
					if _, err := r.greet(ctx, sender, mxAddr); err == nil {
						greeted.Add(1)
					}
				})
				time.Sleep(300 * time.Millisecond)
			}
			senders.Wait()

			status := r.status()
			t.Logf("%d of 100 senders were greeted; %d floods, %d connections closed",
				greeted.Load(), status.Flood.Floods, status.Ended)
			if greeted.Load() < 95 {
				t.Errorf("%d senders were greeted, want at least 95", greeted.Load())
			}
		})
	}
}
