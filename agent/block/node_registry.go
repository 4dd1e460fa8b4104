package block

import (
	"fmt"
	"math"
	"slices"
)

// originRegistry tracks the origins, which are the nodes that created the stored entries, and their replication logs.
// This node is one of them.
//
// A node numbers its entries consecutively, so that its peers can request those that they have missed. One run of such
// numbers is called an epoch, and its entries form a replication log. A node starts a new epoch when it may have lost
// entries, as at a restart. It keeps a second log for blocks that are based only on a DNSBL.
//
// Records refer to their log by a 16-bit ID, and logs refer to their node in the same way.
type originRegistry struct {
	origins []*originState    // state of each node, indexed by ID
	ids     map[string]uint16 // by node name

	logs        []*originLog // indexed by ID
	logIDs      map[logKey]uint16
	ownLog      uint16 // ID of the log that this node currently writes to
	ownDNSBLLog uint16 // ID of the log for this node's DNSBL-only blocks

	budget          Budget // limit on the automatic blocks enforced for each peer
	lastBudgetCheck uint32 // when the per-peer limits were last applied (Unix seconds); 0 while loading
}

// selfID is the ID of this node.
const selfID = 0

// originState holds what the table knows about one origin, which is a node that has created entries.
type originState struct {
	name           string
	suspended      bool     // whether this host ignores the node's entries; see Table.Suspend
	voidUpTo       Stamp    // the node's entries up to this timestamp have been voided
	futureStamp    Stamp    // the latest timestamp in the future that Table.ObserveStamp has received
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

func newOriginRegistry(self string, epoch uint64, budget Budget) originRegistry {
	const mainLog, dnsblLog = 0, 1
	return originRegistry{
		budget:      budget,
		origins:     []*originState{{name: self}},
		ids:         map[string]uint16{self: selfID},
		logs:        []*originLog{{epoch: epoch}, {epoch: ListEpoch(epoch)}},
		logIDs:      map[logKey]uint16{{selfID, epoch}: mainLog, {selfID, ListEpoch(epoch)}: dnsblLog},
		ownLog:      mainLog,
		ownDNSBLLog: dnsblLog,
	}
}

// self returns the state of the local node.
func (reg *originRegistry) self() *originState { return reg.origins[selfID] }

// currentLog returns the log that this node currently writes to.
func (reg *originRegistry) currentLog() *originLog { return reg.logs[reg.ownLog] }

// isWritableLog reports whether this node currently writes to the given log.
func (reg *originRegistry) isWritableLog(log uint16) bool {
	return log == reg.ownLog || log == reg.ownDNSBLLog
}

// logFor returns the ID of the replication log for a new entry of this node. list is the entry's DNSBL ID, or noDNSBL.
func (reg *originRegistry) logFor(list uint16) uint16 {
	if list != noDNSBL {
		return reg.ownDNSBLLog
	}
	return reg.ownLog
}

// nextSeq assigns and returns the next sequence number in one of this node's logs.
func (reg *originRegistry) nextSeq(log uint16) uint64 {
	reg.logs[log].lastSeq++
	return reg.logs[log].lastSeq
}

// observeSeq records that the sequence number seq is in use in a replication log. This node's own entries can come back
// from the state file and from peers, and their numbers must not be reused.
func (reg *originRegistry) observeSeq(log uint16, seq uint64) {
	if reg.isWritableLog(log) {
		reg.logs[log].lastSeq = max(reg.logs[log].lastSeq, seq)
	}
}

// originID returns the ID of the node that created rec.
func (reg *originRegistry) originID(rec *record) uint16 { return reg.logs[rec.log].origin }

func (reg *originRegistry) originOf(rec *record) *originState { return reg.origins[reg.originID(rec)] }

// isOwn reports whether this node created rec.
func (reg *originRegistry) isOwn(rec *record) bool { return reg.originID(rec) == selfID }

// isIgnored reports whether rec is stored but has no effect on this node.
func (reg *originRegistry) isIgnored(rec *record) bool {
	if rec.has(flagsIgnored) {
		return true
	}
	origin := reg.originOf(rec)
	return origin.suspended || rec.stamp <= origin.voidUpTo
}

// ignoreReason returns the value of Listed.Ignored for rec.
func (reg *originRegistry) ignoreReason(rec *record) string {
	switch origin := reg.originOf(rec); {
	case rec.stamp <= origin.voidUpTo:
		return "voided"
	case origin.suspended:
		return "suspended"
	case rec.has(flagFutureDated):
		return "future"
	case rec.has(flagTooWide):
		return "network"
	case rec.has(flagUnusedDNSBL):
		return "unused_dnsbl"
	case rec.has(flagKnownHere):
		return "known_client"
	case rec.has(flagOverBudget):
		return "over_budget"
	}
	return ""
}

// add returns the ID of the node with the given name, registering the node if necessary.
func (reg *originRegistry) add(name string) (uint16, error) {
	if id, ok := reg.ids[name]; ok {
		return id, nil
	}
	if len(reg.origins) >= math.MaxUint16 {
		return 0, fmt.Errorf("%w: too many nodes", errMalformedEntry)
	}

	id := uint16(len(reg.origins))
	reg.origins = append(reg.origins, &originState{name: name, budget: budgetState{limit: reg.budget}})
	reg.ids[name] = id
	return id, nil
}

// addLog returns the ID of the replication log of a node and epoch, creating the log if necessary.
func (reg *originRegistry) addLog(origin uint16, epoch uint64) (uint16, error) {
	key := logKey{origin, epoch}
	if id, ok := reg.logIDs[key]; ok {
		return id, nil
	}

	// Reuse an empty log of the node, if it has one.
	for i, log := range slices.Backward(reg.logs) {
		if log.origin != origin {
			continue
		}

		if id := uint16(i); log.entryCount == 0 && !reg.isWritableLog(id) {
			delete(reg.logIDs, logKey{origin, log.epoch})
			log.epoch = epoch
			log.lastSeq = 0
			reg.logIDs[key] = id
			return id, nil
		}
	}

	if len(reg.logs) >= math.MaxUint16 {
		return 0, fmt.Errorf("%w: node %.40q has too many epochs", errMalformedEntry, reg.origins[origin].name)
	}
	id := uint16(len(reg.logs))
	reg.logs = append(reg.logs, &originLog{origin: origin, epoch: epoch})
	reg.logIDs[key] = id
	return id, nil
}

// findLog returns the replication log of the named node and epoch, or nil.
func (reg *originRegistry) findLog(name string, epoch uint64) *originLog {
	origin, ok := reg.ids[name]
	if !ok {
		return nil
	}
	id, ok := reg.logIDs[logKey{origin, epoch}]
	if !ok {
		return nil
	}
	return reg.logs[id]
}

// logInfo describes the log with the given ID.
func (reg *originRegistry) logInfo(id int) LogInfo {
	log := reg.logs[id]
	info := LogInfo{
		Origin: reg.origins[log.origin].name,
		Epoch:  log.epoch,
		Live:   log.seqs.count, // entries that have a sequence number
		Top:    log.seqs.maxSeq(),
	}
	if reg.isWritableLog(uint16(id)) {
		info.Top = log.lastSeq
	}
	return info
}
