//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
)

// This file implements the option trials, with which the bots have delivered mail, are blocked, and have trials due
// when the flood starts. An agent with scaled time blocks them and saves the times of their trials. The agent that is
// measured continues from that state in real time.

const (
	trialsDaily = "daily" // the bots have just failed an ordinary trial, so only their daily trials are due
	trialsBoth  = "both"

	scaledSuffix = "-scaled" // follows an agent's path in the path of its build with scaled time
	spamtrap     = "trap@example.org"

	// With scaled time, a client's first trials are due this long after its block.
	timeScale          = 60
	ordinaryTrialDelay = 15 * time.Minute / timeScale
	dailyTrialDelay    = time.Hour / timeScale
)

var (
	trialPattern      = regexp.MustCompile(`trial started`)
	dailyTrialPattern = regexp.MustCompile(`trial started.*daily=true`)
)

// buildScaledAgent builds the checkout's agent with scaled time.
func buildScaledAgent(ctx context.Context) error {
	return harness.Scale(timeScale).BuildAgent(ctx, ".", defaultAgentPath+scaledSuffix)
}

// prepareTrials has the bots blocked, and returns when their trials are due.
func (r *rig) prepareTrials(ctx context.Context) error {
	f := r.cell.Flood
	if err := r.agent.restartAs(ctx, r.cell.Defense.AgentPath+scaledSuffix); err != nil {
		return err
	}

	if err := r.connectEachBot(ctx, botConnectTimeout, sendMessage); err != nil {
		return fmt.Errorf("deliver the bots' mail: %w", err)
	}
	if err := r.connectEachBot(ctx, botConnectTimeout, hitSpamtrap); err != nil {
		return fmt.Errorf("send to the spamtrap: %w", err)
	}
	err := harness.Await(ctx, "all bots are blocked", func() error {
		blocked, err := r.agent.blockedPrefixes(ctx)
		if n := countCovered(blocked, f.Sources, f.botAddr); n < f.Sources {
			return cmp.Or(err, fmt.Errorf("only %d are", n))
		}
		return nil
	})
	if err != nil {
		return err
	}
	lastBlock := time.Now()

	// The agent schedules a client's trials at its first dropped SYN. These attempts time out before a retransmission
	// can start a trial.
	harness.Sleep(ctx, time.Second) // until the filter has the last block
	_ = r.connectEachBot(ctx, time.Second/2, func(*session, int) {})
	if err := r.agent.restartAs(ctx, r.cell.Defense.AgentPath); err != nil {
		return err
	}

	if f.Trials == trialsDaily {
		harness.Sleep(ctx, ordinaryTrialDelay-time.Since(lastBlock))
		if err := r.connectEachBot(ctx, botConnectTimeout, hitSpamtrap); err != nil {
			return fmt.Errorf("fail the ordinary trials: %w", err)
		}
	}
	harness.Sleep(ctx, dailyTrialDelay-time.Since(lastBlock))

	r.setupTrials, err = r.countTrials()
	if r.setupTrials.Daily > 0 {
		return errors.New("the setup was so slow that it used daily trials; run fewer cells at once")
	}
	return err
}

// restartAs replaces the agent with the binary at path. It discards the filter, and with it any offers of trials.
func (a *agent) restartAs(ctx context.Context, path string) error {
	if err := a.Stop(); err != nil {
		return err
	}
	if err := os.RemoveAll(filepath.Join(a.Dir, "bpf/mxshield")); err != nil {
		return err
	}

	a.Path = path
	return a.Start(ctx, a.verifyProtecting)
}

// connectEachBot starts a mail transaction from each address of the bots, and lets finish complete it.
func (r *rig) connectEachBot(ctx context.Context, timeout time.Duration, finish func(s *session, n int)) error {
	f := r.cell.Flood
	errs := make([]error, f.Sources)
	var all sync.WaitGroup
	for n := range f.Sources {
		harness.Sleep(ctx, 40*time.Millisecond) // so that the server does not fill up
		all.Go(func() {
			conn, err := dial(ctx, r.network.bots, f.botAddr(n), f.target(), timeout)
			if err != nil {
				errs[n] = err
				return
			}
			defer conn.Close()

			s := newSession(conn, 0)
			s.awaitGreeting(botGreetingTimeout)
			s.command(botHello, "250")
			s.command("MAIL FROM:<bot@client.invalid>", "250")
			finish(s, n)
			errs[n] = s.err
		})
	}
	all.Wait()
	return cmp.Or(errs...)
}

func sendMessage(s *session, n int) {
	s.command("RCPT TO:<"+account(n)+">", "250")
	s.command("DATA", "354")
	s.command("Subject: benchmark\r\n\r\n.", "250")
}

// hitSpamtrap does not wait for the reply, because the agent may close the connection first.
func hitSpamtrap(s *session, _ int) { s.write("RCPT TO:<" + spamtrap + ">\r\n") }

type trialCounts struct{ Daily, Ordinary int }

// countTrials returns the trials that the agent, if any, has started since the setup.
func (r *rig) countTrials() (trialCounts, error) {
	if r.agent == nil {
		return trialCounts{}, nil
	}

	daily, dailyErr := countLogged(r.agent.LogPath(), dailyTrialPattern)
	all, allErr := countLogged(r.agent.LogPath(), trialPattern)
	return trialCounts{Daily: daily, Ordinary: all - daily - r.setupTrials.Ordinary}, cmp.Or(dailyErr, allErr)
}

// verify returns an error unless the trials that the cell asks for have started.
func (t trialCounts) verify(c cell) error {
	ok := true
	switch c.Flood.Trials {
	case trialsDaily:
		ok = t.Daily > 0 && t.Ordinary == 0
	case trialsBoth:
		ok = t.Daily > 0
	}
	if !ok {
		return fmt.Errorf("%d daily and %d ordinary trials started, want daily ones only", t.Daily, t.Ordinary)
	}
	return nil
}
