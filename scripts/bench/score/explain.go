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

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// evidence is the first log with what both builds made of it.
type evidence struct {
	hosts []traffic.Host
	of    [2]*outcome
}

func (b *builds) evidence(ctx context.Context, o options) (*evidence, error) {
	l, err := b.log(o, o.seed)
	if err != nil {
		return nil, err
	}
	e := evidence{hosts: l.Truth.Hosts}
	e.of, err = b.both(ctx, l, o.personas)
	return &e, err
}

var buildNames = [2]string{"old", "new"}

// explainHost prints what a host did behind the new build, and what both made of it.
func (b *builds) explainHost(ctx context.Context, o options, out io.Writer) error {
	addr, err := netip.ParseAddr(o.host)
	if err != nil {
		return err
	}
	e, err := b.evidence(ctx, o)
	if err != nil {
		return err
	}
	linesOf(e.of[1].log, addr, out)
	i := slices.IndexFunc(e.hosts, func(h traffic.Host) bool { return h.Prefix.Contains(addr) })
	if i < 0 {
		return fmt.Errorf("%s is not in the log of seed %d", addr, o.seed)
	}
	h := e.hosts[i]
	fmt.Fprintf(out, "\n%s: %s (%s)\n", h.Prefix, h.Role, did(h))
	for i, x := range e.of {
		for _, k := range blocksOf(h, x.blocks) {
			fmt.Fprintf(out, "%s: %s until %s\n", buildNames[i], k, k.Until.Format(time.DateTime))
		}
	}
	return nil
}

// explainKind prints a row for each host of a kind, with its first block by either build.
func (b *builds) explainKind(ctx context.Context, o options, out io.Writer) error {
	e, err := b.evidence(ctx, o)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "seed %d\n", o.seed)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, h := range e.hosts {
		if !strings.Contains(h.Role, o.kind) {
			continue
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t", h.Prefix, h.Role, did(h))
		for i, x := range e.of {
			says := "not blocked"
			if own := blocksOf(h, x.blocks); len(own) > 0 {
				says = own[0].String()
			}
			fmt.Fprintf(w, "%s: %s\t", buildNames[i], says)
		}
		fmt.Fprintln(w)
	}
	return w.Flush()
}

// harmed has a line for each honest host that was blocked.
func harmed(seed uint64, hosts []traffic.Host, blocks []blocked) []string {
	var lines []string
	for _, h := range hosts {
		if h.Attacker {
			continue
		}
		if own := blocksOf(h, blocks); len(own) > 0 {
			lines = append(lines, fmt.Sprintf("seed %d, %s, %s: %s", seed, h.Prefix, h.Role, own[0]))
		}
	}
	return lines
}

// did is what the truth says of a host.
func did(h traffic.Host) string {
	if h.Attacker {
		return fmt.Sprintf("attacker, %d offences", len(h.Offences))
	}
	return fmt.Sprintf("honest, %d messages, %d logins", len(h.Messages), len(h.Logins))
}

func (b blocked) String() string {
	return fmt.Sprintf("%s %s (%s) at %s: %s", b.Prefix, b.Cause, b.Scope, b.At.Format(time.DateTime), b.Evidence)
}

// linesOf prints the lines that name the address, and the others of its messages.
func linesOf(l *traffic.Log, addr netip.Addr, out io.Writer) {
	queued := map[string]bool{}
	for _, line := range l.Lines {
		_, text, _ := strings.Cut(line, ": ")
		id, text, _ := strings.Cut(text, ": ")
		named := names(line, addr)
		if named && strings.HasPrefix(text, "client=") {
			queued[id] = true
		}
		if named || queued[id] {
			fmt.Fprintln(out, line)
		}
	}
}

// names says that a line has the address, and not a longer one that begins with it.
func names(line string, addr netip.Addr) bool {
	a := addr.String()
	return strings.Contains(line, "["+a+"]") || strings.Contains(line, "rip="+a+",")
}
