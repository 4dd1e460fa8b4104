package block

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// A Change says how things stand with one prefix from now on. Whoever keeps the last Change of each prefix, and begins anew at each
// WatchAll, knows all blocks in force and all prefixes inside them that pass. An allow opens what the blocks around it close.
type Change struct {
	What  What
	Place string // pass it to Watch to go on behind this Change
	// Entry has the prefix. Of a block or an allow it is the entry that makes it, and of a clear the unblock, if there was one.
	Entry Entry
	Rule  Rule      // by which the prefix is decided now
	At    time.Time // when it changed, or for what was in force already, when it was told
	Feed  *FeedInfo // with WatchFeed
}

// What is the kind of a Change.
type What string

// The kinds of a Change.
const (
	WatchAll   What = "all"   // forget everything: all blocks in force follow
	WatchNow   What = "now"   // nothing else is known now: a good moment to carry out what came before, at once
	WatchBlock What = "block" // the prefix is blocked, or its block has another end
	WatchAllow What = "allow" // a person allowed the prefix, or it passes although it lies in a wider block
	WatchClear What = "clear" // neither holds any more, or a person unblocked the prefix
	WatchFeed  What = "feed"  // a feed was loaded or replaced, or is empty because it has ended. Its prefixes are not told
)

const (
	watchKeep = 1 << 15 // how many changes are kept for those who watch
	watchRest = 1 << 12 // how many prefixes Watch looks at while the table is locked, which takes a millisecond or two
	watchIdle = 60 * 60 // seconds without a call of Watch after which nothing is kept any more
)

// Watch returns what has changed behind a place, in the order in which it happened, and the place behind that. It returns about most
// changes. If there are none and more is not nil, more is closed when one comes. If after is not a place of this table, or the changes
// behind it are forgotten, Watch begins with WatchAll.
func (t *Table) Watch(after string, most int, now time.Time) (list []Change, place string, more <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trust.boot(now)
	at := unix32(now)
	t.tally.update(at)
	if t.watchPaused != nil {
		if after != pausedPlace {
			list = []Change{{What: WatchAll, At: now, Place: pausedPlace}, {What: WatchNow, At: now, Place: pausedPlace}}
		}
		return list, pausedPlace, t.watchPaused
	}
	w := &t.watched
	w.begin(now)
	w.tell(nil, at)
	p, ok := parseWatchPlace(after)
	if !ok || p.run != w.run || p.number > w.last || w.last-p.number > uint64(len(w.recent)) {
		p = watchPlace{w.run, w.last, 1}
		list = append(list, Change{What: WatchAll, At: now, Place: p.String()})
		for _, f := range t.decider.feeds {
			info := f.Info()
			list = append(list, Change{What: WatchFeed, Feed: &info, At: now, Place: p.String()})
		}
	}
	if p.node != 0 {
		list, p = w.rest(list, p, most, now)
		return list, p.String(), nil
	}
	behind := w.recent[len(w.recent)-int(w.last-p.number):]
	list = slices.Clone(behind[:min(len(behind), most)])
	if p.number += uint64(len(list)); len(list) > 0 && p.number == w.last {
		list = append(list, Change{What: WatchNow, At: now, Place: p.String()})
	}
	return list, p.String(), w.bell
}

// pausedPlace is the place after the empty set that Watch reports while it is paused.
const pausedPlace = "paused"

// PauseWatch makes Watch report an empty set, as it must while no packets are to be dropped. After PauseWatch(false), Watch reports the
// full set again.
func (t *Table) PauseWatch(pause bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case pause == (t.watchPaused != nil):
	case pause:
		t.watchPaused = make(chan struct{})
		if t.watched.asked != 0 {
			t.watched.end()
		}
	default:
		close(t.watchPaused)
		t.watchPaused = nil
	}
}

// watched notes changes of what is in force while somebody watches.
type watched struct {
	decider *decider
	asked   uint32 // when somebody last asked; 0: nobody watches
	run     uint64 // part of each place, because numbers begin anew when somebody begins to watch
	last    uint64 // the number of the newest change
	recent  []Change
	touched []touch
	open    map[pkey]bool // prefixes that pass although they lie in a wider block
	bell    chan struct{}
}

// touch says that something about a prefix may have changed.
type touch struct {
	key   pkey
	held  bool // a block, an allow or a hole was in force there
	freed bool // a person unblocked it
}

// begin is called by those who watch.
func (w *watched) begin(now time.Time) {
	if w.asked == 0 {
		*w = watched{decider: w.decider, run: uint64(now.UnixNano()), open: map[pkey]bool{}, bell: make(chan struct{})}
	}
	w.asked = unix32(now)
}

// end discards the recorded changes, which invalidates all places, and wakes the watchers.
func (w *watched) end() {
	close(w.bell)
	*w = watched{decider: w.decider}
}

// note must be called when node n comes into effect, or is about to leave it.
func (w *watched) note(n *node, inEffect bool) {
	if w.asked == 0 || n.kind == Clear && !inEffect || n.kind == Disallow {
		return
	}
	w.touched = append(w.touched, touch{key: n.key(), held: !inEffect, freed: n.kind == Clear})
}

// tell makes a Change for each prefix that was touched. keys are other prefixes about which was decided again: they may lie in a
// wider block that has come or gone.
func (w *watched) tell(keys []pkey, at uint32) {
	if w.asked == 0 {
		return
	}
	if at > w.asked+watchIdle {
		w.end()
		return
	}
	for _, k := range keys {
		if was, is := w.open[k], w.passes(k, at); is && !was {
			w.open[k] = true
			w.touched = append(w.touched, touch{key: k})
		} else if was && !is {
			delete(w.open, k)
			w.touched = append(w.touched, touch{key: k, held: true})
		}
	}
	if len(w.touched) == 0 {
		return
	}
	slices.SortStableFunc(w.touched, func(a, b touch) int { return comparePkey(a.key, b.key) })
	before := w.last
	for i, t := range w.touched {
		if i+1 < len(w.touched) && w.touched[i+1].key == t.key {
			next := &w.touched[i+1]
			next.held, next.freed = next.held || t.held, next.freed || t.freed
			continue
		}
		if c := w.state(t.key, at); c.What != WatchClear || t.held || t.freed {
			w.add(c, at)
		}
	}
	if w.touched = w.touched[:0]; w.last != before {
		w.ring()
	}
}

// ring wakes those who wait for a change.
func (w *watched) ring() {
	close(w.bell)
	w.bell = make(chan struct{})
}

// add numbers a Change and keeps it.
func (w *watched) add(c Change, at uint32) {
	if w.last++; len(w.recent) == 2*watchKeep {
		w.recent = append(w.recent[:0], w.recent[watchKeep:]...)
	}
	c.At, c.Place = time32(at), watchPlace{w.run, w.last, 0}.String()
	w.recent = append(w.recent, c)
}

// tellFeed notes that a feed has changed.
func (w *watched) tellFeed(info FeedInfo, at uint32) {
	if w.asked != 0 {
		w.add(Change{What: WatchFeed, Feed: &info}, at)
		w.ring()
	}
}

// state returns how things stand with k.
func (w *watched) state(k pkey, at uint32) Change {
	d := w.decider
	o := d.decide(k, at)
	block, allow, clear := uint32(0), uint32(0), uint32(0)
	for i := d.records.head(k); i != 0; i = d.records.at(i).next {
		switch n := d.records.at(i); {
		case n.kind == Allow && n.counted:
			allow = i
		case n.kind == Clear && n.counted && (clear == 0 || n.stamp > d.records.at(clear).stamp):
			clear = i
		case n.kind == Block && n.counted && (block == 0 || o.by == i || o.by != block && n.closesMore(d.records.at(block))):
			block = i
		}
	}
	switch c := (Change{Rule: o.rule}); {
	case block != 0:
		c.What, c.Entry = WatchBlock, d.records.entry(block)
		if o.by == block {
			c.Entry.Scope = o.scope // an allow by name may keep some ports open
		}
		return c
	case allow != 0:
		c.What, c.Entry = WatchAllow, d.records.entry(allow)
		return c
	case w.passes(k, at):
		c.What, c.Entry = WatchAllow, Entry{Origin: d.records.origins.self().name, Prefix: k.prefix(), Kind: Allow, Since: time32(at)}
		return c
	case clear != 0:
		c.What, c.Entry = WatchClear, d.records.entry(clear)
		return c
	default:
		c.What, c.Entry = WatchClear, Entry{Origin: d.records.origins.self().name, Prefix: k.prefix(), Kind: Clear, Since: time32(at)}
		return c
	}
}

// passes reports whether k passes, at some ports at least, only because of a hole in a block around it.
func (w *watched) passes(k pkey, at uint32) bool {
	d, closed := w.decider, ScopeNone
	if !d.mentions(k) {
		return false
	}
	own := false
	d.records.eachAround(k, func(o pkey) { // the last one is k
		for i := d.records.head(o); i != 0; i = d.records.at(i).next {
			switch n := d.records.at(i); {
			case !n.counted || n.kind != Block && n.kind != Allow:
			case o == k:
				own = true
			case n.kind == Allow:
				closed = ScopeNone
			default:
				closed |= n.scope
			}
		}
	})
	return !own && closed != ScopeNone && closed&^d.decide(k, at).scope != 0
}

// rest returns the next part of everything that is in force, from place on.
func (w *watched) rest(list []Change, p watchPlace, most int, now time.Time) ([]Change, watchPlace) {
	r, at := w.decider.records, unix32(now)
	add := func(k pkey) {
		c := w.state(k, at)
		if c.What == WatchClear {
			return
		}
		if c.What == WatchAllow && w.passes(k, at) {
			w.open[k] = true
		}
		c.At, c.Place = now, p.String()
		list = append(list, c)
	}
	for end := p.node + watchRest; p.node < end && p.node <= r.used && len(list) < most; {
		i := p.node
		p.node++
		if n := r.at(i); n.kind != 0 && r.head(n.key()) == i {
			add(n.key())
		}
	}
	if p.node <= r.used {
		return list, p
	}
	for k := range w.decider.never.rules {
		if r.head(k) == 0 {
			add(k)
		}
	}
	p.node = 0
	return append(list, Change{What: WatchNow, At: now, Place: p.String()}), p
}

// watchPlace is a place behind a change.
type watchPlace struct {
	run    uint64
	number uint64 // of the change
	node   uint32 // not 0: everything in force from this node on comes first
}

func (p watchPlace) String() string {
	s := strconv.FormatUint(p.run, 36) + "." + strconv.FormatUint(p.number, 36)
	if p.node != 0 {
		s += "." + strconv.FormatUint(uint64(p.node), 36)
	}
	return s
}

func parseWatchPlace(s string) (p watchPlace, ok bool) {
	parts := strings.Split(s, ".")
	var numbers [3]uint64
	for i, part := range parts {
		n, err := strconv.ParseUint(part, 36, 64)
		if err != nil || i == len(numbers) {
			return p, false
		}
		numbers[i] = n
	}
	return watchPlace{numbers[0], numbers[1], uint32(numbers[2])}, len(parts) > 1 && numbers[2] <= 1<<32-1
}
