package anomaly

import (
	"cmp"
	"slices"
)

// MaxAccounts limits the number of tracked accounts. An account that only reads mail takes about 140 bytes, and one
// that sends takes 370.
const MaxAccounts = 1 << 18

const numShards = 1 << 10

// An accountSet holds all accounts by the hash of their name. Operations on all accounts proceed shard by shard.
type accountSet struct {
	shardCapacity    int // maximum number of accounts per shard
	shards           [numShards]shard
	nextShardToSweep int // index of the next shard that Tick sweeps
	nextShardToSave  int // index of the next shard that Save checks
}

type shard struct {
	accounts    map[uint64]*account
	dirty       bool
	mustSaveNow bool // the next Save must include the shard, so that a restart does not repeat an alarm
}

// getOrCreate returns the account with the given key, creating it if necessary, and marks its shard as changed.
func (p *accountSet) getOrCreate(key uint64, now uint32) *account {
	x := &p.shards[key%numShards]
	x.dirty = true
	if a := x.accounts[key]; a != nil {
		return a
	}
	if x.accounts == nil {
		x.accounts = map[uint64]*account{}
	}
	if len(x.accounts) >= p.shardCapacity {
		x.evict()
	}
	a := &account{lastSeen: now, firstSeen: now}
	x.accounts[key] = a
	return a
}

// find returns the account with the given key, or nil.
func (p *accountSet) find(key uint64) *account { return p.shards[key%numShards].accounts[key] }

func (p *accountSet) markUrgent(key uint64) { p.shards[key%numShards].mustSaveNow = true }

// remove deletes an account and reports whether it existed.
func (p *accountSet) remove(key uint64) bool {
	x := &p.shards[key%numShards]
	if x.accounts[key] == nil {
		return false
	}
	delete(x.accounts, key)
	x.dirty = true
	x.mustSaveNow = true
	return true
}

// evict removes an eighth of the shard's accounts: first those that never sent mail, then the least recently seen.
func (x *shard) evict() {
	type candidate struct {
		key   uint64
		sends int
		seen  uint32
	}
	list := make([]candidate, 0, len(x.accounts))
	for k, a := range x.accounts {
		p := candidate{key: k, seen: a.lastSeen}
		if a.sender != nil {
			p.sends = 1
		}
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.sends, b.sends), cmp.Compare(a.seen, b.seen), cmp.Compare(a.key, b.key))
	})
	for _, p := range list[:len(list)/8+1] {
		delete(x.accounts, p.key)
	}
}
