package allowlist

import (
	"encoding/json"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/store"
)

// Registry records the usage count of each allowlist entry. It also holds the DNS-based entries that
// operators added with `allow add`. Each entry has its own record in the state file, so that a change rewrites only one
// record.
type Registry struct {
	Names *NameRecords // the manual DNS-based entries of all nodes

	node     string
	table    *block.Table
	state    *store.Writer
	warnings *health.Warnings

	mu        sync.Mutex          // guards the fields below
	metadata  map[string]Metadata // by prefix or rule
	dirty     map[string]bool     // keys of entries with unsaved changes
	lastSaved time.Time           // when Save last wrote to the state file
}

// Metadata describes one allowlist entry. It is keyed by the entry's prefix or by its rule: spf:NAME, domain:NAME or
// host:NAME.
type Metadata struct {
	// Used counts the blocks that the entry prevented or overrode. Each source counts at most once an hour.
	Used     uint64    `json:"used,omitempty"`
	LastUsed time.Time `json:"last,omitzero"`

	// NameRecords.migrate converts these fields.
	By         string      `json:"by,omitempty"`
	LegacyName *legacyName `json:"name,omitempty"`
}

const (
	metadataKeyPrefix    = "allow/" // prefix of the state file keys of Metadata records
	metadataSaveInterval = time.Minute
)

// NewRegistry returns an empty Registry for the named cluster node. Call Load to restore its metadata.
func NewRegistry(node string, table *block.Table, state *store.Writer, warnings *health.Warnings) *Registry {
	r := &Registry{
		Names:    newNameRecords(node, table),
		node:     node,
		table:    table,
		state:    state,
		warnings: warnings,
		metadata: map[string]Metadata{},
		dirty:    map[string]bool{},
	}
	state.RegisterMany(r.Names.save)
	state.OnRecreate(r.Names.markAllUnsaved)
	state.OnRecreate(r.markAllDirty)
	return r
}

// Load restores the metadata and the DNS-based entries from the state file.
func (r *Registry) Load() {
	r.metadata = decodeMetadata(r.state.TakePersistedValues(metadataKeyPrefix))
	r.Names.load(r.state.TakePersistedValues(nameRecordKeyPrefix))
	r.Names.adopt(string(r.state.TakePersistedValue(nameOwnerKey)))
	r.Names.migrate(r.metadata)
}

// decodeMetadata decodes the records of the state file. It skips damaged ones.
func decodeMetadata(saved map[string][]byte) map[string]Metadata {
	metadata := map[string]Metadata{}
	for name, record := range saved {
		var m Metadata
		if json.Unmarshal(record, &m) == nil {
			metadata[name] = m
		}
	}
	return metadata
}

// Get returns the metadata of an allowlist entry, or the zero value if there is none.
func (r *Registry) Get(name string) Metadata {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.metadata[name]
}

// Edit calls change on the metadata of an allowlist entry, creating the metadata if necessary.
func (r *Registry) Edit(name string, change func(*Metadata)) {
	r.mu.Lock()
	defer r.mu.Unlock()

	m := r.metadata[name]
	change(&m)
	r.metadata[name] = m
	r.dirty[name] = true
}

// Delete removes the metadata of an allowlist entry.
func (r *Registry) Delete(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if _, ok := r.metadata[name]; ok {
		delete(r.metadata, name)
		r.dirty[name] = true
	}
}

// EditTexts replaces the authors and the reasons of the DNS-based entries with the results of edit. The next commit of
// the state file saves the changes.
func (r *Registry) EditTexts(edit func(text string) string) {
	r.Names.editTexts(edit)
	r.editLegacyTexts(edit)

	const force = true
	r.Save(time.Now(), force)
}

// Save passes the changed metadata to the state writer. Unless force is true, it does so at most once a minute.
func (r *Registry) Save(now time.Time, force bool) {
	r.mu.Lock()
	tooSoon := !force && now.Sub(r.lastSaved).Abs() < metadataSaveInterval
	if len(r.dirty) == 0 || tooSoon {
		r.mu.Unlock()
		return
	}

	r.lastSaved = now
	records := map[string][]byte{}
	// A nil record deletes the metadata from the state file.
	for name := range r.dirty {
		records[name] = nil
		if m, ok := r.metadata[name]; ok {
			records[name], _ = json.Marshal(m) // encoding a Metadata cannot fail
		}
	}
	clear(r.dirty)
	r.mu.Unlock()

	for name, record := range records {
		r.state.Put(metadataKeyPrefix+name, record)
	}
}

// markAllDirty schedules all metadata to be saved again after the state file was recreated.
func (r *Registry) markAllDirty() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name := range r.metadata {
		r.dirty[name] = true
	}
	return nil
}

// CountUse increments the usage count of the allowlist entry that covers client, after the entry has prevented or
// overridden a block of source. The entry may be narrower than the source, such as one address of an IPv6 /64. Each
// source counts at most once an hour for an entry.
func (r *Registry) CountUse(client, source netip.Prefix, now time.Time) {
	d := r.table.Decide(client, now)
	switch {
	case d.Rule == block.RuleManualAllow:
		r.CountUseOfEntry(d.By.Prefix.String(), source, now)
	case d.Rule == block.RuleConfig:
		r.CountUseOfEntry(d.Never.Prefix.String(), source, now)
	case d.Rule == block.RuleSender && config.IsDNSAllow(d.Never.Rule):
		r.CountUseOfEntry(d.Never.Rule, source, now)
	}
}

// CountOverrides counts a use of each allowlist entry that overrides a peer's block of source, wholly or in part.
func (r *Registry) CountOverrides(source netip.Prefix, now time.Time) {
	r.CountUse(source, source, now)
	for _, allowed := range r.table.AllowedInside(source, now) {
		r.CountUse(allowed, source, now)
	}
}

// CountUseOfEntry is like CountUse, for the entry with the given name.
func (r *Registry) CountUseOfEntry(name string, source netip.Prefix, now time.Time) {
	key := "source allowed " + source.String() + " " + name
	isFirstUseThisHour := r.warnings.ShouldLog(key, time.Hour, now) // only a rate limit
	if isFirstUseThisHour {
		r.Edit(name, func(m *Metadata) {
			m.Used++
			m.LastUsed = now.UTC()
		})
	}
}

// Prune removes the metadata of allowlist entries that no longer exist. An entry exists if it is a manual entry in the
// block table, a prefix in the config, or one of dnsEntries.
func (r *Registry) Prune(dnsEntries *DNSEntries, now time.Time) {
	r.Names.prune(now)

	now = r.Names.expiryTime(now)
	allows, _ := r.table.List(block.Query{Kinds: []block.Kind{block.Allow}}, now)

	exists := map[string]bool{}
	for i := range allows {
		exists[allows[i].Prefix.String()] = true
	}
	for _, rule := range r.table.Never() {
		if rule.Config {
			exists[rule.Prefix.String()] = true
		}
	}
	for _, s := range dnsEntries.Set.Status() {
		exists[s.Rule] = true
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for name := range r.metadata {
		if !exists[name] {
			delete(r.metadata, name)
			r.dirty[name] = true
		}
	}
}

// Annotate fills in the usage count of each allowlist entry in rows.
func (r *Registry) Annotate(rows []control.Listed) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for i := range rows {
		row := &rows[i]
		if m, ok := r.metadata[row.Prefix.String()]; ok && row.Kind == block.Allow {
			row.Used = m.Used
			row.LastUsed = m.LastUsed
		}
	}
}

// UsageCounts returns the usage count of each allowlist entry from the config, by prefix. It omits unused entries.
func (r *Registry) UsageCounts(rules []block.Never) map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()

	uses := map[string]uint64{}
	for _, rule := range rules {
		name := rule.Prefix.String()
		if used := r.metadata[name].Used; used > 0 && rule.Config {
			uses[name] = used
		}
	}
	return uses
}

// Len returns the number of allowlist entries that have metadata.
func (r *Registry) Len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.metadata)
}
