package trials

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file saves the records of a Schedule in the state file, so that a restart neither ends a trial nor shortens a
// pause. Each shard has four keys: one for its records, and one for each optional part of a record. Each value is a
// version byte followed by a sequence of structs, in little endian.

// A storedRecord is the fixed-size part of a record. It is followed by Names hashes of four bytes each.
type storedRecord struct {
	Addr [16]byte // an IPv4 address is mapped
	Bits uint8
	Past
	NeedsLogin, IsLifted, WasLifted bool
	Since, Until, Next, TrialEnd    int64 // Unix milliseconds
	Spent, TrialPoints              float64
	Outcome                         Outcome
	Offence                         maillog.Kind
	Trials, Names                   uint16
}

// A storedExtension is an optional part of a record. It is stored if any of its fields is set.
type storedExtension struct {
	Addr         [16]byte
	Bits         uint8
	TriesAccount bool
	_            uint8 // unused, and not always zero

	// These fields are for the daily trials.
	Next, End int64 // Unix milliseconds
	Points    float64
	Outcome   Outcome
	Offence   maillog.Kind
	Messages  int32
	Backlog   int32
}

// A storedDay is an optional part of a record. It is stored for a client that has delivered mail or has a Past.
type storedDay struct {
	Addr      [16]byte
	Bits      uint8
	Day       dayCounts
	CreatedAt int64 // Unix milliseconds
}

// A storedAttempts is an optional part of a record. It is stored for a client that has not retried. A client without
// one needs no retry for its trial.
type storedAttempts struct {
	Addr  [16]byte
	Bits  uint8
	Drops uint8
	Last  int64 // Unix milliseconds
}

const storeVersion = 1

var errInvalidRecord = errors.New("invalid probation record")

func shardKey(n int) string     { return fmt.Sprintf("probation/%02x", n) }
func extensionKey(n int) string { return fmt.Sprintf("probation-ext/%02x", n) }
func dayKey(n int) string       { return fmt.Sprintf("probation-day/%02x", n) }
func attemptsKey(n int) string  { return fmt.Sprintf("probation-attempts/%02x", n) }

func (r *record) stored(p netip.Prefix) storedRecord {
	return storedRecord{
		Addr:        p.Addr().As16(),
		Bits:        uint8(p.Bits()),
		Past:        r.Past,
		NeedsLogin:  r.needsLogin,
		IsLifted:    r.isLifted,
		WasLifted:   r.wasLifted,
		Since:       r.since.UnixMilli(),
		Until:       r.until.UnixMilli(),
		Next:        r.pauseEnd.UnixMilli(),
		TrialEnd:    r.last.End.UnixMilli(),
		Spent:       r.pausePoints,
		TrialPoints: r.last.Points,
		Outcome:     r.last.Outcome,
		Offence:     r.last.Offence,
		Trials:      uint16(r.trials),
		Names:       uint16(len(r.recipients)),
	}
}

func (r *record) extension(p netip.Prefix) storedExtension {
	return storedExtension{
		Addr:         p.Addr().As16(),
		Bits:         uint8(p.Bits()),
		TriesAccount: r.triesAccount,
		Next:         r.nextDaily.UnixMilli(),
		End:          r.daily.End.UnixMilli(),
		Points:       r.daily.Points,
		Outcome:      r.daily.Outcome,
		Offence:      r.daily.Offence,
		Messages:     int32(r.daily.messages),
		Backlog:      int32(r.backlog),
	}
}

// Save calls put for each shard that has changed. A nil value means that the shard is empty.
func (s *Schedule) Save(put func(name string, value []byte)) {
	for n, shard := range s.records.shards {
		if s.records.unsaved[n] {
			records, extensions, days, attempts := encodeShard(shard)
			put(shardKey(n), records)
			put(extensionKey(n), extensions)
			put(dayKey(n), days)
			put(attemptsKey(n), attempts)
		}
	}
	clear(s.records.unsaved[:])

	for _, key := range s.obsoleteKeys {
		put(key, nil)
	}
	s.obsoleteKeys = nil
}

func encodeShard(shard map[netip.Prefix]record) (records, extensions, days, attempts []byte) {
	for p, r := range shard {
		records = appendStored(records, r.stored(p))
		records = appendStored(records, r.recipients)
		if extension := r.extension(p); extension != new(record).extension(p) {
			extensions = appendStored(extensions, extension)
		}
		if r.hasDelivered() || r.Past != (Past{}) {
			days = appendStored(days, storedDay{p.Addr().As16(), uint8(p.Bits()), r.daily.day, r.createdAt.UnixMilli()})
		}
		if a := r.attempts; !a.last.IsZero() {
			stored := storedAttempts{p.Addr().As16(), uint8(p.Bits()), uint8(a.drops), a.last.UnixMilli()}
			attempts = appendStored(attempts, stored)
		}
	}
	return records, extensions, days, attempts
}

func appendStored(shard []byte, value any) []byte {
	if shard == nil {
		shard = []byte{storeVersion}
	}
	shard, _ = binary.Append(shard, binary.LittleEndian, value) // cannot fail, because all fields have a fixed size
	return shard
}

// Restore loads the shards that Save wrote, and continues their trials. The saved callback returns a shard by name, or
// nil if it is missing. If a shard is corrupt, Restore skips the rest of it, loads the others and returns an error. The
// next Save replaces corrupt shards.
func (s *Schedule) Restore(saved func(name string) []byte) (err error) {
	for n := range numShards {
		recordErr := s.restoreShard(saved(shardKey(n)), readRecord)
		isMigrated, migrateErr := s.migrateShard(n, saved)
		extensionErr := s.restoreShard(saved(extensionKey(n)), s.readExtension)
		dayErr := s.restoreShard(saved(dayKey(n)), s.readDay)
		attemptsErr := s.restoreShard(saved(attemptsKey(n)), s.readAttempts)
		shardErr := cmp.Or(recordErr, migrateErr, extensionErr, dayErr, attemptsErr)

		s.records.unsaved[n] = isMigrated || shardErr != nil
		err = cmp.Or(err, shardErr)
	}
	return err
}

// restoreShard loads the records in one stored shard, each of which read decodes.
func (s *Schedule) restoreShard(data []byte, read func(io.Reader) (netip.Prefix, record, error)) error {
	if data == nil {
		return nil
	}
	if len(data) == 0 || data[0] != storeVersion {
		return errInvalidRecord
	}

	for in := bytes.NewReader(data[1:]); in.Len() > 0; {
		client, r, err := read(in)
		if err != nil || !client.IsValid() || max(r.last.Offence, r.daily.Offence) >= maillog.NumKinds {
			return errInvalidRecord
		}

		if r.until.IsZero() {
			continue // an optional part without its record
		}

		s.records.put(client, r)
		if r.last.Outcome == Running {
			s.activate(trialKey{client: client})
		}
		if r.daily.Outcome == Running {
			s.activate(trialKey{client: client, isDaily: true})
		}
	}
	return nil
}

func readRecord(in io.Reader) (netip.Prefix, record, error) {
	var stored storedRecord
	if err := binary.Read(in, binary.LittleEndian, &stored); err != nil {
		return netip.Prefix{}, record{}, err
	}

	r := record{
		Past:       stored.Past,
		since:      time.UnixMilli(stored.Since),
		until:      time.UnixMilli(stored.Until),
		needsLogin: stored.NeedsLogin,
		isLifted:   stored.IsLifted,
		wasLifted:  stored.WasLifted,
		trials:     int(stored.Trials),
		last: Trial{
			Outcome: stored.Outcome,
			End:     time.UnixMilli(stored.TrialEnd),
			Points:  stored.TrialPoints,
			Offence: stored.Offence,
		},
		pausePoints: stored.Spent,
		pauseEnd:    time.UnixMilli(stored.Next),
		recipients:  make([]uint32, stored.Names),
	}

	err := binary.Read(in, binary.LittleEndian, r.recipients)
	return storedPrefix(stored.Addr, stored.Bits), r, err
}

// readExtension returns a record that has been restored, with its extension.
func (s *Schedule) readExtension(in io.Reader) (netip.Prefix, record, error) {
	var stored storedExtension
	err := binary.Read(in, binary.LittleEndian, &stored)

	client := storedPrefix(stored.Addr, stored.Bits)
	r, _ := s.records.get(client)
	r.triesAccount = stored.TriesAccount
	r.nextDaily = time.UnixMilli(stored.Next)
	r.backlog = int(stored.Backlog)
	r.daily = dailyTrial{
		Trial:    Trial{stored.Outcome, time.UnixMilli(stored.End), stored.Points, stored.Offence},
		messages: int(stored.Messages),
	}
	return client, r, err
}

// readDay is like readExtension for a storedDay.
func (s *Schedule) readDay(in io.Reader) (netip.Prefix, record, error) {
	var stored storedDay
	err := binary.Read(in, binary.LittleEndian, &stored)

	client := storedPrefix(stored.Addr, stored.Bits)
	r, _ := s.records.get(client)
	r.daily.day = stored.Day
	r.createdAt = time.UnixMilli(stored.CreatedAt)
	return client, r, err
}

// readAttempts is like readExtension for a storedAttempts.
func (s *Schedule) readAttempts(in io.Reader) (netip.Prefix, record, error) {
	var stored storedAttempts
	err := binary.Read(in, binary.LittleEndian, &stored)

	client := storedPrefix(stored.Addr, stored.Bits)
	r, _ := s.records.get(client)
	r.attempts = attempts{last: time.UnixMilli(stored.Last), drops: int(stored.Drops)}
	return client, r, err
}

func storedPrefix(addr [16]byte, bits uint8) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom16(addr).Unmap(), int(bits))
}
