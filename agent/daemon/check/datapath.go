package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/enforce/flood"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/bpf"
)

// checkDatapath prints the config path, and the interfaces, ports and connection limits that the packet filter would
// use.
func (c *checker) checkDatapath() {
	if _, err := os.Stat(c.configPath); errors.Is(err, os.ErrNotExist) {
		c.printLine("config", "%s does not exist; using the defaults", c.configPath)
	} else {
		c.printLine("config", "%s", c.configPath)
	}
	if c.cfg.DryRun {
		c.printLine("mode", "dry run: no packets will be dropped on this host")
	}

	plans, err := bpf.Plans(c.cfg.Interfaces, bpf.Mode(c.cfg.Attach))
	c.addError(err)
	for _, plan := range plans {
		c.printLine("interface", "%s", describePlan(plan))
	}

	c.printPorts()
	if len(c.cfg.Ports.Exempt) > 0 {
		c.printLine("exempt", "%s (packets to these local IP addresses are never dropped)",
			hint.List(c.cfg.Ports.Exempt))
	}

	c.printRateLimit("per client (IPv4 address or IPv6 /64)", c.cfg.Limits.SYNPerSource, bpf.SourceBurst)
	c.printRateLimit("from all clients combined", c.cfg.Limits.SYNTotal, bpf.TotalBurst)
}

// printRateLimit prints a limit on new connections, if it is set. The burst is rate times burstFactor.
func (c *checker) printRateLimit(scope string, rate, burstFactor int) {
	if rate > 0 {
		c.printLine("limit", "%s per second %s, burst %d; allowlisted clients and open connections are not counted",
			hint.Count(rate, "new connection", "new connections"), scope, rate*burstFactor)
	}
}

// describePlan describes how the BPF program would be attached to an interface, for example "eth0: native XDP,
// falling back to tcx".
func describePlan(plan bpf.Plan) string {
	xdpNames := map[bpf.Mode]string{bpf.Native: "native XDP", bpf.Generic: "generic XDP"}
	// plan.Ways has the attach modes in the order in which they are tried. plan.Under is the parent of a VLAN, if the
	// program is attached there.
	var modes []string
	if plan.Under != "" {
		modes = append(modes, "native XDP on parent interface "+plan.Under)
	}
	for _, mode := range plan.Ways {
		if mode == bpf.Native && plan.Under != "" {
			continue // native XDP was already listed for the VLAN's parent device
		}
		modes = append(modes, cmp.Or(xdpNames[mode], string(mode)))
	}

	text := plan.Interface + ": " + modes[0]
	if len(modes) > 1 {
		text += ", falling back to " + strings.Join(modes[1:], ", then ")
	}
	return text + control.Parenthesize(plan.Why)
}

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
	ports := datapath.PlanPorts(c.cfg.Ports, c.containers.Sessions())
	if c.agentStatus != nil {
		// A running agent still protects the ports of a stopped IMAP or POP3 server.
		for _, port := range c.agentStatus.Ports.Mailbox {
			if slices.Contains(c.cfg.Ports.Detectable(), port) {
				ports.Mailbox = append(ports.Mailbox, port)
			}
		}
		slices.Sort(ports.Mailbox)
		ports.Mailbox = slices.Compact(ports.Mailbox)
	}
	c.report.Ports = &ports

	c.printLine("ports", "%s", describePorts(ports, c.cfg.Ports.MailboxOff))
	if count := len(c.cfg.Ports.Configured()) + len(ports.Mailbox); count > config.MaxPorts {
		c.warn(sameSection, fmt.Sprintf("cannot protect the IMAP/POP3 ports: that makes %d ports, and the limit is %d; "+
			"remove some from `ports`, or set `ports.mailbox` to `off`", count, config.MaxPorts))
	}
	if note := datapath.ListenerNote(c.cfg.Ports, c.containers.Sessions()); note != "" {
		c.printNotes(note)
	}

	for _, container := range c.containers.List() {
		c.printLine("container", "%s", container)
	}
	c.printNotes(c.containers.Notes()...)
}

// describePorts lists the protected ports by group.
func describePorts(ports control.Ports, isMailboxOff bool) string {
	text := fmt.Sprintf("SMTP %s; submission %s",
		cmp.Or(hint.List(ports.MX), "none"), cmp.Or(hint.List(ports.Submission), "none"))
	switch {
	case len(ports.Mailbox) > 0:
		return text + "; IMAP/POP3 " + hint.List(ports.Mailbox)
	case isMailboxOff:
		return text + "; IMAP, POP3 and ManageSieve ports are not added, because ports.mailbox is off"
	}
	return text + "; IMAP, POP3 and ManageSieve ports are added when a server listens on them"
}

// checkFloodProtection prints what limits.flood does, and whether it can work on this host.
func (c *checker) checkFloodProtection(ctx context.Context) {
	c.printLine("flood", "%s", flood.Describe(os.ReadFile))

	capacity, err := mtaconf.QueryProcessLimit(ctx, c.cfg.Ports.MX, c.containers.MTA())
	if err != nil {
		c.printNotes("cannot read the mail server's process limit, so the agent will estimate it: " + hint.OneLine(err))
	}
	if err := sessions.CheckKernel(); err != nil {
		c.warn(sameSection, "stalled sessions keep their processes until the mail server's timeout: "+hint.OneLine(err))
	}

	if reason := flood.UndetectableReason(c.cfg.Ports.MX, capacity, c.containers.Sessions()); reason != "" {
		c.warn(sameSection, reason)
	} else if capacity.Limit > 0 {
		clients := hint.Count(capacity.Limit, "client", "clients")
		c.printLine(sameSection, "%s serves up to %s at a time", capacity.Server, clients)
	}
}
