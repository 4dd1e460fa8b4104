package commands

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// statusPrinter prints the agent's status as text. The default output fits on a 24-line screen for a typical host,
// because it omits settings, idle features and internal counters.
type statusPrinter struct {
	status *control.Status
	line   fieldPrinter
	long   bool // whether to print everything
}

func printStatus(to *terminal, s *control.Status, long bool) {
	p := &statusPrinter{status: s, line: to.newFieldPrinter("", 12), long: long}

	p.printFilter()
	p.printBlocks()
	p.printAllowlist()
	for _, proxy := range s.Proxies {
		p.line("exempt", "%s: %s", proxy.Prefix, proxy.Rule)
	}
	p.printPackets()
	p.printRateLimits()
	p.printConnectionHandling()

	for i := range s.Inputs {
		p.printInput(&s.Inputs[i])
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
		p.line("clients", "%d with a score; %s", s.Sources, formatKnownCount(s.KnownSenders))
		p.line("state file", "%s, %d kB", s.State.Path, s.State.Bytes/1024)
	}
	p.printNotesAndWarnings()
}

// appendIf appends a formatted item to list if ok is true.
func appendIf(list []string, ok bool, format string, args ...any) []string {
	if !ok {
		return list
	}
	return append(list, fmt.Sprintf(format, args...))
}

// printItems prints one line that lists items, separated by sep.
func (p *statusPrinter) printItems(label string, items []string, sep string) {
	p.line(label, "%s", strings.Join(items, sep))
}

var xdpModeNames = map[string]string{"native": "native XDP", "generic": "generic XDP"}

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

	node := appendIf([]string{s.Node, "agent " + s.Version}, p.long, "pid %d", s.PID)
	p.line("node", "%s, up %s", strings.Join(node, ", "), formatDuration(s.Now.Sub(s.Started)))

	var names []string
	for _, iface := range s.Interfaces {
		names = append(names, fmt.Sprintf("%s (%s)", iface.Name, cmp.Or(xdpModeNames[iface.Mode], iface.Mode)))
		if p.long {
			p.line("interface", "%s, attach mode %s", iface.Name, iface.Mode)
		}
	}
	if !p.long && len(names) > 0 {
		p.printItems("interface", names, ", ")
	}

	ports := []string{
		"SMTP " + cmp.Or(hint.List(s.Ports.MX), "none"),
		"submission " + cmp.Or(hint.List(s.Ports.Submission), "none"),
	}
	ports = appendIf(ports, len(s.Ports.Mailbox) > 0, "IMAP/POP3 %s", hint.List(s.Ports.Mailbox))
	p.printItems("ports", ports, "; ")
	for _, c := range s.Containers {
		p.line("container", "%s", c)
	}
}

// printBlocks prints the number of blocks and the settings that determine when a client is blocked.
func (p *statusPrinter) printBlocks() {
	s := p.status
	total := fmt.Sprintf("%d active", s.Blocks.Blocks)
	if s.DryRun {
		total = fmt.Sprintf("%d would be active", s.Blocks.Blocks)
	}
	details := appendIf(nil, p.long || s.Blocks.Manual > 0, "%d manual", s.Blocks.Manual)
	details = appendIf(details, p.long || s.Accepted > 0, "%d with accepted mail or logins", s.Accepted)
	total += control.Parenthesize(strings.Join(details, ", "))
	items := appendIf([]string{total}, p.long || s.Blocks.Clears > 0, "%d recently unblocked", s.Blocks.Clears)
	p.printItems("blocks", items, "; ")
	if s.Accepted > 0 {
		p.line("", "to review them, run `mxshieldctl list --known`")
	}

	if len(s.Blocks.Causes) > 1 {
		var causes []string
		for _, cause := range block.Causes() {
			n := s.Blocks.Causes[cause].Sum()
			causes = appendIf(causes, n > 0, "%s %d", control.DescribeCause(cause), n)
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

// printAllowlist prints the number of allowlist entries of each type.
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

	items := appendIf(nil, s.Blocks.Allows > 0, "%d manual", s.Blocks.Allows)
	items = appendIf(items, configured > 0, "%d from the config", configured)
	items = appendIf(items, len(s.Senders) > providers, "%d DNS-based", len(s.Senders)-providers)
	items = appendIf(items, providers > 0, "%s", hint.Count(providers, "large provider", "large providers"))
	items = appendIf(items, p.long, "%d built-in", len(s.Never)-configured)
	if len(items) == 0 {
		return
	}

	parts := appendIf([]string{strings.Join(items, ", ")}, failed > 0, "DNS lookup failed for %d", failed)
	parts = appendIf(parts, p.long && len(s.Senders) > 0, "%s resolved", hint.Count(ranges, "range", "ranges"))
	p.printItems("allowlist", parts, "; ")
}

// printPackets prints the eBPF filter's drop and pass counters.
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

// printConnectionHandling prints the state of flood protection and of the reject message, and the number of closed
// connections.
func (p *statusPrinter) printConnectionHandling() {
	s := p.status
	if f := s.Flood; f != nil {
		hasFlooded := f.Floods > 0 || !f.Since.IsZero()
		if p.long || hasFlooded {
			p.printFlood("", f)
		}
	}
	if f := s.FloodSubmission; f != nil && f.Floods > 0 {
		p.printFlood("submission: ", f)
	}

	switch responder := s.Told; {
	case responder == nil:
	case responder.Why != "":
		p.line("reject msg", "off: %s", responder.Why)
	case p.long || responder.Heard > 0:
		p.line("reject msg", "on, %d sent", responder.Heard)
	}
	if s.Ended > 0 {
		p.line("connections", "%s closed",
			hint.Count(s.Ended, "open connection of a blocked client", "open connections of blocked clients"))
	}
}

// printFlood prints the state of admission control, which limits connections from unknown clients during a flood
// (config key limits.flood).
func (p *statusPrinter) printFlood(prefix string, f *control.Flood) {
	exempt := hint.Count(f.Known, "known sender", "known senders") + " exempt"
	if f.Since.IsZero() {
		state := "none"
		if f.Floods > 0 {
			state = fmt.Sprintf("none now, %d since the agent started", f.Floods)
		}
		if p.long {
			state += "; " + exempt
		}
		p.line("flood", "%s%s", prefix, state)
		return
	}

	p.line("flood", "%sACTIVE for %s: admitting %.1f%% of unknown clients at once; "+
		"the others retry, and mail servers go first", prefix, formatDuration(p.status.Now.Sub(f.Since)), 100*f.Share)
	connections := hint.Count(f.Served+f.Waiting, "connection", "connections")
	details := []string{fmt.Sprintf("unknown clients hold %d of %s", f.Strangers, connections), exempt}
	details = appendIf(details, f.KeptOut > 0, "%s admitted last",
		hint.Count(f.KeptOut, "abusive client or network", "abusive clients or networks"))
	p.printItems("", details, "; ")
}

func (p *statusPrinter) printInput(in *control.Input) {
	label := "log"
	if in.Of != "" { // The file matches a glob that was already printed.
		isHealthy := in.State == "following" && in.LastError == "" && in.Detail == "" && in.LagSeconds < 1
		if isHealthy && !p.long {
			return
		}
		label = ""
	}

	items := []string{in.ID, in.State, hint.Count(in.Lines, "line", "lines")}
	items = appendIf(items, !in.LastLine.IsZero(), "last %s ago", formatDuration(p.status.Now.Sub(in.LastLine)))
	items = appendIf(items, in.Lag > 0, "%s behind", hint.Count(in.Lag, "byte", "bytes"))
	items = appendIf(items, in.LagSeconds >= 1, "%s behind", formatDuration(secondsToDuration(in.LagSeconds)))
	p.printItems(label, items, ", ")

	p.line.ifSet("", in.Detail)
	p.line.ifSet("", in.LastError)
}

// printDNS prints one line for each DNSBL, and one for each resolver that is down.
func (p *statusPrinter) printDNS(d *control.DNS) {
	for _, l := range d.Lists {
		if l.Refuses {
			p.line("DNSBL", "%s (from the MTA): %s", l.Zone, p.formatMTAList(&l))
		} else {
			p.line("DNSBL", "%s: %s", l.Zone, p.formatConfiguredList(&l))
		}
	}

	for _, r := range d.Resolvers {
		state := "ok"
		if r.Down {
			state = "DOWN: " + r.Why
		}
		if p.long {
			p.line("resolver", "%s, %s, %.0f ms, %s",
				r.Server, state, r.Millis, hint.Count(r.Failures, "failure", "failures"))
		} else if r.Down {
			p.line("resolver", "%s, %s", r.Server, state)
		}
	}

	if d.Dropped > 0 {
		p.line("DNS queue", "%s not looked up because the queue was full", hint.Count(d.Dropped, "client", "clients"))
	}
}

// formatConfiguredList describes the state of a DNSBL or DNSWL in dns.lists.
func (p *statusPrinter) formatConfiguredList(l *control.DNSList) string {
	items := []string{displayName(listStateNames, l.IPv4)}
	showIPv6 := p.long || l.IPv6 == "suspended"
	items = appendIf(items, showIPv6 && l.IPv6 != l.IPv4, "IPv6 %s", displayName(listStateNames, l.IPv6))
	items = appendIf(items, p.long || l.Asked > 0, "%s, %d listed", hint.Count(l.Asked, "lookup", "lookups"), l.Listed)
	items = appendIf(items, p.long || l.Errors > 0, "%s", hint.Count(l.Errors, "error", "errors"))
	items = appendIf(items, p.long || l.Skipped > 0, "%d skipped", l.Skipped)
	items = appendIf(items, p.long, "%s left today, %.0f ms", hint.Count(l.Left, "query", "queries"), l.Millis)
	return strings.Join(items, ", ")
}

// formatMTAList describes what mxshield does when the MTA rejects a client because it is listed on l.
func (p *statusPrinter) formatMTAList(l *control.DNSList) string {
	const policy = "blocks after 2 rejects" // see the agent's package mtareject
	switch {
	case l.Blocks && p.long:
		return fmt.Sprintf("%s; %s, %s left today",
			policy, hint.Count(l.Asked, "lookup", "lookups"), hint.Count(l.Left, "query", "queries"))
	case l.Blocks:
		return policy
	case l.Reason != "":
		return "not used for blocking: " + l.Reason
	}
	return "being tested"
}

// printPreAccept prints the status of the pre-accept DNSBL lookup.
func (p *statusPrinter) printPreAccept(s *control.PreAcceptStatus) {
	state := "on"
	switch {
	case !s.IPv4 && !s.IPv6:
		state = "inactive: " + s.Why
	case !s.IPv6:
		state = "on for IPv4"
	case !s.IPv4:
		state = "on for IPv6"
	}

	items := appendIf(nil, p.long || s.Held > 0, "%s, %d blocked", hint.Count(s.Held, "lookup", "lookups"), s.Listed)
	items = appendIf(items, p.long, "%d not listed", s.Clean)
	items = appendIf(items, p.long || s.Unanswered > 0, "%d timed out", s.Unanswered)
	items = appendIf(items, p.long, "%d exempt", s.Spared)
	items = appendIf(items, s.Busy+s.Untold > 0, "%d skipped (overload)", s.Busy+s.Untold)
	if len(items) > 0 {
		state += "; " + strings.Join(items, ", ")
	}
	p.line("pre-accept", "%s", state)

	if p.long {
		p.line("", "blocks at %g points; up to %s/s; latency %.0f ms; %s exempt",
			s.Points, hint.Count(s.Budget, "lookup", "lookups"), s.Millis, formatKnownCount(s.Known))
	}
}

func (p *statusPrinter) printCluster(c *control.ClusterStatus) {
	if c.Addr == "" {
		p.line("cluster", "not joined yet")
		return
	}

	items := []string{fmt.Sprintf("%d of %s reachable", c.Alive, hint.Count(c.Peers, "peer", "peers"))}
	// Without a reachable peer, this node cannot know whether it lacks entries.
	items = appendIf(items, c.Lag == 0 && c.Alive > 0 && len(c.Unmatched) == 0, "in sync")
	items = appendIf(items, c.Lag == 0 && len(c.Unmatched) > 0, "comparing entries with %s",
		control.SummarizeNames(c.Unmatched))
	items = appendIf(items, c.Lag > 0, "%s missing", hint.Count(c.Lag, "entry", "entries"))
	items = appendIf(items, p.long, "%s from peers", hint.Count(c.Learned, "entry", "entries"))
	p.printItems("cluster", items, "; ")
	if c.Unshared {
		p.line("", "automatic blocks stay on this node (cluster.share_blocks: false)")
	}
}

// printFeeds prints one line per feed. `feed list` shows more detail.
func (p *statusPrinter) printFeeds() {
	for _, f := range p.status.Feeds {
		items := []string{f.Name, formatPrefixCount(f.Prefixes)}
		if f.Since.IsZero() {
			items[1] = "not active yet"
		}
		items = appendIf(items, !f.Checked.IsZero(), "checked %s ago", formatDuration(p.status.Now.Sub(f.Checked)))
		items = appendIf(items, f.Known > 0, "%s exempt", formatKnownCount(f.Known))
		p.printItems("feed", items, ", ")
		if f.Problem != "" {
			p.line("", "%s", formatFeedError(&f))
		}
	}
}

// printFeatures prints the status of the other optional features that are enabled.
func (p *statusPrinter) printFeatures() {
	s := p.status
	if o := s.Own; o != nil {
		monitored := hint.Count(o.Watched, "own IP address", "own IP addresses") + " monitored"
		items := []string{monitored, fmt.Sprintf("%d listed", o.Listed)}
		items = appendIf(items, o.Unknown > 0, "%d without a current result", o.Unknown)
		p.printItems("reputation", items, ", ")
	}

	if z := s.Publish; z != nil {
		zones := strings.Trim(z.Zone+", "+z.Known, ", ")
		p.line("DNS zone", "%s on %s: %s, %d listed, %d refused",
			zones, z.Listen, hint.Count(z.Queries, "query", "queries"), z.Listed, z.Refused)
	}
	if s.Complaints != nil {
		p.line("complaints", "%s", formatComplaintStats(s.Complaints))
	}

	for _, w := range s.Watchers {
		items := appendIf([]string{cmp.Or(w.Program, "no hook")}, p.long, "pid %d", w.PID)
		p.line("watcher", "%s, run by %s, connected for %s",
			strings.Join(items, ", "), w.User, formatDuration(s.Now.Sub(w.Since)))
	}

	printNotifyStatus(s.Notify, p.line)
	if s.AbuseIPDB != nil {
		printAbuseIPDBStatus(s.AbuseIPDB, p.line)
	}
	if s.Metrics != "" {
		p.line("metrics", "http://%s/metrics", s.Metrics)
	}
}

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
