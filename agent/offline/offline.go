// Package offline serves control requests while the agent is stopped or hung. It reads the agent's saved entries from
// the state file, and the enforced rules from the pinned BPF maps.
//
// A manual change is saved as an [Order] in a file next to the state file. The agent applies it at its next start,
// before it fills the BPF maps. Unblocks and allows also take effect in the kernel at once. New blocks are not enforced
// until an agent runs.
//
// The package does not read the config file. An allowlist entry in the config is visible only indirectly, as a block
// that is missing from the kernel.
package offline

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/evidence"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// StateFile is the default name of the file in which the agent saves its state. The config can set another name.
const StateFile = "state.db"

// kernelOrigin is the placeholder node name for blocks that are in the BPF maps but not in the state file.
const kernelOrigin = "kernel"

// defaultBlockDuration is the duration of a manual block if none is given. It equals the default of block.for in the
// config, which a running agent uses.
const defaultBlockDuration = 72 * time.Hour

// Agent stands in for a stopped or hung agent. It serves the API requests that list and explain blocks, and those that
// block, unblock, allow and disallow prefixes. It is not safe for concurrent use.
type Agent struct {
	control.Agent // always nil; only completes the interface, so its methods must not be called

	// Saved is the time of the last write to the state file, or zero if the file could not be read.
	Saved   time.Time
	Trouble error // error from reading the saved state, if any

	stateDir, pins, user string
	node                 string
	now                  func() time.Time
	state                *store.Reader // nil if there is no state file
	kernel               *kernelSink   // nil if no BPF maps are pinned
	table                *block.Table
	reasons              map[netip.Prefix]string // why each prefix was blocked automatically; loaded on first use
}

// Open loads the state file in stateDir and the pinned BPF maps in the directory pins. user is the name that the audit
// history records for any changes.
func Open(stateDir, pins, user string) (*Agent, error) {
	a := &Agent{stateDir: stateDir, pins: pins, user: user, now: time.Now, node: "this host"}
	var err error
	if a.kernel, err = openKernelSink(pins); err != nil {
		return nil, err
	}
	if a.state, err = store.OpenReader(filepath.Join(stateDir, StateFile)); errors.Is(err, fs.ErrPermission) {
		a.Close()
		return nil, err
	} else if err != nil {
		a.Trouble = err
	}
	if a.state == nil && a.kernel == nil {
		return nil, hint.New("if the config sets state or pins to other paths, give their directories with --state-dir and --pins",
			"no agent state found: neither %s nor %s exists", filepath.Join(stateDir, StateFile), pins)
	}
	a.load()
	return a, nil
}

// Close closes the state file and the BPF maps.
func (a *Agent) Close() {
	if a.state != nil {
		a.state.Close()
	}
	if a.kernel != nil {
		a.kernel.maps.Close()
	}
}

// maxLoadAttempts limits how often the state file is read again because it changed during the read, which happens when
// an agent starts or resumes.
const maxLoadAttempts = 5

func (a *Agent) load() {
	if a.state != nil {
		if name, err := a.state.Node(); err == nil && name != "" {
			a.node = name
		}
		for range maxLoadAttempts {
			a.resetTable()
			rejectingLists := map[uint16]bool{} // DNSBLs whose blocks the kernel currently enforces
			a.Trouble = a.state.Entries(func(e block.Entry) {
				_, _ = a.table.Load(e) // Skip invalid entries, as the agent would.
				if e.List != 0 && !rejectingLists[e.List] {
					_, rejectingLists[e.List] = a.kernel.lookup(e.Prefix)
				}
			})
			maps.DeleteFunc(rejectingLists, func(_ uint16, yes bool) bool { return !yes })
			a.table.SetRejectingLists(slices.Collect(maps.Keys(rejectingLists)), a.now())
			if !errors.Is(a.Trouble, store.ErrConcurrentWrite) {
				break
			}
		}
		a.Saved = a.state.ModTime()
	} else {
		a.resetTable()
	}
	a.loadFeeds()
	if a.kernel != nil {
		now := a.now()
		a.kernel.forEachDropRule(now, func(r bpf.Rule) {
			if a.table.Decide(r.Prefix, now).Rule == block.RuleNone {
				_, _ = a.table.Load(a.kernelOnlyEntry(r))
			}
		})
	}
	a.replayPendingOrders()
}

func (a *Agent) loadFeeds() {
	files, _ := filepath.Glob(filepath.Join(a.stateDir, store.FeedDir, "*"+store.FeedSuffix))
	for _, path := range files {
		list, err := store.ReadFeed(path)
		if err == nil && !isExpired(list.Until, a.now()) {
			err = a.table.LoadFeed(list)
		}
		if err != nil && a.Trouble == nil {
			a.Trouble = err
		}
	}
}

// replayPendingOrders applies the manual changes that are queued for the agent's next start to the in-memory block
// table. It does not write to the BPF maps, which already reflect those changes.
func (a *Agent) replayPendingOrders() {
	if a.kernel != nil {
		a.kernel.replaying = true
		defer func() { a.kernel.replaying = false }()
	}
	list, _ := Orders(a.stateDir) // On error, continue without the queued changes.
	for _, w := range list {
		if w.Err != nil {
			continue
		}
		for _, o := range w.Orders {
			for _, p := range o.Prefixes {
				_, _ = a.table.Apply(o.Entry(p), o.Time)
			}
		}
	}
}

func (a *Agent) resetTable() {
	o := block.Options{Origin: a.node}
	if a.kernel != nil {
		o.Sink = a.kernel
	}
	a.table = block.New(o)
}

// kernelOnlyEntry returns an entry for a block that is in the BPF maps but not in the state file.
func (a *Agent) kernelOnlyEntry(r bpf.Rule) block.Entry {
	since := a.now()
	return block.Entry{
		Origin: kernelOrigin,
		Prefix: r.Prefix,
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  max(block.ScopeMX, block.Scope(r.Scope)&block.ScopeAll),
		Since:  since,
		Until:  r.Until,
		Stamp:  block.StampAt(since),
		Reason: "the eBPF filter drops its packets, but the state file has no record of the reason",
	}
}

// Dropped returns the number of sources that the kernel currently drops.
func (a *Agent) Dropped() int { return a.kernel.countDropRules(a.now()) }

// Attached returns the interfaces to which the eBPF program is attached.
func (a *Agent) Attached() ([]bpf.Attachment, error) {
	if a.kernel == nil {
		return nil, nil
	}
	return a.kernel.maps.Attachments()
}

// PendingChanges returns the number of changes that the agent will apply at its next start.
func (a *Agent) PendingChanges() (n int) {
	list, _ := Orders(a.stateDir) // Changes in unreadable files do not count as pending.
	for _, w := range list {
		for _, o := range w.Orders {
			n += len(o.Prefixes)
		}
	}
	return n
}

// List returns the block table entries that match q, with their reasons and drop counts.
func (a *Agent) List(q block.Query) control.List {
	rows, total := a.table.List(q, a.now())
	l := control.List{Total: total, Entries: make([]control.Listed, len(rows))}
	if a.reasons == nil { // Load the block reasons once, because List is called for each page.
		a.reasons = map[netip.Prefix]string{}
		if a.state != nil {
			// On error, list the blocks without their reasons.
			_ = a.state.Evidence(func(p netip.Prefix, v []byte) { a.reasons[p] = decodeEvidence(v).Reason })
		}
	}
	for i, row := range rows {
		if g := evidence.Explain(&row.Entry, row.Prefix.Addr()); g != nil {
			row.Reason = g.Reason
		} else if row.Reason == "" && row.Automatic() && row.Origin == a.node {
			row.Reason = a.reasons[row.Prefix]
		}
		r, _ := a.kernel.lookup(row.Prefix)
		l.Entries[i] = control.Listed{Listed: row, Drops: r.Drops}
	}
	return l
}

func decodeEvidence(b []byte) *control.Evidence {
	e := evidence.Decode(b)
	if e == nil {
		return new(control.Evidence) // The evidence is corrupt; show the block without it.
	}
	return e
}

// Why explains whether p is blocked, with the evidence and audit history from the state file.
func (a *Agent) Why(p netip.Prefix) (control.Why, error) {
	now := a.now()
	w := control.Why{Prefix: p, Now: now.UTC(), Decision: a.table.Decide(p, now), Entries: a.table.CoveringEntries(p)}
	d := &w.Decision
	if a.state != nil {
		a.addEvidenceAndHistory(&w)
	}
	if d.Drop && d.By != nil {
		r, found := a.kernel.lookup(d.By.Prefix)
		w.Drops = r.Drops
		if !found || isExpired(r.Until, now) {
			d.Drop, d.Unenforced = false, errNotEnforced.Error()
		}
	}
	if off, err := control.ReadMarker(a.stateDir); err == nil && off != nil && d.Drop {
		w.PassReason = control.PassReason(true, false)
		w.Warnings = append(w.Warnings, w.PassReason)
	}
	w.Words = describeDecision(&w, now)
	if w.PassReason != "" {
		w.Words += "; " + w.PassReason
	}
	if d.Drop {
		w.Unblock = fmt.Sprintf("run `mxshieldctl unblock %s` to end the block immediately; the agent records the change at its next start", control.ShortPrefix(p))
	}
	return w, nil
}

// addEvidenceAndHistory adds the evidence and the audit history from the state file to w.
func (a *Agent) addEvidenceAndHistory(w *control.Why) {
	by := w.Decision.By
	if by != nil {
		w.Grounds = evidence.Explain(by, w.Prefix.Addr())
	}
	if by != nil && by.Automatic() && by.Origin == a.node && by.List == 0 {
		_ = a.state.Evidence(func(p netip.Prefix, v []byte) {
			if p == by.Prefix {
				w.Evidence = decodeEvidence(v)
			}
		})
	}
	history, err := a.state.History(w.Prefix, 20)
	if err != nil {
		w.Warnings = append(w.Warnings, "the block history may be incomplete: "+err.Error())
	}
	w.History = history
}
