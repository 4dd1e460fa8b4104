package allowance

import (
	"cmp"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
)

const (
	maxLedgersPerShard = 128
	retention          = 30 * 24 * time.Hour // of a ledger that does not change

	// hitsPerUpdate is the number of hits that are saved and shared together, because good senders have many.
	hitsPerUpdate = 10
)

// A Table holds the ledgers by client, which is an IPv4 address or an IPv6 network. Its methods take the trusted time.
// It is not safe for concurrent use.
type Table struct {
	day        time.Duration
	shards     [256]shard
	lastExpiry time.Time
}

// A shard is one entry of the state file.
type shard struct {
	ledgers   map[netip.Prefix]*Ledger
	isUnsaved bool
}

// NewTable returns an empty Table. day is the length of a day, which only tests shorten.
func NewTable(day time.Duration) *Table { return &Table{day: day} }

func (t *Table) shardOf(client netip.Prefix) *shard {
	var n uint8
	for _, b := range client.Addr().As16() {
		n = 31*n + b
	}
	return &t.shards[n]
}

// Get returns the ledger of a client, or nil if it has none or the clock was far ahead when that was written.
func (t *Table) Get(client netip.Prefix, now time.Time) *Ledger {
	l := t.shardOf(client).ledgers[client]
	if l == nil || l.UpdatedAt > now.Add(time.Hour).Unix() {
		return nil
	}
	l.grow(now, t.day)
	return l
}

// Open gives a client a new ledger. backlog is the number of misses that earlier blocks may have held up in its queue.
func (t *Table) Open(client netip.Prefix, backlog int, now time.Time) *Ledger {
	left := min(Initial+max(0, backlog), Max)
	l := &Ledger{Counts: Counts{Left: float64(left), GrowsFrom: now.Unix(), UpdatedAt: now.Unix()}}
	t.shardOf(client).put(client, l)
	return l
}

// put stores a ledger. A full shard loses the one that is least used, whose client then starts over.
func (s *shard) put(client netip.Prefix, l *Ledger) {
	if s.ledgers == nil {
		s.ledgers = map[netip.Prefix]*Ledger{}
	}
	if len(s.ledgers) >= maxLedgersPerShard {
		leastUsed := slices.MinFunc(slices.Collect(maps.Keys(s.ledgers)), func(a, b netip.Prefix) int {
			x, y := s.ledgers[a], s.ledgers[b]
			return cmp.Or(cmp.Compare(x.FirewalledUntil, y.FirewalledUntil), cmp.Compare(x.Used, y.Used), a.Compare(b))
		})
		delete(s.ledgers, leastUsed)
	}

	s.ledgers[client] = l
	s.isUnsaved = true
}

// touch returns the ledger of a client that has one, for a change that must be saved.
func (t *Table) touch(client netip.Prefix, now time.Time) *Ledger {
	s := t.shardOf(client)
	s.isUnsaved = true
	s.ledgers[client].UpdatedAt = now.Unix()
	return s.ledgers[client]
}

// Record applies an update of this node to a client that has a ledger. It returns what the peers must apply, if
// anything.
func (t *Table) Record(client netip.Prefix, u Update, now time.Time) (forPeers Update, ok bool) {
	l := t.Get(client, now)
	before := l.Counts
	l.apply(u, now)
	l.unsentHits += u.Hits

	// The hits go out even if they change nothing here, because a peer may have a newer ledger.
	hasOnlyHits := l.Used == before.Used && l.Traits == before.Traits && !u.StartsDrain
	if hasOnlyHits && max(l.unsentHits, -l.unsentHits) < hitsPerUpdate {
		return Update{}, false
	}
	t.touch(client, now)

	u.Traits = l.Traits
	u.Hits = l.unsentHits
	l.unsentHits = 0
	return u, true
}

// Merge applies the update of a peer to a client that has a ledger.
func (t *Table) Merge(client netip.Prefix, u Update, now time.Time) {
	t.touch(client, now).apply(u, now)
}

// Firewall records that a node has firewalled a client with a ledger for the time d, in which its allowance does not
// grow.
func (t *Table) Firewall(client netip.Prefix, node string, d time.Duration, now time.Time) {
	l := t.touch(client, now)
	l.ExceededAt = cmp.Or(l.ExceededAt, now.Unix())
	l.FirewalledUntil = max(l.FirewalledUntil, now.Add(min(d, block.MaxAutomatic)).Unix())
	l.FirewalledBy = crc32.ChecksumIEEE([]byte(node))
	l.GrowsFrom = l.FirewalledUntil
	l.Left = afterFirewall
	l.MissesMinusHits = afterFirewall
	l.recipients = nil
}

// Forget deletes the ledgers that overlap the given prefixes. Only networks make it scan the table.
func (t *Table) Forget(list []netip.Prefix, sourceOf func(netip.Addr) netip.Prefix) {
	var networks netkey.PrefixSet
	for _, p := range list {
		client := sourceOf(p.Addr())
		if p.Bits() < client.Bits() {
			networks.Add(p)
		} else if s := t.shardOf(client); s.ledgers[client] != nil {
			delete(s.ledgers, client)
			s.isUnsaved = true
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
		t.shardOf(client).isUnsaved = true
		return now.Sub(time.Unix(l.UpdatedAt, 0)).Abs() > retention
	})
}

func (t *Table) removeIf(remove func(netip.Prefix, *Ledger) bool) {
	for n := range t.shards {
		s := &t.shards[n]
		before := len(s.ledgers)
		maps.DeleteFunc(s.ledgers, remove)
		s.isUnsaved = s.isUnsaved || len(s.ledgers) < before
	}
}
