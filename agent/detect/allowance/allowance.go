// Package allowance limits the nonexistent recipients of a client. The score cannot do that: accepted spam earns
// credit, and a blocked mail queue needs its bad mail rejected.
//
// A miss is a nonexistent recipient, and a hit is a valid one. A client with mostly misses may have this many:
//
//	                  ten or more misses for each hit   fewer    beyond that
//	a mail server     1,000                             10,000   blocked, with trials
//	any other client  50                                1,000    firewalled
//
// This package counts and decides, and package engine acts. In a cluster, each node has a copy of a client's Ledger,
// and applies the Updates of all nodes to it.
package allowance

import (
	"math"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// These are the sizes of an allowance. Medium and Large grow back by PerDay.
const (
	Small  = 50
	Medium = 1000
	Large  = 10_000
	PerDay = 500
)

// MaxRecipients is the number of recent misses whose repeats are recognized. A mail queue collects as many in six days.
const MaxRecipients = 3000

// MaxBacklog limits Counts.Backlog.
const MaxBacklog = MaxRecipients - Medium

// MessageTime is how long the hits of a message may be logged after its misses.
const MessageTime = 5 * time.Minute

const (
	missesPerHit = 10
	// minExcess is how many more misses than hits make "mostly misses", so that the order of a list does not decide.
	minExcess = 40
	// halfLifeDays applies to the numbers of hits and misses, and thus to the use of a Small allowance.
	halfLifeDays = 7
	// repeatCost is the cost of a recipient that is among the last PerDay that were charged in full. At a quarter,
	// legitimate senders lose mail. A longer list costs in full each time, or its rounds would get ten times the
	// allowance.
	repeatCost = 0.1
	// afterFirewall is what is left at the end of a firewall, so that a few typos do not cause the next.
	afterFirewall = 25

	secondsPerDay = 24 * 60 * 60
)

// Traits are the signs that a client is a real mail server. The values are stored, and sent to peers.
type Traits uint8

// These are the traits.
const (
	Established  Traits = 1 << iota // it was known before its misses began
	VerifiedName                    // it has forward-confirmed reverse DNS

	// SeveralDomains means that it has delivered mail from more than one sender domain. With OpenSMTPD, Courier and
	// format files, any mail sets this trait, because their events may lack the sender's domain.
	SeveralDomains
)

// Has reports whether t includes all of the given traits.
func (t Traits) Has(traits Traits) bool { return t&traits == traits }

// IsMailServer reports whether a client with these traits is in the first row of the table.
func (t Traits) IsMailServer() bool { return t.Has(Established) || t.Has(VerifiedName) }

// An Update is a change of a Ledger. It is sent to peers in this form.
type Update struct {
	Recipient  uint32 // hash of the recipient of the misses; 0 if the log does not show it
	Misses     uint16
	Hits       int16 // negative if accepted mail was rejected afterwards
	IsBounce   bool  // the misses are those of bounces or callouts
	IsDeferred bool  // they have got a 4xx reply
	_          bool  // unused, but part of the message format
	Traits
}

// IsFreeIfRepeated reports whether a repeat of the misses costs nothing. A queue must retry a deferral, and all bounces
// of a mailing go to one address.
func (u Update) IsFreeIfRepeated() bool { return u.IsDeferred || u.IsBounce }

// Use is the cost of a client's misses, less what has grown back. Each size has its own count, which stops just above
// it. A client whose size shrinks thus has no debt, and one whose size grows gets no refund.
type Use struct{ Used, UsedOfMedium float64 }

func (u *Use) add(cost float64) {
	u.Used = min(max(0, u.Used+cost), Large+1)
	u.UsedOfMedium = min(max(0, u.UsedOfMedium+cost), Medium+1)
}

// Counts is the part of a Ledger that has a fixed size. It is stored in this form, with Unix times.
type Counts struct {
	Use
	// Backlog is what the client could not use in earlier blocks, or before its first hit. Without daily trials, its
	// queue may have collected the bad mail of days.
	Backlog float64

	// These numbers decay. They include old log lines.
	Hits, Greylisted float64 // a greylisted recipient is known to exist, and counts until a hit takes its place
	Guesses, Bounces float64 // the different misses with a sender, and those without
	Repeats          float64 // they count for the share of hits, as repeated hits do

	GrowsFrom, UpdatedAt int64

	// The block table knows whether a client is firewalled. These fields only stop the growth during a firewall.
	FirewalledUntil int64
	FirewalledBy    uint32 // hash of the name of the node

	Traits

	// The remaining fields are about this node only.
	Domains   sketch.Hashes64 // sender domains of its accepted mail
	WasExempt bool            // as a major sender or relay, before its misses began
	HistoryAt int64           // when WasExempt was determined
	Traffic   Traffic
	LastMiss  LastMiss
	WarnedAt  int64 // when it was last let through as a gateway
}

// LastMiss holds the counts just after a client's latest miss. A decision can wait for minutes, and what grows back
// meanwhile must not cancel it.
type LastMiss struct {
	Addr    [16]byte
	At      int64
	Guesses float64
	Use

	ExceededAt      int64 // time of the first miss beyond the allowance; 0 if this one is within it
	HasMessageEnded bool  // the log has since shown all hits of a message
	IsUndecided     bool  // the client has been neither blocked nor let through for it
}

// A Ledger holds the allowance of one client.
type Ledger struct {
	Counts
	Site       SiteAtMiss
	recipients []uint32 // the latest ones that have counted
	unsentHits int
	isStored   bool // the state file has it, or gets it with the next Save
	Awaited    int  // accepted messages whose first recipient has not been logged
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
		l.Awaited = min(l.Awaited+1, maxAwaited)
		return 1
	}

	hits := e.Pending
	if e.Kind == maillog.Recipient && !e.IsPendingMarker() {
		hits++
	}
	if l.Awaited > 0 && e.Kind != maillog.Delivered && e.Pending >= 0 {
		l.Awaited--
		hits--
	}
	return hits
}

func (c *Counts) valid() float64 { return c.Hits + c.Greylisted }

func (c *Counts) misses() float64 { return c.Guesses + c.Bounces + c.Repeats }

// excess returns how many more misses than hits the client has.
func (c *Counts) excess() float64 { return c.misses() - c.valid() }

// HasMostlyMisses reports whether the allowance can cause a block.
func (c *Counts) HasMostlyMisses() bool { return c.excess() > minExcess }

// HasHardlyAnyHits reports whether the client is in the first column of the table. A server does not choose the
// recipients of its bounces, so these do not count.
func (c *Counts) HasHardlyAnyHits() bool {
	misses := c.Guesses
	if c.IsMailServer() { // repeats must not firewall any other client
		misses += c.Repeats
	}
	return misses >= missesPerHit*c.valid() && misses > c.Bounces
}

// Size returns the client's cell of the table.
func (c *Counts) Size() float64 {
	switch {
	case c.IsMailServer() && !c.HasHardlyAnyHits():
		return Large
	case !c.IsMailServer() && c.HasHardlyAnyHits():
		return Small
	}
	return Medium
}

// Spent returns how much of its Size the client has used.
func (c *Counts) Spent() float64 { return c.spentOf(c.Size()) }

func (c *Counts) spentOf(size float64) float64 {
	switch size {
	case Small:
		return c.Guesses
	case Medium:
		return c.UsedOfMedium
	}
	return c.Used
}

// IsUsedUp reports whether the last miss was beyond an allowance that grows back. That ends a daily trial. It needs at
// least Medium misses, and Large ones unless the client has mostly misses.
func (c *Counts) IsUsedUp() bool {
	if c.HasMostlyMisses() && c.Size() != Large {
		return c.LastMiss.UsedOfMedium > Medium
	}
	return c.LastMiss.Used > Large
}

// MayBeFirewalled reports whether the client is no mail server, and has too many misses even without repeats and
// bounces.
func (c *Counts) MayBeFirewalled() bool {
	hasTooMany := c.LastMiss.Guesses > c.Size() && c.Guesses-c.valid() > minExcess
	return !c.IsMailServer() && hasTooMany && (c.Size() == Small || c.IsUsedUp())
}

// IsExceeded reports whether the client's last miss was beyond its allowance.
func (c *Counts) IsExceeded() bool { return c.IsUsedUp() || c.MayBeFirewalled() }

// IsFrozen reports whether the period of a firewall is running.
func (c *Counts) IsFrozen() bool { return c.GrowsFrom < c.FirewalledUntil && !c.IsMailServer() }

// HasWarning reports whether the client was let through as a gateway within the last day.
func (c *Counts) HasWarning() bool { return c.GrowsFrom-c.WarnedAt < secondsPerDay }

// NeedsHistory reports whether the client's past counts for it at the time t. It does while at least half of its
// recipients exist: at its first few misses, and then once a day. An attack thus earns nothing.
func (c *Counts) NeedsHistory(t time.Time) bool {
	return c.excess() <= 0 && (c.misses() < fewMisses || c.IsNewDay(t))
}

// IsNewDay reports whether t is on a later day than HistoryAt.
func (c *Counts) IsNewDay(t time.Time) bool {
	return t.Unix()/secondsPerDay > c.HistoryAt/secondsPerDay
}

// count enters an update in the traits and the numbers of hits and misses. It returns the cost of the misses.
func (l *Ledger) count(u Update, isRepeat bool, weight float64) (cost float64) {
	l.Traits |= u.Traits

	hits, misses := weight*float64(u.Hits), weight*float64(u.Misses)
	l.Hits = min(max(0, l.Hits+hits), l.misses()+Large) // earlier hits must not pay for an endless attack
	l.Greylisted = max(0, l.Greylisted-max(0, hits))

	isRepeat = isRepeat || l.HasCounted(u.Recipient)
	switch {
	case misses == 0, isRepeat && u.IsFreeIfRepeated():
		return 0
	case isRepeat:
		l.Repeats += misses
		if older := len(l.recipients) - PerDay; older <= 0 || slices.Contains(l.recipients[older:], u.Recipient) {
			return misses * repeatCost
		}
		l.recipients = slices.DeleteFunc(l.recipients, func(r uint32) bool { return r == u.Recipient })
	case u.IsBounce:
		l.Bounces += misses
	default:
		l.Guesses += misses
	}
	l.recipients = append(l.recipients[max(0, len(l.recipients)+1-MaxRecipients):], u.Recipient)
	return misses
}

func (c *Counts) charge(cost float64) {
	fromBacklog := min(cost, c.Backlog)
	c.Backlog -= fromBacklog
	c.add(cost - fromBacklog)
}

// grow brings the ledger up to the time now.
func (l *Ledger) grow(now time.Time, day time.Duration) {
	from := l.GrowsFrom
	wasFrozen := l.IsFrozen()
	l.GrowsFrom = now.Unix()
	if l.GrowsFrom <= from || l.IsFrozen() { // the clock may have been ahead
		return
	}

	if wasFrozen {
		from = l.FirewalledUntil
		limit := l.Size() - afterFirewall
		l.UsedOfMedium = min(l.UsedOfMedium, limit)
		l.scale(limit / max(limit, l.Guesses))
	}
	if l.GrowsFrom-l.LastMiss.At > secondsPerDay || wasFrozen {
		l.LastMiss = LastMiss{}
	}

	days := float64(l.GrowsFrom-from) / day.Seconds()
	if l.Hits == 0 {
		l.Backlog = min(l.Backlog+max(0, PerDay*days-l.Used), MaxBacklog)
	}
	l.add(-PerDay * days)
	l.scale(math.Exp2(-days / halfLifeDays))
}

// WeightAt returns what is left of a hit or a miss at the given age.
func WeightAt(age time.Duration) float64 { return math.Exp2(-max(0, age.Hours()) / 24 / halfLifeDays) }

// scale multiplies the numbers of hits and misses by a factor, which keeps their ratio.
func (c *Counts) scale(factor float64) {
	c.Hits *= factor
	c.Greylisted *= factor
	c.Guesses *= factor
	c.Bounces *= factor
	c.Repeats *= factor
}
