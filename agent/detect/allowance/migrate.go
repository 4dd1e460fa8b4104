package allowance

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file converts the ledgers of release 0.9.0, which has one size of allowance and stores each shard under one key.
//
// A state file can hold both formats. Releases 0.10.0 to 0.13.5 write such shards at a stop, as a copy of all ledgers.
// After a rollback, release 0.9.0 changes only that copy.

// copyKey is present if the shards began as a copy of all ledgers.
const copyKey = "copy"

func shardKey(n int) string { return fmt.Sprintf("%02x", n) }

// A legacyLedger is followed by the hashes of its recipients.
type legacyLedger struct {
	Addr [16]byte
	Bits uint8

	Left, Used                          float64 // of an allowance that starts at Medium
	MissesMinusHits, BouncesMinusOthers int32
	GrowsFrom, UpdatedAt                int64
	ExceededAt, FirewalledUntil, _      int64
	FirewalledBy                        uint32

	Traits
	Domains    sketch.Hashes64
	HistoryAt  uint32
	WasExempt  bool
	_          [9]byte
	Recipients uint16
}

// migrate merges the shards into the restored ledgers. The next Save writes the result and deletes the shards. Until
// that is committed, the state file is unchanged.
func (t *Table) migrate(saved map[string][]byte) (err error) {
	found := map[netip.Prefix]bool{}
	for n := range numShards {
		if data := saved[shardKey(n)]; data != nil {
			t.obsoleteKeys = append(t.obsoleteKeys, shardKey(n))
			err = cmp.Or(err, t.migrateShard(bytes.NewReader(data), found))
		}
	}

	if saved[copyKey] == nil {
		return err
	}
	t.obsoleteKeys = append(t.obsoleteKeys, copyKey)

	// A ledger that an intact copy lacks was deleted by an unblock.
	if err == nil {
		t.removeIf(func(client netip.Prefix, _ *Ledger) bool { return !found[client] })
	}
	return err
}

// migrateShard converts the ledgers in one shard, and adds their clients to found. Of two ledgers for one client, it
// keeps the newer.
func (t *Table) migrateShard(in *bytes.Reader, found map[netip.Prefix]bool) error {
	for in.Len() > 0 {
		var old legacyLedger
		headErr := binary.Read(in, binary.LittleEndian, &old)
		l := &Ledger{Counts: old.toCounts(), recipients: make([]uint32, old.Recipients), isStored: true}
		tailErr := binary.Read(in, binary.LittleEndian, l.recipients)

		client := netip.PrefixFrom(netip.AddrFrom16(old.Addr).Unmap(), int(old.Bits))
		isInRange := old.Left >= -1 && old.Used >= 0
		if headErr != nil || tailErr != nil || !client.IsValid() || !isInRange {
			return errInvalidLedger
		}

		found[client] = true
		if shard := t.shardOf(client); shard[client] == nil || shard[client].UpdatedAt < l.UpdatedAt {
			shard[client] = l
			t.unsaved[client] = true
		}
	}
	return nil
}

func (old *legacyLedger) toCounts() Counts {
	misses := max(old.Used, float64(old.MissesMinusHits))
	used := min(old.Used, Medium)
	c := Counts{
		Use:             Use{used, used},
		Backlog:         min(max(0, old.Left+used-Medium), MaxBacklog),
		Hits:            misses - float64(old.MissesMinusHits),
		GrowsFrom:       min(old.GrowsFrom, old.UpdatedAt),
		UpdatedAt:       old.UpdatedAt,
		FirewalledUntil: old.FirewalledUntil,
		FirewalledBy:    old.FirewalledBy,
		Traits:          old.Traits,
		Domains:         old.Domains,
		HistoryAt:       int64(old.HistoryAt),
		WasExempt:       old.WasExempt,
	}
	if !c.IsMailServer() { // its hits before its first miss are unknown, so assume enough for Medium
		c.Hits = max(c.Hits, 2*misses/missesPerHit)
	}
	if old.BouncesMinusOthers > 0 {
		c.Bounces = misses
	} else {
		c.Guesses = misses
	}

	if c.GrowsFrom < c.FirewalledUntil { // the firewall has reset the counts that led to it
		c.Use = Use{min(max(old.Used, Medium+1), MaxRecipients), Medium + 1}
		c.Guesses = max(c.Guesses, c.Used)
		c.Hits = c.Guesses / 2
		c.LastMiss = LastMiss{Addr: old.Addr, Use: c.Use, Guesses: c.Guesses}
	}
	return c
}
