package block

import (
	"cmp"
	"slices"
	"time"
)

// Counts is how many entries the table has.
type Counts struct {
	Entries    int `json:"entries"`
	Blocks     int `json:"blocks"`     // standing blocks, whatever made them
	Manual     int `json:"manual"`     // of these, made by a person
	Allows     int `json:"allows"`     // standing allows that are not in the config file
	Clears     int `json:"clears"`     // clears whose hold is not over
	Unenforced int `json:"unenforced"` // prefixes that the kernel did not take
	// WhyUnenforced is the reason of one of them.
	WhyUnenforced string `json:"why_unenforced,omitempty"`

	Causes  map[Cause]Families `json:"causes"`  // Blocks by cause, without causes that have none
	Origins []OriginCount      `json:"origins"` // Entries by who made them
}

// Count returns the counts. It is cheap, because the table updates them with every change. What has ended since the last Expire
// may still be counted for some seconds.
func (t *Table) Count(now time.Time) Counts {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.tally.update(unix32(now))
	c := t.tally.counts
	c.Causes, c.Origins = t.tally.byCause(), t.origins.byOrigin()
	if fed := t.decider.feeds.count(); fed.Sum() > 0 {
		c.Blocks += fed.Sum()
		c.Causes[Feed] = Families{c.Causes[Feed].IPv4 + fed.IPv4, c.Causes[Feed].IPv6 + fed.IPv6}
	}
	c.Entries, c.Unenforced = t.records.live, len(t.enforcer.out.refused)
	for _, err := range t.enforcer.out.refused {
		c.WhyUnenforced = err.Error()
		break
	}
	return c
}

// tally counts the entries that are in effect. Each part that changes a prefix calls it.
type tally struct {
	decider *decider
	wake    *alarm
	watched *watched
	counts  Counts
	causes  [len(causeNames)]Families
	stale   bool    // Load does not update the counts
	at      uint32  // when everything was counted last
	recent  *newest // the newest blocks; nil: nobody has asked for them
}

// update counts everything again if the counts may be wrong. That is so after Load, and if an entry should have ended seconds
// ago but Expire was not called or doubts the clock.
func (c *tally) update(at uint32) {
	late := *c.wake != 0 && at >= uint32(*c.wake)+2 && (at >= c.at+10 || at < c.at)
	if c.stale || late {
		c.recount(at)
	}
}

// recount counts the whole table.
func (c *tally) recount(at uint32) {
	c.decider.records.eachPrefix(func(k pkey) bool {
		o := c.decider.decide(k, at)
		c.settle(k, &o, at)
		return true
	})
	c.stale, c.at = false, at
}

// settle counts the entries of exactly k. o is the decision about k.
func (c *tally) settle(k pkey, o *outcome, at uint32) {
	for i := c.decider.records.head(k); i != 0; {
		n := c.decider.records.at(i)
		if before := n.counted; c.decider.inEffect(i, o, at) != before {
			c.count(n, !before)
			c.noteRecent(i, n)
		}
		i = n.next
	}
}

// count adds n to the counts, or takes it out of them.
func (c *tally) count(n *node, inEffect bool) {
	if n.counted == inEffect {
		return
	}
	n.counted = inEffect
	c.watched.note(n, inEffect)
	d := -1
	if inEffect {
		d = 1
	}
	switch n.kind {
	case Block:
		c.counts.Blocks += d
		c.causes[n.cause].add(n.key(), d)
		if n.cause == Manual {
			c.counts.Manual += d
		}
	case Allow:
		c.counts.Allows += d
	case Clear:
		c.counts.Clears += d
	}
}

// byCause returns the number of standing blocks by cause.
func (c *tally) byCause() map[Cause]Families {
	m := map[Cause]Families{}
	for cause, n := range c.causes {
		if n != (Families{}) {
			m[Cause(cause)] = n
		}
	}
	return m
}

// Families are counts by address family.
type Families struct {
	IPv4 int `json:"ipv4"`
	IPv6 int `json:"ipv6"`
}

func (f *Families) add(k pkey, d int) {
	if k.is4() {
		f.IPv4 += d
	} else {
		f.IPv6 += d
	}
}

// Sum returns the total.
func (f Families) Sum() int { return f.IPv4 + f.IPv6 }

// OriginCount says how many entries of a node the table has, in force or not.
type OriginCount struct {
	Origin string `json:"origin"` // empty: all nodes that are not listed
	Families
}

// maxOriginCounts is how many origins are listed, because a node of the cluster could invent any number of them.
const maxOriginCounts = 64

// byOrigin counts all entries. This node comes first, then the nodes with the most entries.
func (o *origins) byOrigin() []OriginCount {
	list := []OriginCount{{o.self().name, o.self().entries}}
	for _, other := range o.list[1:] {
		if other.entries != (Families{}) {
			list = append(list, OriginCount{other.name, other.entries})
		}
	}
	slices.SortFunc(list[1:], func(a, b OriginCount) int {
		return cmp.Or(cmp.Compare(b.Sum(), a.Sum()), cmp.Compare(a.Origin, b.Origin))
	})
	if len(list) <= maxOriginCounts {
		return list
	}
	var rest OriginCount
	for _, c := range list[maxOriginCounts:] {
		rest.IPv4 += c.IPv4
		rest.IPv6 += c.IPv6
	}
	return append(list[:maxOriginCounts], rest)
}
