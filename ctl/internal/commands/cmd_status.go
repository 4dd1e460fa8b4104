package commands

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/offline"
)

func statusCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "status", Usage: "show what the agent does",
		Flags: []cli.Flag{&cli.BoolFlag{Name: "check", Usage: "work as a Nagios plugin: exit with 0 (OK), 1 (WARNING), 2 (CRITICAL) or 3 (UNKNOWN)"}},
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 0, 0, "status [--check]"); err != nil {
				return err
			}
			if x.Bool("check") {
				return checkHealth(x.Context, c)
			}
			var s control.Status
			if err := c.get(x.Context, "/v1/status", nil, &s); err != nil {
				return printOfflineStatus(c, err)
			}
			return c.render(s, func() { printStatus(c.terminal, &s) })
		},
	}}
}

// printOfflineStatus prints the status that is available while the agent is unreachable, and returns the connection
// error err. It prints nothing in JSON mode, which has no fields for this status.
func printOfflineStatus(c *ctl, err error) error {
	if !errors.Is(err, control.ErrUnreachable) || errors.Is(err, fs.ErrPermission) || c.jsonMode {
		return err
	}
	offlineAgent, oerr := offline.Open(c.stateDir, c.pins, "")
	if oerr != nil {
		return wrapOfflineError(err, oerr)
	}
	defer offlineAgent.Close()
	c.fallback.noticeShown = true
	p := c.newFieldPrinter("", 12)
	if c.agentHung {
		p("agent", "HANGS: `systemctl restart mxshield-agent` restarts it, `journalctl -u mxshield-agent` may say why")
	} else {
		p("agent", "DOES NOT ANSWER: `systemctl start mxshield-agent` starts it, `journalctl -u mxshield-agent` says why it ended")
	}
	p("shield", "%s", formatAttachStatus(offlineAgent))
	if off, _ := control.ReadMarker(c.stateDir); off != nil {
		p("", "it was switched OFF at %s by %s%s; `mxshieldctl on` ends that", formatTime(off.Since), off.By, parenthesize(off.Reason))
	}
	p("blocks", "%s", formatStillDroppedCount(offlineAgent.Dropped()))
	if offlineAgent.Saved.IsZero() {
		p("state", "the state file cannot be read: %v", offlineAgent.Trouble)
	} else {
		p("state", "last saved at %s, %s ago", formatTime(offlineAgent.Saved), formatDuration(time.Since(offlineAgent.Saved)))
	}
	if n := offlineAgent.PendingChanges(); n > 0 {
		p("waiting", "%s by hand, which the agent carries out when it starts", pluralize(n, "change", "changes"))
	}
	return err
}

func formatAttachStatus(offlineAgent *offline.Agent) string {
	on, err := offlineAgent.Attached()
	switch {
	case err != nil:
		return fmt.Sprintf("cannot find out whether it is attached: %v", err)
	case len(on) == 0:
		return "NOT attached: every packet passes"
	}
	var names []string
	for _, a := range on {
		names = append(names, fmt.Sprintf("%s (%s)", a.Interface, a.Mode))
	}
	return "attached to " + strings.Join(names, ", ") + "; it needs no agent to drop"
}

func printStatus(to *terminal, s *control.Status) {
	p := to.newFieldPrinter("", 12)
	printShieldStatus(s, p)
	printBlockCounts(s, p)
	if t := s.Settings; t != nil {
		p("block", "%s", t)
		if len(t.Changed) > 0 {
			p("points", "changed by the config: %s", t.PointList(t.Changed))
		}
	}
	printPacketStatus(s, p)
	for i := range s.Inputs {
		printInputStatus(&s.Inputs[i], s.Now, p)
	}
	if s.DNS != nil {
		printDNSStatus(s.DNS, p)
	}
	if s.Hold != nil {
		printPreAcceptStatus(s.Hold, p)
	}
	printFeatureStatus(s, p)
	printStateStatus(s, p)
	for _, n := range s.Notes {
		p("note", "%s", n)
	}
	for _, w := range s.Warnings {
		p("WARNING", "%s", w)
	}
}

// printShieldStatus prints whether packets are being dropped, and on which interfaces and ports.
func printShieldStatus(s *control.Status, p fieldPrinter) {
	state := "on"
	switch {
	case s.Off != nil:
		state = fmt.Sprintf("OFF since %s by %s%s: nothing is dropped; `mxshieldctl on` ends it", formatTime(s.Off.Since), s.Off.By, parenthesize(s.Off.Reason))
	case s.DryRun:
		state = "DRY RUN: nothing is dropped"
	}
	p("shield", "%s", state)
	p("host", "%s, agent %s, pid %d, up %s", s.Node, s.Version, s.PID, formatDuration(s.Now.Sub(s.Started)))
	for _, i := range s.Interfaces {
		p("interface", "%s, %s", i.Name, i.Mode)
	}
	mailboxes := ""
	if len(s.Ports.Mailbox) > 0 {
		mailboxes = "; mailboxes " + formatPorts(s.Ports.Mailbox)
	}
	p("ports", "mx %s; submission %s%s", formatPorts(s.Ports.MX), formatPorts(s.Ports.Submission), mailboxes)
}

func printBlockCounts(s *control.Status, p fieldPrinter) {
	what := "blocked"
	if s.DryRun {
		what = "would be blocked"
	}
	p("blocks", "%d %s (%d manual), %d of them with accepted mail; %s, %s after unblocks", s.Blocks.Blocks, what, s.Blocks.Manual, s.Accepted,
		pluralize(s.Blocks.Allows, "allow", "allows"), pluralize(s.Blocks.Clears, "hold", "holds"))
	if len(s.Blocks.Causes) < 2 {
		return
	}
	var t []string
	for _, cause := range block.Causes() {
		if n := s.Blocks.Causes[cause].Sum(); n > 0 {
			t = append(t, fmt.Sprintf("%s %d", cause, n))
		}
	}
	p("", "%s", strings.Join(t, ", "))
}

// printPacketStatus prints the kernel's drop and pass counters, and the limits on new connections.
func printPacketStatus(s *control.Status, p fieldPrinter) {
	var drops, passes uint64
	for r, n := range s.Packets {
		if strings.HasPrefix(r, "drop") {
			drops += n
		} else {
			passes += n
		}
	}
	p("packets", "%d dropped, %d passed", drops, passes)
	for _, r := range slices.Sorted(maps.Keys(s.Packets)) {
		if s.Packets[r] > 0 {
			p("", "%-22s %d", r, s.Packets[r])
		}
	}
	if l := s.Limits; l != nil {
		var t []string
		if l.SYNPerSource > 0 {
			t = append(t, fmt.Sprintf("%s/s per source (%d at once), %d over it", pluralize(l.SYNPerSource, "new connection", "new connections"), l.SourceBurst, s.Packets["drop_limited_source"]))
		}
		if l.SYNTotal > 0 {
			t = append(t, fmt.Sprintf("%d/s in all (%d at once), %d over it", l.SYNTotal, l.TotalBurst, s.Packets["drop_limited_total"]))
		}
		p("limits", "%s", strings.Join(t, "; "))
	}
	if s.Flood != nil {
		p("flood", "%s", formatFloodStatus("mail server", s.Flood, s.Now))
	}
	if f := s.FloodSubmission; f != nil && f.Floods > 0 {
		p("", "submission: %s", formatFloodStatus("submission service", f, s.Now))
	}
	if s.Told != nil {
		p("told", "%s", formatResponderStatus(s.Told))
	}
	if s.Ended > 0 {
		p("sessions", "%d of blocked sources ended", s.Ended)
	}
}

func printInputStatus(i *control.Input, now time.Time, p fieldPrinter) {
	t := fmt.Sprintf("%s, %s, %s", i.ID, i.State, pluralize(i.Lines, "line", "lines"))
	if !i.LastLine.IsZero() {
		t += ", last " + formatDuration(now.Sub(i.LastLine)) + " ago"
	}
	if i.Lag > 0 {
		t += fmt.Sprintf(", %s behind", pluralize(i.Lag, "byte", "bytes"))
	}
	if i.LagSeconds >= 1 {
		t += ", " + formatDuration(time.Duration(i.LagSeconds*float64(time.Second))) + " behind"
	}
	name := "input"
	if i.Of != "" { // The input matches a glob that was already printed, so omit the label.
		name = ""
	}
	p(name, "%s", t)
	for _, more := range []string{i.Detail, i.LastError} {
		if more != "" {
			p("", "%s", more)
		}
	}
}

// printFeatureStatus prints the status of the optional features that are enabled.
func printFeatureStatus(s *control.Status, p fieldPrinter) {
	if k := s.Cluster; k != nil {
		if k.Addr == "" {
			p("cluster", "not joined yet")
		} else {
			p("cluster", "%d of %s answer; %s learned from them, %d to come (mxshieldctl peers)", k.Alive, pluralize(k.Peers, "other host", "other hosts"), pluralize(k.Learned, "entry", "entries"), k.Lag)
		}
	}
	if o := s.Own; o != nil {
		unknown := ""
		if o.Unknown > 0 {
			unknown = fmt.Sprintf(", %d not known now", o.Unknown)
		}
		p("own", "%s watched, %d listed%s (mxshieldctl reputation)", pluralize(o.Watched, "own address is", "own addresses are"), o.Listed, unknown)
	}
	if z := s.Publish; z != nil {
		p("publish", "%s on %s: %s, %d answered with a listing, %d refused", strings.Trim(z.Zone+", "+z.Known, ", "), z.Listen, pluralize(z.Queries, "question", "questions"), z.Listed, z.Refused)
	}
	printFeedStatus(s, p)
	if k := s.Complaints; k != nil {
		p("complaints", "%s", formatComplaintStats(k))
	}
	for _, w := range s.Watchers {
		p("watcher", "%s, pid %d, run by %s, connected for %s", cmp.Or(w.Program, "no hook"), w.PID, w.User, formatDuration(s.Now.Sub(w.Since)))
	}
	printNotifyStatus(s.Notify, p)
	if s.AbuseIPDB != nil {
		printAbuseIPDBStatus(s.AbuseIPDB, p)
	}
	if s.Metrics != "" {
		p("metrics", "http://%s/metrics", s.Metrics)
	}
}

// printFeedStatus prints one status line per feed. `feed list` shows more detail.
func printFeedStatus(s *control.Status, p fieldPrinter) {
	for i := range s.Feeds {
		f := &s.Feeds[i]
		t := f.Name + ", not in force yet"
		if !f.Since.IsZero() {
			t = fmt.Sprintf("%s, %s", f.Name, pluralize(f.Prefixes, "prefix", "prefixes"))
		}
		if !f.Checked.IsZero() {
			t += ", checked " + formatDuration(s.Now.Sub(f.Checked)) + " ago"
		}
		if f.Known > 0 {
			t += fmt.Sprintf(", spares %s (mxshieldctl feed list)", pluralize(f.Known, "known sender", "known senders"))
		}
		p("feed", "%s", t)
		if f.Problem != "" {
			p("", "%s", formatFeedError(f))
		}
	}
}

// printStateStatus prints the number of tracked sources, the size of the state file and a summary of the allowlist.
func printStateStatus(s *control.Status, p fieldPrinter) {
	p("sources", "%d with a score, %d of them known for accepted mail", s.Sources, s.KnownSenders)
	p("state", "%s, %d kB", s.State.Path, s.State.Bytes/1024)
	p("never block", "%s (mxshieldctl allow list --all)", pluralize(len(s.Never), "rule", "rules"))
	if len(s.Senders) == 0 {
		return
	}
	known, ranges, failed := 0, 0, 0
	for _, r := range s.Senders {
		ranges += r.Ranges
		if r.Ranges > 0 {
			known++
		}
		if r.Error != "" {
			failed++
		}
	}
	t := fmt.Sprintf("%d allowed by name, %d of them known with %s", len(s.Senders), known, pluralize(ranges, "range", "ranges"))
	if failed > 0 {
		t += fmt.Sprintf("; %d could not be refreshed", failed)
	}
	p("senders", "%s (mxshieldctl allow list)", t)
}

// printDNSStatus prints one status line per DNSBL and per resolver.
func printDNSStatus(d *control.DNS, p fieldPrinter) {
	for _, l := range d.Lists {
		if l.Refuses {
			p("list", "%s, by which the mail server refuses: %s", l.Zone, formatMTARejectPolicy(&l))
			continue
		}
		t := fmt.Sprintf("%s, %s, asked %d, listed %d, errors %d, skipped %d, %s left today, %.0f ms", l.Zone, l.IPv4, l.Asked, l.Listed, l.Errors, l.Skipped, pluralize(l.Left, "query", "queries"), l.Millis)
		if l.IPv6 != l.IPv4 {
			t += ", IPv6 " + l.IPv6
		}
		p("list", "%s", t)
	}
	for _, r := range d.Resolvers {
		state := "ok"
		if r.Down {
			state = "DOWN: " + r.Why
		}
		p("resolver", "%s, %s, %.0f ms, %s", r.Server, state, r.Millis, pluralize(r.Failures, "failure", "failures"))
	}
	if d.Dropped > 0 {
		p("", "%s not asked about: too many at once", pluralize(d.Dropped, "source was", "sources were"))
	}
}

// formatMTARejectPolicy describes what mxshield does when the MTA rejects a client because of the DNSBL l.
func formatMTARejectPolicy(l *control.DNSList) string {
	if !l.Blocks {
		return "it blocks nobody" + parenthesize(l.Reason)
	}
	return fmt.Sprintf("whom it refuses twice is blocked for some hours; asked %d, %s left today", l.Asked, pluralize(l.Left, "query", "queries"))
}

func formatPorts(list []uint16) string {
	if len(list) == 0 {
		return "none"
	}
	var t []string
	for _, p := range list {
		t = append(t, fmt.Sprint(p))
	}
	return strings.Join(t, ",")
}

func parenthesize(s string) string {
	if s == "" {
		return ""
	}
	return " (" + quoteText(s) + ")"
}

// formatResponderStatus describes the state of the SMTP responder that sends blocked clients the reason for their block
// (config key tell_blocked).
func formatResponderStatus(a *control.ResponderStatus) string {
	if a.Why != "" {
		return "blocked senders hear nothing: " + a.Why
	}
	return fmt.Sprintf("blocked senders hear why: %d since the agent started", a.Heard)
}

// formatFloodStatus describes the state of admission control, which limits connections from unknown clients during a
// flood (config key limits.flood).
func formatFloodStatus(server string, f *control.Flood, now time.Time) string {
	if f.Since.IsZero() {
		known := pluralize(f.Known, "known sender", "known senders") + " would not have to wait"
		if f.Floods == 0 {
			return "none; " + known
		}
		return fmt.Sprintf("none now, %d since the agent started; %s", f.Floods, known)
	}
	admission := fmt.Sprintf("in each second %.0f%% of them are let in", 100*f.Share)
	if f.KeptOut > 0 {
		admission = fmt.Sprintf("%d that have offended are kept out, and of the others %.0f%% are let in each second", f.KeptOut, 100*f.Share)
	}
	return fmt.Sprintf("the %s is full of strangers, for %s now: %s; they have %d of its %s, and %s not wait",
		server, formatDuration(now.Sub(f.Since)), admission, f.Strangers, pluralize(f.Served+f.Waiting, "session", "sessions"), pluralize(f.Known, "known sender does", "known senders do"))
}
