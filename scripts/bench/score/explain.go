package main

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// This file implements the flags -host and -role, which show how the two builds of the agent treated particular hosts
// of a synthetic log. A host's role, such as newsletter, is the behavior that the log generator gave it.

// firstLogResult holds the hosts in the synthetic log of the first seed, and the result of replaying that log with each
// build.
type firstLogResult struct {
	hosts    []traffic.Host
	outcomes [2]*replayOutcome // indexed by oldBuild and newBuild
}

func (b *buildPair) simulateFirstLog(ctx context.Context, o options) (*firstLogResult, error) {
	log, err := b.generateLogAndConfigs(o, o.seed)
	if err != nil {
		return nil, err
	}
	result := firstLogResult{hosts: log.Truth.Hosts}
	result.outcomes, err = b.simulateBoth(ctx, log, o.useScriptedHosts)
	return &result, err
}

var buildNames = [2]string{"old", "new"}

// explainHost prints one host's log lines, as simulated with the new build, and the blocks that each build made for
// that host.
func (b *buildPair) explainHost(ctx context.Context, o options, out io.Writer) error {
	addr, err := netip.ParseAddr(o.host)
	if err != nil {
		return err
	}
	result, err := b.simulateFirstLog(ctx, o)
	if err != nil {
		return err
	}

	printHostLines(result.outcomes[newBuild].log, addr, out)
	i := slices.IndexFunc(result.hosts, func(h traffic.Host) bool { return h.Prefix.Contains(addr) })
	if i < 0 {
		return fmt.Errorf("%s does not appear in the log for seed %d", addr, o.seed)
	}

	h := result.hosts[i]
	fmt.Fprintf(out, "\n%s: %s (%s)\n", h.Prefix, h.Role, describeHost(h))
	for build, outcome := range result.outcomes {
		for _, block := range blocksAffecting(h, outcome.blocks) {
			fmt.Fprintf(out, "%s: %s until %s\n", buildNames[build], block, block.end().Format(time.DateTime))
			for _, trial := range block.Trials {
				fmt.Fprintf(out, "  trial at %s\n", trial.From.Format(time.DateTime))
			}
		}
	}
	return nil
}

// explainRole prints a row for each host whose role matches the -role flag. The row shows when each build first blocked
// the host.
func (b *buildPair) explainRole(ctx context.Context, o options, out io.Writer) error {
	result, err := b.simulateFirstLog(ctx, o)
	if err != nil {
		return err
	}

	fmt.Fprintf(out, "seed %d\n", o.seed)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, h := range result.hosts {
		if !strings.Contains(h.Role, o.role) {
			continue
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t", h.Prefix, h.Role, describeHost(h))
		for build, outcome := range result.outcomes {
			status := "not blocked"
			if hostBlocks := blocksAffecting(h, outcome.blocks); len(hostBlocks) > 0 {
				status = hostBlocks[0].String()
			}
			fmt.Fprintf(w, "%s: %s\t", buildNames[build], status)
		}
		fmt.Fprintln(w)
	}
	return w.Flush()
}

// falsePositives returns one line of text for each legitimate host that was blocked.
func falsePositives(seed uint64, hosts []traffic.Host, blocks []replayBlock) []string {
	var lines []string
	for _, h := range hosts {
		if h.Attacker {
			continue
		}
		if hostBlocks := blocksAffecting(h, blocks); len(hostBlocks) > 0 {
			lines = append(lines, fmt.Sprintf("seed %d, %s, %s: %s", seed, h.Prefix, h.Role, hostBlocks[0]))
		}
	}
	return lines
}

// describeHost summarizes what h really is, an attacker or a legitimate host, and what it did in the synthetic log.
func describeHost(h traffic.Host) string {
	if h.Attacker {
		return fmt.Sprintf("attacker, %s", hint.Count(len(h.Offences), "event", "events"))
	}
	messages := hint.Count(len(h.Messages), "message", "messages")
	logins := hint.Count(len(h.Logins), "login", "logins")
	return fmt.Sprintf("legitimate, %s, %s", messages, logins)
}

func (b replayBlock) String() string {
	return fmt.Sprintf("%s %s (%s) at %s: %s", b.Prefix, b.Cause, b.Scope, b.At.Format(time.DateTime), b.Evidence)
}

// printHostLines prints the log lines that contain addr, and all lines about the messages that addr sent. It finds
// those by their queue ID, which it learns from a line such as
//
//	... postfix/smtpd[1]: 4A1B2C: client=mail.example.net[192.0.2.7]
func printHostLines(l *traffic.Log, addr netip.Addr, out io.Writer) {
	sentByHost := map[string]bool{} // by queue ID
	for _, line := range l.Lines {
		_, message, _ := strings.Cut(line, ": ")
		queueID, details, _ := strings.Cut(message, ": ")

		hasAddr := mentionsAddr(line, addr)
		if hasAddr && strings.HasPrefix(details, "client=") {
			sentByHost[queueID] = true
		}
		if hasAddr || sentByHost[queueID] {
			fmt.Fprintln(out, line)
		}
	}
}

// mentionsAddr reports whether line contains exactly addr, as opposed to a longer address with the same beginning.
// Postfix writes an address in brackets, and Dovecot after rip=.
func mentionsAddr(line string, addr netip.Addr) bool {
	a := addr.String()
	return strings.Contains(line, "["+a+"]") || strings.Contains(line, "rip="+a+",")
}
