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

// checkKernel warns if this process could not load the BPF program. That is not an error, because the check may run as
// a different user than the service, or during an image build.
func (c *checker) checkKernel() {
	if c.cfg.DryRun {
		return
	}
	for _, err := range bpf.CheckHost(c.cfg.Pins) {
		c.printLine("kernel", "WARNING: %s", hint.Text(err))
		c.cannotLoadBPF = true
	}
}

// printPorts prints the protected ports.
func (c *checker) printPorts() {
	p := datapath.PlanPorts(c.cfg)
	if c.agentStatus != nil && !c.cfg.PortsExplicit { // a running agent still protects the ports of a stopped IMAP/POP3 server
		p.Mailbox = slices.Compact(slices.Sorted(slices.Values(append(p.Mailbox, c.agentStatus.Ports.Mailbox...))))
	}
	c.report.Ports = &p
	switch {
	case len(p.Mailbox) > 0:
		c.printLine("ports", "mx %v, submission %v, mailbox %v", p.MX, p.Submission, p.Mailbox)
	case c.cfg.PortsExplicit:
		c.printLine("ports", "mx %v, submission %v; no mailbox ports are added, because the config names the ports", p.MX, p.Submission)
	default:
		c.printLine("ports", "mx %v, submission %v; IMAP, POP3 and ManageSieve ports are added when a server listens on them", p.MX, p.Submission)
	}
	if note := datapath.ListenerNote(c.cfg); note != "" {
		c.printLine("", "note: %s", note)
	}
}

// checkFail2ban lists the active fail2ban jails for mail ports, because the `why` and `unblock` commands do not cover
// their bans.
func (c *checker) checkFail2ban(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out, err := privsep.Command(ctx, "fail2ban-client", "status").Output()
	if jails := mailJails(string(out)); err == nil && len(jails) > 0 {
		c.printLine("fail2ban", "note: these jails for mail are active: %s; unless their banaction is mxshield, `why` and `unblock` do not cover their bans (`mxshieldctl manual fail2ban`)",
			strings.Join(jails, ", "))
	}
}

// mailJails returns the mail-related jails in the output of `fail2ban-client status`.
func mailJails(status string) []string {
	_, list, _ := strings.Cut(status, "Jail list:")
	return slices.DeleteFunc(strings.Fields(strings.ReplaceAll(list, ",", " ")), func(jail string) bool { return !replay.IsMailJail(jail) })
}
