package commands

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// statusPrinter prints the agent's status as lines with a label and a value:
//
//	filter       on
//	node         mx1.example.org, agent 0.14.0, up 3s
//	interface    eth0 (native XDP)
//	ports        SMTP 25; submission 465, 587
//	blocks       1 active
//	packets      3 dropped, 0 passed
//	log          journal:mail, following, 113 lines, last 3s ago
//
// A line with an empty label continues the previous one. The default output fits on a 24-line screen for a typical
// host, because it omits settings, idle features and most counters that are zero.
type statusPrinter struct {
	status *control.Status
	line   fieldPrinter
	long   bool // whether to print everything (--long)
}

// printStatus prints all lines of the status. The agent leaves the section of a disabled feature nil.
func printStatus(term *terminal, s *control.Status, long bool) {
	p := &statusPrinter{status: s, line: term.newFieldPrinter("", 12), long: long}

	p.printFilter()
	p.printBlocks()
	p.printAllowlist()
	for _, proxy := range s.Proxies {
		p.line("exempt", "%s: %s", proxy.Prefix, proxy.Rule)
	}
	p.printPackets()
	p.printRateLimits()
	p.printConnectionHandling()

	for _, input := range s.Inputs {
		p.printInput(&input)
	}
	if s.DNS != nil {
		p.printDNS(s.DNS)
	}
	if s.Hold != nil {
		p.printPreAccept(s.Hold)
	}
	if s.Cluster != nil {
		p.printCluster(s.Cluster)
	}

	p.printFeeds()
	p.printFeatures()
	if long {
		p.line("clients", "%d with a score; %s", s.Sources, formatCreditCount(s.KnownSenders))
		p.line("state file", "%s, %d kB", s.State.Path, s.State.Bytes/1024)
	}
	p.printNotesAndWarnings()
}

// phrases collects the parts of one line, such as "2 manual" and "1 from the config".
type phrases []string

// addIf appends a formatted phrase if show is true.
func (p *phrases) addIf(show bool, format string, args ...any) {
	if show {
		*p = append(*p, fmt.Sprintf(format, args...))
	}
}

// age formats the time since t, by the agent's clock.
func (p *statusPrinter) age(t time.Time) string { return formatDuration(p.status.Now.Sub(t)) }

// printItems prints one line that lists items, separated by sep.
func (p *statusPrinter) printItems(label string, items []string, sep string) {
	p.line(label, "%s", strings.Join(items, sep))
}

var attachModeNames = map[string]string{
	"native":  "native XDP",
	"generic": "generic XDP",
	"tcx":     "tcx, not XDP; see status --long",
	"clsact":  "clsact, not XDP; see status --long",
}

// printFilter prints whether packets are being dropped, and on which interfaces and ports.
func (p *statusPrinter) printFilter() {
	s := p.status
	switch {
	case s.Off != nil:
		p.line("filter", "OFF since %s by %s%s: no packets are dropped on this host; run `mxshieldctl on` to resume",
			formatTime(s.Off.Since), s.Off.By, quoteInParentheses(s.Off.Reason))
	case s.DryRun:
		p.line("filter", "DRY RUN: no packets are dropped on this host")
	default:
		p.line("filter", "on")
	}

	node := phrases{s.Node, "agent " + s.Version}
	node.addIf(p.long, "pid %d", s.PID)
	p.line("node", "%s, up %s", strings.Join(node, ", "), p.age(s.Started))

	var names []string
	for _, iface := range s.Interfaces {
		if p.long {
			p.line("interface", "%s, attach mode %s", iface.Name, iface.Mode)
		} else {
			names = append(names, iface.Name+" ("+displayName(attachModeNames, iface.Mode)+")")
		}
	}
	p.line.ifSet("interface", strings.Join(names, ", ")) // Without --long, the interfaces share one line.

	ports := phrases{
		"SMTP " + cmp.Or(hint.List(s.Ports.MX), "none"),
		"submission " + cmp.Or(hint.List(s.Ports.Submission), "none"),
	}
	ports.addIf(len(s.Ports.Mailbox) > 0, "IMAP/POP3 %s", hint.List(s.Ports.Mailbox))
	p.printItems("ports", ports, "; ")
	for _, c := range s.Containers {
		p.line("container", "%s", c)
	}
}

// printBlocks prints the number of blocks, such as "40 active (2 manual); 1 recently unblocked", their causes, and the
// settings that determine when a client is blocked.
func (p *statusPrinter) printBlocks() {
	s := p.status
	total := fmt.Sprintf("%d active", s.Blocks.Blocked())
	if passReason(s) != "" {
		total = fmt.Sprintf("%d would be active", s.Blocks.Blocked())
	}
	if s.Blocks.Duplicates > 0 { // the numbers by cause count entries, of which a client can have several
		total += ", from " + hint.Count(s.Blocks.Blocks, "entry", "entries")
	}

	var details phrases
	details.addIf(p.long || s.Blocks.Manual > 0, "%d manual", s.Blocks.Manual)
	details.addIf(p.long || s.Accepted > 0, "%d with accepted mail or logins", s.Accepted)
	total += control.Parenthesize(strings.Join(details, ", "))

	items := phrases{total}
	items.addIf(p.long || s.Blocks.Clears > 0, "%d recently unblocked", s.Blocks.Clears)
	p.printItems("blocks", items, "; ")
	if s.Accepted > 0 {
		p.line("", "to review them, run `mxshieldctl list --known`")
	}

	if len(s.Blocks.Causes) > 1 {
		var causes phrases
		for _, cause := range block.Causes() {
			n := s.Blocks.Causes[cause].Sum()
			causes.addIf(n > 0, "%s %d", control.DescribeCause(cause), n)
		}
		p.printItems("", causes, ", ")
	}

	if settings := s.Settings; settings != nil {
		if p.long {
			p.line("block", "%s", settings)
		}
		if len(settings.Changed) > 0 {
			p.line("weights", "changed in the config: %s", settings.PointList(settings.Changed))
		}
	}
}

// printAllowlist prints the number of allowlist entries of each type, such as "2 manual, 1 from the config". In the
// status, Never holds the configured and built-in prefixes, and Senders the DNS-based entries such as spf:example.org.
func (p *statusPrinter) printAllowlist() {
	s := p.status
	var configured, providers, failed, ranges int
	for _, entry := range s.Never {
		if entry.Config {
			configured++
		}
	}
	for _, sender := range s.Senders {
		ranges += sender.Ranges
		if sender.Preset {
			providers++
		}
		if sender.Error != "" {
			failed++
		}
	}

	var items phrases
	items.addIf(s.Blocks.Allows > 0, "%d manual", s.Blocks.Allows)
	items.addIf(configured > 0, "%d from the config", configured)
	items.addIf(len(s.Senders) > providers, "%d DNS-based", len(s.Senders)-providers)
	items.addIf(providers > 0, "%s", hint.Count(providers, "large provider", "large providers"))
	items.addIf(p.long, "%d built-in", len(s.Never)-configured)
	if len(items) == 0 {
		return
	}

	parts := phrases{strings.Join(items, ", ")}
	parts.addIf(failed > 0, "the DNS lookup failed for %d of them", failed)
	parts.addIf(p.long && len(s.Senders) > 0, "%s resolved", hint.Count(ranges, "range", "ranges"))
	p.printItems("allowlist", parts, "; ")
}

// printPackets prints the eBPF filter's counters, which are keyed by the reason for dropping or passing a packet.
func (p *statusPrinter) printPackets() {
	packets := p.status.Packets
	var drops, passes uint64
	for reason, n := range packets {
		if strings.HasPrefix(reason, "drop") {
			drops += n
		} else {
			passes += n
		}
	}

	p.line("packets", "%d dropped, %d passed", drops, passes)
	for _, reason := range slices.Sorted(maps.Keys(packets)) {
		if p.long && packets[reason] > 0 {
			p.line("", "%-22s %d", reason, packets[reason])
		}
	}
}

// printRateLimits prints each limit on new connections that has dropped packets.
func (p *statusPrinter) printRateLimits() {
	limits := p.status.Limits
	if limits == nil {
		return
	}
	printLimit := func(rate, burst int, scope string, dropped uint64) {
		if rate > 0 && (p.long || dropped > 0) {
			p.line("rate limit", "%s/s %s (burst %d), %d dropped",
				hint.Count(rate, "connection", "connections"), scope, burst, dropped)
		}
	}

	printLimit(limits.SYNPerSource, limits.SourceBurst, "per client", p.status.Packets["drop_limited_source"])
	printLimit(limits.SYNTotal, limits.TotalBurst, "in total", p.status.Packets["drop_limited_total"])
}

// printConnectionHandling prints the state of flood protection, the state of the reject message that tells blocked
// clients about their block, and the number of connections that were closed by a block.
func (p *statusPrinter) printConnectionHandling() {
	s := p.status
	if flood := s.Flood; flood != nil {
		hasFlooded := flood.Floods > 0 || !flood.Since.IsZero()
		if p.long || hasFlooded {
			p.printFlood("", flood)
		}
	}
	if flood := s.FloodSubmission; flood != nil && flood.Floods > 0 {
		p.printFlood("submission: ", flood)
	}

	// Told describes the reject message: Why is the reason that it is off, and Heard counts the messages sent.
	if responder := s.Told; responder != nil {
		if responder.Why != "" {
			p.line("reject msg", "off: %s", responder.Why)
		} else if p.long || responder.Heard > 0 {
			p.line("reject msg", "on, %d sent", responder.Heard)
		}
	}
	if s.Ended > 0 {
		p.line("connections", "%s closed",
			hint.Count(s.Ended, "open connection of a blocked client", "open connections of blocked clients"))
	}
}

// printFlood prints the state of admission control, which limits connections from unknown clients during a flood
// (config key limits.flood). Known senders, which have a history of legitimate mail or logins, are never delayed.
// portLabel starts the line, and is empty for port 25.
func (p *statusPrinter) printFlood(portLabel string, flood *control.Flood) {
	exempt := hint.Count(flood.Known, "known sender", "known senders") + " exempt"
	if flood.Since.IsZero() { // No flood is in progress.
		state := "none"
		if flood.Floods > 0 {
			state = fmt.Sprintf("none now, %d since the agent started", flood.Floods)
		}
		if p.long {
			state += "; " + exempt
		}
		p.line("flood", "%s%s", portLabel, state)
		return
	}

	p.line("flood", "%sACTIVE for %s: admitting %.1f%% of unknown clients at once; "+
		"the others retry, and those with non-generic reverse DNS go first",
		portLabel, p.age(flood.Since), 100*flood.Share)
	connections := hint.Count(flood.Served+flood.Waiting, "connection", "connections")
	details := phrases{fmt.Sprintf("unknown clients hold %d of %s", flood.Strangers, connections), exempt}
	details.addIf(flood.KeptOut > 0, "%s admitted last",
		hint.Count(flood.KeptOut, "abusive client or network", "abusive clients or networks"))
	p.printItems("", details, "; ")
}

// printInput prints the state of one mail log that the agent reads.
func (p *statusPrinter) printInput(in *control.Input) {
	label := "log"
	// The files that match a glob are listed below the glob's own line, by default only if they have a problem.
	if in.Of != "" {
		isHealthy := in.State == "following" && in.LastError == "" && in.Detail == "" && in.LagSeconds < 1
		if isHealthy && !p.long {
			return
		}
		label = ""
	}

	items := phrases{in.ID, in.State, hint.Count(in.Lines, "line", "lines")}
	items.addIf(!in.LastLine.IsZero(), "last %s ago", p.age(in.LastLine))
	items.addIf(in.Lag > 0, "%s behind", hint.Count(in.Lag, "byte", "bytes"))
	items.addIf(in.LagSeconds >= 1, "%s behind", formatDuration(secondsToDuration(in.LagSeconds)))
	p.printItems(label, items, ", ")

	p.line.ifSet("", in.Detail)
	p.line.ifSet("", in.LastError)
}

// printDNS prints one line for each DNSBL, and one for each resolver that is down.
func (p *statusPrinter) printDNS(dns *control.DNS) {
	for _, list := range dns.Lists {
		if list.Refuses { // The list comes from the MTA's config.
			p.line("DNSBL", "%s (from the MTA): %s", list.Zone, p.formatMTAList(&list))
		} else {
			p.line("DNSBL", "%s: %s", list.Zone, p.formatConfiguredList(&list))
		}
		if list.Hint != "" && list.IPv4 != "suspended" { // the warning about a suspension has the hint
			p.line("", "%s", list.Hint)
		}
	}

	for _, resolver := range dns.Resolvers {
		state := "ok"
		if resolver.Down {
			state = "DOWN: " + resolver.Why
		}
		if p.long {
			p.line("resolver", "%s, %s, %.0f ms, %s",
				resolver.Server, state, resolver.Millis, hint.Count(resolver.Failures, "failure", "failures"))
		} else if resolver.Down {
			p.line("resolver", "%s, %s", resolver.Server, state)
		}
	}

	if dns.Dropped > 0 {
		p.line("DNS queue", "%s not looked up because the queue was full", hint.Count(dns.Dropped, "client", "clients"))
	}
}

// formatConfiguredList describes the state of a DNSBL or DNSWL in dns.lists, such as "ok, 120 lookups, 7 listed".
func (p *statusPrinter) formatConfiguredList(list *control.DNSList) string {
	items := phrases{displayName(listStateNames, list.IPv4)}
	items.addIf(list.ConfirmOnly, "only confirms rejections")
	showIPv6 := p.long || list.IPv6 == "suspended"
	items.addIf(showIPv6 && list.IPv6 != list.IPv4, "IPv6 %s", displayName(listStateNames, list.IPv6))
	items.addIf(p.long || list.Asked > 0, "%s, %d listed",
		hint.Count(list.Asked, "lookup", "lookups"), list.Listed)
	items.addIf(p.long || list.Errors > 0, "%s", hint.Count(list.Errors, "error", "errors"))
	items.addIf(p.long || list.Skipped > 0, "%d skipped", list.Skipped)
	items.addIf(p.long, "%s left today, %.0f ms", hint.Count(list.Left, "query", "queries"), list.Millis)

	text := strings.Join(items, ", ")
	if effect := describeRejections(list); effect != "" {
		text += "; " + effect
	}
	return text
}

// formatMTAList describes the state of a DNSBL that only the MTA names.
func (p *statusPrinter) formatMTAList(list *control.DNSList) string {
	text := cmp.Or(describeRejections(list), "being tested")
	if list.Blocks && p.long {
		text += fmt.Sprintf("; %s, %s left today",
			hint.Count(list.Asked, "lookup", "lookups"), hint.Count(list.Left, "query", "queries"))
	}
	return text
}

// describeRejections describes what mxshield does when the MTA rejects a client because of a DNSBL.
func describeRejections(list *control.DNSList) string {
	const policy = "blocks after 2 rejects" // see the agent's package mtareject
	switch {
	case list.Blocks && list.Reason != "":
		return policy + ", but " + list.Reason
	case list.Blocks:
		return policy
	case list.Reason != "" && (list.Refuses || list.ConfirmOnly):
		return "not used for blocking: " + list.Reason
	case list.Reason != "" && list.IPv4 == "ok" && list.IPv6 != "suspended":
		return "only adds points: " + list.Reason
	}
	return ""
}

// printPreAccept prints the status of the pre-accept lookup, for which the filter delays the first SYN of a client
// until the agent has looked the client up on DNSBLs.
func (p *statusPrinter) printPreAccept(lookups *control.PreAcceptStatus) {
	state := "on"
	switch {
	case !lookups.IPv4 && !lookups.IPv6:
		state = "inactive: " + lookups.Why
	case !lookups.IPv6:
		state = "on for IPv4"
	case !lookups.IPv4:
		state = "on for IPv6"
	}

	var items phrases
	items.addIf(p.long || lookups.Held > 0, "%s, %d blocked",
		hint.Count(lookups.Held, "lookup", "lookups"), lookups.Listed)
	items.addIf(p.long, "%d not listed", lookups.Clean)
	items.addIf(p.long || lookups.Unanswered > 0, "%d timed out", lookups.Unanswered)
	items.addIf(p.long, "%d exempt", lookups.Spared)
	items.addIf(lookups.Busy+lookups.Untold > 0, "%d skipped (overload)", lookups.Busy+lookups.Untold)
	if len(items) > 0 {
		state += "; " + strings.Join(items, ", ")
	}
	p.line("pre-accept", "%s", state)

	if p.long {
		p.line("", "blocks at %g points; up to %s/s; latency %.0f ms; %s exempt",
			lookups.Points, hint.Count(lookups.Budget, "lookup", "lookups"), lookups.Millis,
			formatCreditCount(lookups.Known))
	}
}

// printCluster prints a line such as "2 of 2 peers reachable; in sync". Lag is the number of entries that this node has
// yet to receive from its peers.
func (p *statusPrinter) printCluster(cluster *control.ClusterStatus) {
	if cluster.Addr == "" {
		p.line("cluster", "not joined yet")
		return
	}

	items := phrases{fmt.Sprintf("%d of %s reachable", cluster.Alive, hint.Count(cluster.Peers, "peer", "peers"))}
	// Without a reachable peer, this node cannot know whether it lacks entries.
	items.addIf(cluster.Lag == 0 && cluster.Alive > 0 && len(cluster.Unmatched) == 0, "in sync")
	items.addIf(cluster.Lag == 0 && len(cluster.Unmatched) > 0, "comparing entries with %s",
		control.SummarizeNames(cluster.Unmatched))
	items.addIf(cluster.Lag > 0, "%s missing", hint.Count(cluster.Lag, "entry", "entries"))
	addPeers := func(state string, names []string) {
		items.addIf(len(names) > 0, "%s on %s", state, control.SummarizeNames(names))
	}
	addPeers("filtering off", cluster.Off)
	addPeers("dry run", cluster.DryRun)
	addPeers("agent stopped", cluster.Stopped)
	addPeers("warnings", cluster.WithWarnings)
	items.addIf(p.long, "%s from peers", hint.Count(cluster.Learned, "entry", "entries"))
	p.printItems("cluster", items, "; ")
	if cluster.Unshared {
		p.line("", "%s", control.UnsharedNote)
	}
}

// printFeeds prints one line per feed. `feed list` shows more detail.
func (p *statusPrinter) printFeeds() {
	for _, feed := range p.status.Feeds {
		size := formatPrefixCount(feed.Prefixes)
		if feed.Since.IsZero() {
			size = "not active yet"
		}
		items := phrases{feed.Name, size}
		items.addIf(!feed.Checked.IsZero(), "checked %s ago", p.age(feed.Checked))
		items.addIf(feed.Known > 0, "%s exempt", formatCreditCount(feed.Known))
		p.printItems("feed", items, ", ")
		if feed.Problem != "" {
			p.line("", "%s", formatFeedError(&feed))
		}
	}
}

// printFeatures prints the status of the other optional features that are enabled.
func (p *statusPrinter) printFeatures() {
	s := p.status
	if own := s.Own; own != nil {
		monitored := hint.Count(own.Watched, "own IP address", "own IP addresses") + " monitored"
		items := phrases{monitored, fmt.Sprintf("%d listed", own.Listed)}
		items.addIf(own.Unknown > 0, "%d without a current result", own.Unknown)
		p.printItems("reputation", items, ", ")
	}

	if publish := s.Publish; publish != nil {
		zones := strings.Trim(publish.Zone+", "+publish.Known, ", ")
		p.line("DNS zone", "%s on %s: %s, %d listed, %d refused",
			zones, publish.Listen, hint.Count(publish.Queries, "query", "queries"), publish.Listed, publish.Refused)
	}
	if s.Complaints != nil {
		p.line("complaints", "%s", formatComplaintStats(s.Complaints))
		for _, line := range formatRejectedReports(s.Complaints.Rejected) {
			p.line("feedback", "%s", line)
		}
	}

	for _, watcher := range s.Watchers {
		items := phrases{cmp.Or(watcher.Program, "no hook")}
		items.addIf(p.long, "pid %d", watcher.PID)
		p.line("watcher", "%s, run by %s, connected for %s",
			strings.Join(items, ", "), watcher.User, p.age(watcher.Since))
	}

	printNotifyStatus(s.Notify, p.line)
	if s.AbuseIPDB != nil {
		printAbuseIPDBStatus(s.AbuseIPDB, p.line)
	}
	if s.Metrics != "" {
		p.line("metrics", "http://%s/metrics", s.Metrics)
	}
}

// printNotesAndWarnings prints the end of the status. Notes on how the filter was attached need --long.
func (p *statusPrinter) printNotesAndWarnings() {
	s := p.status
	for _, note := range s.Notes {
		if p.long || !slices.Contains(s.AttachNotes, note) {
			p.line("note", "%s", note)
		}
	}

	for _, w := range s.Warnings {
		p.line("WARNING", "%s", w)
	}
	if len(s.Warnings) > 0 {
		p.line("hint", "see `mxshieldctl manual warnings` for causes and fixes")
	}
}
