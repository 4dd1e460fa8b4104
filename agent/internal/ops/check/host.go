package check

import (
	"context"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/ops/replay"
	"github.com/mxshield/mxshield/bpf"
)

// kernel warns if this process could not load the program. That is no error, because check may run as another user than the service, or
// while an image is built.
func (c *checkup) kernel() {
	if c.cfg.DryRun {
		return
	}
	for _, err := range bpf.CheckHost(c.cfg.Pins) {
		c.print("kernel", "WARNING: %s", hint.Text(err))
		c.cannotLoad = true
	}
}

// ports prints the protected ports.
func (c *checkup) ports() {
	p := datapath.PlanPorts(c.cfg)
	if c.running != nil && !c.cfg.PortsNamed { // the agent also keeps the ports of a mailbox server that is stopped
		p.Mailbox = slices.Compact(slices.Sorted(slices.Values(append(p.Mailbox, c.running.Ports.Mailbox...))))
	}
	c.report.Ports = &p
	switch {
	case len(p.Mailbox) > 0:
		c.print("ports", "mx %v, submission %v, mailbox %v", p.MX, p.Submission, p.Mailbox)
	case c.cfg.PortsNamed:
		c.print("ports", "mx %v, submission %v; no mailbox ports are added, because the config names the ports", p.MX, p.Submission)
	default:
		c.print("ports", "mx %v, submission %v; IMAP, POP3 and ManageSieve ports are added when a server listens on them", p.MX, p.Submission)
	}
	if note := datapath.ListenerNote(c.cfg); note != "" {
		c.print("", "note: %s", note)
	}
}

// fail2ban names the active jails of fail2ban that close mail ports. `why` and `unblock` do not know their bans.
func (c *checkup) fail2ban(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	out, err := privsep.Command(ctx, "fail2ban-client", "status").Output()
	if jails := mailJails(string(out)); err == nil && len(jails) > 0 {
		c.print("fail2ban", "note: these jails for mail are active: %s; unless their banaction is mxshield, `why` and `unblock` do not cover their bans (`mxshieldctl manual fail2ban`)",
			strings.Join(jails, ", "))
	}
}

// mailJails parses the output of `fail2ban-client status`.
func mailJails(status string) []string {
	_, list, _ := strings.Cut(status, "Jail list:")
	return slices.DeleteFunc(strings.Fields(strings.ReplaceAll(list, ",", " ")), func(jail string) bool { return !replay.IsMailJail(jail) })
}
