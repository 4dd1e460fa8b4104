package allowance

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// Release 0.9.0 has one size of allowance, and stores each shard of ledgers under one key. This file reads those keys
// after an upgrade. An agent that stops also writes them, so that a rollback keeps the counts. Its next start takes
// over what release 0.9.0 has changed in them, and deletes them.

// copyKey is present if the shards began as a copy of all ledgers.
const copyKey = "copy"

func shardKey(n int) string { return fmt.Sprintf("%02x", n) }

// A legacyCopy tells what the next Save does with the shards.
type legacyCopy int

const (
	noCopy legacyCopy = iota
	deleteCopy
	writeCopy
)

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

// PrepareRollback makes the next Save write all ledgers, and in the form of release 0.9.0 too.
func (t *Table) PrepareRollback() {
	t.legacy = writeCopy
	for client, l := range t.All() {
		if !l.isStored {
			t.unsaved[client] = true
		}
	}
}

func (t *Table) saveLegacy(put func(name string, value []byte)) {
	if t.legacy == noCopy {
		return
	}

	var marker []byte
	for n, shard := range t.shards {
		var data []byte
		for client, l := range shard {
			if t.legacy == writeCopy {
				data = append(data, encode(l.toLegacy(client))...)
				marker = []byte{1}
			}
		}
		put(KeyPrefix+shardKey(n), data)
	}
	put(KeyPrefix+copyKey, marker)
	t.legacy = noCopy
}

func (c *Counts) toLegacy(client netip.Prefix) *legacyLedger {
	return &legacyLedger{
		Addr:               client.Addr().As16(),
		Bits:               uint8(client.Bits()),
		Left:               max(-1, Medium+c.Backlog-c.UsedOfMedium),
		Used:               c.Used,
		MissesMinusHits:    int32(c.excess()),
		BouncesMinusOthers: int32(c.Bounces - c.Guesses),
		GrowsFrom:          c.GrowsFrom,
		UpdatedAt:          c.UpdatedAt,
		ExceededAt:         c.LastMiss.ExceededAt,
		FirewalledUntil:    c.FirewalledUntil,
		FirewalledBy:       c.FirewalledBy,
		Traits:             c.Traits,
		Domains:            c.Domains,
		HistoryAt:          uint32(c.HistoryAt),
		WasExempt:          c.WasExempt,
	}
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

func (t *Table) restoreLegacy(saved map[string][]byte) (err error) {
	found := map[netip.Prefix]bool{}
	for n := range t.shards {
		if data := saved[shardKey(n)]; data != nil {
			t.legacy = deleteCopy
			err = cmp.Or(err, t.restoreShard(bytes.NewReader(data), found))
		}
	}

	if saved[copyKey] != nil && err == nil { // a ledger that the copy lacks was deleted by an unblock
		t.legacy = deleteCopy
		t.removeIf(func(client netip.Prefix, _ *Ledger) bool { return !found[client] })
	}
	return err
}

func (t *Table) restoreShard(in *bytes.Reader, found map[netip.Prefix]bool) error {
	for in.Len() > 0 {
		var old legacyLedger
		headErr := binary.Read(in, binary.LittleEndian, &old)
		l := &Ledger{Counts: old.toCounts(), recipients: make([]uint32, old.Recipients)}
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
