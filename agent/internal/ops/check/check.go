// Package check implements `mxshield-agent check`. It prints what the agent would do with a config, and what is wrong
// with it. It changes nothing.
package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/enforce/containers"
	"github.com/mxshield/mxshield/agent/internal/enforce/flood"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/enforce/proxies"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/gossip"
)

// Run prints what the agent would do with this config and why, followed by the warnings of the running agent. It
// returns the same information as a Report, and the errors that it found. It changes nothing.
func Run(ctx context.Context, cfg *config.Config, path string, out io.Writer) (Report, error) {
	c := checker{cfg: cfg, configPath: path, out: out}
	c.containers = containers.Find(ctx, containers.Options{
		Ports:         cfg.Ports,
		Interfaces:    cfg.Interfaces,
		OwnDomains:    cfg.OwnDomains,
		DiscoversLogs: cfg.Logs.AreDiscovered(),
	})
	defer c.containers.Close()
	running, runningErr := fetchAgentStatus(ctx, cfg)
	c.agentStatus = running
	c.checkDatapath()
	c.checkKernel()
	if cfg.Limits.Flood {
		c.checkFloodProtection(ctx)
	}
	c.errs = append(c.errs, c.checkInputs(ctx))
	c.printScoring()
	c.checkAllowlist(ctx)
	c.checkDNSBLs(ctx)
	c.checkIntegrations()
	destinations := notify.Destinations{Notify: cfg.Notify, Hooks: cfg.Hooks, OwnDomains: cfg.OwnDomains}
	c.errs = append(c.errs, notify.Check(ctx, destinations, c.configPath, c.printLine)...)
	c.checkFeeds(ctx)
	c.printPreAccept()
	if cfg.TellBlocked.Enabled {
		c.printLine("told", "%s", responder.DescribePlan(ctx, cfg))
	}
	c.printPaths()
	c.checkFail2ban(ctx)
	c.printAgentStatus(running, runningErr)
	c.errs = slices.DeleteFunc(c.errs, func(err error) bool { return err == nil })
	switch n := len(c.errs); {
	case n > 0: // the caller prints the errors and exits
		c.printLine("result", "%s to fix:", hint.Count(n, "error", "errors"))
	case c.cannotLoadBPF:
		c.printLine("result", "the config is valid, but this user cannot start the agent on this host; see the kernel warnings above")
	default:
		c.report.CanStart = true
		c.printLine("result", "OK: the agent can start with this config")
	}
	return c.report, errors.Join(c.errs...)
}

// A checker prints what the agent would do, section by section, and collects errors.
type checker struct {
	cfg        *config.Config
	configPath string
	containers *containers.Tracker
	out        io.Writer
	errs       []error // errors found so far; nil elements are ignored

	agentStatus   *control.Status // status of the running agent, or nil if none responds
	report        Report
	cannotLoadBPF bool // this process could not load the BPF program
}

// printLine prints a line and adds it to the report. A name starts a new section.
func (c *checker) printLine(name, format string, a ...any) {
	line := fmt.Sprintf(format, a...)
	c.report.add(name, line)
	fmt.Fprintf(c.out, "%-14s %s\n", cmp.Or(sectionLabels[name], name), line)
}

// warn is like printLine, and also adds the text to the warnings of the report.
func (c *checker) warn(name, text string) {
	c.printLine(name, "WARNING: %s", text)
	c.report.Warnings = append(c.report.Warnings, text)
}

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
	c.errs = append(c.errs, err)
	for _, plan := range plans {
		c.printLine("interface", "%s", describePlan(plan))
	}
	c.printPorts()
	if len(c.cfg.Ports.Exempt) > 0 {
		c.printLine("exempt", "%s (packets to these local IP addresses are never dropped)", hint.List(c.cfg.Ports.Exempt))
	}
	for _, l := range []struct {
		what     string
		n, burst int
	}{
		{"per client (IPv4 address or IPv6 /64)", c.cfg.Limits.SYNPerSource, bpf.SourceBurst * c.cfg.Limits.SYNPerSource},
		{"from all clients combined", c.cfg.Limits.SYNTotal, bpf.TotalBurst * c.cfg.Limits.SYNTotal},
	} {
		if l.n > 0 {
			c.printLine("limit", "%s per second %s, burst %d; allowlisted clients and open connections are not counted", hint.Count(l.n, "new connection", "new connections"), l.what, l.burst)
		}
	}
}

// checkAllowlist prints the sources that are never blocked.
func (c *checker) checkAllowlist(ctx context.Context) {
	nets, notes, err := mtaconf.MyNetworks(ctx, c.containers.MTA())
	if err != nil && !mtaconf.IsNotInstalled(err) {
		notes = append(notes, "cannot get mynetworks from Postfix: "+err.Error())
	}
	never, more := allowlist.BaseRules(c.cfg.Allow, nets, c.cfg.DNS.Resolvers, c.cfg.Block.IncludePrivate)
	settings, err := mtaconf.QueryProxies(ctx, c.containers.MTA())
	if err != nil {
		notes = append(notes, "cannot read which proxies the mail server trusts: "+err.Error())
	}
	never = append(never, proxies.TrustedRules(settings)...)
	notes = append(notes, settings.Notes...)
	if listeners := proxies.Listeners(settings); len(listeners) > 0 {
		notes = append(notes, fmt.Sprintf("the PROXY protocol is required on %s, so the agent exempts the proxies that connect there", listeners))
	}
	for _, name := range settings.Unresolved {
		notes = append(notes, "cannot find the IP addresses of "+name+", where the PROXY protocol is required, so its proxies can be blocked")
	}
	c.printLine("never block", "%s:", hint.Count(len(never), "entry", "entries"))
	for _, n := range never {
		c.printLine("", "%-24s %s", n.Prefix, n.Rule)
	}
	for _, n := range append(notes, more...) {
		c.printLine("", "note: %s", n)
	}
	if open := mtaconf.CheckOpenRelay(ctx, c.containers.MTA()); open != "" {
		c.warn("relay", open)
	}
	domains, notes, err := allowlist.LocalDomains(ctx, c.containers.MTA, c.cfg.OwnDomains)
	if err != nil {
		notes = append(notes, err.Error())
	}
	_, found := c.cfg.Traps.WithoutDomains(domains)
	for _, domain := range found {
		c.errs = append(c.errs, &config.Error{File: c.configPath, Text: allowlist.OwnDomainTrapMessage(domain), Hint: fmt.Sprintf(allowlist.TrapHint, domain)})
	}
	c.printLine("own MXs", "%s", describeOwnDomains(domains))
	for _, n := range notes {
		c.printLine("", "note: %s", n)
	}
}

// describeOwnDomains lists the domains whose MX hosts are exempt from automatic blocks.
func describeOwnDomains(domains []string) string {
	if len(domains) == 0 {
		return "none found; set own_domains to exempt the MX hosts of your domains from automatic blocks"
	}
	return "the MX hosts of these domains are never blocked automatically: " + hint.JoinFirst(domains, 10)
}

// checkDNSBLs prints which DNSBLs and DNSWLs are queried.
func (c *checker) checkDNSBLs(ctx context.Context) {
	if c.cfg.DNS.DetectLists && c.cfg.Weights[maillog.DNSBLReject] > 0 {
		s, err := mtareject.ReadPostfixSettings(ctx, c.containers.MTA)
		if err != nil {
			c.printLine("", "note: %v", err)
		}
		var names []string
		for _, x := range s.Sites {
			names = append(names, dnsbl.ZoneWithoutKey(x.Name))
		}
		slices.Sort(names)
		c.printLine("lists", "from the mail server: %s", cmp.Or(strings.Join(slices.Compact(names), ", "), "none in its configuration; DNSBLs that appear in its log will be used"))
	}
	for _, l := range c.cfg.DNS.Lists {
		c.printLine("list", "%s, at most %s per day", l.Name, hint.Count(l.DailyBudget, "query", "queries"))
		c.errs = append(c.errs, l.LoadKey())
	}
}

// checkIntegrations prints the systems that receive data from the agent: peers, DNS clients, AbuseIPDB and Prometheus.
func (c *checker) checkIntegrations() {
	if cl := c.cfg.Cluster; cl != nil {
		key := "no key (loopback only)"
		if cl.KeyFile != "" {
			key = "key file " + cl.KeyFile
			c.errs = append(c.errs, gossip.CheckKeyFile(cl.KeyFile))
		}
		c.printLine("cluster", "node %s; peers: %s; %s", cl.Name, cmp.Or(strings.Join(cl.Peers, ", "), "none configured (other nodes can still connect to this node)"), key)
		switch {
		case !cl.SharesBlocks():
			c.printLine("", "the automatic blocks of this node are not shared")
		case c.cfg.DryRun:
			c.printLine("", "note: peers that are not in a dry run enforce the automatic blocks of this node; set cluster.share_blocks to false to prevent that")
		}
	}
	if z := c.cfg.DNS.Publish; z != nil {
		c.printLine("publish", "%s on %s, for %s", strings.Trim(z.Zone+", "+z.KnownSendersZone, ", "), z.Listen, cmp.Or(hint.List(z.Clients), "this host"))
	}
	if a := c.cfg.AbuseIPDB; a.KeyFile != "" {
		_, err := privsep.ReadKeyFile(a.KeyFile)
		c.errs = append(c.errs, err)
		c.printLine("abuseipdb", "key file %s; automatic reporting %s", a.KeyFile, map[bool]string{true: "on", false: "off"}[a.Report && !c.cfg.DryRun])
	}
	if c.cfg.Metrics.IsValid() {
		c.errs = append(c.errs, export.CheckMetrics(c.cfg.Metrics, control.IsListening(c.cfg.Socket), c.printLine))
	}
}

// printPreAccept describes the DNSBL lookups that the agent makes before a new client's connection is accepted.
func (c *checker) printPreAccept() {
	if c.cfg.DNS.BeforeAccept {
		c.printLine("before", "%s", preaccept.Describe(c.cfg.DNS.BeforeAcceptThreshold(c.cfg.Block.Threshold), c.cfg.DNS.Lists))
		if c.cfg.DryRun {
			c.printLine("", "note: disabled in a dry run, because it would delay clients")
		}
	}
}

// printPaths prints where the agent stores its data, and whether filtering is switched off.
func (c *checker) printPaths() {
	c.printLine("state", "%s", c.cfg.StatePath)
	c.printLine("socket", "%s", c.cfg.Socket)
	c.printLine("pins", "%s", c.cfg.Pins)
	if m, err := control.ReadMarker(filepath.Dir(c.cfg.StatePath)); err == nil && m != nil {
		c.printLine("OFF", "filtering was turned off at %s by %s and stays off until you run `mxshieldctl on`", control.LocalTime(m.Since), m.By)
	}
}

// describePlan describes how the BPF program would be attached to an interface, for example "eth0: native XDP,
// falling back to tcx".
func describePlan(plan bpf.Plan) string {
	xdpNames := map[bpf.Mode]string{bpf.Native: "native XDP", bpf.Generic: "generic XDP"}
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
	text += control.Parenthesize(plan.Why)
	if plan.Under != "" || plan.Ways[0] == bpf.Native {
		text += "; with some drivers, the first native attach briefly takes the link down"
	}
	return text
}

// checkFloodProtection prints what limits.flood does, and whether it can work on this host.
func (c *checker) checkFloodProtection(ctx context.Context) {
	c.printLine("flood", "%s", flood.Describe(os.ReadFile))
	capacity, err := mtaconf.QueryProcessLimit(ctx, c.cfg.Ports.MX, c.containers.MTA())
	if err != nil {
		c.printLine("", "note: cannot read the mail server's process limit, so the agent will estimate it: %s", hint.OneLine(err))
	}
	if err := sessions.CheckKernel(); err != nil {
		c.warn("", "stalled sessions keep their processes until the mail server's timeout: "+hint.OneLine(err))
	}
	if why := flood.UndetectableReason(c.cfg.Ports.MX, capacity, c.containers.Sessions()); why != "" {
		c.warn("", why)
	} else if capacity.Limit > 0 {
		c.printLine("", "%s serves up to %s at a time", capacity.Server, hint.Count(capacity.Limit, "client", "clients"))
	}
}
