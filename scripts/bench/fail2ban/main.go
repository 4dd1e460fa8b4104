//go:build linux

// Command fail2ban benchmarks the agent against fail2ban. Both process the same Postfix log on the same machine at the
// same time, and the command prints a table of ratios:
//
//	go run ./scripts/bench/fail2ban [-lines 500000] [-sources 1000]
//
// The distribution's fail2ban runs in a private root file system and network namespace (see package lab), with the
// distribution's Postfix filter in aggressive mode. Its ban action appends to a file, so the host is not modified. The
// command needs root. If it is not run as root or the packages are unavailable, it prints a note and exits with status
// 0, because it is part of `make bench`.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// benchmarkTimeout limits the whole benchmark, excluding downloads.
const benchmarkTimeout = 170 * time.Second

type bench struct {
	lines, sources int
	agentPath      string
	lab            *lab.Lab
	host           *lab.Host
	fail2ban       *lab.Fail2ban
	table          *tabwriter.Writer
}

func run() error {
	b := bench{table: tabwriter.NewWriter(os.Stdout, 0, 0, 1, ' ', 0)}
	flag.IntVar(&b.lines, "lines", 500_000, "number of log lines in the replay comparison")
	flag.IntVar(&b.sources, "sources", 1000, "number of attackers in the live comparison, with 22 log lines each")
	flag.Parse()
	if b.lines < 20000 || b.sources < 1 || b.sources > 60000 {
		return errors.New("-lines must be at least 20000, and -sources must be between 1 and 60000")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if os.Getuid() != 0 {
		fmt.Println("note: skipping the comparison with fail2ban, which requires root")
		return nil
	}
	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindFail2ban, func(s string) { fmt.Fprintln(os.Stderr, s) })
	if err != nil {
		fmt.Printf("note: skipping the comparison with fail2ban: %v\n", err)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, benchmarkTimeout)
	defer cancel()
	if b.lab, err = lab.New(); err != nil {
		return err
	}
	defer b.lab.Close()
	top, err := b.lab.StandardTopology()
	if err != nil {
		return err
	}
	b.host = top.MX[0]
	b.agentPath = filepath.Join(b.lab.Dir(), "mxshield-agent")
	build := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-trimpath", "-o", b.agentPath, "github.com/mxshield/mxshield/agent")
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // build without cgo, as `make build` does
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the agent: %w: %s", err, out)
	}
	if b.fail2ban, err = lab.StartFail2ban(ctx, b.host, root, filepath.Join(b.lab.Dir(), "fail2ban")); err != nil {
		return err
	}
	fmt.Fprintf(b.table, "| measurement\t| mxshield\t| %s\t| ratio\t|\n|---\t|--:\t|--:\t|--:\t|\n", b.fail2ban.Name())
	if err := b.compareReplay(ctx); err != nil {
		return fmt.Errorf("replay: %w", err)
	}
	if err := b.compareLive(ctx); err != nil {
		return fmt.Errorf("live: %w", err)
	}
	return b.table.Flush()
}

// compareReplay has both programs read complete log files, and reports lines per second and per CPU second, including
// startup time. fail2ban-regex uses one thread, and the agent's replay command uses two.
func (b *bench) compareReplay(ctx context.Context) error {
	l, err := traffic.New(traffic.Options{Seed: 1, Lines: b.lines})
	if err != nil {
		return err
	}
	day := []byte(strings.Join(l.Lines, "\n") + "\n")
	var attackLog bytes.Buffer
	if err := writeAttack(ctx, &attackLog, b.lines/linesPerSource); err != nil {
		return err
	}
	dir := b.fail2ban.LogDir()
	for name, text := range map[string][]byte{"small.log": day[:len(l.Lines[0])+1], "day.log": day, "storm.log": attackLog.Bytes()} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o644); err != nil {
			return err
		}
	}
	// Do a warm-up run, so that Python compiles its modules and the kernel caches the files.
	if _, _, err := b.fail2ban.RunRegex(ctx, "small.log"); err != nil {
		return err
	}
	for _, c := range []struct {
		what, file string
		lines      int
	}{
		{"a typical day", "day.log", len(l.Lines)},
		{"attack traffic only", "storm.log", bytes.Count(attackLog.Bytes(), []byte("\n"))},
	} {
		start := time.Now()
		fail2banTime, out, err := b.fail2ban.RunRegex(ctx, c.file)
		fail2banWall := time.Since(start)
		if err != nil {
			return err
		}
		if !bytes.Contains(out, fmt.Appendf(nil, "Lines: %d lines", c.lines)) {
			return fmt.Errorf("fail2ban-regex did not read %d lines: %s", c.lines, out[max(0, len(out)-300):])
		}
		agentTime, agentWall, err := b.timeAgentReplay(ctx, filepath.Join(dir, c.file))
		if err != nil {
			return err
		}
		n := float64(c.lines)
		a := n / agentTime.Seconds()
		f := n / fail2banTime.Seconds()
		fmt.Fprintf(b.table, "| replay of %s, %d lines: lines per CPU second\t| %.0f\t| %.0f\t| %.0fx\t|\n", c.what, c.lines, a, f, a/f)
		a, f = n/agentWall.Seconds(), n/fail2banWall.Seconds()
		fmt.Fprintf(b.table, "| replay of %s, %d lines: lines per second\t| %.0f\t| %.0f\t| %.0fx\t|\n", c.what, c.lines, a, f, a/f)
	}
	return nil
}

// timeAgentReplay returns the CPU time and wall-clock time of mxshield-agent replay. It takes the minimum of five runs
// to exclude interference from other processes.
func (b *bench) timeAgentReplay(ctx context.Context, path string) (minCPU, minWall time.Duration, err error) {
	for range 5 {
		cmd := exec.CommandContext(ctx, b.agentPath, "replay", "--no-dns", "-o", "json", path)
		var errs bytes.Buffer
		cmd.Stderr = &errs
		start := time.Now()
		if err := cmd.Run(); err != nil {
			return 0, 0, fmt.Errorf("mxshield-agent replay: %w: %s", err, errs.Bytes())
		}
		if d := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(); minCPU == 0 || d < minCPU {
			minCPU = d
		}
		if d := time.Since(start); minWall == 0 || d < minWall {
			minWall = d
		}
	}
	return minCPU, minWall, nil
}

// compareLive has both programs tail the same log file while an attack is written to it.
func (b *bench) compareLive(ctx context.Context) error {
	path := filepath.Join(b.fail2ban.LogDir(), "mail.log")
	agent, client, stop, err := b.startAgent(ctx, path)
	if err != nil {
		return err
	}
	defer stop()
	agentBefore, err := lab.ProcessCPU(agent)
	if err != nil {
		return err
	}
	banBefore, err := b.fail2ban.CPUTime()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer log.Close()
	start := time.Now()
	if err := writeAttack(ctx, log, b.sources); err != nil {
		return err
	}
	writeTime := time.Since(start)

	// Poll both programs at the same rate until each has blocked all sources.
	var agentTime, fail2banTime time.Duration
	var agentCPU, fail2banCPU time.Duration
	blocked, banned := 0, 0
	for agentTime == 0 || fail2banTime == 0 {
		if agentTime == 0 {
			var s control.Status
			if err := client.Get(ctx, "/v1/status", nil, &s); ctx.Err() != nil {
				break
			} else if err != nil {
				return err
			}
			blocked = s.Blocks.Blocks
			if blocked >= b.sources {
				agentTime = time.Since(start)
				if agentCPU, err = lab.ProcessCPU(agent); err != nil {
					return err
				}
			}
		}
		if fail2banTime == 0 {
			banned = b.fail2ban.BanCount()
			if banned >= b.sources {
				fail2banTime = time.Since(start)
				if fail2banCPU, err = b.fail2ban.CPUTime(); err != nil {
					return err
				}
			}
		}
		if ctx.Err() != nil {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	if agentTime == 0 {
		return fmt.Errorf("the agent blocked only %d of %d attackers", blocked, b.sources)
	}
	suffix := ""
	// fail2ban did not finish before the timeout, so the elapsed time is a lower bound.
	if fail2banTime == 0 {
		fail2banTime = time.Since(start)
		suffix = fmt.Sprintf(" or more (%d of %d banned)", banned, b.sources)
		if fail2banCPU, err = b.fail2ban.CPUTime(); err != nil {
			return err
		}
	}
	agentCPU = max(agentCPU-agentBefore, 10*time.Millisecond)
	fail2banCPU = fail2banCPU - banBefore
	fmt.Fprintf(b.table, "| %d attackers, %d lines written in %.1f s: time until all are blocked\t| %.2f s\t| %.2f s%s\t| %.1fx\t|\n",
		b.sources, linesPerSource*b.sources, writeTime.Seconds(), agentTime.Seconds(), fail2banTime.Seconds(), suffix, fail2banTime.Seconds()/agentTime.Seconds())
	fmt.Fprintf(b.table, "| CPU seconds until all are blocked\t| %.2f\t| %.2f\t| %.1fx\t|\n", agentCPU.Seconds(), fail2banCPU.Seconds(), fail2banCPU.Seconds()/agentCPU.Seconds())
	return nil
}

// Ten unknown recipients are worth a block, but the agent misses a few whose hashes collide.
const recipientsPerSource, linesPerSource = 20, 22

// writeAttack writes one session for each source. It uses current timestamps and writes as fast as log accepts the
// data.
func writeAttack(ctx context.Context, log io.Writer, sources int) error {
	w := bufio.NewWriter(log)
	for i := range sources {
		// Spread the sources over 198.18.0.0/15, because the agent would block a /24 with many attackers as a whole.
		ip := fmt.Sprintf("198.%d.%d.%d", 18+i&1, i>>1&255, 1+i>>9&127)
		line := func(format string, args ...any) {
			fmt.Fprintf(w, "%s mx1 postfix/smtpd[%d]: "+format+"\n", append([]any{time.Now().UTC().Format("2006-01-02T15:04:05.000000Z07:00"), 1000 + i%100}, args...)...)
		}
		line("connect from unknown[%s]", ip)
		for n := range recipientsPerSource {
			line("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <guess%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; "+
				"from=<s@example.net> to=<guess%d@example.org> proto=ESMTP helo=<client.example.net>", ip, n, n)
		}
		line("disconnect from unknown[%s] ehlo=1 mail=1 rcpt=0/%d quit=1 commands=3/%d", ip, recipientsPerSource, recipientsPerSource+3)
		if err := w.Flush(); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// startAgent starts the agent in the network namespace and returns its PID and a control API client.
func (b *bench) startAgent(ctx context.Context, log string) (pid int, client *control.Client, stop func(), err error) {
	dir := filepath.Join(b.lab.Dir(), "agent")
	fs := filepath.Join(dir, "bpf")
	if err := errors.Join(os.MkdirAll(fs, 0o755), unix.Mount("bpf", fs, "bpf", 0, "")); err != nil {
		return 0, nil, nil, fmt.Errorf("mount bpffs: %w", err)
	}
	conf := filepath.Join(dir, "conf.yaml")
	quoted, err := json.Marshal(log)
	if err != nil {
		return 0, nil, nil, err
	}
	text := fmt.Sprintf("state: %[1]s/state.db\nsocket: %[1]s/sock\npins: %[1]s/bpf/mxshield\nlogs: [{file: %[2]s}]\ndns: {resolvers: [127.0.0.1]}\n", dir, quoted)
	if err := os.WriteFile(conf, []byte(text), 0o644); err != nil {
		return 0, nil, nil, err
	}
	out, err := os.Create(filepath.Join(dir, "agent.log"))
	if err != nil {
		return 0, nil, nil, err
	}
	defer out.Close()
	cmd := b.host.Command(b.agentPath, "--config", conf, "--log-level", "warn")
	cmd.Stdout = out
	cmd.Stderr = out
	if err := cmd.Start(); err != nil {
		return 0, nil, nil, err
	}
	stop = func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // Wait always returns "signal: killed" here.
		// The BPF program is removed with the namespace's interfaces, and its pins are removed with this file system.
		_ = unix.Unmount(fs, unix.MNT_DETACH)
	}
	client = control.NewClient(filepath.Join(dir, "sock"), 10*time.Second)
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		var s control.Status
		if err = client.Get(ctx, "/v1/status", nil, &s); err == nil && len(s.Inputs) == 1 && s.Inputs[0].State == "following" {
			return cmd.Process.Pid, client, stop, nil
		}
		if time.Now().After(end) || ctx.Err() != nil {
			stop()
			text, _ := os.ReadFile(filepath.Join(dir, "agent.log"))
			return 0, nil, nil, fmt.Errorf("the agent did not start: %w: %s", err, text[max(0, len(text)-500):])
		}
	}
}
