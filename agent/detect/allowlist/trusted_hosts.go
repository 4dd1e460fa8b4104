package allowlist

import (
	"context"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// TrustedHosts holds the hosts that the mail servers trust.
type TrustedHosts struct {
	MyNetworks []netip.Prefix
	RelayHosts []mtaconf.RelayHost
	Proxies    mtaconf.Proxies
}

// QueryTrustedHosts reads the trusted hosts for a command that runs once, and returns a note for each setting that it
// cannot use. The agent makes the same queries separately, because it keeps the previous result of one that fails.
func QueryTrustedHosts(ctx context.Context, mta mtaconf.DiscoverOptions) (TrustedHosts, []string) {
	myNetworks, notes, err := mtaconf.MyNetworks(ctx, mta)
	if err != nil && !mtaconf.IsNotInstalled(err) {
		notes = append(notes, "cannot get mynetworks from Postfix: "+err.Error())
	}

	relayHosts, relayNotes := mtaconf.RelayHosts(ctx, mta)

	proxies, err := mtaconf.QueryProxies(ctx, mta)
	if err != nil {
		notes = append(notes, "cannot read which proxies the mail server trusts: "+err.Error())
	}
	return TrustedHosts{myNetworks, relayHosts, proxies}, slices.Concat(notes, relayNotes, proxies.Notes)
}

// ProxyRules returns a never-block rule for each proxy in the mail servers' lists.
func ProxyRules(settings mtaconf.Proxies) (rules []block.Never) {
	for _, p := range settings.Trusted {
		rules = append(rules, block.Never{Prefix: p.Prefix, Rule: "proxy in " + p.Setting})
	}
	return rules
}
