package check

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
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
		c.warn("kernel", hint.Text(err))
		c.cannotLoadBPF = true
	}
}

// printPorts prints the protected ports.
func (c *checker) printPorts() {
	p := datapath.PlanPorts(c.cfg.Ports, c.containers.Sessions())
	if c.agentStatus != nil && !c.cfg.Ports.Explicit { // a running agent still protects the ports of a stopped IMAP/POP3 server
		p.Mailbox = slices.Compact(slices.Sorted(slices.Values(append(p.Mailbox, c.agentStatus.Ports.Mailbox...))))
	}
	c.report.Ports = &p
	c.printLine("ports", "%s", describePorts(p, c.cfg.Ports.Explicit))
	if note := datapath.ListenerNote(c.cfg.Ports, c.containers.Sessions()); note != "" {
		c.printLine("", "note: %s", note)
	}
	for _, container := range c.containers.List() {
		c.printLine("container", "%s", container)
	}
	for _, note := range c.containers.Notes() {
		c.printLine("", "note: %s", note)
	}
}

// describePorts lists the protected ports by group. explicit is true if the config sets the ports.
func describePorts(p control.Ports, explicit bool) string {
	text := "SMTP " + cmp.Or(hint.List(p.MX), "none") + "; submission " + cmp.Or(hint.List(p.Submission), "none")
	switch {
	case len(p.Mailbox) > 0:
		return text + "; IMAP/POP3 " + hint.List(p.Mailbox)
	case explicit:
		return text + "; IMAP, POP3 and ManageSieve ports are not added, because the config sets ports"
	}
	return text + "; IMAP, POP3 and ManageSieve ports are added when a server listens on them"
}

// checkFail2ban lists the active fail2ban jails for mail ports, because the `why` and `unblock` commands do not cover
// their bans.
func (c *checker) checkFail2ban(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out, err := privsep.Command(ctx, "fail2ban-client", "status").Output()
	if jails := mailJails(string(out)); err == nil && len(jails) > 0 {
		c.printLine("fail2ban", "note: active mail jails: %s; `why` and `unblock` do not cover their bans unless their banaction is mxshield (see `mxshieldctl manual fail2ban`)",
			strings.Join(jails, ", "))
	}
}

// mailJails returns the mail-related jails in the output of `fail2ban-client status`.
func mailJails(status string) []string {
	_, list, _ := strings.Cut(status, "Jail list:")
	return slices.DeleteFunc(strings.Fields(strings.ReplaceAll(list, ",", " ")), func(jail string) bool {
		return !replay.IsMailJail(jail)
	})
}
