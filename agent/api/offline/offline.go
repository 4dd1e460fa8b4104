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
	loaded  loadedState
	lists   evidence.SavedLists
	reasons map[netip.Prefix]string // why each prefix was blocked automatically; loaded on first use
}

// Open opens the state file in stateDir and the pinned BPF maps in the directory pins. user is the name that the audit
// history records for any changes.
func Open(stateDir, pins, user string) (*Agent, error) {
	a, err := OpenForStatus(stateDir, pins)
	if err != nil {
		return nil, err
	}

	a.user = user
	if a.state != nil {
		if name, err := a.state.Node(); err == nil && name != "" {
			a.node = name
		}
		a.indexState()
		a.lists = evidence.ReadSavedLists(a.state)
	}
	a.readFeeds()
	return a, nil
}

// OpenForStatus is like Open, but reads no entries. Only Saved, Trouble, Dropped, Attached, PendingChanges and Close
// may be used.
func OpenForStatus(stateDir, pins string) (*Agent, error) {
	kernel, err := openKernelSink(pins)
	if err != nil {
		return nil, err
	}
	a := &Agent{stateDir: stateDir, pins: pins, now: time.Now, node: "this host", kernel: kernel}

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

	if a.state != nil {
		a.Saved = a.state.ModTime()
	}
	return a, nil
}

// Node returns the name of this host, which is the Origin of its entries.
func (a *Agent) Node() string { return a.node }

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

// IsUnsaved reports whether e is a block in the BPF maps that an intact state file does not have. The agent does not
// save local blocks, and drops all such blocks when it starts.
func (a *Agent) IsUnsaved(e *block.Entry) bool { return a.Trouble == nil && e.Origin == kernelOrigin }

// Names returns the DNS-based allowlist entries from `allow add`, without their addresses.
func (a *Agent) Names() (senders []control.Sender, err error) {
	if a.state == nil {
		return nil, nil
	}

	records, err := allowlist.ReadSavedNames(a.state, a.tableFor(), a.now())
	for _, r := range records {
		senders = append(senders, control.Sender{
			Rule:   r.Rule,
			Error:  "only a running agent resolves the entry",
			By:     r.By,
			Origin: r.Origin,
			Reason: r.Reason,
			Since:  r.Since,
			Until:  r.Until,
		})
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
