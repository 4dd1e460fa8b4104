// Package trials decides when a blocked client may open a trial connection, and whether the client has passed its
// trial. Package engine selects the blocks that get trials and lifts them. The manual's page on probation has the rules.
//
//	schedule.go  what is remembered about a client, and its pauses
//	trial.go     the connections of a running trial, and their outcome
//	store.go     the records in memory and in the state file
//
// A trial starts only when the client tries to connect, so a block whose client stays silent has no record.
package trials

import (
	"net/netip"
	"time"
)

const (
	basePause = 15 * time.Minute
	maxPause  = 24 * time.Hour
	// A known client's pause doubles with each block after the first blocksWithoutBackoff.
	blocksWithoutBackoff = 3
	// retryPause follows a trial of a known sender in which nothing was accepted or rejected, as with greylisting.
	retryPause = time.Minute
	// pausePerNewName limits the guesses of an attacker that is known because it owns an account, to 48 a day.
	pausePerNewName = 30 * time.Minute
	// maxNewNames is the number of new login names that unknown clients may try in the trials of one block.
	maxNewNames        = 15
	maxNewInstallPause = 3 * time.Hour
)

// unknownClientPauses holds the pauses before the trials of an unknown client. The last one repeats.
var unknownClientPauses = [...]time.Duration{basePause, time.Hour, 4 * time.Hour, 16 * time.Hour}

// A Block describes the block of one client.
type Block struct {
	Client       netip.Prefix // what a passed trial unblocks
	Prefix       netip.Prefix // the client or its network
	Since, Until time.Time
	AllPorts     bool // the block also closes the submission and mailbox ports
	NeedsLogin   bool // only a login lifts the block
	KnownOnly    bool // an unknown client gets no trials
	IsNewInstall bool // the installation is new, which limits the pauses
}

// A Past holds what a client did before a block. The schedule keeps the one from the client's first block.
type Past struct {
	HadMail, HadLogin bool
	Blocks            int // number of blocks, including this one
}

// A record holds what is remembered about a client, or about a network, of which only blockedUntil and newNames are used.
type record struct {
	hadMail, hadLogin bool
	wasLifted         bool
	blocks            uint8
	blockedUntil      time.Time // end of the latest block

	// These fields describe the latest block.
	trials   uint8
	newNames uint8     // new login names that failed in trials
	next     time.Time // start of the next trial
}

// A Schedule is not safe for concurrent use.
type Schedule struct {
	speedup time.Duration
	records recordSet
	running map[netip.Prefix]*trial
}

// New returns an empty Schedule. Its pauses are divided by speedup, which is 1 except in tests.
func New(speedup int) *Schedule {
	return &Schedule{speedup: time.Duration(max(1, speedup)), running: map[netip.Prefix]*trial{}}
}

// isKnown reports whether the client counts as known for the block b.
func (r *record) isKnown(b *Block) bool { return r.hadLogin || r.hadMail && !b.NeedsLogin }

// current returns the record of a blocked client, updated if b is a new block. It stores nothing.
func (s *Schedule) current(b *Block, past Past, now time.Time) record {
	r, found := s.records.get(b.Client)
	if !found {
		r = record{hadMail: past.HadMail, hadLogin: past.HadLogin}
	}
	if r.next.Sub(now) > 2*maxPause || r.blockedUntil.Sub(now) > retention { // the clock was ahead
		r.blockedUntil, r.next = time.Time{}, time.Time{}
	}
	if !b.Since.Before(r.blockedUntil) {
		if b.Prefix == b.Client {
			r.blocks = saturate(max(int(r.blocks)+1, past.Blocks))
		}
		r.trials, r.newNames = 0, 0
		first := b.Since.Add(s.pause(&r, b, 0))
		if !r.wasLifted || first.After(r.next) { // a lift does not cancel the pause for new names
			r.next = first
		}
	}
	r.blockedUntil = later(r.blockedUntil, b.Until)
	return r
}

// pause returns the time until a client's next trial. newNames is the number of new login names in its last trial.
func (s *Schedule) pause(r *record, b *Block, newNames int) time.Duration {
	d := unknownClientPauses[min(int(r.trials), len(unknownClientPauses)-1)]
	if r.isKnown(b) {
		doublings := min(max(int(r.blocks)-blocksWithoutBackoff, 0), 7)
		d = max(basePause<<doublings, time.Duration(newNames)*pausePerNewName)
	}
	return s.limit(d, b)
}

// limit applies the upper limits and the speedup to a pause.
func (s *Schedule) limit(pause time.Duration, b *Block) time.Duration {
	if b.IsNewInstall {
		pause = min(pause, maxNewInstallPause)
	}
	return min(pause, maxPause) / s.speedup
}

// A Denial is the reason why a client gets no trials during a block. The zero value means that it gets them.
type Denial uint8

// These are the reasons. They apply only to unknown clients.
const (
	KnownOnly Denial = iota + 1 // see Block.KnownOnly
	BlockedAgain
	TooManyNames
)

func (s *Schedule) denial(r *record, b *Block) Denial {
	switch {
	case r.isKnown(b):
		return 0
	case b.KnownOnly:
		return KnownOnly
	case r.wasLifted && b.Prefix == b.Client: // the block of a network is due to other clients
		return BlockedAgain
	case r.newNames >= maxNewNames || s.network(b).newNames >= maxNewNames:
		return TooManyNames
	}
	return 0
}

// network returns the record of the blocked network, or a zero record if b blocks only the client. The clients of a
// network share the limit on new names, because an attacker may use another address for each guess.
func (s *Schedule) network(b *Block) record {
	r, _ := s.records.get(b.Prefix)
	if b.Prefix == b.Client || !b.Since.Before(r.blockedUntil) {
		return record{}
	}
	return r
}

// A Status describes the probation of a blocked client.
type Status struct {
	Denial      Denial
	Next        time.Time // start of the next trial; not after now if a trial is due or running
	Trials      int       // trials during this block
	Connections int       // connections in one trial
	IsKnown     bool
}

// Status returns the status of a blocked client.
func (s *Schedule) Status(b *Block, past Past, now time.Time) Status {
	r := s.current(b, past, now)
	status := Status{
		Denial:      s.denial(&r, b),
		Next:        r.next,
		Trials:      int(r.trials),
		Connections: r.connectionsPerTrial(),
		IsKnown:     r.isKnown(b),
	}
	if t := s.running[b.Client]; t != nil && (t.isOpen(now) || t.admitsMore(now)) {
		status.Next = now
	}
	return status
}

// RecordLift records that the block of a client has ended early, on this node or on a peer. It returns the connections
// of its trial, which must not pass its next block.
func (s *Schedule) RecordLift(client netip.Prefix, past Past, now time.Time) (revoked []Connection) {
	r, found := s.records.get(client)
	if !found {
		r = record{hadMail: past.HadMail, hadLogin: past.HadLogin, blocks: saturate(max(1, past.Blocks))}
	}
	r.wasLifted = true
	r.blockedUntil = now.Truncate(time.Second) // a block starts at a whole second
	r.next = now
	if t := s.running[client]; t != nil {
		r.next = now.Add(s.limit(time.Duration(t.newNames)*pausePerNewName, &t.block))
		revoked = t.connections
		delete(s.running, client)
	}
	s.records.put(client, r)
	return revoked
}

// WasLifted reports whether a block of the client has ended early.
func (s *Schedule) WasLifted(client netip.Prefix) bool {
	r, _ := s.records.get(client)
	return r.wasLifted
}

// AddLateNames postpones the first trial for new login names that were tried just before the block took effect. After a
// lift, an attacker could otherwise try a name on each of many parallel connections at no cost.
func (s *Schedule) AddLateNames(b *Block, n int, now time.Time) {
	r := s.current(b, Past{}, now)
	if r.trials == 0 {
		r.newNames = saturate(int(r.newNames) + n)
		r.next = later(r.next, b.Since.Add(s.pause(&r, b, int(r.newNames))))
		s.records.put(b.Client, r)
	}
}

// Forget deletes what is remembered about the clients in the given prefixes, which an operator has unblocked.
func (s *Schedule) Forget(list []netip.Prefix) { s.records.removeWithin(list) }

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func saturate(n int) uint8 { return uint8(min(n, 255)) }
