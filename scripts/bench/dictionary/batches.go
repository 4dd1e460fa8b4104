//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"net/textproto"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// The batch attacker has five neighboring addresses without names. In each visit, a random one of them pipelines a
// batch of guesses to the primary MX host. It does not retry a failed visit.
const (
	batchSize = 100

	// hardErrorLimit is the number of rejections after which a stock Postfix closes the session.
	hardErrorLimit = 20

	// maxBatchGuesses is the pass limit for mxshield. Each address exceeds its allowance in its third visit, and may
	// make one more before it is firewalled.
	maxBatchGuesses = 4 * len(batchAddrs) * hardErrorLimit
)

var (
	batchAddrs = [...]netip.Addr{
		netip.MustParseAddr("198.18.240.1"),
		netip.MustParseAddr("198.18.240.2"),
		netip.MustParseAddr("198.18.240.3"),
		netip.MustParseAddr("198.18.240.4"),
		netip.MustParseAddr("198.18.240.5"),
	}

	// visitGaps repeat about every four hours. Some are as short as those between the retries of a mail queue.
	visitGaps = []time.Duration{
		8200 * time.Second, 1100 * time.Second, 1000 * time.Second, 45 * time.Second, 4900 * time.Second,
	}
)

// A visit is a session of the batch attacker.
type visit struct {
	session
	at time.Duration // since the first visit; not scaled
}

// visits returns the visits in a period, except for a last one that leaves no time for its gap. The result is the same
// in every run. All guesses begin with prefix, and none is repeated.
func visits(period time.Duration, prefix string) (list []visit) {
	random := rand.New(rand.NewPCG(0, 9))
	var at time.Duration
	for n := 0; ; n++ {
		next := at + visitGaps[n%len(visitGaps)]
		if next > period {
			return list
		}

		s := session{
			client:   batchAddrs[random.IntN(len(batchAddrs))],
			hostname: "mail.offers.example",
			sender:   fmt.Sprintf("info@%s%d.example", prefix, n),
		}
		for i := range batchSize {
			s.recipients = append(s.recipients, recipient{address: fmt.Sprintf("%s%d.%d@example.org", prefix, n, i)})
		}
		list = append(list, visit{s, at})
		at = next
	}
}

// sendBatches runs the whole attack of the batch attacker.
func sendBatches(ctx context.Context, from *lab.Host) {
	var sessions sync.WaitGroup
	defer sessions.Wait()

	start := time.Now()
	for _, v := range visits(attackDays*realDay, "batch") {
		harness.Sleep(ctx, v.at/time.Duration(scale)-time.Since(start))
		sessions.Go(func() {
			conn, err := dialScaled(ctx, from, v.client)
			if err != nil {
				return
			}
			defer conn.Close()

			_ = pipeline(conn, v.commands()) // a defense may interrupt it; the mail log has the result
		})
	}
}

// A trial admits only a repeated SYN, and mxshield counts one that comes three minutes later as a retry. TCP would
// retransmit after 15 scaled minutes, so the batch attacker repeats its SYN itself, within 90 scaled seconds.
const (
	synsPerVisit = 3
	synInterval  = 45 * time.Second / time.Duration(scale)
)

// dialScaled connects to the primary MX host as if TCP's retransmissions were scaled too.
func dialScaled(ctx context.Context, from *lab.Host, client netip.Addr) (conn net.Conn, err error) {
	for range synsPerVisit {
		attempt, cancel := context.WithTimeout(ctx, synInterval)
		conn, err = from.Dial(attempt, client, target(0))
		cancel()
		if err == nil {
			break
		}
	}
	return conn, err
}

// pipeline sends the first command, which is EHLO, and after its reply all others at once. It returns when the server
// has closed the session.
func pipeline(conn net.Conn, commands []string) error {
	const timeout = replyTimeout + hardErrorLimit*time.Second // Postfix delays each reply after ten errors
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}

	server := textproto.NewConn(conn)
	for _, group := range [][]string{commands[:1], commands[1:]} {
		if _, _, err := server.ReadResponse(2); err != nil { // any 2xx code
			return err
		}
		if _, err := io.WriteString(conn, strings.Join(group, "\r\n")+"\r\n"); err != nil {
			return err
		}
	}

	_, err := io.Copy(io.Discard, server.R)
	return err
}
