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
			if err := args(x, 0, 0, "status [--check]"); err != nil {
				return err
			}
			if x.Bool("check") {
				return checkHealth(x.Context, c)
			}
			var s control.Status
			if err := c.get(x.Context, "/v1/status", nil, &s); err != nil {
				return statusWithout(c, err)
			}
			return c.show(s, func() { printStatus(c.terminal, &s) })
		},
	}}
}

// statusWithout prints what can be said while no agent answers, and returns why that is so. JSON has no place for it.
func statusWithout(c *ctl, err error) error {
	if !errors.Is(err, control.ErrUnreachable) || errors.Is(err, fs.ErrPermission) || c.json {
		return err
	}
	left, oerr := offline.Open(c.stateDir, c.pins, "")
	if oerr != nil {
		return withoutRight(err, oerr)
	}
	defer left.Close()
	c.away.told = true
	p := c.lines("", 12)
	if c.hangs {
		p("agent", "HANGS: `systemctl restart mxshield-agent` restarts it, `journalctl -u mxshield-agent` may say why")
	} else {
		p("agent", "DOES NOT ANSWER: `systemctl start mxshield-agent` starts it, `journalctl -u mxshield-agent` says why it ended")
	}
	p("shield", "%s", attachedWords(left))
	if off, _ := control.ReadMarker(c.stateDir); off != nil {
		p("", "it was switched OFF at %s by %s%s; `mxshieldctl on` ends that", when(off.Since), off.By, colon(off.Reason))
	}
	p("blocks", "%s", stillDropped(left.Dropped()))
	if left.Saved.IsZero() {
		p("state", "the state file cannot be read: %v", left.Trouble)
	} else {
		p("state", "last saved at %s, %s ago", when(left.Saved), ago(time.Since(left.Saved)))
	}
	if n := left.Waiting(); n > 0 {
		p("waiting", "%s by hand, which the agent carries out when it starts", count(n, "change", "changes"))
	}
	return err
}

func attachedWords(left *offline.Agent) string {
	on, err := left.Attached()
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
	p := to.lines("", 12)
	shieldLines(s, p)
	blockLines(s, p)
	if t := s.Settings; t != nil {
		p("block", "%s", t)
		if len(t.Changed) > 0 {
			p("points", "changed by the config: %s", t.PointList(t.Changed))
		}
	}
	packetLines(s, p)
	for i := range s.Inputs {
		inputLines(&s.Inputs[i], s.Now, p)
	}
	if s.DNS != nil {
		dnsLines(s.DNS, p)
	}
	if s.Hold != nil {
		holdLines(s.Hold, p)
	}
	partLines(s, p)
	memoryLines(s, p)
	for _, n := range s.Notes {
		p("note", "%s", n)
	}
	for _, w := range s.Warnings {
		p("WARNING", "%s", w)
	}
}

// shieldLines say whether anything is dropped, and where.
func shieldLines(s *control.Status, p line) {
	state := "on"
	switch {
	case s.Off != nil:
		state = fmt.Sprintf("OFF since %s by %s%s: nothing is dropped; `mxshieldctl on` ends it", when(s.Off.Since), s.Off.By, colon(s.Off.Reason))
	case s.DryRun:
		state = "DRY RUN: nothing is dropped"
	}
	p("shield", "%s", state)
	p("host", "%s, agent %s, pid %d, up %s", s.Node, s.Version, s.PID, ago(s.Now.Sub(s.Started)))
	for _, i := range s.Interfaces {
		p("interface", "%s, %s", i.Name, i.Mode)
	}
	mailboxes := ""
	if len(s.Ports.Mailbox) > 0 {
		mailboxes = "; mailboxes " + ports(s.Ports.Mailbox)
	}
	p("ports", "mx %s; submission %s%s", ports(s.Ports.MX), ports(s.Ports.Submission), mailboxes)
}

func blockLines(s *control.Status, p line) {
	what := "blocked"
	if s.DryRun {
		what = "would be blocked"
	}
	p("blocks", "%d %s (%d manual), %d of them with accepted mail; %s, %s after unblocks", s.Blocks.Blocks, what, s.Blocks.Manual, s.Accepted,
		count(s.Blocks.Allows, "allow", "allows"), count(s.Blocks.Clears, "hold", "holds"))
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

// packetLines count what the kernel dropped and passed, and say what limits there are on new connections.
func packetLines(s *control.Status, p line) {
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
			t = append(t, fmt.Sprintf("%s/s per source (%d at once), %d over it", count(l.SYNPerSource, "new connection", "new connections"), l.SourceBurst, s.Packets["drop_limited_source"]))
		}
		if l.SYNTotal > 0 {
			t = append(t, fmt.Sprintf("%d/s in all (%d at once), %d over it", l.SYNTotal, l.TotalBurst, s.Packets["drop_limited_total"]))
		}
		p("limits", "%s", strings.Join(t, "; "))
	}
	if s.Flood != nil {
		p("flood", "%s", floodWords("mail server", s.Flood, s.Now))
	}
	if f := s.FloodSubmission; f != nil && f.Floods > 0 {
		p("", "submission: %s", floodWords("submission service", f, s.Now))
	}
	if s.Told != nil {
		p("told", "%s", toldWords(s.Told))
	}
	if s.Ended > 0 {
		p("sessions", "%d of blocked sources ended", s.Ended)
	}
}

func inputLines(i *control.Input, now time.Time, p line) {
	t := fmt.Sprintf("%s, %s, %s", i.ID, i.State, count(i.Lines, "line", "lines"))
	if !i.LastLine.IsZero() {
		t += ", last " + ago(now.Sub(i.LastLine)) + " ago"
	}
	if i.Lag > 0 {
		t += fmt.Sprintf(", %s behind", count(i.Lag, "byte", "bytes"))
	}
	if i.LagSeconds >= 1 {
		t += ", " + ago(time.Duration(i.LagSeconds*float64(time.Second))) + " behind"
	}
	name := "input"
	if i.Of != "" { // a file of the glob above it
		name = ""
	}
	p(name, "%s", t)
	for _, more := range []string{i.Detail, i.LastError} {
		if more != "" {
			p("", "%s", more)
		}
	}
}

// partLines are about parts of the agent that not everybody has switched on.
func partLines(s *control.Status, p line) {
	if k := s.Cluster; k != nil {
		if k.Addr == "" {
			p("cluster", "not joined yet")
		} else {
			p("cluster", "%d of %s answer; %s learned from them, %d to come (mxshieldctl peers)", k.Alive, count(k.Peers, "other host", "other hosts"), count(k.Learned, "entry", "entries"), k.Lag)
		}
	}
	if o := s.Own; o != nil {
		unknown := ""
		if o.Unknown > 0 {
			unknown = fmt.Sprintf(", %d not known now", o.Unknown)
		}
		p("own", "%s watched, %d listed%s (mxshieldctl reputation)", count(o.Watched, "own address is", "own addresses are"), o.Listed, unknown)
	}
	if z := s.Publish; z != nil {
		p("publish", "%s on %s: %s, %d answered with a listing, %d refused", strings.Trim(z.Zone+", "+z.Known, ", "), z.Listen, count(z.Queries, "question", "questions"), z.Listed, z.Refused)
	}
	feedLines(s, p)
	if k := s.Complaints; k != nil {
		p("complaints", "%s", complaintWords(k))
	}
	for _, w := range s.Watchers {
		p("watcher", "%s, pid %d, run by %s, connected for %s", cmp.Or(w.Program, "no hook"), w.PID, w.User, ago(s.Now.Sub(w.Since)))
	}
	notifyLines(s.Notify, p)
	if s.AbuseIPDB != nil {
		reportedLines(s.AbuseIPDB, p)
	}
	if s.Metrics != "" {
		p("metrics", "http://%s/metrics", s.Metrics)
	}
}

// feedLines prints a line per feed. `feed list` says more.
func feedLines(s *control.Status, p line) {
	for i := range s.Feeds {
		f := &s.Feeds[i]
		t := f.Name + ", not in force yet"
		if !f.Since.IsZero() {
			t = fmt.Sprintf("%s, %s", f.Name, count(f.Prefixes, "prefix", "prefixes"))
		}
		if !f.Checked.IsZero() {
			t += ", checked " + ago(s.Now.Sub(f.Checked)) + " ago"
		}
		if f.Known > 0 {
			t += fmt.Sprintf(", spares %s (mxshieldctl feed list)", count(f.Known, "known sender", "known senders"))
		}
		p("feed", "%s", t)
		if f.Problem != "" {
			p("", "%s", feedProblem(f))
		}
	}
}

// memoryLines say what the agent knows: senders, the state file, and who is never blocked.
func memoryLines(s *control.Status, p line) {
	p("sources", "%d with a score, %d of them known for accepted mail", s.Sources, s.KnownSenders)
	p("state", "%s, %d kB", s.State.Path, s.State.Bytes/1024)
	p("never block", "%s (mxshieldctl allow list --all)", count(len(s.Never), "rule", "rules"))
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
	t := fmt.Sprintf("%d allowed by name, %d of them known with %s", len(s.Senders), known, count(ranges, "range", "ranges"))
	if failed > 0 {
		t += fmt.Sprintf("; %d could not be refreshed", failed)
	}
	p("senders", "%s (mxshieldctl allow list)", t)
}

// dnsLines prints a line per DNS list.
func dnsLines(d *control.DNS, p line) {
	for _, l := range d.Lists {
		if l.Refuses {
			p("list", "%s, by which the mail server refuses: %s", l.Zone, refusingWords(&l))
			continue
		}
		t := fmt.Sprintf("%s, %s, asked %d, listed %d, errors %d, skipped %d, %s left today, %.0f ms", l.Zone, l.IPv4, l.Asked, l.Listed, l.Errors, l.Skipped, count(l.Left, "query", "queries"), l.Millis)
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
		p("resolver", "%s, %s, %.0f ms, %s", r.Server, state, r.Millis, count(r.Failures, "failure", "failures"))
	}
	if d.Dropped > 0 {
		p("", "%s not asked about: too many at once", count(d.Dropped, "source was", "sources were"))
	}
}

// refusingWords says what follows if the mail server refuses a client by a list.
func refusingWords(l *control.DNSList) string {
	if !l.Blocks {
		return "it blocks nobody" + colon(l.Reason)
	}
	return fmt.Sprintf("whom it refuses twice is blocked for some hours; asked %d, %s left today", l.Asked, count(l.Left, "query", "queries"))
}

func ports(list []uint16) string {
	if len(list) == 0 {
		return "none"
	}
	var t []string
	for _, p := range list {
		t = append(t, fmt.Sprint(p))
	}
	return strings.Join(t, ",")
}

func colon(s string) string {
	if s == "" {
		return ""
	}
	return " (" + quoted(s) + ")"
}

// toldWords says what tell_blocked does.
func toldWords(a *control.Told) string {
	if a.Why != "" {
		return "blocked senders hear nothing: " + a.Why
	}
	return fmt.Sprintf("blocked senders hear why: %d since the agent started", a.Heard)
}

// floodWords says what limits.flood does.
func floodWords(server string, f *control.Flood, now time.Time) string {
	if f.Since.IsZero() {
		known := count(f.Known, "known sender", "known senders") + " would not have to wait"
		if f.Floods == 0 {
			return "none; " + known
		}
		return fmt.Sprintf("none now, %d since the agent started; %s", f.Floods, known)
	}
	let := fmt.Sprintf("in each second %.0f%% of them are let in", 100*f.Share)
	if f.KeptOut > 0 {
		let = fmt.Sprintf("%d that have offended are kept out, and of the others %.0f%% are let in each second", f.KeptOut, 100*f.Share)
	}
	return fmt.Sprintf("the %s is full of strangers, for %s now: %s; they have %d of its %s, and %s not wait",
		server, ago(now.Sub(f.Since)), let, f.Strangers, count(f.Served+f.Waiting, "session", "sessions"), count(f.Known, "known sender does", "known senders do"))
}
