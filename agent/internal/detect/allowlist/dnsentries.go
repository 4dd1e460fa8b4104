package allowlist

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file manages DNS-based allowlist entries (spf:, domain: and host:). Package dnsallow resolves them to addresses,
// which become never-block rules in the block table.

// resolvedAddrsStateKey is the state file key of the resolved addresses.
const resolvedAddrsStateKey = "senders"

// DNSEntries manages the DNS-based allowlist entries (spf:, domain: and host:) and their resolved addresses.
type DNSEntries struct {
	set      *dnsallow.Set
	registry *Registry

	mu                sync.Mutex        // guards the fields below; held while the entries in n.set are replaced
	configuredEntries []config.DNSAllow // entries from the config, and the built-in ones
	activeEntries     []config.DNSAllow // entries currently being resolved: the configured ones plus the manual ones
}

// NewDNSEntries returns a DNSEntries that starts with the addresses saved in the state file. It calls changed whenever
// the resolved addresses change.
func NewDNSEntries(config []config.DNSAllow, registry *Registry, r dnsallow.Resolver, k *store.Writer, changed func(), log *slog.Logger) *DNSEntries {
	n := &DNSEntries{
		registry:          registry,
		configuredEntries: config,
		activeEntries:     slices.Concat(config, registry.ManualDNSEntries(time.Now())),
	}
	n.set = dnsallow.New(dnsallow.Options{
		Senders:  n.activeEntries,
		Resolver: r,
		Saved:    k.TakePersistedValue(resolvedAddrsStateKey),
		Log:      log,
		OnChange: changed,
		Now:      func() time.Time { return registry.table.TrustedNow(time.Now()) },
	})
	k.Register(resolvedAddrsStateKey, n.set.Save)
	return n
}

// Stop makes the last write to the state file before shutdown include all resolved addresses and allowlist metadata.
func (n *DNSEntries) Stop() {
	n.set.ForceSave()
	n.registry.Save(time.Now(), true)
}

// Rules returns a never-block rule for each address range that the DNS-based entries resolve to.
func (n *DNSEntries) Rules() []block.Never { return SenderRules(n.set) }

func SenderRules(s *dnsallow.Set) (list []block.Never) {
	for _, r := range s.Ranges() {
		list = append(list, block.Never{Prefix: r.Prefix, Rule: r.Rule, Sender: true})
	}
	return list
}

// Status adds the DNS-based allowlist entries to the status.
func (n *DNSEntries) Status(to *control.Status, _ map[string]string) {
	to.Senders = n.List()
}

// unresolvedWarning returns a warning about entries that failed to resolve to any address, because mail from those
// senders may be blocked. It returns "" if there are none.
func (n *DNSEntries) unresolvedWarning() string {
	count := 0
	first := ""
	for _, s := range n.set.Status() {
		if !s.Preset && s.Ranges == 0 && s.Error != "" {
			count++
			if count == 1 {
				first = fmt.Sprintf("%s: %s", s.Rule, s.Error)
			}
		}
	}
	switch count {
	case 0:
		return ""
	case 1:
		return "a DNS-based allowlist entry has not been resolved and has no effect yet: " + first
	}
	return fmt.Sprintf("%d DNS-based allowlist entries have not been resolved and have no effect yet, for example %s", count, first)
}

// Covers returns the DNS-based entry that exempts a from automatic blocks, and reports whether there is one.
func (n *DNSEntries) Covers(a netip.Addr) (rule string, ok bool) { return n.set.Covers(a) }

// Sync updates the set of entries to resolve, so that it holds those from the config and the unexpired manual ones.
func (n *DNSEntries) Sync(now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if list := slices.Concat(n.configuredEntries, n.registry.ManualDNSEntries(now)); !slices.Equal(list, n.activeEntries) {
		n.activeEntries = list
		n.set.SetRules(list)
	}
}

// Configure applies the DNS-based allowlist entries of a reloaded config.
func (n *DNSEntries) Configure(list []config.DNSAllow) {
	n.mu.Lock()
	n.configuredEntries = list
	n.mu.Unlock()
	n.Sync(time.Now())
}

// List returns all DNS-based allowlist entries with their lookup status and usage counts.
func (n *DNSEntries) List() (list []control.Sender) {
	for _, s := range n.set.Status() {
		meta := n.registry.Get(s.Rule)
		c := control.Sender{
			Rule:      s.Rule,
			Preset:    s.Preset,
			Ranges:    s.Ranges,
			Refreshed: s.Refreshed,
			Next:      s.NextRefresh,
			Error:     s.Error,
			Notes:     s.Warnings,
			Used:      meta.Used,
			LastUsed:  meta.LastUsed,
		}
		if o := meta.Manual; o != nil {
			c.By = meta.By
			c.Reason = o.Reason
			c.Since = o.Since
			c.Until = o.Until
		}
		list = append(list, c)
	}
	return list
}

// Run keeps the resolved addresses up to date until ctx is done.
func (n *DNSEntries) Run(ctx context.Context) { n.set.Run(ctx) }

// Refresh resolves one entry immediately.
func (n *DNSEntries) Refresh(ctx context.Context, rule string) { n.set.Refresh(ctx, rule) }

// NeedsReverseDNS reports whether any entry is matched against the PTR names of clients.
func (n *DNSEntries) NeedsReverseDNS() bool { return n.set.NeedsReverseDNS() }

// ObservePTRNames records the PTR names of address a. It returns the domain: entry that they match, and reports whether
// the match is new.
func (n *DNSEntries) ObservePTRNames(a netip.Addr, names *resolve.Names) (rule string, added bool) {
	return n.set.ObserveNames(a, names)
}
