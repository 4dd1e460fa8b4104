package check

import (
	"context"
	"fmt"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/enforce/proxies"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
)

// checkAllowlist prints the sources that are never blocked. They include the networks and proxies that the mail server
// trusts, so it reads that server's configuration. A failure to do so is only a note.
func (c *checker) checkAllowlist(ctx context.Context) {
	myNetworks, notes, err := mtaconf.MyNetworks(ctx, c.containers.MTA())
	if err != nil && !mtaconf.IsNotInstalled(err) {
		notes = append(notes, "cannot get mynetworks from Postfix: "+err.Error())
	}
	rules, ruleNotes := allowlist.BaseRules(c.cfg.Allow, myNetworks, c.cfg.DNS.Resolvers, c.cfg.Block.IncludePrivate)

	proxySettings, err := mtaconf.QueryProxies(ctx, c.containers.MTA())
	if err != nil {
		notes = append(notes, "cannot read which proxies the mail server trusts: "+err.Error())
	}
	rules = append(rules, proxies.TrustedRules(proxySettings)...)
	notes = append(notes, proxySettings.Notes...)
	if listeners := proxies.Listeners(proxySettings); len(listeners) > 0 {
		notes = append(notes, fmt.Sprintf(
			"the PROXY protocol is required on %s, so the agent exempts the proxies that connect there", listeners))
	}
	for _, name := range proxySettings.Unresolved {
		notes = append(notes, "cannot find the IP addresses of "+name+
			", where the PROXY protocol is required, so its proxies can be blocked")
	}

	c.printLine("never block", "%s:", hint.Count(len(rules), "entry", "entries"))
	for _, rule := range rules {
		c.printLine(sameSection, "%-24s %s", rule.Prefix, rule.Rule)
	}
	c.printNotes(notes...)
	c.printNotes(ruleNotes...)

	if problem := mtaconf.CheckOpenRelay(ctx, c.containers.MTA()); problem != "" {
		c.warn("relay", problem)
	}
}

// checkOwnDomains prints the domains for which this host receives mail. None of them may be a spamtrap.
func (c *checker) checkOwnDomains(ctx context.Context) {
	domains, notes, err := allowlist.LocalDomains(ctx, c.containers.MTA, c.cfg.OwnDomains)
	if err != nil {
		notes = append(notes, err.Error())
	}

	_, ownTrapDomains := c.cfg.Traps.WithoutDomains(domains)
	for _, domain := range ownTrapDomains {
		c.addError(&config.Error{
			File: c.configPath,
			Text: allowlist.OwnDomainTrapMessage(domain),
			Hint: fmt.Sprintf(allowlist.TrapHint, domain),
		})
	}

	c.printLine("own MXs", "%s", describeOwnDomains(domains))
	c.printNotes(notes...)
}

// describeOwnDomains lists the domains whose MX hosts are exempt from automatic blocks.
func describeOwnDomains(domains []string) string {
	if len(domains) == 0 {
		return "none found; set own_domains to exempt the MX hosts of your domains from automatic blocks"
	}
	return "the MX hosts of these domains are never blocked automatically: " + hint.JoinFirst(domains, 10)
}
