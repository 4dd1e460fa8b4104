package block

import (
	"net/netip"
	"slices"
)

// An Allower is a Sink that also limits new connections, so it must know the addresses without a limit. The table is locked
// during the call.
type Allower interface {
	// SetAllowed replaces the list. It has the never-block rules and the allows in force. A prefix stands for all its
	// addresses. The list says nothing about blocks.
	SetAllowed(list []netip.Prefix) error
}

// allowList tells an Allower who is allowed. It remembers which nodes are allows, so that it need not search for them among a
// million blocks.
type allowList struct {
	decider *decider
	to      Allower // nil: the Sink is no Allower
	nodes   map[uint32]struct{}
	stale   bool   // the Allower does not have the present list
	next    uint32 // when the first allow of its list ends; 0: never
	told    uint32 // when the list was last passed on
}

// manyAllows is the length from which on the list is passed on at most once a second. Otherwise an order of 50,000 allows would
// pass it on 50,000 times.
const manyAllows = 1000

func newAllowList(d *decider, sink Sink) allowList {
	to, _ := sink.(Allower)
	return allowList{decider: d, to: to, nodes: map[uint32]struct{}{}, stale: true}
}

// note must be called for every node that is added or removed.
func (a *allowList) note(i uint32, kind Kind, comes bool) {
	if kind != Allow && kind != Disallow {
		return
	}
	a.stale = true
	if kind == Allow && comes {
		a.nodes[i] = struct{}{}
	} else {
		delete(a.nodes, i)
	}
}

// tell passes the list on if it has changed. Expire repeats what failed and does what had to wait.
func (a *allowList) tell(at uint32) error {
	ended := a.next != 0 && at >= a.next // the entry may stay in the table for a while
	if a.to == nil || !a.stale && !ended || len(a.nodes) > manyAllows && a.told == at {
		return nil
	}
	a.told = at
	err := a.to.SetAllowed(a.list(at))
	a.stale = err != nil
	return err
}

// list returns the allowed prefixes, sorted.
func (a *allowList) list(at uint32) []netip.Prefix {
	rules := a.decider.never.rules
	list := make([]netip.Prefix, 0, len(rules)+len(a.nodes))
	for k := range rules {
		list = append(list, k.prefix())
	}
	a.next = 0
	for i := range a.nodes {
		if n := a.decider.records.at(i); !n.ended(at) && !a.takenBack(n) && !a.decider.records.origins.hides(n) {
			list = append(list, n.key().prefix())
			if n.until != 0 && (a.next == 0 || n.until < a.next) {
				a.next = n.until
			}
		}
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}

// takenBack reports whether a disallow ends allow n.
func (a *allowList) takenBack(n *node) bool {
	records := a.decider.records
	for i := records.head(n.key()); i != 0; i = records.at(i).next {
		if records.at(i).cancels(n) {
			return true
		}
	}
	return false
}
