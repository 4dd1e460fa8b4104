//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the operations, in the order in which they run.

// These limit the size of a job. The upper limit is that of the block table.
const (
	minBlocks = 2000
	maxBlocks = 1_000_000
)

// A job is one run of all operations.
type job struct {
	BinDir string
	Blocks int
}

// A site is a mail host of a job.
type site struct {
	job
	agent        *harness.Agent
	mailLog      string
	measurements []measurement
}

func runJob(ctx context.Context, j job) (measurements []measurement, err error) {
	l, err := lab.New()
	if err != nil {
		return nil, err
	}

	// Each list of steps has a new host.
	hosts := [][]func(*site, context.Context) error{
		{(*site).importBlocks},
		{(*site).searchDockerLogs},
		{
			(*site).searchLogs, (*site).lookUpTickets, (*site).detectBots, (*site).listBlocks, (*site).readState,
			(*site).useStoppedAgent, (*site).unblockAll,
		},
	}
	topology, err := l.Cluster(len(hosts))
	if err != nil {
		return nil, err
	}
	if err := topology.Net.StartNXDomainResolver(ctx, lab.Router4); err != nil {
		return nil, err
	}

	for i, steps := range hosts {
		s, err := newSite(j, topology.MX[i], l.Dir())
		if err != nil {
			return nil, err
		}
		for _, step := range steps {
			if err := step(s, ctx); err != nil {
				return nil, err
			}
		}
		if err := s.agent.Stop(); err != nil {
			return nil, err
		}
		measurements = append(measurements, s.measurements...)
	}
	return measurements, nil
}

// newSite configures an agent with an empty log, but does not start it.
func newSite(j job, host *lab.Host, labDir string) (*site, error) {
	dir := filepath.Join(labDir, host.Name())
	s := &site{job: j, mailLog: filepath.Join(dir, "mail.log")}
	s.agent = &harness.Agent{Path: filepath.Join(j.BinDir, "mxshield-agent"), Host: host, Dir: dir}

	config := "own_domains: [example.org]\nbig_senders: false\ntraps: [" + spamtrap + "]\n"
	if err := s.agent.Configure(s.mailLog, lab.Router4.String(), config); err != nil {
		return nil, err
	}
	return s, os.WriteFile(s.mailLog, nil, 0o644)
}

// importBlocks starts the agent, and imports a tenth of the job's blocks.
func (s *site) importBlocks(ctx context.Context) error {
	count := s.Blocks / 10
	path := filepath.Join(s.agent.Dir, "export")
	if err := appendFile(path, func(w io.Writer) { writeExport(w, count) }); err != nil {
		return err
	}
	if err := s.agent.Start(ctx, harness.VerifyLogRead); err != nil {
		return err
	}
	s.awaitIdle(ctx)

	return s.measure(ctx, fmt.Sprintf("`import` of %d", count), func() (string, error) {
		return s.runAndCount(ctx, "import", path)
	})
}

// searchLogs starts the agent on a log with 200 bytes for each block, and looks up one of the site's users.
func (s *site) searchLogs(ctx context.Context) error {
	return s.lookUpUser(ctx, fmt.Sprintf("`why USER`, %d MB of logs", s.Blocks/5000), s.Blocks/6, plainRecord)
}

// searchDockerLogs is like searchLogs, with the records of Docker's json-file driver. It has half as many lines, so
// that the search of a slow build ends within its time limit.
func (s *site) searchDockerLogs(ctx context.Context) error {
	return s.lookUpUser(ctx, "`why USER`, Docker's JSON", s.Blocks/12, dockerRecord)
}

func (s *site) lookUpUser(ctx context.Context, name string, messages int, record recordFormat) error {
	if err := appendFile(s.mailLog, func(w io.Writer) { writeOrdinaryMail(w, messages, record) }); err != nil {
		return err
	}
	if err := s.agent.Start(ctx, harness.VerifyLogRead); err != nil {
		return err
	}
	s.awaitIdle(ctx)

	return s.measure(ctx, name, func() (string, error) {
		var output struct{ Answer control.Answer }
		err := s.decode(&output, "why", lookupUser)
		if output.Answer.Passed == nil {
			return "", errors.Join(err, errors.New("the user's last message was not found"))
		}
		return fmt.Sprint(output.Answer.Result, " ", output.Answer.Passed.Source), err
	})
}

// lookUpTickets looks up a ticket with one mailbox, and one with five. The second should take at most twice the CPU
// time of the first. Their results are not compared, because releases differ in the mailboxes that they look up.
func (s *site) lookUpTickets(ctx context.Context) error {
	for _, ticket := range []struct{ name, text string }{
		{"one mailbox", ticketWithOneMailbox},
		{"five mailboxes", ticketWithFiveMailboxes},
	} {
		err := s.measure(ctx, "`why TICKET`, "+ticket.name, func() (string, error) {
			var output struct{ Answer control.Answer }
			err := s.decode(&output, "why", ticket.text)
			if output.Answer.Logs == nil {
				return "", errors.Join(err, errors.New("the logs were not searched"))
			}
			return "", err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// detectBots has the agent block all attackers, and measures that for the first tenth.
func (s *site) detectBots(ctx context.Context) error {
	attack := func(first, last int) error {
		if err := appendFile(s.mailLog, func(w io.Writer) { writeAttack(w, first, last) }); err != nil {
			return err
		}
		return s.awaitBlock(ctx, last-1)
	}

	tenth := s.Blocks / 10
	err := s.measure(ctx, fmt.Sprintf("Detect %d bots", tenth), func() (string, error) { return "", attack(0, tenth) })
	for first := tenth; first < 10*tenth && err == nil; first += tenth {
		err = attack(first, first+tenth)
	}
	s.awaitIdle(ctx)
	return err
}

// awaitBlock waits until the agent has blocked a bot.
func (s *site) awaitBlock(ctx context.Context, number int) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()

	query := url.Values{"prefix": {bot(number).String()}}
	for {
		var why control.Why
		if err := s.agent.Client.Get(ctx, "/v1/why", query, &why); err != nil || why.Decision.Drop {
			return err
		}
		harness.Sleep(ctx, 250*time.Millisecond)
	}
}

func (s *site) listBlocks(ctx context.Context) error {
	return errors.Join(
		s.measureCommand(ctx, "", "list --sort drops --limit 10"),
		s.measureCommand(ctx, "", "list --sort until --limit 10"),
		s.measureCommand(ctx, "", "list --known"),
		s.measureCommand(ctx, "", "export"),
	)
}

// readState measures the commands that read the accounts, the audit trail and the whole state.
func (s *site) readState(ctx context.Context) error {
	return errors.Join(
		s.measureCommand(ctx, "", "accounts"),
		s.measureNewCommand(ctx, "audit"),
		s.measureNewCommand(ctx, "audit --all --limit 0"),
		s.measureNewCommand(ctx, "backup", filepath.Join(s.agent.Dir, "backup.tar.gz")),
	)
}

// useStoppedAgent stops the agent, runs the commands for single clients, and starts it again.
func (s *site) useStoppedAgent(ctx context.Context) error {
	if err := s.agent.Stop(); err != nil {
		return err
	}

	const note = ", agent stopped"
	err := errors.Join(
		s.measureCommand(ctx, note, "why", bot(1).String()),
		s.measureCommand(ctx, note, "block", "203.0.113.17"),
		s.measureCommand(ctx, note, "unblock", bot(4).String()),
	)
	if err != nil {
		return err
	}
	return s.measure(ctx, "Restart", func() (string, error) { return "", s.agent.Start(ctx, harness.VerifyLogRead) })
}

func (s *site) unblockAll(ctx context.Context) error {
	return s.measure(ctx, "`unblock --all`", func() (string, error) {
		return s.runAndCount(ctx, "unblock", "--all", "--yes")
	})
}

// runAndCount runs a command, and returns the number of blocks after it.
func (s *site) runAndCount(ctx context.Context, args ...string) (string, error) {
	if err := s.run(io.Discard, args...); err != nil {
		return "", err
	}
	status, err := s.agent.Status(ctx)
	return fmt.Sprint(status.Blocks.Blocks, " blocks"), err
}

// measureCommand measures a command with text output, and names it by the command and a note.
func (s *site) measureCommand(ctx context.Context, note, command string, args ...string) error {
	return s.measure(ctx, "`"+command+"`"+note, func() (string, error) {
		return "", s.run(io.Discard, append(strings.Fields(command), args...)...)
	})
}

// measureNewCommand is like measureCommand, for a command that the latest release may lack.
func (s *site) measureNewCommand(ctx context.Context, command string, args ...string) error {
	var help strings.Builder
	if err := s.run(&help, "--help"); err != nil {
		return err
	}

	name, _, _ := strings.Cut(command, " ")
	isListed := regexp.MustCompile(`(?m)^ +` + name + `  `).MatchString(help.String())
	if !isListed {
		s.measurements = append(s.measurements, measurement{Name: "`" + command + "`", IsMissing: true})
		return nil
	}
	return s.measureCommand(ctx, "", command, args...)
}

// decode runs a command, and decodes its JSON output into value.
func (s *site) decode(value any, args ...string) error {
	var output bytes.Buffer
	if err := s.run(&output, append([]string{"-o", "json"}, args...)...); err != nil {
		return err
	}
	return json.Unmarshal(output.Bytes(), value)
}

// run runs mxshieldctl.
func (s *site) run(stdout io.Writer, args ...string) error {
	dir := s.agent.Dir
	options := []string{"--socket", dir + "/sock", "--state-dir", dir, "--pins", dir + "/bpf/mxshield", "--timeout", "10m"}
	cmd := s.agent.Host.Command(filepath.Join(s.BinDir, "mxshieldctl"), append(options, args...)...)

	var stderr strings.Builder
	cmd.Stdout = stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("mxshieldctl %s: %w: %.500s", strings.Join(args, " "), err, &stderr)
	}
	return nil
}
