package control

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file contains the formatting helpers that the agent and mxshieldctl share.

// ShortPrefix formats a prefix, omitting the length for a single address.
func ShortPrefix(p netip.Prefix) string {
	if p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}

// LocalTime formats t with [hint.Time] in the local time zone. The zero time is "never".
func LocalTime(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return hint.Time(t.Local())
}

// FormatDuration formats d rounded to its two largest units, and omits a zero unit. Examples are "5s", "1h30m" and
// "2d3h". Days are used from two days.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour

	switch {
	case d < time.Hour:
		return hint.Duration(d.Round(time.Second))
	case d < 2*day:
		return hint.Duration(d.Round(time.Minute))
	}

	d = d.Round(time.Hour)
	hours := d % day
	if hours == 0 {
		return hint.Duration(d)
	}
	return hint.Duration(d-hours) + hint.Duration(hours)
}

// DescribeScope describes in words the ports that a block of scope s closes. Use [Ports.ClosedBy] instead if the port
// numbers are known.
func DescribeScope(s block.Scope) string {
	if s == block.ScopeAll {
		return "all protected ports"
	}
	return "the MX ports"
}

// ClosedBy formats the ports that a block of scope s closes. It falls back to a general description if no ports are
// known.
func (p *Ports) ClosedBy(s block.Scope) string {
	list := p.MX
	if s == block.ScopeAll {
		list = slices.Concat(p.MX, p.Submission, p.Mailbox)
	}
	return cmp.Or(PortList(list), DescribeScope(s))
}

// PortList formats ports as "port 25" or "ports 25, 465 and 587".
func PortList(ports []uint16) string {
	if len(ports) == 0 {
		return ""
	}

	var numbers []string
	for _, p := range ports {
		numbers = append(numbers, strconv.Itoa(int(p)))
	}
	if len(numbers) == 1 {
		return "port " + numbers[0]
	}
	return "ports " + hint.JoinWithAnd(numbers)
}

// PassReason explains why packets from blocked sources currently pass: dropping is switched off, or this is a dry run.
// It returns "" if they are dropped.
func PassReason(off, dryRun bool) string {
	switch {
	case off:
		return "filtering is OFF, so no packets are dropped on this host until you run `mxshieldctl on`"
	case dryRun:
		return "this is a dry run, so no packets are dropped on this host"
	}
	return ""
}

// Parenthesize returns text in parentheses with a leading space, or "" if text is empty.
func Parenthesize(text string) string {
	if text == "" {
		return ""
	}
	return " (" + text + ")"
}
