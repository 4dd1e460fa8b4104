package block

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// Query selects entries for List.
type Query struct {
	Kinds  []Kind       // none: only blocks
	Within netip.Prefix // only entries inside it or around it; zero: all
	Cause  Cause        // NoCause: any
	Origin string       // empty: any
	Since  time.Time    // only those that began then or later; zero: all
	All    bool         // also entries that have ended or are cancelled
	Limit  int          // 0: no limit
	After  Place        // only entries after this place in the list; zero: all
}

// Listed is an entry together with its effect.
type Listed struct {
	Entry
	// Effective says that the entry is in effect: it has not ended, and no other entry overrides it for its own prefix.
	Effective bool `json:"effective"`
	Rule      Rule `json:"rule"`
}

// List returns entries, the newest first, and how many there are in total. With a limit it takes one walk over the table, and
// one decision for each returned entry. Feeds may have a million prefixes. So these come last, and only if the query has Cause
// or Within.
//
// To read a long list in parts, call List again with After set to the place of the last entry. Then the total only shows
// whether there are more entries than were returned.
func (t *Table) List(q Query, now time.Time) ([]Listed, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := unix32(now)
	t.tally.update(at)
	list, total := []Listed{}, 0
	if q.After.Feed == "" {
		list, total = t.listEntries(&q, at)
	}
	more := q.After != Place{} && total > len(list) // the feeds come after the entries
	if !more && (q.Cause == Feed || q.Cause == NoCause && q.Within.IsValid()) {
		if wanted := q.filter(); wanted.kinds[Block] && (q.Origin == "" || q.Origin == t.origins.self().name) {
			list, total = t.decider.listFeeds(&q, wanted.within, list, total, at)
		}
	}
	return list, total
}

// listEntries lists the entries that are not from feeds.
func (t *Table) listEntries(q *Query, at uint32) ([]Listed, int) {
	after := q.After
	for {
		found := newest{records: &t.records, limit: q.Limit, after: after}
		t.each(q, at, func(i uint32, _ *node) { found.add(i) })
		numbers := found.sort()
		list := make([]Listed, 0, len(numbers))
		for _, i := range numbers {
			o := t.decider.decide(t.records.at(i).key(), at)
			if effective := t.decider.inEffect(i, &o, at); effective || q.All {
				list = append(list, Listed{t.records.entry(i), effective, o.rule})
			} else {
				found.total-- // it has ended since the last Expire
			}
		}
		if len(list) > 0 || found.total == 0 {
			return list, found.total
		}
		after = t.records.place(numbers[len(numbers)-1]) // all of these have ended, but others may not have
	}
}

// listFeeds adds prefixes of feeds to a list, up to the limit.
func (d *decider) listFeeds(q *Query, within *pkey, list []Listed, total int, at uint32) ([]Listed, int) {
	own, part := d.records.origins.self().name, q.After != Place{}
	for _, f := range d.feeds {
		if f.Name < q.After.Feed {
			continue
		}
		add := func(k pkey) bool {
			o := d.decide(k, at)
			effective := o.drop && o.feed == f
			if !effective && !q.All {
				return true
			}
			if total++; q.Limit == 0 || len(list) < q.Limit {
				list = append(list, Listed{f.entry(own, k), effective, o.rule})
				return true
			}
			return !part // the total is already known to be larger than the list
		}
		first := 0
		if f.Name == q.After.Feed {
			first = f.List.behind(keyOf(q.After.Prefix))
		}
		if !f.List.eachTouching(within, first, add) {
			break
		}
	}
	return list, total
}

// filter has the conditions of a Query that a node alone can fulfil.
type filter struct {
	kinds  [Disallow + 1]bool
	causes [Manual + 1]bool
	within *pkey
	since  uint32
}

func (q *Query) filter() (f filter) {
	for c := range f.causes {
		f.causes[c] = q.Cause == NoCause || q.Cause == Cause(c)
	}
	for _, k := range q.Kinds {
		if k != 0 && k <= Disallow { // 0 is an unused node
			f.kinds[k] = true
		}
	}
	if len(q.Kinds) == 0 {
		f.kinds[Block] = true
	}
	if q.Within.IsValid() {
		k := keyOf(q.Within)
		f.within = &k
	}
	f.since = floor32(q.Since)
	return f
}

func (f *filter) has(n *node) bool {
	return f.kinds[n.kind] && f.causes[n.cause] && n.since >= f.since && (f.within == nil || f.touches(n))
}

func (f *filter) touches(n *node) bool { return f.within.covers(n.key()) || n.key().covers(*f.within) }

// Allowed reports whether a person has allowed exactly p, and the allow has neither ended nor been taken back. A manual block
// may override the allow. Then List does not return it.
func (t *Table) Allowed(p netip.Prefix, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := t.records.head(keyOf(p)); i != 0; i = t.records.at(i).next {
		if n := t.records.at(i); n.kind == Allow && !n.ended(unix32(now)) && !t.allows.takenBack(n) && !t.origins.hides(n) {
			return true
		}
	}
	return false
}

// Inside returns the standing blocks strictly inside p, the newest first, and their number. It returns at most limit blocks; 0
// is no limit. About and Decide return what covers p.
func (t *Table) Inside(p netip.Prefix, limit int, now time.Time) ([]Entry, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := unix32(now)
	t.tally.update(at)
	found := newest{records: &t.records, limit: limit}
	t.records.inside(keyOf(p), func(o pkey) bool {
		for i := t.records.head(o); i != 0; i = t.records.at(i).next {
			if n := t.records.at(i); n.kind == Block && n.counted && !n.ended(at) {
				found.add(i)
			}
		}
		return true
	})
	var list []Entry
	for _, i := range found.sort() {
		list = append(list, t.records.entry(i))
	}
	for _, f := range t.decider.feeds {
		f.List.eachInside(keyOf(p), func(o pkey) bool {
			if o != keyOf(p) && !f.ended(at) {
				if found.total++; limit == 0 || len(list) < limit {
					list = append(list, f.entry(t.origins.self().name, o))
				}
			}
			return true
		})
	}
	return list, found.total
}

// newest collects the nodes with the latest stamps. It never has many more than twice the limit.
type newest struct {
	records *records
	limit   int   // 0: no limit
	after   Place // only nodes after this place
	list    []stamped
	floor   Stamp // there are enough nodes with later stamps
	total   int
}

// stamped is a node with its stamp, so that most comparisons need not look at the node.
type stamped struct {
	stamp Stamp
	i     uint32
}

func (c *newest) add(i uint32) {
	n := c.records.at(i)
	if a := &c.after; a.Stamp != 0 && (n.stamp > a.Stamp || n.stamp == a.Stamp && comparePlaces(c.records.place(i), *a) <= 0) {
		return
	}
	c.total++
	if n.stamp < c.floor {
		return
	}
	if c.list = append(c.list, stamped{n.stamp, i}); c.limit > 0 && len(c.list) >= 2*c.limit+64 {
		c.cut()
	}
}

// compare puts the newest first.
func (c *newest) compare(a, b stamped) int {
	if a.stamp != b.stamp {
		return cmp.Compare(b.stamp, a.stamp)
	}
	return comparePlaces(c.records.place(a.i), c.records.place(b.i))
}

// cut removes the nodes beyond the limit. It is called often if the oldest nodes come first, so it does not sort: it moves the last node
// that stays to its place, and the newer ones before it (Hoare's quickselect).
func (c *newest) cut() {
	part, last := c.list, c.limit-1
	for len(part) > 1 {
		pivot, i, j := part[len(part)/2], 0, len(part)-1
		for i <= j {
			for c.compare(part[i], pivot) < 0 {
				i++
			}
			for c.compare(part[j], pivot) > 0 {
				j--
			}
			if i <= j {
				part[i], part[j] = part[j], part[i]
				i, j = i+1, j-1
			}
		}
		switch {
		case last <= j:
			part = part[:j+1]
		case last >= i:
			part, last = part[i:], last-i
		default:
			part = nil
		}
	}
	c.list = c.list[:c.limit]
	c.floor = c.list[c.limit-1].stamp
}

// sort returns the nodes, the newest first, and not more than the limit.
func (c *newest) sort() []uint32 {
	slices.SortFunc(c.list, c.compare)
	if c.limit > 0 && len(c.list) > c.limit {
		c.list = c.list[:c.limit]
	}
	numbers := make([]uint32, len(c.list))
	for n, s := range c.list {
		numbers[n] = s.i
	}
	return numbers
}
