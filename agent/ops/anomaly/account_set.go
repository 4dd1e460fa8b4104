package anomaly

import (
	"cmp"
	"maps"
	"slices"
)

// MaxAccounts limits the number of tracked accounts. An account that only reads mail takes about 140 bytes, and one
// that sends takes 370.
const MaxAccounts = 1 << 18

const numShards = 1 << 10

// An accountSet holds all accounts by the hash of their name, their key. It is divided into shards, each of which is
// one record in the state file. Saving and expiry handle a few shards at a time, so that neither takes long.
type accountSet struct {
	shardCapacity    int // maximum number of accounts per shard
	shards           [numShards]shard
	nextShardToSweep int // index of the next shard that Tick sweeps
	nextShardToSave  int // index of the next shard that Save checks
}

type shard struct {
	accounts    map[uint64]*account
	dirty       bool // the shard has changed since it was last saved
	mustSaveNow bool // the next Save must include the shard, so that a restart does not repeat an alarm
}

// getOrCreate returns the account with the given key, creating it if necessary, and marks its shard as changed.
func (set *accountSet) getOrCreate(key uint64, now uint32) *account {
	s := &set.shards[key%numShards]
	s.dirty = true
	if a := s.accounts[key]; a != nil {
		return a
	}

	if s.accounts == nil {
		s.accounts = map[uint64]*account{}
	}
	if len(s.accounts) >= set.shardCapacity {
		s.evict()
	}

	a := &account{lastSeen: now, firstSeen: now}
	s.accounts[key] = a
	return a
}

// find returns the account with the given key, or nil.
func (set *accountSet) find(key uint64) *account { return set.shards[key%numShards].accounts[key] }

// markUrgent records that the account with the given key has changed, and makes the next Save include it.
func (set *accountSet) markUrgent(key uint64) {
	s := &set.shards[key%numShards]
	s.dirty = true
	s.mustSaveNow = true
}

// remove deletes an account, if it exists.
func (set *accountSet) remove(key uint64) {
	s := &set.shards[key%numShards]
	if s.accounts[key] != nil {
		delete(s.accounts, key)
		s.dirty = true
		s.mustSaveNow = true
	}
}

// evict removes an eighth of the shard's accounts: first those that never sent mail, then the least recently seen.
func (s *shard) evict() {
	keys := slices.SortedFunc(maps.Keys(s.accounts), func(keyA, keyB uint64) int {
		a, b := s.accounts[keyA], s.accounts[keyB]
		return cmp.Or(cmp.Compare(a.priority(), b.priority()), cmp.Compare(a.lastSeen, b.lastSeen),
			cmp.Compare(keyA, keyB))
	})
	for _, key := range keys[:len(keys)/8+1] {
		delete(s.accounts, key)
	}
}

// priority ranks an account for eviction. An account that sends mail ranks higher, because it has a baseline to lose.
func (a *account) priority() int {
	if a.sender != nil {
		return 1
	}
	return 0
}
