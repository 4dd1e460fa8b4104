//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/textproto"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the SMTP clients that make the agent close sessions and give a daily trial.

const (
	botInterval = 2 * time.Second
	spamtrap    = "trap@example.org"

	// The Makefile builds this agent, in whose schedule of trials a day lasts scaledDay.
	scaledAgentPath = "bin/bench-packets-agent"
	scaledDay       = 5 * time.Second
)

var trialClient = netip.MustParseAddr("198.18.64.1")

// startAttack starts a new bot every botInterval, until the site is closed. Each pipelines 20 unknown recipients, and
// is blocked while Postfix delays its replies.
func (s *site) startAttack(ctx context.Context) {
	var names []string
	for i := range 20 {
		names = append(names, fmt.Sprintf("<guess%d@example.org>", i))
	}
	pipelined := strings.Join(names, "\r\nRCPT TO:")

	ctx, cancel := context.WithCancel(ctx)
	var bots sync.WaitGroup
	bots.Go(func() {
		for _, from := range lab.Sources(botNetwork, 10_000) {
			if ctx.Err() != nil {
				return
			}
			bots.Go(func() { s.sendRecipient(ctx, from, pipelined) })
			harness.Sleep(ctx, botInterval)
		}
	})

	s.stateChecks = append(s.stateChecks, s.verifyDraining)
	s.cleanups = append(s.cleanups, func() error {
		cancel()
		bots.Wait()
		return nil
	})
}

// sendRecipient runs a session with one RCPT command.
func (s *site) sendRecipient(ctx context.Context, from netip.Addr, argument string) {
	opts := lab.DictionaryOptions{Talk: lab.Talk{Reply: 20 * time.Second}, Recipients: 1, Rcpt: []string{argument}}
	lab.RunDictionaryAttack(ctx, s.router, from, smtpAddr, opts)
}

// makeDailyTrialDue leaves a state file in which trialClient has delivered mail, is blocked, and has a daily trial due.
func (s *site) makeDailyTrialDue(ctx context.Context, agent *harness.Agent) error {
	agent.Path = scaledAgentPath
	if err := agent.Start(ctx, s.verifyAgentReady); err != nil {
		return err
	}
	result := lab.SendLegitimateMail(ctx, s.router, trialClient, smtpAddr, lab.LegitimateOptions{})
	if result.Accepted == 0 {
		return fmt.Errorf("the message was not accepted: %s", result.Last)
	}
	s.sendRecipient(ctx, trialClient, "<"+spamtrap+">")

	// The agent schedules trials at the first dropped SYN. This attempt ends before a retransmission can start one.
	err := harness.Await(ctx, "the client is blocked", func() error {
		if !lab.ConnectTimesOut(ctx, s.router, trialClient, smtpAddr, time.Second/2) {
			return errors.New("it can still connect")
		}
		return nil
	})
	if err != nil {
		return err
	}

	harness.Sleep(ctx, scaledDay)
	return errors.Join(agent.Stop(), os.RemoveAll(filepath.Join(agent.Dir, "bpf/mxshield")))
}

// openDailyTrial opens a connection of trialClient. Each check of the site's state sends a command on it.
func (s *site) openDailyTrial(ctx context.Context, agent *harness.Agent) error {
	ctx, cancel := context.WithTimeout(ctx, harness.SetupTimeout)
	defer cancel()
	conn, err := s.router.Dial(ctx, trialClient, smtpAddr)
	if err != nil {
		return err
	}
	s.cleanups = append(s.cleanups, conn.Close)

	session := textproto.NewConn(conn)
	exchange := func(command string, wantCode int) error {
		deadlineErr := conn.SetDeadline(time.Now().Add(harness.SetupTimeout))
		_, writeErr := conn.Write([]byte(command))
		_, _, readErr := session.ReadResponse(wantCode)
		return errors.Join(deadlineErr, writeErr, readErr)
	}
	err = errors.Join(
		exchange("", 220),
		exchange("EHLO mail.example.net\r\n", 250),
		exchange("MAIL FROM:<sender@example.net>\r\n", 250))
	if err != nil {
		return err
	}

	// Postfix allows 1,000 recipients, but only 100 NOOP commands.
	s.stateChecks = append(s.stateChecks, func() error { return exchange("RCPT TO:<user1@example.org>\r\n", 250) })
	return harness.Await(ctx, "the agent logs a daily trial", func() error {
		log, err := os.ReadFile(agent.LogPath())
		if err == nil && !bytes.Contains(log, []byte("daily=true")) {
			return fmt.Errorf("its log is %q", log)
		}
		return err
	})
}
