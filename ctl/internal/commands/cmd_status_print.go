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
	p.printProxies()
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
		p.line("clients", "%d with a score; %s", s.Sources, hint.Count(s.KnownSenders, "client with mail credit", "clients with mail credit"))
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

var xdpModeNames = map[string]string{"native": "native XDP", "generic": "generic XDP"}

// printFilter prints whether packets are being dropped, and on which interfaces and ports.
func (p *statusPrinter) printFilter() {
	s := p.status
	switch {
	case s.Off != nil:
		p.line("filter", "OFF since %s by %s%s: no packets are dropped on this host; run `mxshieldctl on` to resume", formatTime(s.Off.Since), s.Off.By, parenthesize(s.Off.Reason))
	case s.DryRun:
		p.line("filter", "DRY RUN: no packets are dropped on this host")
	default:
		p.line("filter", "on")
	}
	node := appendIf([]string{s.Node, "agent " + s.Version}, p.long, "pid %d", s.PID)
	p.line("node", "%s, up %s", strings.Join(node, ", "), formatDuration(s.Now.Sub(s.Started)))
	var names []string
	for _, i := range s.Interfaces {
		names = append(names, fmt.Sprintf("%s (%s)", i.Name, cmp.Or(xdpModeNames[i.Mode], i.Mode)))
		if p.long {
			p.line("interface", "%s, attach mode %s", i.Name, i.Mode)
		}
	}
	if !p.long && len(names) > 0 {
		p.line("interface", "%s", strings.Join(names, ", "))
	}
	ports := []string{"SMTP " + cmp.Or(hint.List(s.Ports.MX), "none"), "submission " + cmp.Or(hint.List(s.Ports.Submission), "none")}
	ports = appendIf(ports, len(s.Ports.Mailbox) > 0, "IMAP/POP3 %s", hint.List(s.Ports.Mailbox))
	p.line("ports", "%s", strings.Join(ports, "; "))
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
	if len(details) > 0 {
		total += " (" + strings.Join(details, ", ") + ")"
	}
	p.line("blocks", "%s", strings.Join(appendIf([]string{total}, p.long || s.Blocks.Clears > 0, "%d recently unblocked", s.Blocks.Clears), "; "))
	if s.Accepted > 0 {
		p.line("", "to review them, run `mxshieldctl list --known`")
	}
	if len(s.Blocks.Causes) > 1 {
		var causes []string
		for _, cause := range block.Causes() {
			n := s.Blocks.Causes[cause].Sum()
			causes = appendIf(causes, n > 0, "%s %d", control.DescribeCause(cause), n)
		}
		p.line("", "%s", strings.Join(causes, ", "))
	}
	if t := s.Settings; t != nil {
		if p.long {
			p.line("block", "%s", t)
		}
		if len(t.Changed) > 0 {
			p.line("weights", "changed in the config: %s", t.PointList(t.Changed))
		}
	}
}

// printProxies prints a line for each proxy that is exempt from blocks.
func (p *statusPrinter) printProxies() {
	for _, n := range p.status.Proxies {
		p.line("exempt", "%s: %s", n.Prefix, n.Rule)
	}
}

// printAllowlist prints the number of allowlist entries of each type.
func (p *statusPrinter) printAllowlist() {
	s := p.status
	var configured, providers, failed, ranges int
	for _, n := range s.Never {
		if n.Config {
			configured++
		}
	}
	for _, r := range s.Senders {
		ranges += r.Ranges
		if r.Preset {
			providers++
		}
		if r.Error != "" {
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
	p.line("allowlist", "%s", strings.Join(parts, "; "))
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
	l := p.status.Limits
	if l == nil {
		return
	}
	printLimit := func(rate, burst int, scope string, dropped uint64) {
		if rate > 0 && (p.long || dropped > 0) {
			p.line("rate limit", "%s/s %s (burst %d), %d dropped", hint.Count(rate, "connection", "connections"), scope, burst, dropped)
		}
	}
	printLimit(l.SYNPerSource, l.SourceBurst, "per client", p.status.Packets["drop_limited_source"])
	printLimit(l.SYNTotal, l.TotalBurst, "in total", p.status.Packets["drop_limited_total"])
}

// printConnectionHandling prints the state of flood protection and of the reject message, and the number of closed
// connections.
func (p *statusPrinter) printConnectionHandling() {
	s := p.status
	if f := s.Flood; f != nil && (p.long || f.Floods > 0 || !f.Since.IsZero()) {
		p.printFlood("", f)
	}
	if f := s.FloodSubmission; f != nil && f.Floods > 0 {
		p.printFlood("submission: ", f)
	}
	switch t := s.Told; {
	case t == nil:
	case t.Why != "":
		p.line("reject msg", "off: %s", t.Why)
	case p.long || t.Heard > 0:
		p.line("reject msg", "on, %d sent", t.Heard)
	}
	if s.Ended > 0 {
		p.line("connections", "%s closed", hint.Count(s.Ended, "open connection of a blocked client", "open connections of blocked clients"))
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
	p.line("flood", "%sACTIVE for %s: admitting %.1f%% of unknown clients at once; the others retry, and mail servers go first", prefix,
		formatDuration(p.status.Now.Sub(f.Since)), 100*f.Share)
	details := []string{fmt.Sprintf("unknown clients hold %d of %s", f.Strangers, hint.Count(f.Served+f.Waiting, "connection", "connections")), exempt}
	details = appendIf(details, f.KeptOut > 0, "%s admitted last", hint.Count(f.KeptOut, "abusive client or network", "abusive clients or networks"))
	p.line("", "%s", strings.Join(details, "; "))
}

func (p *statusPrinter) printInput(i *control.Input) {
	label := "log"
	if i.Of != "" { // The file matches a glob that was already printed.
		if !p.long && i.State == "following" && i.LastError == "" && i.Detail == "" && i.LagSeconds < 1 {
			return
		}
		label = ""
	}
	items := []string{i.ID, i.State, hint.Count(i.Lines, "line", "lines")}
	items = appendIf(items, !i.LastLine.IsZero(), "last %s ago", formatDuration(p.status.Now.Sub(i.LastLine)))
	items = appendIf(items, i.Lag > 0, "%s behind", hint.Count(i.Lag, "byte", "bytes"))
	items = appendIf(items, i.LagSeconds >= 1, "%s behind", formatDuration(time.Duration(i.LagSeconds*float64(time.Second))))
	p.line(label, "%s", strings.Join(items, ", "))
	for _, more := range []string{i.Detail, i.LastError} {
		if more != "" {
			p.line("", "%s", more)
		}
	}
}

// printDNS prints one line for each DNSBL, and one for each resolver that is down.
func (p *statusPrinter) printDNS(d *control.DNS) {
	for i := range d.Lists {
		if l := &d.Lists[i]; l.Refuses {
			p.line("DNSBL", "%s (from the MTA): %s", l.Zone, p.formatMTAList(l))
		} else {
			p.line("DNSBL", "%s: %s", l.Zone, p.formatConfiguredList(l))
		}
	}
	for _, r := range d.Resolvers {
		state := "ok"
		if r.Down {
			state = "DOWN: " + r.Why
		}
		if p.long {
			p.line("resolver", "%s, %s, %.0f ms, %s", r.Server, state, r.Millis, hint.Count(r.Failures, "failure", "failures"))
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
	items = appendIf(items, l.IPv6 != l.IPv4 && (p.long || l.IPv6 == "suspended"), "IPv6 %s", displayName(listStateNames, l.IPv6))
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
		return fmt.Sprintf("%s; %s, %s left today", policy, hint.Count(l.Asked, "lookup", "lookups"), hint.Count(l.Left, "query", "queries"))
	case l.Blocks:
		return policy
	case l.Reason != "":
		return "not used for blocking: " + l.Reason
	}
	return "being tested"
}

// printPreAccept prints the status of the pre-accept DNSBL lookup.
func (p *statusPrinter) printPreAccept(h *control.PreAcceptStatus) {
	state := "on"
	switch {
	case !h.IPv4 && !h.IPv6:
		state = "inactive: " + h.Why
	case !h.IPv6:
		state = "on for IPv4"
	case !h.IPv4:
		state = "on for IPv6"
	}
	items := appendIf(nil, p.long || h.Held > 0, "%s, %d blocked", hint.Count(h.Held, "lookup", "lookups"), h.Listed)
	items = appendIf(items, p.long, "%d not listed", h.Clean)
	items = appendIf(items, p.long || h.Unanswered > 0, "%d timed out", h.Unanswered)
	items = appendIf(items, p.long, "%d exempt", h.Spared)
	items = appendIf(items, h.Busy+h.Untold > 0, "%d skipped (overload)", h.Busy+h.Untold)
	if len(items) > 0 {
		state += "; " + strings.Join(items, ", ")
	}
	p.line("pre-accept", "%s", state)
	if p.long {
		p.line("", "blocks at %g points; up to %s/s; latency %.0f ms; %s exempt", h.Points, hint.Count(h.Budget, "lookup", "lookups"), h.Millis, hint.Count(h.Known, "client with mail credit", "clients with mail credit"))
	}
}

func (p *statusPrinter) printCluster(k *control.ClusterStatus) {
	if k.Addr == "" {
		p.line("cluster", "not joined yet")
		return
	}
	items := []string{fmt.Sprintf("%d of %s reachable", k.Alive, hint.Count(k.Peers, "peer", "peers"))}
	// Without a reachable peer, this node cannot know whether it lacks entries.
	items = appendIf(items, k.Lag == 0 && k.Alive > 0 && len(k.Unmatched) == 0, "in sync")
	items = appendIf(items, k.Lag == 0 && len(k.Unmatched) > 0, "comparing entries with %s", control.SummarizeNames(k.Unmatched))
	items = appendIf(items, k.Lag > 0, "%s missing", hint.Count(k.Lag, "entry", "entries"))
	items = appendIf(items, p.long, "%s from peers", hint.Count(k.Learned, "entry", "entries"))
	p.line("cluster", "%s", strings.Join(items, "; "))
	if k.Unshared {
		p.line("", "automatic blocks stay on this node (cluster.share_blocks: false)")
	}
}

// printFeeds prints one line per feed. `feed list` shows more detail.
func (p *statusPrinter) printFeeds() {
	for i := range p.status.Feeds {
		f := &p.status.Feeds[i]
		items := []string{f.Name, hint.Count(f.Prefixes, "prefix", "prefixes")}
		if f.Since.IsZero() {
			items[1] = "not active yet"
		}
		items = appendIf(items, !f.Checked.IsZero(), "checked %s ago", formatDuration(p.status.Now.Sub(f.Checked)))
		items = appendIf(items, f.Known > 0, "%s exempt", hint.Count(f.Known, "client with mail credit", "clients with mail credit"))
		p.line("feed", "%s", strings.Join(items, ", "))
		if f.Problem != "" {
			p.line("", "%s", formatFeedError(f))
		}
	}
}

// printFeatures prints the status of the other optional features that are enabled.
func (p *statusPrinter) printFeatures() {
	s := p.status
	if o := s.Own; o != nil {
		items := []string{hint.Count(o.Watched, "own IP address", "own IP addresses") + " monitored", fmt.Sprintf("%d listed", o.Listed)}
		p.line("reputation", "%s", strings.Join(appendIf(items, o.Unknown > 0, "%d without a current result", o.Unknown), ", "))
	}
	if z := s.Publish; z != nil {
		p.line("DNS zone", "%s on %s: %s, %d listed, %d refused", strings.Trim(z.Zone+", "+z.Known, ", "), z.Listen, hint.Count(z.Queries, "query", "queries"), z.Listed, z.Refused)
	}
	if k := s.Complaints; k != nil {
		p.line("complaints", "%s", formatComplaintStats(k))
	}
	for _, w := range s.Watchers {
		items := appendIf([]string{cmp.Or(w.Program, "no hook")}, p.long, "pid %d", w.PID)
		p.line("watcher", "%s, run by %s, connected for %s", strings.Join(items, ", "), w.User, formatDuration(s.Now.Sub(w.Since)))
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
