package allowlist

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/store"
)

// A DNS-based allowlist entry names a sender instead of an address, as in spf:example.org, domain:example.org or
// host:home.example.net. Entries come from the config, or are manual: added with `allow add` on any node, and kept in
// NameRecords. This file passes both kinds to package dnsallow, which resolves them to addresses. Those become
// never-block rules in the block table.

// resolvedAddrsStateKey is the state file key of the resolved addresses.
const resolvedAddrsStateKey = "senders"

// DNSEntries manages the DNS-based allowlist entries (spf:, domain: and host:) and their resolved addresses.
type DNSEntries struct {
	*dnsallow.Set // resolves the entries; Sync and Configure tell it which

	// DomainAdded signals that a domain: entry has taken effect, which may cover clients that are already blocked.
	DomainAdded wake.Signal

	registry *Registry

	mu                sync.Mutex        // guards the fields below; held while the entries of the Set are replaced
	configuredEntries []config.DNSAllow // entries from the config, and the built-in ones
	activeEntries     []config.DNSAllow // entries currently being resolved: the configured ones plus the manual ones

	manualEntries map[string]NameRecord // the manual ones among activeEntries, by rule; replaced as a whole
	version       uint64                // version of the NameRecords from which manualEntries was taken
}

// NewDNSEntries returns a DNSEntries that starts with the addresses saved in the state file. It calls onChange whenever
// the resolved addresses change.
func NewDNSEntries(
	configured []config.DNSAllow, registry *Registry, r Resolver, state *store.Writer,
	onChange func(), log *slog.Logger,
) *DNSEntries {
	d := &DNSEntries{
		DomainAdded:       wake.New(),
		registry:          registry,
		configuredEntries: configured,
	}
	d.activeEntries = d.collectLocked(time.Now())

	d.Set = dnsallow.New(dnsallow.Options{
		Senders:  d.activeEntries,
		Resolver: r,
		Saved:    state.TakePersistedValue(resolvedAddrsStateKey),
		Log:      log,
		OnChange: onChange,
		Now:      func() time.Time { return registry.table.TrustedNow(time.Now()) },
	})
	state.Register(resolvedAddrsStateKey, d.Save)
	return d
}

// Stop makes the last write to the state file before shutdown include all resolved addresses and allowlist metadata.
func (d *DNSEntries) Stop() {
	d.ForceSave()
	d.registry.Save(time.Now(), true)
}

// Rules returns a never-block rule for each address range that the DNS-based entries resolve to.
func (d *DNSEntries) Rules() []block.Never { return SenderRules(d.Set) }

// SenderRules returns a never-block rule for each address range in s.
func SenderRules(s *dnsallow.Set) (list []block.Never) {
	for _, r := range s.Ranges() {
		list = append(list, block.Never{Prefix: r.Prefix, Rule: r.Rule, Sender: true})
	}
	return list
}

// Status adds the DNS-based allowlist entries to the status.
func (d *DNSEntries) Status(to *control.Status, _ map[string]string) {
	to.Senders = d.List()
}

// unresolvedWarning returns a warning about entries that failed to resolve to any address, because mail from those
// senders may be blocked. It returns "" if there are none.
func (d *DNSEntries) unresolvedWarning() string {
	if d.Set.PresetsHaveNoRecords() {
		return "most large mail providers are not allowlisted, because the resolver cannot find their SPF records; " +
			"check that it resolves public names"
	}

	var failures []string
	for _, s := range d.Set.Status() {
		if !s.Preset && s.Ranges == 0 && s.Error != "" {
			failures = append(failures, s.Rule+": "+s.Error)
		}
	}

	switch len(failures) {
	case 0:
		return ""
	case 1:
		return "a DNS-based allowlist entry has not been resolved and has no effect yet: " + failures[0]
	}
	return fmt.Sprintf("%d DNS-based allowlist entries have not been resolved and have no effect yet, for example %s",
		len(failures), failures[0])
}

// Sync updates the set of entries to resolve, so that it holds those from the config and the manual ones that are in
// effect. It must be called regularly, because entries expire, and peers are suspended or resumed.
func (d *DNSEntries) Sync(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	list := d.collectLocked(now)
	if slices.Equal(list, d.activeEntries) {
		return
	}

	wasActive := map[string]bool{}
	for _, entry := range d.activeEntries {
		wasActive[entry.Rule] = true
	}
	d.activeEntries = list
	d.SetRules(list)

	for _, entry := range list {
		if _, isDomain := entry.DomainName(); isDomain && !wasActive[entry.Rule] {
			d.DomainAdded.Notify()
		}
	}
}

// collectLocked updates manualEntries, and returns all entries to resolve.
func (d *DNSEntries) collectLocked(now time.Time) []config.DNSAllow {
	d.version = d.registry.Names.currentVersion()
	d.manualEntries = d.registry.Names.Active(now)

	list := slices.Clone(d.configuredEntries)
	for _, rule := range slices.Sorted(maps.Keys(d.manualEntries)) {
		list = append(list, config.DNSAllow{Rule: rule})
	}
	return list
}

// Configure applies the DNS-based allowlist entries of a reloaded config.
func (d *DNSEntries) Configure(list []config.DNSAllow) {
	d.mu.Lock()
	d.configuredEntries = list
	d.mu.Unlock()
	d.Sync(time.Now())
}

// List returns all DNS-based allowlist entries with their lookup status and usage counts.
func (d *DNSEntries) List() (list []control.Sender) {
	d.mu.Lock()
	isStale := d.version != d.registry.Names.currentVersion()
	d.mu.Unlock()
	if isStale { // as just after an import
		d.Sync(time.Now())
	}

	d.mu.Lock()
	manualEntries := d.manualEntries
	entries := d.Set.Status()
	d.mu.Unlock()

	for _, entry := range entries {
		meta := d.registry.Get(entry.Rule)
		entry.Used = meta.Used
		entry.LastUsed = meta.LastUsed
		if manual, ok := manualEntries[entry.Rule]; ok {
			entry.Origin = manual.Origin
			entry.By = manual.By
			entry.Reason = manual.Reason
			entry.Since = manual.Since
			entry.Until = manual.Until
		}
		list = append(list, entry)
	}
	return list
}
