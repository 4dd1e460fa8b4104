package score

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// When a source counts as a crowd: many people log in from it, or many senders reach many recipients in several hours.
const (
	crowdUsers      = 5
	crowdSenders    = 12 // domains
	crowdRecipients = 12
	crowdHours      = 3
	crowdLost       = 200  // recipients refused since the last message reached somebody ...
	crowdSilence    = 3600 // ... and seconds: mail of others would have come in between

	crowdSpan = 64 // hours
	crowdSets = 512
	crowdWays = 4 // places in a set
)

// A crowd is what shows that many people stand behind one source, such as a NAT, a load balancer or a forwarder. It remembers the present
// span of 64 hours and the one before. It has 80 bytes.
type crowd struct {
	key   key
	span  uint32 // the number of the present span since 1970
	flags uint16 // flagStored
	size  uint16 // see measure
	lost  uint16 // recipients refused since the last message reached somebody
	mail  uint32 // when that was; these two are not stored
	seen  [crowdParts][2]sketch.Hashes64
}

// What is counted of a crowd.
const (
	crowdUser      = iota // who logged in
	crowdSender           // domains whose mail was accepted
	crowdRecipient        // who got it
	crowdHour             // hours in which it came
	crowdParts
)

// crowds is a cache of sets with four places. The largest crowds stay, so that sources which only pass by do not push them out.
type crowds struct {
	keys    keys
	sets    [][crowdWays]crowd // nil until there is one
	changed changedSet
	gone    []key // stored ones that lost their place
}

func (t *crowds) init() {
	if t.sets == nil {
		t.sets, t.changed = make([][crowdWays]crowd, crowdSets), newChangedSet(crowdSets*crowdWays)
	}
}

// count is how many of a part there are at least, in both spans.
func (c *crowd) count(part int) int { return (c.seen[part][0] | c.seen[part][1]).Len() }

// measure brings size up to date. It says in percent how near the source comes to being a crowd. So an office keeps its place beside
// thousands of mail servers with one sender domain each.
func (c *crowd) measure() {
	mail := min(100*c.count(crowdSender)/crowdSenders, 100*c.count(crowdRecipient)/crowdRecipients, 100*c.count(crowdHour)/crowdHours)
	c.size = uint16(max(100*c.count(crowdUser)/crowdUsers, mail))
}

// sizeIn is the size in a span: an old crowd has none.
func (c *crowd) sizeIn(span uint32) uint16 {
	if c.span+1 < span {
		return 0
	}
	return c.size
}

// logsIn says whether many different people log in from the source.
func (c *crowd) logsIn() bool { return c.count(crowdUser) >= crowdUsers }

// sendsMail says whether the source brings mail of many to many, again and again.
func (c *crowd) sendsMail() bool {
	return c.count(crowdSender) >= crowdSenders && c.count(crowdRecipient) >= crowdRecipients && c.count(crowdHour) >= crowdHours
}

// guesses says whether a source that has brought mail of many only guesses recipients now: then it was one sender with many names.
func (c *crowd) guesses(at uint32) bool { return c.lost >= crowdLost && at >= c.mail+crowdSilence }

// roll begins a new span if it is time for one. It returns which of the two spans an event belongs to, and false if it is older than
// both.
func (c *crowd) roll(span uint32) (which int, ok bool) {
	switch {
	case span == c.span:
	case span == c.span+1:
		for i := range c.seen {
			c.seen[i][1], c.seen[i][0] = c.seen[i][0], 0
		}
		c.span = span
	case span > c.span:
		c.seen = [crowdParts][2]sketch.Hashes64{}
		c.span = span
	default:
		return 1, span+1 == c.span
	}
	return 0, true
}

// of returns what is known of a source, nil if nothing is.
func (t *crowds) of(k key) *crowd {
	c, _ := t.find(k, t.keys.hash(k))
	return c
}

// find is of for callers who know the hash. It returns the place too.
func (t *crowds) find(k key, h uint64) (c *crowd, place int) {
	if t.sets == nil {
		return nil, 0
	}
	n := bucket(h, crowdSets)
	for i := range t.sets[n] {
		if c := &t.sets[n][i]; c.key == k {
			return c, n*crowdWays + i
		}
	}
	return nil, 0
}

// add makes a place for a source, in that of the smallest crowd of its set.
func (t *crowds) add(k key, h uint64, at, now uint32) (c *crowd, place int) {
	t.init()
	n, span := bucket(h, crowdSets), now/3600/crowdSpan
	set := &t.sets[n]
	least := 0
	for i := range set {
		if x, y := set[i].sizeIn(span), set[least].sizeIn(span); x < y || x == y && set[i].span < set[least].span {
			least = i
		}
	}
	if set[least].flags&flagStored != 0 {
		t.gone = append(t.gone, set[least].key)
	}
	set[least] = crowd{key: k, span: at / 3600 / crowdSpan}
	return &set[least], n*crowdWays + least
}

// note notes who logged in, whose mail was accepted, or who got it.
func (t *crowds) note(k key, h uint64, e *maillog.Event, at, now uint32) {
	c, place := t.find(k, h)
	if c == nil {
		if e.Kind == maillog.Recipient {
			return
		}
		c, place = t.add(k, h, at, now)
	}
	if now := (now + clockSlack) / 3600 / crowdSpan; c.span > now { // the wall clock was wrong
		c.span = now
	}
	which, ok := c.roll(at / 3600 / crowdSpan)
	if !ok {
		return
	}
	before := c.seen
	note := func(part int, who uint64) {
		if who != 0 {
			c.seen[part][which].Add(who)
		}
	}
	switch e.Kind {
	case maillog.AuthSuccess:
		note(crowdUser, e.User)
	case maillog.Delivered:
		note(crowdSender, e.User)
		c.seen[crowdHour][which] |= 1 << (at / 3600 % crowdSpan) // exact: each hour of the span has its bit
	case maillog.Recipient:
		c.lost, c.mail = 0, max(c.mail, at)
		// All recipients behind a list are one, and so are all addresses of a mailbox.
		if got := c.seen[crowdRecipient][which]; !got.Has(e.User) && !got.Has(e.Asked) {
			note(crowdRecipient, e.Asked)
			note(crowdRecipient, e.User)
		}
	}
	if c.seen != before {
		c.measure()
		t.changed.add(place)
	}
}

// refused notes that recipients were refused to a source.
func (t *crowds) refused(k key, h uint64, n int, at uint32) {
	if c, _ := t.find(k, h); c != nil {
		if c.mail == 0 { // the agent has started since
			c.mail = at
		}
		c.lost = uint16(min(math.MaxUint16, int(c.lost)+n))
	}
}

// all returns all that there are.
func (t *crowds) all() iter.Seq[*crowd] {
	return func(yield func(*crowd) bool) {
		for i := range t.sets {
			for j := range t.sets[i] {
				if c := &t.sets[i][j]; c.key != (key{}) && !yield(c) {
					return
				}
			}
		}
	}
}

// whyHurts says why a block of a source would shut out a crowd, and is empty if it would not. People who only log in are not shut out by a
// block of the MX port. forges: its sender domains say nothing.
func (t *crowds) whyHurts(k key, scope block.Scope, at uint32, forges bool) string {
	switch c := t.of(k); {
	case c == nil:
	case c.sendsMail() && !forges && !c.guesses(at):
		return fmt.Sprintf("mail of %d or more sender domains came from it to %d or more recipients, in %d different hours of the last days (a load balancer, NAT, forwarder or filtering service?); if the logged address is not the client's, no block can work: turn on the PROXY protocol or shield the host in front",
			crowdSenders, crowdRecipients, c.count(crowdHour))
	case scope == block.ScopeAll && c.logsIn():
		return fmt.Sprintf("%d or more people logged in from it in the last days (a NAT, webmail or load balancer?): the submission ports stay open to it", crowdUsers)
	}
	return ""
}

// A stored crowd: version (1), span (4), and per part the sets of this span and of the last one (8 each), little endian. Its key is 0xff,
// 'c', the configured IPv6 prefix length (1) and the key of the source (16, big endian).
const (
	crowdName    = 'c'
	crowdVersion = 1
)

func (t *crowds) storeKey(k key) []byte {
	b := []byte{special, crowdName, byte(t.keys.bits6)}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, k.hi), k.lo)
}

func (t *crowds) save(fn func(key, val []byte)) {
	for _, k := range t.gone {
		if t.of(k) == nil {
			fn(t.storeKey(k), nil)
		}
	}
	t.gone = t.gone[:0]
	le := binary.LittleEndian
	t.changed.take(func(place int) {
		c := &t.sets[place/crowdWays][place%crowdWays]
		c.flags |= flagStored
		b := le.AppendUint32([]byte{crowdVersion}, c.span)
		for _, p := range c.seen {
			b = le.AppendUint64(le.AppendUint64(b, uint64(p[0])), uint64(p[1]))
		}
		fn(t.storeKey(c.key), b)
	})
}

func (t *crowds) load(kb, b []byte) error {
	if len(kb) != 17 || len(b) != 5+16*crowdParts || b[0] != crowdVersion {
		return fmt.Errorf("%w: a crowd", errRecord)
	}
	if int(kb[0]) != t.keys.bits6 {
		return fmt.Errorf("%w: a crowd by IPv6 prefixes of %d bits, configured are %d", errRecord, kb[0], t.keys.bits6)
	}
	k := key{binary.BigEndian.Uint64(kb[1:]), binary.BigEndian.Uint64(kb[9:])}
	if k == (key{}) || !t.keys.has(k) {
		return fmt.Errorf("%w: a crowd of no source", errRecord)
	}
	le := binary.LittleEndian
	c := crowd{key: k, span: le.Uint32(b[1:]), flags: flagStored}
	for i, v := 0, b[5:]; i < crowdParts; i++ {
		c.seen[i] = [2]sketch.Hashes64{sketch.Hashes64(le.Uint64(v[16*i:])), sketch.Hashes64(le.Uint64(v[16*i+8:]))}
	}
	c.measure()
	t.init()
	set := &t.sets[bucket(t.keys.hash(k), crowdSets)]
	least := 0
	for i := range set {
		if set[i].key == k {
			least = i
			break
		}
		if set[i].size < set[least].size {
			least = i
		}
	}
	set[least] = c
	return nil
}
