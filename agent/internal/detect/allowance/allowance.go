// Package allowance counts the nonexistent recipients of the clients that deliver mail. The score cannot limit them:
// accepted spam earns credit, and a blocked mail queue needs its bad mail rejected. Package engine decides what happens
// to a client that exceeds its allowance.
//
// A miss is a rejected nonexistent recipient, and a hit is an accepted recipient. In a cluster, each node has a copy of
// a client's Ledger, and applies the Updates of all nodes to it.
package allowance

import (
	"cmp"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// An allowance starts at Initial misses, and grows by PerDay up to Max, which a mail queue collects in six days.
const (
	Initial = 1000
	PerDay  = 500
	Max     = 3000
)

const (
	// repeatCost is the cost of a recipient that was rejected before. At a quarter, legitimate senders lose mail.
	repeatCost = 0.1
	// afterFirewall is the allowance at the end of a firewalling block, so that one typo does not cause the next.
	afterFirewall = 10

	// A queue that may drain gets drainAllowance for drainTime. Exim and OpenSMTPD retry old mail within seven hours.
	drainAllowance = 10_000
	drainTime      = 8 * time.Hour

	// maxDifference limits how long earlier hits outweigh misses, and the reverse.
	maxDifference = Initial
)

// Traits are the signs that a client is a real mail server. The values are stored, and sent to peers.
type Traits uint8

// These are the traits.
const (
	Established    Traits = 1 << iota // it was known before its misses began
	VerifiedName                      // it has forward-confirmed reverse DNS
	SeveralDomains                    // it has delivered mail from more than one sender domain
)

// Has reports whether t includes all of the given traits.
func (t Traits) Has(traits Traits) bool { return t&traits == traits }

// MayBeFirewalled reports whether a client with these traits is neither established nor a possible gateway.
func (t Traits) MayBeFirewalled() bool {
	return !t.Has(Established) && !t.Has(VerifiedName|SeveralDomains)
}

// An Update is a change of a Ledger. It is sent to peers in this form.
type Update struct {
	Recipient   uint32 // hash of the recipient of the misses; 0 if the log does not show it
	Misses      uint16
	Hits        int16 // negative if accepted mail was rejected afterwards
	IsBounce    bool  // the misses are those of bounces or callouts
	IsDeferred  bool  // they have got a 4xx reply
	StartsDrain bool
	Traits
}

// Counts is the part of a Ledger that has a fixed size. It is stored in this form, with Unix times.
type Counts struct {
	Left float64 // negative if the last miss has exceeded the allowance
	Used float64 // since the allowance was last at Max

	MissesMinusHits    int32
	BouncesMinusOthers int32 // among the misses

	GrowsFrom, UpdatedAt int64

	// These times are 0 unless the client has exceeded its allowance since that was last at Max.
	ExceededAt, FirewalledUntil, DrainsUntil int64
	FirewalledBy                             uint32 // hash of the name of the node

	Traits
	Domains    sketch.Hashes64 // sender domains of its accepted mail on this node
	Baseline   score.Baseline  // of this node, before its misses began
	IsBypassed bool            // a whole day since the Baseline has had too much direct mail for a gateway
}

// A Ledger holds the allowance of one client.
type Ledger struct {
	Counts
	recipients []uint32 // the latest ones that have counted
	unsentHits int16
	awaited    int // accepted messages whose first recipient has not been logged

	// These fields are about the last lookup of the client's name, and are not stored.
	IsLookingUp, HasLookupFailed bool
	LookupAt                     time.Time
}

// HasCounted reports whether a recipient has recently counted against the client.
func (l *Ledger) HasCounted(recipient uint32) bool {
	return recipient != 0 && slices.Contains(l.recipients, recipient)
}

// CountHits returns the hits that an event adds. A pending recipient counts until its result is known. An accepted
// message without pending recipients counts in place of its first recipient, which the log may show late or never.
func (l *Ledger) CountHits(e *maillog.Event) int16 {
	const maxAwaited = 1000
	if e.Kind == maillog.Delivered && e.Pending == 0 {
		l.awaited = min(l.awaited+1, maxAwaited)
		return 1
	}

	hits := e.Pending
	if e.Kind == maillog.Recipient && (e.User != 0 || e.Pending == 0) {
		hits++
	}
	if l.awaited > 0 && e.Kind != maillog.Delivered && e.Pending >= 0 {
		l.awaited--
		hits--
	}
	return hits
}

// IsHarmless reports whether most of the client's recipients exist, or it does not need its allowance.
func (c *Counts) IsHarmless() bool {
	mostlyHits := c.MissesMinusHits <= 0 && c.FirewalledUntil == 0
	isUnused := c.Left == Max && c.DrainsUntil == 0
	return mostlyHits || isUnused
}

// IsFirewalled reports whether a block of the client gets no trials on the MX ports. That ends if a peer reports,
// however late, a trait that prevents it.
func (c *Counts) IsFirewalled(now time.Time) bool {
	return now.Unix() < c.FirewalledUntil && c.MayBeFirewalled()
}

// MayDrain reports whether the client is a new server with a verified name, which may drain its queue once after a
// block. Otherwise, the bad mail in it would cause one block after another, until the good mail has expired.
func (c *Counts) MayDrain() bool {
	return c.Has(VerifiedName) && !c.Has(Established) && c.DrainsUntil == 0
}

// apply makes a change that this node or a peer has seen.
func (l *Ledger) apply(u Update, now time.Time) {
	l.Traits |= u.Traits
	l.MissesMinusHits = addLimited(l.MissesMinusHits, -int32(u.Hits))
	if u.Misses > 0 {
		l.charge(u, now)
	}

	if u.StartsDrain && l.DrainsUntil == 0 {
		l.Left = drainAllowance
		l.DrainsUntil = now.Add(drainTime).Unix()
		l.GrowsFrom = l.DrainsUntil
	}
}

func (l *Ledger) charge(u Update, now time.Time) {
	cost := float64(u.Misses)
	switch {
	case !l.HasCounted(u.Recipient):
		l.recipients = append(l.recipients[max(0, len(l.recipients)+1-Max):], u.Recipient)
	case u.IsDeferred || u.IsBounce:
		return // a queue must retry a deferral, and all bounces of a mailing go to one address
	default:
		cost *= repeatCost
	}

	l.Used += cost
	l.Left = max(l.Left-cost, -1)
	if l.Left < 0 {
		l.ExceededAt = cmp.Or(l.ExceededAt, now.Unix())
	}

	misses := int32(u.Misses)
	l.MissesMinusHits = addLimited(l.MissesMinusHits, misses)
	if u.IsBounce {
		l.BouncesMinusOthers = addLimited(l.BouncesMinusOthers, misses)
	} else {
		l.BouncesMinusOthers = addLimited(l.BouncesMinusOthers, -misses)
	}
}

func addLimited(a, b int32) int32 { return min(max(a+b, -maxDifference), maxDifference) }

// grow brings the allowance up to the time now. Once it is at Max, the client's earlier misses are forgotten.
func (l *Ledger) grow(now time.Time, day time.Duration) {
	l.GrowsFrom = min(l.GrowsFrom, max(now.Unix(), l.FirewalledUntil, l.DrainsUntil)) // the clock may have been ahead
	seconds := now.Unix() - l.GrowsFrom
	if seconds <= 0 {
		return
	}
	if l.GrowsFrom == l.DrainsUntil {
		l.Left = min(l.Left, Initial)
	}

	l.Left = min(l.Left+PerDay*float64(seconds)/day.Seconds(), Max)
	l.GrowsFrom = now.Unix()
	if l.Left == Max {
		l.Used = 0
		l.ExceededAt = 0
		l.FirewalledUntil = 0
		l.DrainsUntil = 0
		l.recipients = nil
	}
}
