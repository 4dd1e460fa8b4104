//go:build linux

package delivery

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"net/smtp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file measures whether mxshield harms a server that is merely busy. Many legitimate senders flush their queues at
// once, as after an outage, and some slow users submit mail meanwhile. The load can resemble a connection flood. The
// result shows whether mail was delayed, duplicated or lost.

const (
	busyTimeout = 75 * time.Second // for the first attempts of the queues, and for all attempts of the users
	userPause   = 15 * time.Second
)

// BusySituations are the situations in which legitimate mail fills the server, by name. No sender has earlier mail.
var BusySituations = map[string]Situation{
	"backlog": {
		Receiver: Postfix,
		Backlog:  harness.Backlog{Senders: 25, PerSender: 12},
		Filter:   3 * time.Second,
	},
	"limit": {
		Receiver:     Postfix,
		Backlog:      harness.Backlog{Senders: 20, PerSender: 8},
		Filter:       time.Second,
		ProcessLimit: 20,
	},
	// The senders and the users take exactly Exim's 20 connections. With more, Exim would reject some at random, and
	// two runs could not be compared.
	"users": {
		Receiver: Exim,
		Backlog:  harness.Backlog{Senders: 12, PerSender: 5, Serial: true},
		Filter:   10 * time.Second,
		Users:    8,
		TLS:      true,
	},
}

// A BusyResult holds the measurements of one of the BusySituations.
type BusyResult struct {
	harness.QueueCounts
	UsersFirstAttempt int // users whose message was accepted in their first session
	Blocks            int
	Floods            int // times that flood mode started, on any port
}

// IsBusy reports whether the mail comes from a Backlog.
func (s Situation) IsBusy() bool { return s.Backlog.Senders > 0 }

// measureBusy flushes the queues while the users send their mail.
func (r *rig) measureBusy(ctx context.Context) (result BusyResult, err error) {
	queues, err := r.Backlog.Start(ctx, r.lab, r.topology.Net, r.path(r.topology.MX[0].Name(), "mta"))
	if err != nil {
		return result, err
	}
	r.logs["queues.log"] = queues.LogPath()
	harness.Sleep(ctx, 3*time.Second) // the agent samples the idle server first, as it would in production
	if err := queues.Flush(); err != nil {
		return result, err
	}

	busyCtx, cancel := context.WithTimeout(ctx, busyTimeout)
	defer cancel()
	usersFirstAttempt := r.runUsers(busyCtx)
	for queues.Count().Attempted < r.Backlog.Messages() && busyCtx.Err() == nil {
		harness.Sleep(busyCtx, 2*time.Second)
	}

	result.QueueCounts, err = queues.Drain(ctx)
	result.UsersFirstAttempt = usersFirstAttempt
	result.Blocks = r.countLogged(blockMessage)
	if err != nil || r.AgentPath == "" {
		return result, err
	}

	status, err := r.agents[0].Status(ctx)
	if err == nil && status.Flood != nil && status.FloodSubmission != nil {
		result.Floods = int(status.Flood.Floods + status.FloodSubmission.Floods)
	}
	return result, err
}

// runUsers lets each user try to send a message until ctx ends. It returns how many needed only one session.
func (r *rig) runUsers(ctx context.Context) int {
	var firstAttempts atomic.Int64
	var users sync.WaitGroup
	for n := range r.Users {
		users.Go(func() {
			err := r.sendAsUser(ctx, n)
			if err == nil {
				firstAttempts.Add(1)
			}
			for err != nil && ctx.Err() == nil {
				harness.Sleep(ctx, 3*time.Second)
				err = r.sendAsUser(ctx, n)
			}
		})
		harness.Sleep(ctx, 500*time.Millisecond)
	}
	users.Wait()
	return int(firstAttempts.Load())
}

// sendAsUser submits a message on port 587 as user n, in a session that has three pauses. A user with an even number
// logs in at once, and keeps the connection open with NOOP. The others pause before each command, as if typing.
func (r *rig) sendAsUser(ctx context.Context, n int) error {
	source := netip.AddrFrom4([4]byte{198, 18, byte(n), 1}) // the router has this /16
	conn, err := r.topology.Net.Dial(ctx, source, netip.AddrPortFrom(lab.MX4, 587))
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	client, err := smtp.NewClient(conn, mxName(0))
	if err != nil {
		return err
	}
	if err := client.StartTLS(&tls.Config{InsecureSkipVerify: true}); err != nil { // the certificate is self-signed
		return err
	}

	user := fmt.Sprintf("user%d@example.org", n+1)
	login := func() error { return client.Auth(smtp.PlainAuth("", user, "secret", mxName(0))) }
	mail := func() error { return client.Mail(user) }
	rcpt := func() error { return client.Rcpt(user) }
	pause := func() error {
		harness.Sleep(ctx, userPause)
		return ctx.Err()
	}
	steps := []func() error{pause, login, pause, mail, pause, rcpt}
	if n%2 == 0 {
		steps = []func() error{login, pause, client.Noop, pause, client.Noop, pause, mail, rcpt}
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}

	message, err := client.Data()
	if err != nil {
		return err
	}
	fmt.Fprint(message, "Subject: Hello\n\nHello.\n")
	if err := message.Close(); err != nil {
		return err
	}
	_ = client.Quit() // the message has been accepted
	return nil
}
