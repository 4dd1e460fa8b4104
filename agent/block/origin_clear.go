package block

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// ClearOrigin undoes, on all nodes, every entry that an origin has made up to now: its blocks, clears and allows. Its later
// entries count.
func (t *Table) ClearOrigin(target string, now time.Time) (Entry, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.boot(now)
	e := Entry{Origin: t.origins.self().name, Kind: OriginClear, Target: target, Since: now, Stamp: t.ledger.clock.next(now)}
	e.Epoch, e.Seq = t.origins.current().epoch, t.origins.number(t.origins.own)
	if id, ok := t.origins.ids[target]; ok { // entries whose stamp is ahead of the clock must be undone too
		t.records.eachOf(id, func(_ uint32, n *node) {
			if at := n.stamp.Time().Add(time.Second); n.stamp > e.Stamp && at.After(e.Until) {
				e.Until = at
			}
		})
	}
	if err := e.check(); err != nil {
		return Entry{}, err
	}
	e.Until = endOf(&e)
	i, err := t.ledger.clears.merge(&e, 0, false)
	if err != nil {
		return Entry{}, err
	}
	t.ledger.save(i)
	t.trust.applyClears(now)
	return e, nil
}

// endOf limits how far ahead of its stamp an origin clear has an effect.
func endOf(e *Entry) time.Time {
	if limit := e.Stamp.Time().Add(MaxHold); e.Until.After(limit) {
		return limit
	}
	return time32(unix32(e.Until))
}

// OriginClears returns the origin clears, in force or not.
func (t *Table) OriginClears() []Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ledger.clears.entries()
}

// originClear makes all entries of target void that have a stamp up to max(stamp, until).
type originClear struct {
	stamp  Stamp
	seq    uint64
	since  uint32
	until  uint32
	log    uint16 // number of the log that has it
	target uint16
	early  bool // its stamp is ahead of the clock
}

func (c *originClear) upto() Stamp { return max(c.stamp, stamp32(c.until)) }

// originClears are all origin clears. There is at most one for each pair of nodes.
type originClears struct {
	origins *origins
	list    []originClear
}

const maxOriginClears = 4096

// clearBit marks an origin clear in the numbers of a log. The other bits are an index of originClears.list, and not a node.
const clearBit = 1 << 31

// merge adds e, which origin by made. It returns the number of e in its log, or 0 if e is not newer than
// the stored one.
func (c *originClears) merge(e *Entry, by uint16, early bool) (uint32, error) {
	target, err := c.origins.add(e.Target)
	if err != nil {
		return 0, err
	}
	log, err := c.origins.addLog(by, e.Epoch)
	if err != nil {
		return 0, err
	}
	c.origins.heard(log, e.Seq)
	next := originClear{
		stamp: e.Stamp, seq: e.Seq, since: floor32(e.Since), until: unix32(endOf(e)), log: log, target: target, early: early,
	}
	i := slices.IndexFunc(c.list, func(o originClear) bool { return o.target == target && c.by(&o) == by })
	if i < 0 {
		if len(c.list) >= maxOriginClears {
			return 0, fmt.Errorf("%w: %d origin clears", ErrFull, len(c.list))
		}
		i = len(c.list)
		c.list = append(c.list, next)
	} else {
		old := c.list[i]
		if cmp.Or(
			cmp.Compare(next.stamp, old.stamp), cmp.Compare(e.Epoch, c.origins.logs[old.log].epoch),
			cmp.Compare(next.seq, old.seq), cmp.Compare(next.until, old.until),
		) <= 0 {
			return 0, nil
		}
		c.leave(i)
		c.list[i] = next
	}
	c.enter(i)
	return clearBit | uint32(i), nil
}

// by returns the origin that made o.
func (c *originClears) by(o *originClear) uint16 { return c.origins.logs[o.log].origin }

// enter adds number i to its log.
func (c *originClears) enter(i int) {
	log := c.origins.logs[c.list[i].log]
	log.entries++
	log.numbers.put(c.list[i].seq, clearBit|uint32(i))
}

// leave removes it from there.
func (c *originClears) leave(i int) {
	log := c.origins.logs[c.list[i].log]
	log.entries--
	log.numbers.remove(c.list[i].seq, clearBit|uint32(i))
}

// renumber moves number i to another log.
func (c *originClears) renumber(i int, log uint16, seq uint64) {
	c.leave(i)
	c.list[i].log, c.list[i].seq = log, seq
	c.enter(i)
}

func (c *originClears) entry(i int) Entry {
	o := &c.list[i]
	log := c.origins.logs[o.log]
	return Entry{
		Origin: c.origins.list[log.origin].name, Kind: OriginClear, Target: c.origins.list[o.target].name,
		Since: time32(o.since), Until: time32(o.until), Stamp: o.stamp, Epoch: log.epoch, Seq: o.seq,
	}
}

func (c *originClears) entries() (list []Entry) {
	for i := range c.list {
		list = append(list, c.entry(i))
	}
	return list
}

// void returns the stamp up to which the entries of each origin are void. wake is set for origin clears whose stamp is ahead of
// the clock. A later clear may make an earlier one void, so the latest is checked first.
func (c *originClears) void(now time.Time, wake *alarm) map[uint16]Stamp {
	order := make([]*originClear, len(c.list))
	for i := range c.list {
		order[i] = &c.list[i]
	}
	name := func(id uint16) string { return c.origins.list[id].name }
	slices.SortFunc(order, func(a, b *originClear) int {
		return cmp.Or(
			cmp.Compare(b.stamp, a.stamp), cmp.Compare(name(c.by(b)), name(c.by(a))), cmp.Compare(name(b.target), name(a.target)),
		)
	})
	void := make(map[uint16]Stamp, len(order))
	for _, o := range order {
		by := c.by(o)
		switch {
		case c.origins.list[by].suspended || o.stamp <= void[by]:
		case o.early && due(o.stamp) > unix32(now):
			wake.by(due(o.stamp))
		default:
			o.early = false
			void[o.target] = max(void[o.target], o.upto())
		}
	}
	return void
}
