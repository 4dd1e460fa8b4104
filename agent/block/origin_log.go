package block

import (
	"cmp"
	"math"
	"slices"
)

// LogInfo describes a replication log, which holds the entries of one origin in one epoch.
type LogInfo struct {
	Origin string
	Epoch  uint64
	Live   int    // number of entries that have a sequence number
	Top    uint64 // highest sequence number in the log
}

// Logs returns the replication logs, sorted by origin and epoch. This node's current log is always included. For the
// logs that this node writes to, Top is the last sequence number assigned.
func (t *Table) Logs() []LogInfo {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := make([]LogInfo, 0, len(t.origins.logs))
	for id, l := range t.origins.logs {
		if l.entryCount > 0 || id == int(t.origins.ownLog) || id == int(t.origins.ownListLog) && l.lastSeq > 0 {
			list = append(list, t.origins.logInfo(id))
		}
	}
	slices.SortFunc(list, func(a, b LogInfo) int {
		return cmp.Or(cmp.Compare(a.Origin, b.Origin), cmp.Compare(a.Epoch, b.Epoch))
	})
	return list
}

// LogLen returns the number of entries with a sequence number in the log of an origin and epoch.
func (t *Table) LogLen(origin string, epoch uint64) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.origins.findLog(origin, epoch); l != nil {
		return l.seqs.live
	}
	return 0
}

// Log calls visit, in order, for the entries of an origin and epoch whose sequence numbers are between from and to
// inclusive, until visit returns false. The table is locked during the call, so visit must not use it.
func (t *Table) Log(origin string, epoch, from, to uint64, visit func(*Entry) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.origins.findLog(origin, epoch)
	if l == nil {
		return
	}
	l.seqs.each(from, to, func(_ uint64, i uint32) bool {
		e := t.store.logEntry(i)
		return visit(&e)
	})
}

// LastSeq returns this node's current epoch and the last sequence number that it assigned.
func (t *Table) LastSeq() (epoch, seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.origins.currentLog().epoch, t.origins.currentLog().lastSeq
}

// LastListSeq is like LastSeq, but for the log of DNSBL-only blocks.
func (t *Table) LastListSeq() (epoch, seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.origins.logs[t.origins.ownListLog]
	return l.epoch, l.lastSeq
}

// Renumber starts a new epoch. From each of this node's earlier logs, it moves the entries with sequence numbers above
// the result of move into the new epoch, and returns them. They get new sequence numbers and keep their timestamps.
// DNSBL-only blocks move to ListEpoch(epoch). Renumber does nothing unless epoch is newer than the current one.
//
// A node calls Renumber at startup, because its state file may lack the last entries that its peers received. It also
// calls it when peers know sequence numbers that it never assigned, which means that another machine is using its name.
func (t *Table) Renumber(epoch uint64, move func(LogInfo) uint64) []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if epoch <= t.origins.currentLog().epoch {
		return nil
	}
	var list []uint32
	for id, l := range t.origins.logs {
		if l.origin != 0 {
			continue
		}
		if from := move(t.origins.logInfo(id)); from < math.MaxUint64 {
			l.seqs.each(from+1, math.MaxUint64, func(_ uint64, i uint32) bool { list = append(list, i); return true })
		}
	}
	id, err := t.origins.addLog(0, epoch)
	if err != nil {
		return nil
	}
	// ownLog must be set before the next addLog call, which may reuse an empty log.
	t.origins.ownLog = id
	if id, err = t.origins.addLog(0, ListEpoch(epoch)); err != nil {
		return nil
	}
	t.origins.ownListLog = id
	moved := make([]Entry, 0, len(list))
	for _, i := range list {
		if i >= originClearBit {
			t.store.originClears.renumber(int(i-originClearBit), t.origins.ownLog, t.origins.nextSeq(t.origins.ownLog))
		} else {
			n := t.records.at(i)
			t.store.removeFromLog(i, n)
			n.log = t.origins.logFor(n.dnsblID())
			n.seq = t.origins.nextSeq(n.log)
			t.store.addToLog(i, n)
		}
		t.store.queueForPersist(i)
		moved = append(moved, t.store.logEntry(i))
	}
	return moved
}
