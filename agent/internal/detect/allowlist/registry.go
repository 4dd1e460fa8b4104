package allowlist

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// Registry records who made each allow and how often it was needed. It also has the allows by name that people made with
// `allow add`. Each allow has its own record in the state file, so that one change writes one record. Release 0.1.0 ignores
// these records.
type Registry struct {
	node   string
	table  *block.Table
	keeper *store.Writer
	alarms *health.Warnings

	mu      sync.Mutex // guards the fields below
	notes   map[string]*Note
	changed map[string]struct{} // notes that the state file does not have yet
	kept    time.Time           // when keep last passed notes to the state file
}

// Note is about one allow. The key of the note is the prefix of the allow, or its rule: spf:NAME, domain:NAME, host:NAME.
type Note struct {
	By   string     `json:"by,omitempty"`
	Used uint64     `json:"used,omitempty"` // how many blocks it prevented or overruled; each source counts once an hour
	Last time.Time  `json:"last,omitzero"`
	Name *NameOrder `json:"name,omitempty"` // nil unless a person made this allow by name
}

type NameOrder struct {
	Reason string    `json:"reason,omitempty"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"`
}

func (o *NameOrder) holds(now time.Time) bool {
	return o != nil && (o.Until.IsZero() || now.Before(o.Until))
}

const (
	allowNotes    = "allow/" // the names of these records in the state file begin with it
	allowUseEvery = time.Minute

	// MaxNames is how many allows by name people can make. The config has a limit of its own.
	MaxNames = 100
	// endedNames is how long an allow by name is kept after its end, because the clock may be wrong for a while.
	endedNames = 7 * 24 * time.Hour
)

func NewRegistry(node string, t *block.Table, k *store.Writer, a *health.Warnings) *Registry {
	b := &Registry{node: node, table: t, keeper: k, alarms: a, notes: map[string]*Note{}, changed: map[string]struct{}{}}
	k.OnRecreate(b.rewriteAll)
	return b
}

// Load reads the notes that an earlier agent wrote.
func (b *Registry) Load() {
	for name, v := range b.keeper.SavedWith(allowNotes) {
		n := new(Note)
		if json.Unmarshal(v, n) == nil {
			b.notes[name] = n
		}
	}
}

// NoteOf returns the note on an allow. It is empty if there is none.
func (b *Registry) NoteOf(name string) Note {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n := b.notes[name]; n != nil {
		return *n
	}
	return Note{}
}

// Edit changes the note on an allow.
func (b *Registry) Edit(name string, change func(*Note)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.notes[name]
	if n == nil {
		n = new(Note)
		b.notes[name] = n
	}
	change(n)
	b.changed[name] = struct{}{}
}

// Forget removes the note on an allow that no longer exists. It reports whether that was an allow by name.
func (b *Registry) Forget(name string) (order bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.notes[name]
	if n == nil {
		return false
	}
	delete(b.notes, name)
	b.changed[name] = struct{}{}
	return n.Name != nil
}

// Keep passes the changed notes to the state file: at once if all is true, otherwise at most once a minute.
func (b *Registry) Keep(now time.Time, all bool) {
	b.mu.Lock()
	if len(b.changed) == 0 || !all && now.Sub(b.kept).Abs() < allowUseEvery {
		b.mu.Unlock()
		return
	}
	b.kept = now
	records := map[string][]byte{}
	for name := range b.changed {
		records[name] = nil
		if n := b.notes[name]; n != nil {
			records[name], _ = json.Marshal(n) // cannot fail
		}
	}
	clear(b.changed)
	b.mu.Unlock()
	for name, v := range records {
		b.keeper.Put(allowNotes+name, v)
	}
}

// rewriteAll marks all notes as changed, because the state file is new and empty.
func (b *Registry) rewriteAll() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name := range b.notes {
		b.changed[name] = struct{}{}
	}
	return nil
}

// Made returns the allows by name that people made and that are in force.
func (b *Registry) Made(now time.Time) (list []dnsallow.Sender) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(b.notes)) {
		if b.notes[name].Name.holds(now) {
			list = append(list, dnsallow.Sender{Rule: name})
		}
	}
	return list
}

// Count records that an allow prevented a block of a source, or that it lets a blocked source pass. It counts each source once
// an hour.
func (b *Registry) Count(p netip.Prefix, now time.Time) {
	switch d := b.table.Decide(p, now); {
	case d.Rule == block.RuleManualAllow:
		b.Used(d.By.Prefix.String(), p, now)
	case d.Rule == block.RuleConfig:
		b.Used(d.Never.Prefix.String(), p, now)
	case d.Rule == block.RuleSender && dnsallow.Named(d.Never.Rule):
		b.Used(d.Never.Rule, p, now)
	}
}

func (b *Registry) Used(name string, p netip.Prefix, now time.Time) {
	if b.alarms.Due("source allowed "+p.String(), time.Hour, now) {
		b.Edit(name, func(n *Note) { n.Used, n.Last = n.Used+1, now.UTC() })
	}
}

// Tidy removes the notes on allows that no longer exist. names are those that exist.
func (b *Registry) Tidy(names *Names, now time.Time) {
	allows, _ := b.table.List(block.Query{Kinds: []block.Kind{block.Allow}}, now)
	there := map[string]bool{}
	for i := range allows {
		there[allows[i].Prefix.String()] = true
	}
	for _, n := range b.table.Never() {
		there[n.Prefix.String()] = there[n.Prefix.String()] || n.Config
	}
	for _, s := range names.set.Status() {
		there[s.Rule] = true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, n := range b.notes {
		if !there[name] && (n.Name == nil || now.Sub(n.Name.Until) > endedNames) {
			delete(b.notes, name)
			b.changed[name] = struct{}{}
		}
	}
}

// Describe adds to the rows of a list who made each allow and how often it was needed.
func (b *Registry) Describe(rows []control.Listed) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range rows {
		r := &rows[i]
		if n := b.notes[r.Prefix.String()]; n != nil && r.Kind == block.Allow {
			r.Used, r.LastUsed = n.Used, n.Last
			if r.Origin == b.node {
				r.By = n.By
			}
		}
	}
}

// Uses returns how often each allow of the config was needed. Allows that were never needed are left out.
func (b *Registry) Uses(rules []block.Never) map[string]uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	uses := map[string]uint64{}
	for i := range rules {
		p := rules[i].Prefix.String()
		if n := b.notes[p]; n != nil && n.Used > 0 && rules[i].Config {
			uses[p] = n.Used
		}
	}
	return uses
}

// Len returns how many allows have a note.
func (b *Registry) Len() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.notes)
}
