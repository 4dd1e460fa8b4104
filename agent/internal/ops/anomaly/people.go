package anomaly

import (
	"cmp"
	"slices"
)

// Max is how many accounts are remembered. One that only reads mail takes some 140 bytes, one that sends 370.
const Max = 1 << 18

const shards = 1 << 10

// people are all accounts, by the hashes of their names. What works through all of them does it shard by shard.
type people struct {
	room   int // accounts in a shard
	shards [shards]shard
	next   int // the shard that Tick looks at next
	saved  int // the shard that Save looks at next
}

type shard struct {
	of      map[uint64]*account
	unsaved bool
	urgent  bool // it must be in the next batch, so that no alarm is given twice
}

// get returns an account, which may be new. The caller changes it.
func (p *people) get(key uint64, now uint32) *account {
	x := &p.shards[key%shards]
	x.unsaved = true
	if a := x.of[key]; a != nil {
		return a
	}
	if x.of == nil {
		x.of = map[uint64]*account{}
	}
	if len(x.of) >= p.room {
		x.makeRoom()
	}
	a := &account{seen: now, born: now}
	x.of[key] = a
	return a
}

// find returns an account, or nil.
func (p *people) find(key uint64) *account { return p.shards[key%shards].of[key] }

func (p *people) urgent(key uint64) { p.shards[key%shards].urgent = true }

// remove forgets an account, and reports whether there was one.
func (p *people) remove(key uint64) bool {
	x := &p.shards[key%shards]
	if x.of[key] == nil {
		return false
	}
	delete(x.of, key)
	x.unsaved, x.urgent = true, true
	return true
}

// makeRoom forgets an eighth of the accounts: first those that never sent mail, then those that were not seen for longest.
func (x *shard) makeRoom() {
	type place struct {
		key   uint64
		sends int
		seen  uint32
	}
	list := make([]place, 0, len(x.of))
	for k, a := range x.of {
		p := place{key: k, seen: a.seen}
		if a.sender != nil {
			p.sends = 1
		}
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b place) int {
		return cmp.Or(cmp.Compare(a.sends, b.sends), cmp.Compare(a.seen, b.seen), cmp.Compare(a.key, b.key))
	})
	for _, p := range list[:len(list)/8+1] {
		delete(x.of, p.key)
	}
}
