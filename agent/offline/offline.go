// Package offline does what people ask for while no agent answers, because it is dead or hangs. It knows what the agent has saved, from
// the state file, and what the kernel drops, from the pinned tables.
//
// What people change is an [Order]: a file beside the state file, which the agent carries out at its next start, before it fills the
// kernel's tables. Until then the kernel ends what an unblock or an allow ends. Nothing new is dropped without an agent.
//
// It does not know the config: an allow there is seen only by what the kernel lacks.
package offline

import (
	"encoding/json"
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
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// StateFile is the name of the state file in its folder, unless the config has another.
const StateFile = "state.db"

// origin is the origin of blocks that only the kernel knows.
const origin = "kernel"

// blockFor is how long a block by hand lasts if nobody says. An agent takes block.for of the config, which has this default.
const blockFor = 72 * time.Hour

// Agent answers list, why, ask, block, unblock, allow and disallow in the place of an agent. It is for one request after the other.
type Agent struct {
	control.Agent // nil: all the rest takes an agent that lives

	// Saved is when the state file was last written; zero: it could not be read, and Trouble says why.
	Saved   time.Time
	Trouble error

	dir, who string
	node     string
	now      func() time.Time
	state    *store.Reader // nil: there is none
	kernel   *kernel       // nil: nothing is pinned
	table    *block.Table
	reasons  map[netip.Prefix]string // of automatic blocks, when somebody has asked for a list
}

// Open reads what an agent has left in the folder of its state file and under its pins. who is who asks, for the history.
func Open(stateDir, pins, who string) (*Agent, error) {
	a := &Agent{dir: stateDir, who: who, now: time.Now, node: "this host"}
	var err error
	if a.kernel, err = openKernel(pins); err != nil {
		return nil, err
	}
	if a.state, err = store.OpenReader(filepath.Join(stateDir, StateFile)); errors.Is(err, fs.ErrPermission) {
		a.Close()
		return nil, err
	} else if err != nil {
		a.Trouble = err
	}
	if a.state == nil && a.kernel == nil {
		return nil, hint.New("if the config has another state or pins, name their folders with --state-dir and --pins",
			"no agent has left anything: there is neither %s nor %s", filepath.Join(stateDir, StateFile), pins)
	}
	a.load()
	return a, nil
}

// Close lets go of all that Open opened.
func (a *Agent) Close() {
	if a.state != nil {
		a.state.Close()
	}
	if a.kernel != nil {
		a.kernel.maps.Close()
	}
}

// tries is how often a file is read that changes meanwhile: an agent that starts, or wakes, writes to it.
const tries = 5

func (a *Agent) load() {
	if a.state != nil {
		if name, err := a.state.Node(); err == nil && name != "" {
			a.node = name
		}
		for range tries {
			a.newTable()
			refusing := map[uint16]bool{} // the lists by which the mail server refuses, as the kernel shows
			a.Trouble = a.state.Entries(func(e block.Entry) {
				_, _ = a.table.Load(e) // one that the agent would refuse, too
				if e.List != 0 && !refusing[e.List] {
					_, refusing[e.List] = a.kernel.lookup(e.Prefix)
				}
			})
			maps.DeleteFunc(refusing, func(_ uint16, yes bool) bool { return !yes })
			a.table.SetRefusing(slices.Collect(maps.Keys(refusing)), a.now())
			if !errors.Is(a.Trouble, store.ErrWritten) {
				break
			}
		}
		a.Saved = a.state.Saved()
	} else {
		a.newTable()
	}
	a.loadFeeds()
	if a.kernel != nil {
		now := a.now()
		a.kernel.eachDrop(now, func(r bpf.Rule) {
			if a.table.Decide(r.Prefix, now).Rule == block.RuleNone {
				_, _ = a.table.Load(a.unknown(r))
			}
		})
	}
	a.recall()
}

func (a *Agent) loadFeeds() {
	files, _ := filepath.Glob(filepath.Join(a.dir, store.FeedFolder, "*"+store.FeedSuffix))
	for _, path := range files {
		list, err := store.ReadFeed(path)
		if err == nil && !over(list.Until, a.now()) {
			err = a.table.LoadFeed(list)
		}
		if err != nil && a.Trouble == nil {
			a.Trouble = err
		}
	}
}

// recall takes in the orders that wait. The kernel knows them already.
func (a *Agent) recall() {
	if a.kernel != nil {
		a.kernel.told = true
		defer func() { a.kernel.told = false }()
	}
	list, _ := Orders(a.dir) // without them the answer is older, and no worse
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

func (a *Agent) newTable() {
	o := block.Options{Origin: a.node}
	if a.kernel != nil {
		o.Sink = a.kernel
	}
	a.table = block.New(o)
}

// unknown is the entry for a block that only the kernel knows.
func (a *Agent) unknown(r bpf.Rule) block.Entry {
	since := a.now()
	return block.Entry{
		Origin: origin, Prefix: r.Prefix, Kind: block.Block, Cause: block.Manual, Scope: max(block.ScopeMX, block.Scope(r.Scope)&block.ScopeAll),
		Since: since, Until: r.Until, Stamp: block.StampAt(since), Reason: "the kernel drops it, and the state file does not say why",
	}
}

// Dropped says how many sources the kernel drops now.
func (a *Agent) Dropped() int { return a.kernel.dropped(a.now()) }

// Attached says where the programs of the kernel sit.
func (a *Agent) Attached() ([]bpf.Attachment, error) {
	if a.kernel == nil {
		return nil, nil
	}
	return a.kernel.maps.Attachments()
}

// Waiting says how many changes wait for the next agent.
func (a *Agent) Waiting() (n int) {
	list, _ := Orders(a.dir) // one that cannot be read is none that waits
	for _, w := range list {
		for _, o := range w.Orders {
			n += len(o.Prefixes)
		}
	}
	return n
}

// List answers list.
func (a *Agent) List(q block.Query) control.List {
	rows, total := a.table.List(q, a.now())
	l := control.List{Total: total, Entries: make([]control.Listed, len(rows))}
	if a.reasons == nil { // a long list is asked for in parts
		a.reasons = map[netip.Prefix]string{}
		if a.state != nil {
			_ = a.state.Evidence(func(p netip.Prefix, v []byte) { a.reasons[p] = evidence(v).Reason }) // a reason is missing, no more
		}
	}
	for i, row := range rows {
		if g := policy.GroundsOf(&row.Entry, row.Prefix.Addr()); g != nil {
			row.Reason = g.Reason
		} else if row.Reason == "" && row.Automatic() && row.Origin == a.node {
			row.Reason = a.reasons[row.Prefix]
		}
		r, _ := a.kernel.lookup(row.Prefix)
		l.Entries[i] = control.Listed{Listed: row, Drops: r.Drops}
	}
	return l
}

func evidence(b []byte) *control.Evidence {
	e := new(control.Evidence)
	if json.Unmarshal(b, e) != nil {
		return new(control.Evidence) // an edited file: the entry itself still explains the block
	}
	return e
}

// Why answers why.
func (a *Agent) Why(p netip.Prefix) (control.Why, error) {
	now := a.now()
	w := control.Why{Prefix: p, Now: now.UTC(), Decision: a.table.Decide(p, now), Entries: a.table.About(p)}
	d := &w.Decision
	if a.state != nil {
		a.remember(&w)
	}
	if d.Drop && d.By != nil {
		r, found := a.kernel.lookup(d.By.Prefix)
		if w.Drops = r.Drops; !found || over(r.Until, now) {
			d.Drop, d.Unenforced = false, errAgent.Error()
		}
	}
	w.Words = words(&w, now)
	if off, err := control.ReadMarker(a.dir); err == nil && off != nil && d.Drop {
		w.Passes(true, false)
	}
	if d.Drop {
		w.Unblock = fmt.Sprintf("mxshieldctl unblock %s: its packets pass at once, and the agent hears of it when it starts", control.ShortPrefix(p))
	}
	return w, nil
}

// remember adds evidence and history.
func (a *Agent) remember(w *control.Why) {
	by := w.Decision.By
	if by != nil {
		w.Grounds = policy.GroundsOf(by, w.Prefix.Addr())
	}
	if by != nil && by.Automatic() && by.Origin == a.node && by.List == 0 {
		_ = a.state.Evidence(func(p netip.Prefix, v []byte) {
			if p == by.Prefix {
				w.Evidence = evidence(v)
			}
		})
	}
	history, err := a.state.History(w.Prefix, 20)
	if err != nil {
		w.Warnings = append(w.Warnings, "the history may lack something: "+err.Error())
	}
	for _, h := range history {
		w.History = append(w.History, control.Audit(h))
	}
}
