package config

import (
	"net/netip"
	"reflect"
	"slices"
)

// This file compares the running config with a newly read one, to tell the operator which changes a reload applies and
// which need a restart. For example, if allow and ports have changed, SplitChanges returns ["allow"] and ["ports"].

// comparedValues returns, for each config key, a value that is deeply equal in two configs if the key is unchanged. The
// keys are always in the same order, and are named as the operator sees them in messages.
func (c *Config) comparedValues() []keyValue {
	var cluster Cluster
	if c.Cluster != nil {
		cluster = *c.Cluster
	}
	peers := cluster.Peers
	cluster.Peers = nil

	return []keyValue{
		{"interfaces", c.Interfaces},
		{"attach", c.Attach},
		{"ports", []any{c.Ports.MX, c.Ports.Submission, c.Ports.MailboxOff}},
		{"exempt", c.Ports.Exempt},
		{"logs", []any{c.Logs.Inputs, c.Logs.None}},
		{"formats", c.Logs.Formats},
		{"block", c.Block},
		{"weights", []any{c.Weights, c.RulePoints}},
		{"traps", c.Traps},
		{"allow", prefixesOf(c.Allow)}, // ignore line numbers
		{"allow (DNS-based entries or big_senders)", c.DNSAllows},
		{"dns.lists", []any{c.DNS.Lists, c.DNS.DetectLists}},
		{"dns.before_accept", []any{c.DNS.BeforeAccept, c.DNS.BeforeAcceptPoints}},
		{"dns.resolvers", c.DNS.Resolvers},
		{"dns.publish", c.DNS.Publish},
		{"dns.own", c.DNS.OwnPrefixes},
		{"dns.own_hook", c.Hooks.Listing},
		{"own_domains", c.OwnDomains},
		{"limits", c.Limits},
		{"tell_blocked", c.TellBlocked.Enabled},
		{"contact", c.TellBlocked.Contact},
		{"cluster", []any{c.Cluster != nil, cluster}},
		{"cluster.peers", peers},
		{"metrics", c.Metrics},
		{"notify", c.Notify},
		{"feeds", c.Feeds},
		{"report", c.Report},
		{"abuseipdb", c.AbuseIPDB},
		{"privacy", c.Privacy},
		{"account_hook", c.Hooks.Account},
		{"unlock_hook", c.Hooks.Unlock},
		{"blocked_page", c.BlockedPage},
		{"geoip", c.GeoIP},
		{"dry_run", c.DryRun},
		{"state", c.StatePath},
		{"socket", c.Socket},
		{"pins", c.Pins},
	}
}

type keyValue struct {
	key   string
	value any
}

// ChangedKeys returns the config keys whose values differ between c and other.
func (c *Config) ChangedKeys(other *Config) (keys []string) {
	theirs := other.comparedValues()
	for i, ours := range c.comparedValues() {
		if !reflect.DeepEqual(ours.value, theirs[i].value) {
			keys = append(keys, ours.key)
		}
	}
	return keys
}

// Reloaded returns a copy of the running config c in which the settings that a reload can change are taken from onDisk.
// It is the only definition of what a reload applies: messages and the manual are derived from it.
func (c *Config) Reloaded(onDisk *Config) *Config {
	next := *c
	next.Allow = onDisk.Allow
	next.DNSAllows = onDisk.DNSAllows
	next.Traps = onDisk.Traps
	next.OwnDomains = onDisk.OwnDomains
	next.Limits = onDisk.Limits
	next.DryRun = onDisk.DryRun
	next.Feeds = onDisk.Feeds
	next.Logs.Formats = onDisk.Logs.Formats
	next.DNS.Lists = onDisk.DNS.Lists
	next.DNS.DetectLists = onDisk.DNS.DetectLists

	// Turning the pre-accept lookup on or off needs a restart, but its threshold can change.
	if onDisk.DNS.BeforeAccept == c.DNS.BeforeAccept {
		next.DNS.BeforeAcceptPoints = onDisk.DNS.BeforeAcceptPoints
	}

	// Joining or leaving a cluster needs a restart, but the peers can change.
	if c.Cluster != nil && onDisk.Cluster != nil {
		cluster := *c.Cluster
		cluster.Peers = onDisk.Cluster.Peers
		next.Cluster = &cluster
	}
	return &next
}

// SplitChanges divides the keys that differ between the running config c and onDisk into those that a reload applies
// and those that need a restart.
func (c *Config) SplitChanges(onDisk *Config) (reload, restart []string) {
	restart = c.Reloaded(onDisk).ChangedKeys(onDisk) // what still differs after a reload
	reload = slices.DeleteFunc(c.ChangedKeys(onDisk), func(key string) bool { return slices.Contains(restart, key) })
	return reload, restart
}

func prefixesOf(list []Allow) (out []netip.Prefix) {
	for _, a := range list {
		out = append(out, a.Prefix)
	}
	return out
}
