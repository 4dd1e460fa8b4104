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
	"io/fs"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// StateFile is the default name of the file in which the agent saves its state. The config can set another name.
const StateFile = "state.db"

// kernelOrigin is the placeholder node name for blocks that are in the BPF maps but not in the state file.
const kernelOrigin = "kernel"

// defaultBlockDuration is the duration of a manual block if none is given. It equals the default of block.for in the
// config, which a running agent uses.
const defaultBlockDuration = 72 * time.Hour

// Agent stands in for a stopped or hung agent. It implements control.OfflineAgent, and is not safe for concurrent use.
type Agent struct {
	// Saved is the time of the last write to the state file, or zero if the file could not be read.
	Saved   time.Time
	Trouble error // error from reading the saved state, if any

	stateDir, pins string
	user           string // author of the changes, for the audit trail
	node           string // name of this host in the cluster
	now            func() time.Time

	state   *store.Reader // nil if there is no state file
	kernel  *kernelSink   // nil if no BPF maps are pinned
	table   *block.Table
	lists   evidence.SavedLists
	reasons map[netip.Prefix]string // why each prefix was blocked automatically; loaded on first use
}

// Open loads the state file in stateDir and the pinned BPF maps in the directory pins. user is the name that the audit
// history records for any changes.
func Open(stateDir, pins, user string) (*Agent, error) {
	kernel, err := openKernelSink(pins)
	if err != nil {
		return nil, err
	}
	a := &Agent{stateDir: stateDir, pins: pins, user: user, now: time.Now, node: "this host", kernel: kernel}

	// A missing or corrupt state file is not fatal, because the BPF maps can still be used.
	statePath := filepath.Join(stateDir, StateFile)
	a.state, a.Trouble = store.OpenReader(statePath)
	if errors.Is(a.Trouble, fs.ErrPermission) {
		a.Close()
		return nil, a.Trouble
	}
	if a.state == nil && a.kernel == nil {
		return nil, hint.New(
			"if the agent was started with --dir, add the same flag; "+
				"if the config sets state or pins to other paths, give their directories with --state-dir and --pins",
			"no agent state found: neither %s nor %s exists", statePath, pins)
	}

	// Rebuild the block table from the state file, the feeds, the kernel's rules and the queued changes.
	if a.state != nil {
		a.loadState()
	} else {
		a.resetTable()
	}
	a.loadFeeds()
	if a.kernel != nil {
		a.loadKernelOnlyBlocks()
	}
	a.replayPendingOrders()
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

// IsClustered reports whether the agent was a node of a cluster when it last ran.
func (a *Agent) IsClustered() bool {
	if a.state == nil {
		return false
	}
	replication, _ := a.state.ComponentState(store.ReplicaKey) // nil on error
	return replication != nil
}

// maxLoadAttempts limits how often the state file is read again because it changed during the read, which happens when
// an agent starts or resumes.
const maxLoadAttempts = 5

// loadState creates the block table from the state file.
func (a *Agent) loadState() {
	if name, err := a.state.Node(); err == nil && name != "" {
		a.node = name
	}

	for range maxLoadAttempts {
		a.Trouble = a.loadEntries()
		if !errors.Is(a.Trouble, store.ErrConcurrentWrite) {
			break
		}
	}
	a.lists = evidence.ReadSavedLists(a.state)
	a.Saved = a.state.ModTime()
}

// loadEntries replaces the block table with one that has the entries in the state file.
func (a *Agent) loadEntries() error {
	a.resetTable()

	// A block that is based only on a DNSBL applies only if the local MTA rejects clients on that list. Which lists
	// those are is inferred from the kernel: if it has a rule for such a block, the block's list is one of them.
	// Without BPF maps, as after a dry run or a reboot, they are inferred from this node's own blocks.
	var rejectingLists []uint16
	err := a.state.Entries(func(e block.Entry) {
		_, _ = a.table.Load(e) // Skip invalid entries, as the agent would.
		isDNSBLOnly := e.IsForListing()
		if !isDNSBLOnly || slices.Contains(rejectingLists, e.List) {
			return
		}
		_, isEnforced := a.kernel.lookup(e.Prefix)
		isOwnWithoutMaps := a.kernel == nil && e.Origin == a.node
		if isEnforced || isOwnWithoutMaps {
			rejectingLists = append(rejectingLists, e.List)
		}
	})

	a.table.SetRejectingLists(rejectingLists, a.now())
	return err
}

// resetTable replaces the block table with an empty one.
func (a *Agent) resetTable() {
	opts := block.Options{Origin: a.node}
	if a.kernel != nil { // a nil pointer would make a Sink that is not nil
		opts.Sink = a.kernel
	}
	a.table = block.New(opts)
}

// loadFeeds adds the saved feeds (external blocklists) that have not expired. It records an error in a.Trouble, unless
// that holds one already.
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

// loadKernelOnlyBlocks adds the blocks that are in the BPF maps but not in the state file.
func (a *Agent) loadKernelOnlyBlocks() {
	now := a.now()
	a.kernel.forEachDropRule(now, func(r bpf.Rule) {
		if a.table.Decide(r.Prefix, now).Rule == block.RuleNone {
			_, _ = a.table.Load(a.kernelOnlyEntry(r))
		}
	})
}

// IsUnsaved reports whether e is a block in the BPF maps that an intact state file does not have. The agent does not
// save local blocks, and drops all such blocks when it starts.
func (a *Agent) IsUnsaved(e *block.Entry) bool { return a.Trouble == nil && e.Origin == kernelOrigin }

// kernelOnlyEntry returns an entry for a block that is in the BPF maps but not in the state file. Its cause is unknown,
// so it is presented as a manual block.
func (a *Agent) kernelOnlyEntry(r bpf.Rule) block.Entry {
	since := a.now()
	return block.Entry{
		Origin: kernelOrigin,
		Prefix: r.Prefix,
		Kind:   block.Block,
		Cause:  block.Manual,
		// The scope must be valid for a block, which closes at least the MX ports.
		Scope:  max(block.ScopeMX, block.Scope(r.Scope)&block.ScopeAll),
		Since:  since,
		Until:  r.Until,
		Stamp:  block.StampAt(since),
		Reason: "the eBPF filter drops its packets, but the state file has no record of the reason",
	}
}

// replayPendingOrders applies the manual changes that are queued for the agent's next start to the in-memory block
// table. It does not write to the BPF maps, which already reflect those changes.
func (a *Agent) replayPendingOrders() {
	if a.kernel != nil {
		a.kernel.replaying = true
		defer func() { a.kernel.replaying = false }()
	}

	a.table.FinishLoading(a.now())

	files, _ := Orders(a.stateDir) // On error, continue without the queued changes.
	for _, file := range files {
		if file.Err != nil {
			continue
		}
		for _, order := range file.Orders {
			for _, p := range order.Prefixes {
				_, _ = order.applyTo(a.table, p)
			}
		}
	}
}

// Names returns the DNS-based allowlist entries from `allow add`, without their addresses.
func (a *Agent) Names() (senders []control.Sender, err error) {
	if a.state == nil {
		return nil, nil
	}

	records, err := allowlist.ReadSavedNames(a.state, a.table, a.now())
	for _, r := range records {
		senders = append(senders, control.Sender{Rule: r.Rule, By: r.By, Reason: r.Reason, Since: r.Since, Until: r.Until})
	}
	return senders, err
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
	files, _ := Orders(a.stateDir) // Changes in unreadable files do not count as pending.
	for _, file := range files {
		for _, order := range file.Orders {
			n += len(order.Prefixes)
		}
	}
	return n
}
