package config

import (
	"reflect"
	"slices"
)

// ChangedKeys returns the config keys whose values differ between c and o.
func (c *Config) ChangedKeys(o *Config) (keys []string) {
	for _, k := range []struct {
		key  string
		a, b any
	}{
		{"interfaces", c.Interfaces, o.Interfaces},
		{"attach", c.Attach, o.Attach},
		{"ports", [3]any{c.Ports.MX, c.Ports.Submission, c.Ports.Explicit}, [3]any{o.Ports.MX, o.Ports.Submission, o.Ports.Explicit}},
		{"exempt", c.Ports.Exempt, o.Ports.Exempt},
		{"logs", [2]any{c.Logs.Inputs, c.Logs.None}, [2]any{o.Logs.Inputs, o.Logs.None}},
		{"formats", c.Logs.Formats, o.Logs.Formats},
		{"block", c.Block, o.Block},
		{"weights", [2]any{c.Weights, c.RulePoints}, [2]any{o.Weights, o.RulePoints}},
		{"traps", c.Traps, o.Traps},
		{"allow", prefixStrings(c.Allow), prefixStrings(o.Allow)}, // ignore line numbers
		{"allow (DNS-based entries or big_senders)", c.DNSAllows, o.DNSAllows},
		{"dns.lists", [2]any{c.DNS.Lists, c.DNS.DetectLists}, [2]any{o.DNS.Lists, o.DNS.DetectLists}},
		{"dns.before_accept", [2]any{c.DNS.BeforeAccept, c.DNS.BeforeAcceptPoints}, [2]any{o.DNS.BeforeAccept, o.DNS.BeforeAcceptPoints}},
		{"dns.resolvers", c.DNS.Resolvers, o.DNS.Resolvers},
		{"dns.publish", c.DNS.Publish, o.DNS.Publish},
		{"dns.own", c.DNS.OwnPrefixes, o.DNS.OwnPrefixes},
		{"dns.own_hook", c.Hooks.Listing, o.Hooks.Listing},
		{"own_domains", c.OwnDomains, o.OwnDomains},
		{"limits", c.Limits, o.Limits},
		{"tell_blocked", c.TellBlocked.Enabled, o.TellBlocked.Enabled},
		{"contact", c.TellBlocked.Contact, o.TellBlocked.Contact},
		{"cluster", c.Cluster, o.Cluster},
		{"metrics", c.Metrics, o.Metrics},
		{"notify", c.Notify, o.Notify},
		{"feeds", c.Feeds, o.Feeds},
		{"report", c.Report, o.Report},
		{"abuseipdb", c.AbuseIPDB, o.AbuseIPDB},
		{"privacy", c.Privacy, o.Privacy},
		{"account_hook", c.Hooks.Account, o.Hooks.Account},
		{"unlock_hook", c.Hooks.Unlock, o.Hooks.Unlock},
		{"blocked_page", c.BlockedPage, o.BlockedPage},
		{"geoip", c.GeoIP, o.GeoIP},
		{"dry_run", c.DryRun, o.DryRun},
		{"state", c.StatePath, o.StatePath},
		{"socket", c.Socket, o.Socket},
		{"pins", c.Pins, o.Pins},
	} {
		if !reflect.DeepEqual(k.a, k.b) {
			keys = append(keys, k.key)
		}
	}
	return keys
}

// Reloaded returns a copy of the running config c in which the settings that a reload can change are taken from cfg.
// It is the only definition of what a reload applies: messages and the manual are derived from it.
func (c *Config) Reloaded(cfg *Config) *Config {
	next := *c
	next.Allow = cfg.Allow
	next.DNSAllows = cfg.DNSAllows
	next.Traps = cfg.Traps
	next.OwnDomains = cfg.OwnDomains
	next.Limits = cfg.Limits
	next.DryRun = cfg.DryRun
	next.Feeds = cfg.Feeds
	next.Logs.Formats = cfg.Logs.Formats
	next.DNS.Lists, next.DNS.DetectLists = cfg.DNS.Lists, cfg.DNS.DetectLists
	if cfg.DNS.BeforeAccept == c.DNS.BeforeAccept {
		next.DNS.BeforeAcceptPoints = cfg.DNS.BeforeAcceptPoints
	}
	return &next
}

// SplitChanges divides the keys that differ between the running config c and cfg into those that a reload applies and
// those that need a restart.
func (c *Config) SplitChanges(cfg *Config) (reload, restart []string) {
	restart = c.Reloaded(cfg).ChangedKeys(cfg)
	reload = slices.DeleteFunc(c.ChangedKeys(cfg), func(key string) bool { return slices.Contains(restart, key) })
	return reload, restart
}

func prefixStrings(list []Allow) (out []string) {
	for _, a := range list {
		out = append(out, a.Prefix.String())
	}
	return out
}
