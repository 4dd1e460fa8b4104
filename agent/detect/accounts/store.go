package accounts

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// A Tracker is stored as JSON, with one record per shard of accounts and one record of metadata.
const (
	metadataKey      = "accounts/rest"
	maxShardsPerSave = 8  // limits how long one call of Save takes
	minSaveInterval  = 60 // minimum seconds between saves of a shard, because every login changes it

	// On a large site a shard takes 100 kB, and all shards change every minute. The save interval therefore grows with
	// the size of the shard, so that all shards together write 16 kB a second. The interval is capped so that the saved
	// record of an ongoing attack is refreshed before it expires.
	saveBytesPerSecond = 64 // average write rate of one shard
	maxSaveInterval    = hour / 2
)

type storedMetadata struct {
	FirstLogin uint32                `json:"began"`
	Cases      []control.AccountCase `json:"cases,omitempty"`
}

func shardKey(n int) string { return fmt.Sprintf("accounts/%02x", n) }

// Save passes changed records to put, in the format that Restore loads. A nil val means that the record is to be
// deleted. Each call saves only some of the changes, unless ForceSave was called.
func (tr *Tracker) Save(put func(name string, val []byte), now time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	at := unixSeconds(now)

	// Continue after the shard that was saved last, so that every shard gets its turn.
	savedShards := 0
	first := tr.nextShardToSave
	for i := range numShards {
		index := (first + i) % numShards
		sh := &tr.accounts.shards[index]
		isUrgent := sh.mustSaveNow || tr.forceSave
		isDue := savedShards < maxShardsPerSave && !isRecent(sh.lastSaved, at, sh.saveInterval)
		mustSave := isUrgent || isDue
		if !sh.dirty || !mustSave {
			continue
		}

		record := tr.encodeShard(sh)
		put(shardKey(index), record)
		savedShards++

		sh.dirty = false
		sh.mustSaveNow = false
		sh.lastSaved = at
		sh.saveInterval = min(max(minSaveInterval, uint32(len(record)/saveBytesPerSecond)), maxSaveInterval)
		tr.nextShardToSave = index + 1
	}

	if tr.metadataDirty {
		tr.metadataDirty = false
		metadata, err := json.Marshal(storedMetadata{tr.firstLogin, tr.cases})
		if err == nil {
			put(metadataKey, metadata)
		}
	}
}

// ForceSave makes all later calls of Save write every change.
func (tr *Tracker) ForceSave() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.forceSave = true
}

// encodeShard returns the record of a shard, or nil if it is empty. Each account includes the attack on it, if any.
func (tr *Tracker) encodeShard(sh *shard) []byte {
	if len(sh.accounts) == 0 {
		return nil
	}

	list := make([]*account, 0, len(sh.accounts))
	for name, a := range sh.accounts {
		a.Attack = nil
		if c := tr.failures.accounts.Get(name); c != nil && c.Value.attack.StartedAt != noAttack {
			ongoing := c.Value.attack
			ongoing.SavedSourceCount = max(ongoing.SavedSourceCount, uint32(c.Value.sources.count))
			a.Attack = &ongoing
		}
		list = append(list, a)
	}

	record, _ := json.Marshal(list) // encoding an account cannot fail
	return record
}

// Restore loads the records that Save wrote. The saved callback returns a record by name, or nil if there is none. If a
// record is damaged, Restore loads the others and returns an error.
func (tr *Tracker) Restore(saved func(name string) []byte, now time.Time) error {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	read := func(name string, to any) error {
		record := saved(name)
		if record == nil {
			return nil
		}
		return json.Unmarshal(record, to)
	}

	// A damaged record is marked as dirty, so that the next Save replaces it and the damage is reported only once.
	at := unixSeconds(now)
	var metadata storedMetadata
	lastErr := read(metadataKey, &metadata)
	tr.metadataDirty = lastErr != nil
	tr.firstLogin = metadata.FirstLogin
	tr.cases = metadata.Cases

	for n := range numShards {
		var list []*account
		decodeErr := read(shardKey(n), &list)
		lastErr = cmp.Or(decodeErr, lastErr)

		list = slices.DeleteFunc(list, func(a *account) bool {
			return a == nil || a.Name == "" || tr.accounts.find(a.Name) != nil
		})

		for _, a := range list {
			if a.EvictedNetworks != nil {
				a.EvictedNetworks.periodSeconds = tr.accounts.evictedWindowSeconds
			}
			tr.accounts.add(a)
			if a.Attack != nil && a.Attack.isActive(at) {
				count := tr.failures.add(a.Name, true, max(1, int(a.Attack.Failures)))
				count.attack = *a.Attack
			}
			a.Attack = nil
		}
		tr.accounts.shards[n].dirty = decodeErr != nil
	}

	// Delete what has expired while the agent was not running.
	for i := range tr.accounts.shards {
		tr.accounts.sweep(&tr.accounts.shards[i], at, tr.retention)
	}
	tr.sweepCases(at)

	if lastErr != nil {
		return fmt.Errorf("cannot decode saved account data: %w", lastErr)
	}
	return nil
}
