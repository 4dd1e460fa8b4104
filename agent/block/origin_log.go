package block

import (
	"cmp"
	"math"
	"slices"
)

// LogInfo describes a log, which has the entries of one origin and epoch.
type LogInfo struct {
	Origin string
	Epoch  uint64
	Live   int    // number of numbered entries
	Top    uint64 // the highest of their numbers
}

// Logs returns the logs by origin and epoch. It always includes the present log of this node. In the logs in which this node writes,
// Top is the last number given.
func (t *Table) Logs() []LogInfo {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := make([]LogInfo, 0, len(t.origins.logs))
	for id, l := range t.origins.logs {
		if l.entries > 0 || id == int(t.origins.own) || id == int(t.origins.lists) && l.given > 0 {
			list = append(list, t.origins.info(id))
		}
	}
	slices.SortFunc(list, func(a, b LogInfo) int {
		return cmp.Or(cmp.Compare(a.Origin, b.Origin), cmp.Compare(a.Epoch, b.Epoch))
	})
	return list
}

// Live returns how many numbered entries of one origin and epoch the table has.
func (t *Table) Live(origin string, epoch uint64) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.origins.log(origin, epoch); l != nil {
		return l.numbers.live
	}
	return 0
}

// Log calls visit for the entries of an origin and epoch with the numbers from ... to, in this order, until visit returns
// false. The table is locked meanwhile, so visit must not call it.
func (t *Table) Log(origin string, epoch, from, to uint64, visit func(*Entry) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.origins.log(origin, epoch)
	if l == nil {
		return
	}
	l.numbers.each(from, to, func(_ uint64, i uint32) bool {
		e := t.ledger.logged(i)
		return visit(&e)
	})
}

// Number returns this node's epoch and the last number that it gave.
func (t *Table) Number() (epoch, seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.origins.current().epoch, t.origins.current().given
}

// ListNumber does what Number does, for the blocks that stand on a DNS list alone.
func (t *Table) ListNumber() (epoch, seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.origins.logs[t.origins.lists]
	return l.epoch, l.given
}

// Renumber begins a new epoch. It moves entries of this node's earlier epochs into the new one: from each log those with
// numbers above the result of move. They get new numbers and keep their stamps. Renumber returns them. If epoch is not newer
// than the present one, it does nothing. Blocks that stand on a DNS list alone move into its ListEpoch.
//
// A node calls it when it starts, because its state file may lack the last numbers that other nodes know. It also calls it when
// other nodes know numbers that it never gave, because then another machine uses its name.
func (t *Table) Renumber(epoch uint64, move func(LogInfo) uint64) []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if epoch <= t.origins.current().epoch {
		return nil
	}
	var list []uint32
	for id, l := range t.origins.logs {
		if l.origin != 0 {
			continue
		}
		if from := move(t.origins.info(id)); from < math.MaxUint64 {
			l.numbers.each(from+1, math.MaxUint64, func(_ uint64, i uint32) bool { list = append(list, i); return true })
		}
	}
	id, err := t.origins.addLog(0, epoch)
	if err != nil {
		return nil
	}
	t.origins.own = id // before the next log is added, which may take the place of an empty one
	if id, err = t.origins.addLog(0, ListEpoch(epoch)); err != nil {
		return nil
	}
	t.origins.lists = id
	moved := make([]Entry, 0, len(list))
	for _, i := range list {
		if i >= clearBit {
			t.ledger.clears.renumber(int(i-clearBit), t.origins.own, t.origins.number(t.origins.own))
		} else {
			n := t.records.at(i)
			t.ledger.leave(i, n)
			n.log = t.origins.logFor(n.list())
			n.seq = t.origins.number(n.log)
			t.ledger.enter(i, n)
		}
		t.ledger.save(i)
		moved = append(moved, t.ledger.logged(i))
	}
	return moved
}
