package block

import (
	"fmt"
	"math"
)

// originRegistry tracks the origins, which are the nodes that created the stored entries, and their replication logs.
// This node is one of them.
type originRegistry struct {
	origins []*originState // state of each node, indexed by ID; ID 0 is this node
	ids     map[string]uint16

	logs        []*originLog
	logIDs      map[logKey]uint16
	ownLog      uint16 // ID of the log that this node currently writes to
	ownDNSBLLog uint16 // ID of the log for this node's DNSBL-only blocks

	budget          Budget // limit on the automatic blocks enforced for each peer
	lastBudgetCheck uint32 // when the per-peer limits were last applied (Unix seconds); 0 while loading
}

// originState holds what the table knows about one origin, which is a node that has created entries.
type originState struct {
	name           string
	suspended      bool
	voidUpTo       Stamp    // the node's entries up to this timestamp have been voided
	unblockedCount int      // number of active blocks that the node has lifted since startup
	entryCounts    Families // number of stored entries that the node created
	budget         budgetState
}

// originLog is the replication log that holds the entries that one node created in one epoch (run of sequence numbers).
type originLog struct {
	origin     uint16
	epoch      uint64
	entryCount int    // number of entries; the ID of an empty log can be reused
	lastSeq    uint64 // last sequence number assigned, if this node currently writes to the log
	seqs       seqIndex
}

type logKey struct {
	origin uint16
	epoch  uint64
}

// maxEpochs is the maximum number of replication logs, one per epoch, that the table keeps for one node.
const maxEpochs = 256

func newOriginRegistry(self string, epoch uint64, budget Budget) originRegistry {
	return originRegistry{
		budget:      budget,
		origins:     []*originState{{name: self}},
		ids:         map[string]uint16{self: 0},
		logs:        []*originLog{{epoch: epoch}, {epoch: ListEpoch(epoch)}},
		logIDs:      map[logKey]uint16{{0, epoch}: 0, {0, ListEpoch(epoch)}: 1},
		ownDNSBLLog: 1,
	}
}

// self returns the state of the local node.
func (o *originRegistry) self() *originState { return o.origins[0] }

// currentLog returns the log that this node currently writes to.
func (o *originRegistry) currentLog() *originLog { return o.logs[o.ownLog] }

// isWritableLog reports whether this node currently writes to the given log.
func (o *originRegistry) isWritableLog(log uint16) bool {
	return log == o.ownLog || log == o.ownDNSBLLog
}

// logFor returns the ID of the replication log for a new entry of this node. list is the entry's DNSBL ID, or 0 if it
// has none.
func (o *originRegistry) logFor(list uint16) uint16 {
	if list != 0 {
		return o.ownDNSBLLog
	}
	return o.ownLog
}

// nextSeq assigns and returns the next sequence number in one of this node's logs.
func (o *originRegistry) nextSeq(log uint16) uint64 {
	o.logs[log].lastSeq++
	return o.logs[log].lastSeq
}

// observeSeq records that the sequence number seq is in use in a replication log. This node's own entries can come back
// from the state file and from peers, and their numbers must not be reused.
func (o *originRegistry) observeSeq(log uint16, seq uint64) {
	if o.isWritableLog(log) {
		o.logs[log].lastSeq = max(o.logs[log].lastSeq, seq)
	}
}

// originID returns the ID of the node that created rec. ID 0 is this node.
func (o *originRegistry) originID(rec *record) uint16 { return o.logs[rec.log].origin }

func (o *originRegistry) originOf(rec *record) *originState { return o.origins[o.originID(rec)] }

// isIgnored reports whether rec is stored but has no effect on this node.
func (o *originRegistry) isIgnored(rec *record) bool {
	if rec.flags&flagsIgnored != 0 {
		return true
	}
	by := o.originOf(rec)
	return by.suspended || rec.stamp <= by.voidUpTo
}

// add returns the ID of the node with the given name, registering the node if necessary.
func (o *originRegistry) add(name string) (uint16, error) {
	if id, ok := o.ids[name]; ok {
		return id, nil
	}
	if len(o.origins) >= math.MaxUint16 {
		return 0, fmt.Errorf("%w: too many nodes", errMalformedEntry)
	}

	id := uint16(len(o.origins))
	o.origins = append(o.origins, &originState{name: name, budget: budgetState{limit: o.budget}})
	o.ids[name] = id
	return id, nil
}

// addLog returns the ID of the replication log of a node and epoch, creating the log if necessary.
func (o *originRegistry) addLog(origin uint16, epoch uint64) (uint16, error) {
	key := logKey{origin, epoch}
	if id, ok := o.logIDs[key]; ok {
		return id, nil
	}

	// Count the node's logs, and look for an empty one to reuse.
	epochs, empty := 0, -1
	for id, log := range o.logs {
		if log.origin != origin {
			continue
		}
		epochs++
		if log.entryCount == 0 && !o.isWritableLog(uint16(id)) {
			empty = id
		}
	}

	if empty >= 0 {
		log := o.logs[empty]
		delete(o.logIDs, logKey{origin, log.epoch})
		log.epoch = epoch
		log.lastSeq = 0
		o.logIDs[key] = uint16(empty)
		return uint16(empty), nil
	}

	if epochs >= maxEpochs || len(o.logs) >= math.MaxUint16 {
		return 0, fmt.Errorf("%w: node %.40q has too many epochs", errMalformedEntry, o.origins[origin].name)
	}
	id := uint16(len(o.logs))
	o.logs = append(o.logs, &originLog{origin: origin, epoch: epoch})
	o.logIDs[key] = id
	return id, nil
}

// findLog returns the replication log of the named node and epoch, or nil.
func (o *originRegistry) findLog(name string, epoch uint64) *originLog {
	origin, ok := o.ids[name]
	if !ok {
		return nil
	}
	id, ok := o.logIDs[logKey{origin, epoch}]
	if !ok {
		return nil
	}
	return o.logs[id]
}

func (o *originRegistry) logInfo(id int) LogInfo {
	log := o.logs[id]
	info := LogInfo{Origin: o.origins[log.origin].name, Epoch: log.epoch, Live: log.seqs.count, Top: log.seqs.maxSeq()}
	if o.isWritableLog(uint16(id)) {
		info.Top = log.lastSeq
	}
	return info
}
