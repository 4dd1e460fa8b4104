package block

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// ClearOrigin voids, throughout the cluster, every block, unblock and allow that the node named target has created so
// far. Entries that the node creates later are not affected.
func (t *Table) ClearOrigin(target string, now time.Time) (Entry, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.initTrustLocked(now)

	e := Entry{
		Origin: t.origins.self().name,
		Kind:   OriginClear,
		Target: target,
		Since:  now,
		Stamp:  t.store.clock.next(now),
		Epoch:  t.origins.currentLog().epoch,
		Seq:    t.origins.nextSeq(t.origins.ownLog),
	}

	// If the target node has entries with timestamps in the future, extend e.Until so that they are voided too.
	if id, ok := t.origins.ids[target]; ok {
		for _, rec := range t.records.fromOrigin(id) {
			if rec.stamp > e.Stamp {
				e.Until = laterTime(e.Until, rec.stamp.Time().Add(time.Second))
			}
		}
	}

	if err := e.validate(); err != nil {
		return Entry{}, err
	}
	e.Until = originClearExpiry(&e)

	const isFutureDated = false // this node's own entries apply at once
	id, err := t.store.originClears.merge(&e, 0, isFutureDated)
	if err != nil {
		return Entry{}, err
	}
	t.store.queueForPersist(id)
	t.applyOriginClearsLocked(now)
	return e, nil
}

// originClearExpiry returns the time up to which e voids its target node's entries: e.Until, but at most MaxHold after
// the timestamp of e.
func originClearExpiry(e *Entry) time.Time {
	if limit := e.Stamp.Time().Add(MaxHold); e.Until.After(limit) {
		return limit
	}
	return fromUnix32(ceilUnix32(e.Until))
}

// OriginClears returns all entries that void the earlier entries of a node, whether or not they are in effect.
func (t *Table) OriginClears() []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.store.originClears.entries()
}

// originClear is the stored form of an OriginClear entry, which voids the earlier entries of one node. The target field
// identifies that node, and the later of the stamp and until fields is the cutoff time.
type originClear struct {
	stamp       Stamp
	seq         uint64
	since       uint32
	until       uint32
	log         uint16 // ID of the log that contains this entry
	target      uint16
	futureDated bool // whether the timestamp is ahead of the local clock
}

func (c *originClear) voidUpTo() Stamp { return max(c.stamp, stampAtUnix32(c.until)) }

// originClearSet stores the entries that void another node's earlier entries. It keeps at most one for each pair of
// creating node and target node.
type originClearSet struct {
	origins *originRegistry
	list    []originClear
}

const maxOriginClears = 4096

// originClearBit distinguishes the two kinds of IDs in a replication log. If it is set, the remaining bits are an index
// into originClearSet.list. Otherwise they are a record ID.
const originClearBit = 1 << 31

// merge adds the OriginClear entry e, which the node with the ID author created. It returns the ID under which e
// appears in its replication log, or 0 if e is not newer than the stored entry.
func (c *originClearSet) merge(e *Entry, author uint16, isFutureDated bool) (uint32, error) {
	target, err := c.origins.add(e.Target)
	if err != nil {
		return 0, err
	}
	log, err := c.origins.addLog(author, e.Epoch)
	if err != nil {
		return 0, err
	}
	c.origins.observeSeq(log, e.Seq)

	next := originClear{
		stamp:       e.Stamp,
		seq:         e.Seq,
		since:       floorUnix32(e.Since),
		until:       ceilUnix32(originClearExpiry(e)),
		log:         log,
		target:      target,
		futureDated: isFutureDated,
	}

	i := slices.IndexFunc(c.list, func(o originClear) bool { return o.target == target && c.authorOf(&o) == author })
	if i < 0 {
		if len(c.list) >= maxOriginClears {
			return 0, fmt.Errorf("%w: %d origin_clear entries", ErrFull, len(c.list))
		}
		i = len(c.list)
		c.list = append(c.list, next)
	} else {
		old := c.list[i]
		order := cmp.Or(
			cmp.Compare(next.stamp, old.stamp),
			cmp.Compare(e.Epoch, c.origins.logs[old.log].epoch),
			cmp.Compare(next.seq, old.seq),
			cmp.Compare(next.until, old.until),
		)
		if order <= 0 {
			return 0, nil
		}
		c.removeFromLog(i)
		c.list[i] = next
	}

	c.addToLog(i)
	return originClearBit | uint32(i), nil
}

// authorOf returns the ID of the node that created o.
func (c *originClearSet) authorOf(o *originClear) uint16 { return c.origins.logs[o.log].origin }

// addToLog adds the entry at index i to its replication log.
func (c *originClearSet) addToLog(i int) {
	log := c.origins.logs[c.list[i].log]
	log.entryCount++
	log.seqs.put(c.list[i].seq, originClearBit|uint32(i))
}

// removeFromLog removes the entry at index i from its replication log.
func (c *originClearSet) removeFromLog(i int) {
	log := c.origins.logs[c.list[i].log]
	log.entryCount--
	log.seqs.remove(c.list[i].seq, originClearBit|uint32(i))
}

// renumber moves the entry at index i to another log and sequence number.
func (c *originClearSet) renumber(i int, log uint16, seq uint64) {
	c.removeFromLog(i)
	c.list[i].log, c.list[i].seq = log, seq
	c.addToLog(i)
}

func (c *originClearSet) entry(i int) Entry {
	stored := &c.list[i]
	log := c.origins.logs[stored.log]
	return Entry{
		Origin: c.origins.origins[log.origin].name,
		Kind:   OriginClear,
		Target: c.origins.origins[stored.target].name,
		Since:  fromUnix32(stored.since),
		Until:  fromUnix32(stored.until),
		Stamp:  stored.stamp,
		Epoch:  log.epoch,
		Seq:    stored.seq,
	}
}

func (c *originClearSet) entries() (list []Entry) {
	for i := range c.list {
		list = append(list, c.entry(i))
	}
	return list
}

// voidStamps returns, for each node ID, the timestamp up to which that node's entries are void. It sets wake to the
// time at which the next future-dated OriginClear entry takes effect. A later OriginClear entry may void an earlier
// one, so they are evaluated newest first.
func (c *originClearSet) voidStamps(now time.Time, wake *wakeTime) map[uint16]Stamp {
	order := make([]*originClear, len(c.list))
	for i := range c.list {
		order[i] = &c.list[i]
	}
	name := func(id uint16) string { return c.origins.origins[id].name }
	slices.SortFunc(order, func(a, b *originClear) int {
		return cmp.Or(
			cmp.Compare(b.stamp, a.stamp),
			cmp.Compare(name(c.authorOf(b)), name(c.authorOf(a))),
			cmp.Compare(name(b.target), name(a.target)),
		)
	})

	void := make(map[uint16]Stamp, len(order))
	for _, entry := range order {
		author := c.authorOf(entry)
		switch {
		case c.origins.origins[author].suspended || entry.stamp <= void[author]:
		case entry.futureDated && activationTime(entry.stamp) > ceilUnix32(now):
			wake.schedule(activationTime(entry.stamp))
		default:
			entry.futureDated = false
			void[entry.target] = max(void[entry.target], entry.voidUpTo())
		}
	}
	return void
}
