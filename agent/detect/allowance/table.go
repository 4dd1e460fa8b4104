package allowance

import (
	"cmp"
	"hash/crc32"
	"iter"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

const (
	// MaxLedgers limits a Table. Its shards keep the search for a ledger to evict short.
	MaxLedgers         = numShards * maxLedgersPerShard
	numShards          = 256
	maxLedgersPerShard = 128

	retention = 30 * 24 * time.Hour // of a ledger that does not change

	// hitsPerUpdate is the number of hits that are saved and shared together, because good senders have many.
	hitsPerUpdate = 10
)

// A Table holds the ledgers by client, which is an IPv4 address or an IPv6 network. Its methods take the trusted time.
// It is not safe for concurrent use.
type Table struct {
	day        time.Duration
	shards     [numShards]map[netip.Prefix]*Ledger
	site       siteMail
	lastExpiry time.Time

	unsaved       map[netip.Prefix]bool // clients whose ledger has changed, or is deleted
	isSiteUnsaved bool
	obsoleteKeys  []string // keys that the next Save deletes, without KeyPrefix
}

// NewTable returns an empty Table. day is the length of a day, which only tests shorten.
func NewTable(day time.Duration) *Table {
	t := &Table{day: day, unsaved: map[netip.Prefix]bool{}}
	for n := range t.shards {
		t.shards[n] = map[netip.Prefix]*Ledger{}
	}
	return t
}

func (t *Table) shardOf(client netip.Prefix) map[netip.Prefix]*Ledger {
	var n uint8
	for _, b := range client.Addr().As16() {
		n = 31*n + b
	}
	return t.shards[n]
}

// All yields all ledgers, as they were at their last use.
func (t *Table) All() iter.Seq2[netip.Prefix, *Ledger] {
	return func(yield func(netip.Prefix, *Ledger) bool) {
		for _, shard := range t.shards {
			for client, l := range shard {
				if !yield(client, l) {
					return
				}
			}
		}
	}
}

// Get returns the ledger of a client, or nil if it has none or the clock was far ahead when that was written.
func (t *Table) Get(client netip.Prefix, now time.Time) *Ledger {
	l := t.shardOf(client)[client]
	if l == nil || l.UpdatedAt > now.Add(time.Hour).Unix() {
		return nil
	}
	l.grow(now, t.day)
	return l
}

// Open gives a client a new ledger. A full shard loses the one that has counted least, whose client then starts over.
func (t *Table) Open(client netip.Prefix, now time.Time) *Ledger {
	shard := t.shardOf(client)
	if len(shard) >= maxLedgersPerShard {
		var victim netip.Prefix
		least := math.Inf(1)
		for other, l := range shard {
			if n := l.misses() + l.Hits; n < least {
				victim, least = other, n
			}
		}
		t.remove(victim)
	}

	replacesStored := t.unsaved[client] || shard[client] != nil
	shard[client] = &Ledger{Counts: Counts{GrowsFrom: now.Unix()}, isStored: replacesStored}
	return t.Touch(client, now)
}

func (t *Table) remove(client netip.Prefix) {
	if shard := t.shardOf(client); shard[client] != nil {
		if shard[client].isStored {
			t.unsaved[client] = true
		}
		delete(shard, client)
	}
}

// Touch returns the ledger of a client that has one, for a change that must be saved.
func (t *Table) Touch(client netip.Prefix, now time.Time) *Ledger {
	t.unsaved[client] = true
	l := t.shardOf(client)[client]
	l.UpdatedAt = now.Unix()
	return l
}

// A LocalUpdate is an Update from this node's log.
type LocalUpdate struct {
	Update
	Addr     netip.Addr
	IsRepeat bool          // the recipient has been rejected before, even if the ledger does not have it
	IsOld    bool          // it counts only for the share of hits, or the misses of many days would be charged at once
	Age      time.Duration // if it is old
}

// Record applies an update to a client that has a ledger. It returns what the peers must apply, if anything.
func (t *Table) Record(client netip.Prefix, u LocalUpdate, now time.Time) (forPeers Update, ok bool) {
	l := t.Get(client, now)
	traits := l.Traits
	isUnknownRepeat := u.IsRepeat && !l.HasCounted(u.Recipient)
	cost := l.count(u.Update, isUnknownRepeat, WeightAt(u.Age))
	l.unsentHits += int(u.Hits)

	if u.IsOld { // the peers later get the hits that exceed the misses
		t.Touch(client, now)
		l.unsentHits = max(0, l.unsentHits-int(u.Misses))
		return Update{Traits: l.Traits}, l.Traits != traits
	}

	// The hits go out even if they change nothing here, because a peer may have a newer ledger.
	hasOnlyHits := cost == 0 && l.Traits == traits
	mayDecide := u.Hits != 0 && l.excess() > -Small
	if hasOnlyHits && !mayDecide && max(l.unsentHits, -l.unsentHits) < hitsPerUpdate {
		return Update{}, false
	}

	t.Touch(client, now)
	if cost > 0 {
		l.charge(cost)
		l.recordLastMiss(u.Addr, now)
	}

	if isUnknownRepeat && cost < float64(u.Misses) {
		u.Misses = 0 // the peers would take it for a new recipient
	}
	u.Traits = l.Traits
	u.Hits = int16(min(l.unsentHits, Large))
	l.unsentHits = 0
	return u.Update, true
}

func (c *Counts) recordLastMiss(a netip.Addr, now time.Time) {
	previous := c.LastMiss
	c.LastMiss = LastMiss{Addr: a.As16(), At: now.Unix(), Use: c.Use, Guesses: c.Guesses, IsUndecided: true}
	if c.IsExceeded() {
		c.LastMiss.ExceededAt = cmp.Or(previous.ExceededAt, now.Unix())
		c.LastMiss.HasMessageEnded = previous.HasMessageEnded && previous.ExceededAt != 0
	}
}

// AwaitsHits reports whether the message with which a client has exceeded its allowance may still bring hits.
func (t *Table) AwaitsHits(l *Ledger, now time.Time) bool {
	limit := MessageTime / (24 * time.Hour / t.day)
	return !l.LastMiss.HasMessageEnded && now.Sub(time.Unix(l.LastMiss.ExceededAt, 0)) < limit
}

// Merge applies the update of a peer to a client that has a ledger.
func (t *Table) Merge(client netip.Prefix, u Update, now time.Time) {
	l := t.Touch(client, now)
	l.charge(l.count(u, false, 1))
}

// Freeze records that a node has firewalled a client with a ledger for the time d.
func (t *Table) Freeze(client netip.Prefix, node string, d time.Duration, now time.Time) {
	l := t.Touch(client, now)
	l.FirewalledUntil = max(l.FirewalledUntil, now.Add(min(d, block.MaxAutomatic)).Unix())
	l.FirewalledBy = crc32.ChecksumIEEE([]byte(node))
	l.WarnedAt = 0
}

// Forget deletes the ledgers that overlap the given prefixes. Only networks make it scan the table.
func (t *Table) Forget(list []netip.Prefix, sourceOf func(netip.Addr) netip.Prefix) {
	var networks netkey.PrefixSet
	for _, p := range list {
		client := sourceOf(p.Addr())
		if p.Bits() < client.Bits() {
			networks.Add(p)
		} else {
			t.remove(client)
		}
	}

	if networks.Len() > 0 {
		t.removeIf(func(client netip.Prefix, _ *Ledger) bool {
			_, isInside := networks.Covering(client)
			return isInside
		})
	}
}

// ForgetFirewalledBy deletes the ledgers of the clients that a node has firewalled.
func (t *Table) ForgetFirewalledBy(node string) {
	hash := crc32.ChecksumIEEE([]byte(node))
	t.removeIf(func(_ netip.Prefix, l *Ledger) bool { return l.FirewalledUntil != 0 && l.FirewalledBy == hash })
}

// Expire deletes the old ledgers, and the recipient hashes that are no longer needed. It works once a day.
func (t *Table) Expire(now time.Time) {
	if now.Sub(t.lastExpiry).Abs() < 24*time.Hour {
		return
	}
	t.lastExpiry = now

	t.removeIf(func(client netip.Prefix, l *Ledger) bool {
		l.grow(now, t.day)
		if l.Used == 0 && len(l.recipients) > 0 && l.excess() < 1 {
			l.recipients = nil
			t.unsaved[client] = true
		}
		return now.Sub(time.Unix(l.UpdatedAt, 0)).Abs() > retention
	})
}

func (t *Table) removeIf(matches func(netip.Prefix, *Ledger) bool) {
	for client, l := range t.All() {
		if matches(client, l) {
			t.remove(client)
		}
	}
}
