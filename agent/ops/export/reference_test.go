//go:build linux

package export

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/reference"
)

// The tests in this file generate the tables of the manual's page on metrics. reference.Check fails if the page has a
// different text.

// metricSections assigns metrics to the sections of the page by name prefix. All others are in the section "general".
var metricSections = map[string][]string{
	"filter":        {"packets_", "drop_", "kernel_", "interface_", "limit_", "sessions_", "tell_"},
	"blocklist":     {"blocks", "entries", "allows", "clears", "unenforced_", "senders", "sources"},
	"logs":          {"events_", "input_"},
	"flood":         {"flood"},
	"dns":           {"dns_", "hold_", "own_", "publish_"},
	"notifications": {"notify_"},
	"cluster":       {"cluster_"},
}

func sectionOf(m *metric) string {
	for section, prefixes := range metricSections {
		if slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(m.name, "mxshield_"+p) }) {
			return section
		}
	}
	return "general"
}

func code(s string) string { return "`" + s + "`" }

func TestReferenceMetrics(t *testing.T) {
	byName := func(a, b *metric) int { return cmp.Compare(a.name, b.name) }
	rows := map[string][][]string{}
	for _, m := range slices.SortedFunc(slices.Values(allMetrics), byName) {
		// The page gives the types by this rule.
		isCounter := m.kind == prometheus.CounterValue
		if isCounter != strings.HasSuffix(m.name, "_total") {
			t.Errorf("%s has the type %v, want a counter exactly if the name ends in _total", m.name, m.kind.ToDTO())
		}

		var labels []string
		for _, l := range m.labels {
			labels = append(labels, code(l))
		}
		name := code(m.name)
		if len(labels) > 0 {
			name += " (" + hint.List(labels) + ")"
		}

		section := sectionOf(m)
		rows[section] = append(rows[section], []string{name, m.help})
	}

	header := []string{"Metric", "Meaning"}
	for section := range rows {
		reference.Check(t, "metrics", section, reference.Table(header, rows[section]))
	}
}

func TestReferenceBlockCauses(t *testing.T) {
	var names []string
	for _, c := range block.Causes() {
		names = append(names, code(c.String()))
	}
	reference.Check(t, "metrics", "causes", "The values of `cause` are "+hint.List(names)+".")
}

var reasonMeanings = map[bpf.Reason]string{
	bpf.DropExact:         "The client (an IPv4 address or IPv6 /64) is blocked.",
	bpf.DropCIDR:          "The client is in a blocked network.",
	bpf.DropExtHeaders:    "The client is blocked, and IPv6 extension headers hide the TCP ports.",
	bpf.DropLimitedSource: "The SYN exceeds the connection rate limit per client.",
	bpf.DropLimitedTotal:  "The SYN exceeds the overall connection rate limit.",
	bpf.DropHeld:          "The first SYN of a new client is dropped once, during the pre-accept DNSBL lookup.",
	bpf.DropStranger: "Admission control dropped the SYN of an unknown client in flood mode, " +
		"or data of a session that flood mode is closing.",

	bpf.PassNotIP:      "The packet is not IP (for example ARP or LLDP), or has more than two VLAN tags.",
	bpf.PassMalformed:  "The IP version or header length is invalid. The network stack discards the packet.",
	bpf.PassTruncated:  "The packet ends before the TCP ports.",
	bpf.PassNotTCP:     "The IP protocol is not TCP.",
	bpf.PassFragment:   "The packet is an IP fragment other than the first.",
	bpf.PassOtherPort:  "The destination port is not protected.",
	bpf.PassNotBlocked: "The port is protected, and the client is not blocked.",
	bpf.PassExpired:    "The client's block has expired.",
	bpf.PassOutOfScope: "The client's block does not cover this port.",
	bpf.PassHole: "The client is in a blocked network, but a more specific entry exempts it; " +
		"or its connection is in a trial or being closed.",
	bpf.PassExtHeaders: "IPv6 extension headers hide the TCP ports, and the client is not blocked.",
	bpf.PassExempt:     "The port is protected, but the destination IP address is exempt.",
	bpf.PassAnswered: "The client is blocked, and the packet is redirected to the agent, " +
		"which sends the reject message.",
}

func TestReferencePacketReasons(t *testing.T) {
	var rows [][]string
	for i := range len(bpf.Counters{}) {
		r := bpf.Reason(i)
		if reasonMeanings[r] == "" {
			t.Errorf("add %s to reasonMeanings", r)
		}
		rows = append(rows, []string{code(r.String()), reasonMeanings[r]})
	}

	slices.SortFunc(rows, slices.Compare)
	reference.Check(t, "metrics", "reasons", reference.Table([]string{"Reason", "Meaning"}, rows))
}

// alertConditions describes the expression of each alert rule in words.
var alertConditions = map[string]string{
	"MxshieldGone":             "An agent that was scraped before can no longer be scraped.",
	"MxshieldOff":              "Filtering is turned off.",
	"MxshieldWarns":            "`mxshieldctl status` shows at least one warning.",
	"MxshieldLogBehind":        "The agent is more than 5 minutes behind in reading a log.",
	"MxshieldOwnAddressListed": "One of your own IP addresses is listed on a DNSBL.",
	"MxshieldFloodLasts":       "Flood mode is active.",
	"MxshieldMessagesLost":     "A notification or hook call was abandoned in the last 24 hours.",
	"MxshieldReplicationStuck": "Replication is stuck: the node is missing entries that a peer has.",
	"MxshieldPeerUnreachable":  "A peer is not responding, was never reached, or has an incompatible protocol version.",
}

func TestReferenceAlertRules(t *testing.T) {
	var rows [][]string
	for _, r := range readAlertRules(t) {
		if alertConditions[r.Alert] == "" {
			t.Errorf("add %s to alertConditions", r.Alert)
		}
		duration := cmp.Or(r.For, "0m")
		rows = append(rows, []string{code(r.Alert), r.Labels.Severity, duration, alertConditions[r.Alert]})
	}

	header := []string{"Alert", "Severity", "For", "Condition"}
	reference.Check(t, "metrics", "alerts", reference.Table(header, rows))
}
