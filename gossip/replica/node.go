// Package replica keeps the block tables of a cluster equal. It gets the network, the clock and the list of members from its
// caller, so that tests can simulate a bad network.
//
// Each node numbers its entries: an entry is identified by its origin (the node that made it), an epoch (one run of that
// node) and a sequence number. A node sends new entries to every member at once (Flush). Messages may be lost, late, doubled or
// out of order.
//
// To find lost entries, a node remembers for each origin and epoch the set of numbers that it knows. Once a second it compares
// its sets with those of one random member, and asks for what is missing, oldest first (pull). This is scuttlebutt
// reconciliation (van Renesse et al. 2008).
//
// A known number need not have an entry any more: the entry may have ended, or a newer one may have replaced it. If a reply has no
// entry for such a number, the receiver counts the number as known only after it has everything else that the sender knew of
// that origin. Otherwise it might miss the replacement and never ask for it. If a node dies before anybody heard of an entry, the
// entry's number stays a gap in all sets, which costs nothing.
//
// Blocks that stand on one DNS list alone have epochs of their own (block.ListEpoch). Nodes before version 3 never hear of these.
//
// Package block decides which entries count.
package replica

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Net carries messages to other nodes. *gossip.Cluster implements it. Its methods must not call the Node. They may keep a message
// but not change it, since the same message goes to several peers.
type Net interface {
	// Peers lists the names of the other live nodes.
	Peers() []string
	// Send sends a message of at most Options.Datagram bytes, which may get lost. It returns false if it did not send it.
	Send(peer string, msg []byte) bool
	// Stream sends a message of at most MaxMessage bytes, which arrives unless the peer dies. It returns false if it refuses.
	Stream(peer string, msg []byte) bool
	// WireVersion is the highest protocol version that both this node and the peer understand, or 0 if it is not known.
	WireVersion(peer string) uint32
	// Behind is the age of the oldest message that was received and is not handled yet, the one in Receive included. It is 0
	// if there is none.
	Behind() time.Duration
}

// Options configure a Node.
type Options struct {
	Node  string // the name of this node, which is also the origin of the table
	Clock func() time.Time
	Rand  *rand.Rand
	Net   Net
	Table *block.Table
	// State is what the method State returned before. It must come from the same state file as the entries of the table.
	State []byte
	// Datagram is the size in bytes up to which messages are sent as datagrams. Default and maximum: MaxDatagram.
	Datagram int
	// Wire is the highest protocol version that this node speaks. Default: WireVersion.
	Wire uint32
	// Accepted says how much mail was accepted from a source lately. Senders counts the sources whose mail was accepted. The
	// breaker needs both: it suspends a node that blocks BreakerHosts such sources within BreakerTime, if much mail came from
	// them, or if they are a large part of what that node blocks or of all senders. Without Accepted there is no breaker.
	Accepted     func(netip.Prefix) Standing
	Senders      func() int
	BreakerHosts int           // default 10
	BreakerTime  time.Duration // default 10 min
	// News gets the entries of other nodes that changed the table. It is called without locks. It must not keep the list, whose
	// memory is used again.
	News func([]block.Entry)
	// Learned is News with a list that it may keep.
	//
	// Deprecated: use News, which is faster in a burst.
	Learned func([]block.Entry)
	// Heard gets the sources about which other nodes sent new evidence. It is called without locks and may keep the list.
	Heard func([]HeardEvidence)
	// Known returns part n of the senders that are known to this host, and the number of the next part, or 0 after the last one. The
	// parts begin with 0. The node holds its lock meanwhile. HeardKnown gets who is known to other nodes. It is called without locks
	// and may keep the list. Addresses of IPv6 stand for their /64.
	Known      func(n int) (list []netip.Addr, next int)
	HeardKnown func([]netip.Addr)
	// Guessed returns the accounts that are guessed here, those first that are tried most. It is called with the lock held, and HeardGuessed
	// without locks.
	Guessed      func() []Guessed
	HeardGuessed func(member string, list []Guessed)
	// Evidence configures how much the evidence of other nodes counts.
	Evidence EvidenceOptions
}

// The pace and the limits of the protocol.
const (
	round       = time.Second            // between two comparisons with another node
	beat        = 250 * time.Millisecond // between two calls of Tick
	grace       = time.Second            // how long an announced entry may be on its way before it is pulled
	patience    = 5 * time.Second        // how long a peer may fail to send what it said it knows
	pullTimeout = 500 * time.Millisecond // of the first pull; doubled after each timeout, up to maxTimeout
	maxTimeout  = 8 * time.Second
	maxTrip     = 15 * time.Second    // the longest timeout for a peer that is always slow
	maxPulls    = 8                   // pulls at the same time, one for each origin and epoch
	maxAsked    = 32                  // spans in one pull
	servedBytes = 16 << 20            // bytes of replies in one second
	maxBacklog  = 8 << 20             // bytes that one Flush sends to everybody; the rest is pulled
	maxJump     = 1 << 22             // how far a new number may be ahead of the highest known one
	maxLanes    = 4096                // lanes, and names of nodes elsewhere
	laneLife    = 37 * 24 * time.Hour // how long an epoch without entries is remembered: the longest hold and the longest block
)

// lane is what this node knows of one origin and epoch.
type lane struct {
	origin string
	epoch  uint64
	know   spans                // numbers whose entries are in the table, or have ended or been replaced
	skip   spans                // numbers of entries that this node cannot use: it neither asks for them nor claims to know them
	latest uint64               // the highest number that anybody mentioned
	ripe   [grace / beat]uint64 // latest, as it was at the last beats

	offer struct { // a peer that has what is missing here
		peer string
		have spans
		at   time.Time
	}
	lag struct { // see trackLag
		since time.Time
		top   uint64
	}
	pull     pull          // the present one
	late     pull          // an earlier one that timed out; the reply may still come
	patience time.Duration // the least timeout of the next pull, after some timeouts
	series   struct {      // replies of one peer; got becomes known when everything in need is here
		peer string
		got  spans
		need map[uint64]spans // what the peer knew, by epoch: an entry may replace one of another epoch
		last time.Time        // when the last reply came
	}
	quiet   time.Time // no pull before this time
	backoff time.Duration

	bare   spans     // blocks that came without their grounds, and maybe others between them; see askWhy
	asked  int       // how many members were asked for these grounds
	resume time.Time // not before this time again

	// If this node writes here:
	sent    uint64    // the highest number that was sent
	flushed time.Time // when that was
	tips    int       // see tip
}

// current returns the epoch in which a node numbers its other entries, while it numbers in l.epoch.
func (l *lane) current() uint64 { return l.epoch &^ block.ListEpoch(0) }

// listed reports whether l is for blocks that stand on one DNS list alone.
func (l *lane) listed() bool { return l.epoch != l.current() }

// pull is a request for missing entries.
type pull struct {
	id       uint64 // 0: none
	peer     string
	asked    spans
	sent     time.Time
	deadline time.Time
}

type lanes map[laneKey]*lane

type laneKey struct {
	origin string
	epoch  uint64
}

type outgoing struct {
	to     string
	msg    []byte
	stream bool
}

// Node replicates the table of one node. It is safe for concurrent use.
type Node struct {
	mu      sync.Mutex
	o       Options
	table   *block.Table
	lanes   lanes
	newest  map[string]uint64 // origin -> its newest epoch
	own     [2]*lane          // where this node writes now; the second is for blocks that stand on one DNS list alone
	members members
	later   members // those of them that understand version 3
	clock   clock
	trips   map[string]*trip // by peer

	receipts map[string]receipt // by peer

	came                           time.Time // when the message arrived that is handled now
	fromLater                      bool      // its sender understands version 3
	lastBeat, nextRound, nextSweep time.Time
	renumbered                     time.Time
	pullID                         uint64
	pulls                          int
	whyAsked                       time.Time // when askWhy last asked
	served                         int
	servedAt                       int64
	full                           time.Time

	breakers breakers
	evidence evidence
	known    acquaintances
	guesses  guesses
	alarms   alarms
	stats    Stats
	out      []outgoing
	news     []*run
	heard    []HeardEvidence
}

// New returns the node of a table, which must hold the entries of the state file already. It begins a new epoch.
func New(o Options) (*Node, error) {
	if o.Node == "" || len(o.Node) > maxName {
		return nil, fmt.Errorf("node name %.40q: 1 to %d bytes", o.Node, maxName)
	}
	if o.Datagram == 0 || o.Datagram > MaxDatagram {
		o.Datagram = MaxDatagram
	}
	if o.Wire == 0 {
		o.Wire = WireVersion
	}
	o.Datagram = max(o.Datagram, 512) // what comes before the first record must fit
	if o.News == nil && o.Learned != nil {
		o.News = func(list []block.Entry) { o.Learned(slices.Clone(list)) }
	}
	if o.BreakerHosts == 0 {
		o.BreakerHosts = 10
	}
	if o.BreakerTime == 0 {
		o.BreakerTime = 10 * time.Minute
	}
	n := &Node{
		o: o, table: o.Table, lanes: lanes{}, newest: map[string]uint64{}, trips: map[string]*trip{}, receipts: map[string]receipt{}, alarms: alarms{},
	}
	n.clock.own, n.clock.table, n.clock.alarms, n.clock.peers = o.Node, o.Table, n.alarms, map[string]*peerClock{}
	n.breakers = breakers{&n.o, n.alarms, &n.stats, map[string]*breaker{}, map[string]*opening{}, nil}
	n.evidence.init(o.Evidence)
	n.known.tours, n.known.credit = map[string]*tour{}, map[string]time.Time{}
	now := o.Clock()
	var ownEpochs []block.LogInfo
	for _, l := range o.Table.Logs() {
		if l.Origin == o.Node && l.Top > 0 {
			ownEpochs = append(ownEpochs, l)
		}
	}
	wrote, err := n.load(o.State, now)
	if err != nil {
		return nil, err
	}
	for _, l := range ownEpochs {
		// Of the last epoch in this state file, the node has all of its own entries, up to some number. Of its other epochs
		// it may have only what it learned from others, after an earlier state file was lost.
		if x := n.lane(l.Origin, l.Epoch); x.current() == wrote || len(o.State) == 0 {
			x.know = x.know.add(1, l.Top)
			x.latest = x.know.top()
		}
	}
	o.Table.Groundless(func(origin string, epoch, from, to uint64) {
		l := n.lane(origin, epoch)
		l.bare = l.bare.add(from, to)
	})
	// Entries of old epochs with few entries are moved to the new epoch. Otherwise each restart would add an epoch.
	slices.SortFunc(ownEpochs, func(a, b block.LogInfo) int { return b.Live - a.Live })
	keep := map[uint64]bool{}
	for i, l := range ownEpochs {
		keep[l.Epoch] = i < 8 && l.Live > 100
	}
	n.begin(now, func(l block.LogInfo) uint64 {
		if keep[l.Epoch] {
			return math.MaxUint64
		}
		return 0
	})
	return n, nil
}

// begin starts a new epoch of this node. Entries of an old epoch with numbers above move's result are renumbered into it.
func (n *Node) begin(now time.Time, move func(block.LogInfo) uint64) {
	last, _ := n.table.Number()
	epoch := block.NewEpoch(now, n.o.Rand.Uint64())
	if least := max(last, n.newest[n.o.Node]); epoch <= least {
		epoch = least + 1 // the clock was ahead once
	}
	n.table.Renumber(epoch, move)
	n.own = [2]*lane{n.lane(n.o.Node, epoch), n.lane(n.o.Node, block.ListEpoch(epoch))}
	n.renumbered = now
}

// writes reports whether this node writes in l now.
func (n *Node) writes(l *lane) bool { return l == n.own[0] || l == n.own[1] }

// given returns the last number that this node gave in l, where it writes.
func (n *Node) given(l *lane) (seq uint64) {
	if l.listed() {
		_, seq = n.table.ListNumber()
	} else {
		_, seq = n.table.Number()
	}
	return seq
}

func (n *Node) lane(origin string, epoch uint64) *lane {
	k := laneKey{origin, epoch}
	l := n.lanes[k]
	if l == nil {
		l = &lane{origin: origin, epoch: epoch}
		n.lanes[k] = l
		n.newest[origin] = max(n.newest[origin], l.current())
	}
	return l
}

// meet returns the lane that a message is about, and makes it if it is new. It returns nil if the epoch is refused.
func (n *Node) meet(origin string, epoch uint64, now time.Time) *lane {
	if l := n.lanes[laneKey{origin, epoch}]; l != nil {
		return l
	}
	if at := block.EpochTime(epoch); at.After(now.Add(block.MaxAhead)) {
		n.stats.Refused++
		n.alarms.raise("epoch "+origin, fmt.Sprintf("an epoch of host %.64q begins at %s, which is ahead of the clock: refused until then", origin, at.Format(time.RFC3339)), now)
		return nil
	}
	if len(n.lanes) >= maxLanes {
		n.stats.Refused++
		n.alarms.raise("lanes", fmt.Sprintf("%d epochs of hosts are known, and no more are taken", len(n.lanes)), now)
		return nil
	}
	return n.lane(origin, epoch)
}

// hear notes that somebody mentioned number top.
func (n *Node) hear(l *lane, top uint64, now time.Time) {
	if top <= l.latest {
		return
	}
	if n.writes(l) {
		if top > n.given(l) {
			n.conflict(top, now)
		}
		return
	}
	base := max(l.latest, l.know.top())
	if limit := base + maxJump; top > limit { // if top is right after all, several steps lead there
		n.stats.Refused++
		n.alarms.raise("jump "+l.origin, fmt.Sprintf("the numbers of host %.64q jump from %d to %d", l.origin, base, top), now)
		top = limit
	}
	l.latest = top
}

// conflict begins a new epoch, since the others know numbers in this one that this node never used.
func (n *Node) conflict(top uint64, now time.Time) {
	if now.Sub(n.renumbered) < time.Minute && n.stats.Conflicts > 0 {
		return
	}
	n.stats.Conflicts++
	n.alarms.raise("own numbers", fmt.Sprintf("others know %d entries of this host's present epoch, and it made fewer: is there another host of this name?", top), now)
	epochs := [2]uint64{n.own[0].epoch, n.own[1].epoch}
	n.begin(now, func(l block.LogInfo) uint64 {
		if l.Epoch == epochs[0] || l.Epoch == epochs[1] {
			return 0
		}
		return math.MaxUint64
	})
}

// members are the names of the other nodes that are alive, sorted.
type members []string

func others(list []string, own string) members {
	list = slices.DeleteFunc(slices.Clone(list), func(m string) bool { return m == own || m == "" || len(m) > maxName })
	slices.Sort(list)
	return slices.Compact(list)
}

func (m members) has(name string) bool {
	_, ok := slices.BinarySearch(m, name)
	return ok
}

// ---- sending

func (n *Node) send(to string, msg []byte) {
	n.out = append(n.out, outgoing{to, msg, len(msg) > n.o.Datagram})
}

// unlock releases the lock, and then calls the callbacks and sends the collected messages.
func (n *Node) unlock() {
	out, news, heard, known, guessed := n.out, n.news, n.heard, n.known.heard, n.guesses.heard
	n.out, n.news, n.heard, n.known.heard, n.guesses.heard = nil, nil, nil, nil, nil
	n.mu.Unlock()
	for _, t := range news {
		n.o.News(t.entries)
		t.free()
	}
	if len(heard) > 0 {
		n.o.Heard(heard)
	}
	if len(known) > 0 {
		n.o.HeardKnown(known)
	}
	for _, g := range guessed {
		n.o.HeardGuessed(g.from, g.list)
	}
	var sent, bytes, failed uint64
	for _, m := range out {
		ok, version := false, min(n.o.Wire, n.o.Net.WireVersion(m.to))
		m.msg = inVersion(m.msg, version)
		if m.stream {
			ok = n.o.Net.Stream(m.to, m.msg)
		} else {
			ok = n.o.Net.Send(m.to, m.msg)
		}
		if ok {
			sent++
			bytes += uint64(len(m.msg))
		} else {
			failed++
		}
	}
	if len(out) > 0 {
		n.mu.Lock()
		n.stats.Sent += sent
		n.stats.SentBytes += bytes
		n.stats.Unsent += failed
		n.mu.Unlock()
	}
}

// Flush sends this node's new entries and evidence to every member. Call it every 25 to 50 ms.
func (n *Node) Flush(now time.Time) {
	members := others(n.o.Net.Peers(), n.o.Node)
	later := n.understand(members, 3)
	n.mu.Lock()
	defer n.unlock()
	n.members, n.later = members, later
	n.flush(now)
	n.flushEvidence(now)
}

// understands reports whether a member understands a version. Call it without the lock.
func (n *Node) understands(member string, version uint32) bool {
	return min(n.o.Wire, n.o.Net.WireVersion(member)) >= version
}

// understand returns those members that understand a version. Call it without the lock.
func (n *Node) understand(list members, version uint32) members {
	return slices.DeleteFunc(slices.Clone(list), func(m string) bool { return !n.understands(m, version) })
}

// hearers returns the members that may hear of l.
func (n *Node) hearers(l *lane) members {
	if l.listed() {
		return n.later
	}
	return n.members
}

func (n *Node) flush(now time.Time) {
	if n.clock.muted(now) {
		return
	}
	for _, l := range n.own {
		n.flushLane(l, now)
	}
}

func (n *Node) flushLane(l *lane, now time.Time) {
	from, seq := l.sent, n.given(l)
	if seq <= from {
		return
	}
	l.know = l.know.add(from+1, seq)
	l.latest, l.sent = seq, seq
	hearers := n.hearers(l)
	if len(hearers) == 0 {
		return
	}
	l.flushed, l.tips = now, 2
	packets, total := n.pack(l, from+1, seq, now)
	for _, to := range hearers {
		if total <= chunk {
			for _, p := range packets {
				n.send(to, p)
			}
			continue
		}
		for _, b := range bundles(packets) {
			n.out = append(n.out, outgoing{to, b, true})
		}
	}
}

// pack encodes this node's entries in l with the numbers from ... to as datagrams.
func (n *Node) pack(l *lane, from, to uint64, now time.Time) (packets [][]byte, total int) {
	head := header(nil, kindRecords)
	head = putString(head, n.o.Node)
	head = binary.BigEndian.AppendUint64(head, l.epoch)
	head = binary.AppendUvarint(head, millis(now))
	head = binary.AppendUvarint(head, to)
	w := runWriter{plain: len(n.later) == 0}
	seal := func() {
		if w.n > 0 {
			packets = append(packets, w.b)
			total += len(w.b)
		}
	}
	n.table.Log(n.o.Node, l.epoch, from, to, func(e *block.Entry) bool {
		if w.n > 0 && w.add(e, n.o.Datagram) {
			return true
		}
		if seal(); total > maxBacklog {
			n.stats.Dropped++
			w.n = 0
			return false
		}
		w.b = append(make([]byte, 0, n.o.Datagram), head...)
		w.start(e.Seq-1, e.Stamp)
		w.add(e, MaxMessage) // a single record with two long names may be too long for a datagram
		return true
	})
	seal()
	return packets, total
}

func bundles(packets [][]byte) (list [][]byte) {
	var b []byte
	for _, p := range packets {
		if b == nil || len(b)+len(p)+4 > chunk {
			if b != nil {
				list = append(list, b)
			}
			b = header(make([]byte, 0, chunk), kindBundle)
		}
		b = append(binary.AppendUvarint(b, uint64(len(p))), p...)
	}
	if b != nil {
		list = append(list, b)
	}
	return list
}

// tip sends everybody the last number of a burst, shortly after it. So they notice if the last packet of the burst was lost.
func (n *Node) tip(l *lane, now time.Time) {
	if l.tips == 0 || now.Sub(l.flushed) < time.Duration(3-l.tips)*beat || n.clock.mute != "" {
		return
	}
	l.tips--
	b := header(nil, kindRecords)
	b = putString(b, n.o.Node)
	b = binary.BigEndian.AppendUint64(b, l.epoch)
	b = binary.AppendUvarint(b, millis(now))
	b = binary.AppendUvarint(b, l.sent)
	var w runWriter
	w.b = b
	w.start(l.sent, 0)
	for _, to := range n.hearers(l) {
		n.send(to, w.b)
	}
}

// Tick compares sets, pulls and cleans up when these are due. Call it four times a second.
func (n *Node) Tick(now time.Time) {
	members, behind := others(n.o.Net.Peers(), n.o.Node), n.o.Net.Behind()
	hearers, later := n.understand(members, 2), n.understand(members, 3)
	n.mu.Lock()
	defer n.unlock()
	n.members, n.later = members, later
	if d := now.Sub(n.lastBeat); d < 0 || d >= beat-beat/10 {
		n.lastBeat = now
		for _, l := range n.lanes {
			copy(l.ripe[1:], l.ripe[:])
			l.ripe[0] = l.latest
			n.trackLag(l, now)
		}
	}
	n.clock.check(now)
	n.flush(now)
	for _, l := range n.own {
		n.tip(l, now)
	}
	n.tellKnown(hearers, now)
	n.tellGuessed(hearers, now)
	n.askWhy(now)
	if d := n.nextRound.Sub(now); (d <= 0 || d > 2*round) && len(n.members) > 0 {
		n.nextRound = now.Add(round - beat/2 + time.Duration(n.o.Rand.Int64N(int64(beat))))
		n.hello(n.members[n.o.Rand.IntN(len(n.members))], now)
	}
	if d := n.nextSweep.Sub(now); d <= 0 || d > time.Hour {
		n.nextSweep = now.Add(time.Minute)
		n.sweep(now)
	}
	for _, l := range n.lanes.sorted() {
		if p := &l.pull; p.id != 0 && p.overdue(now, now.Add(-behind), n.members.has(p.peer)) {
			n.stats.Timeouts++
			if l.late.peer != p.peer || now.Sub(l.late.sent).Abs() > maxTrip {
				l.late = *p
			}
			n.donePull(l)
			l.patience = min(max(2*l.patience, 2*pullTimeout), maxTimeout)
			l.offer.peer, l.series.peer = "", ""
		}
		n.tryPull(l, now)
	}
}

// sorted returns the lanes in an order that does not depend on chance.
func (m lanes) sorted() []*lane {
	list := make([]*lane, 0, len(m))
	for _, l := range m {
		list = append(list, l)
	}
	slices.SortFunc(list, func(a, b *lane) int {
		return cmp.Or(strings.Compare(a.origin, b.origin), cmp.Compare(a.epoch, b.epoch))
	})
	return list
}

func (n *Node) sweep(now time.Time) {
	for k, l := range n.lanes {
		old := l.current() != n.newest[k.origin] && now.Sub(block.EpochTime(k.epoch)) > laneLife
		empty := len(l.know) == 0 && len(l.skip) == 0 && l.pull.id == 0 // somebody spoke of it, and nobody has it
		if !n.writes(l) && (old || empty) && n.table.Live(k.origin, k.epoch) == 0 {
			if l.pull.id != 0 {
				n.donePull(l)
			}
			delete(n.lanes, k)
		} else if !n.full.IsZero() {
			l.skip = nil // there may be room again
		}
	}
	n.full = time.Time{}
	clear(n.newest)
	for k, l := range n.lanes {
		n.newest[k.origin] = max(n.newest[k.origin], l.current())
	}
	n.clock.sweep(now)
	maps.DeleteFunc(n.trips, func(name string, _ *trip) bool { return !n.members.has(name) })
	maps.DeleteFunc(n.receipts, func(name string, _ receipt) bool { return !n.members.has(name) })
	for k, a := range n.alarms {
		if now.Sub(a.Last).Abs() > 10*time.Minute {
			delete(n.alarms, k)
		}
	}
	n.evidence.sweep(now)
	n.known.sweep(n.members)
	n.guesses.sweep(n.members)
}

// ---- state

// The versions of the state. They differ only in that the second one has lanes for blocks that stand on one DNS list alone. Release
// 0.2.0 refuses that, instead of taking their epochs for those of a time to come.
const (
	stateVersion       = 1
	stateVersionListed = 2
)

// State returns what must be saved with the entries of the table. Call it before the table's Drain, and save the results of both in
// one transaction: then the saved state never claims to know entries that the file does not have.
func (n *Node) State() []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	b := binary.BigEndian.AppendUint64([]byte{stateVersion}, n.own[0].epoch)
	names := n.table.Suspended()
	b = binary.AppendUvarint(b, uint64(len(names)))
	for _, s := range names {
		b = putString(b, s)
	}
	list := make([]digestEntry, 0, len(n.lanes))
	for _, l := range n.lanes.sorted() {
		switch {
		case !l.listed():
		case len(l.know) == 0:
			continue
		default:
			b[0] = stateVersionListed
		}
		list = append(list, digestEntry{l.origin, l.epoch, l.know})
	}
	b, _ = appendDigest(b, list, math.MaxInt)
	return b
}

var errState = errors.New("malformed state of the replication")

// load restores what State returned, and returns the epoch of this node at that time.
func (n *Node) load(b []byte, now time.Time) (epoch uint64, err error) {
	if len(b) == 0 {
		return 0, nil
	}
	r := &reader{b: b}
	if v := r.byte(); v != stateVersion && v != stateVersionListed {
		return 0, errState
	}
	epoch = r.u64()
	names := make([]string, 0, 8)
	for k := r.uvarint(); k > 0 && !r.bad; k-- {
		names = append(names, r.name())
	}
	list := r.digest()
	if r.bad || len(list) > maxLanes {
		return 0, errState
	}
	for _, s := range names {
		n.table.Suspend(s, true, now)
	}
	for _, d := range list {
		l := n.lane(d.origin, d.epoch)
		for _, a := range d.know {
			l.know = l.know.add(a.from, a.to)
		}
		l.latest = l.know.top()
	}
	return epoch, nil
}

// digestList is what this node tells a member of its sets: the epochs that still have entries, and the newest of each origin. later says
// that the member understands version 3.
func (n *Node) digestList(later bool) []digestEntry {
	var list []digestEntry
	for _, l := range n.lanes.sorted() {
		if l.listed() && !later {
			continue
		}
		if len(l.know) > 0 && (n.writes(l) || l.current() == n.newest[l.origin] || n.table.Live(l.origin, l.epoch) > 0) {
			list = append(list, digestEntry{l.origin, l.epoch, l.know})
		}
	}
	return list
}

func hashOf(list []digestEntry) uint64 {
	h := fnv.New64a()
	b, _ := appendDigest(nil, list, math.MaxInt)
	_, _ = h.Write(b)
	return h.Sum64()
}

// Digest returns a message of at most 8 KB with the sets of known numbers, which every member understands.
func (n *Node) Digest() []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.digest(n.digestList(false), 0, n.o.Clock())
}

func (n *Node) digest(list []digestEntry, flags byte, now time.Time) []byte {
	head := func(flags byte) []byte {
		return binary.AppendUvarint(append(header(nil, kindDigest), flags), millis(now))
	}
	b, k := appendDigest(head(flags), list, maxDigest)
	if k == len(list) {
		return b
	}
	// It does not fit, so a random part is sent. It must begin with the first epoch of an origin.
	at := n.o.Rand.IntN(len(list))
	for at > 0 && list[at].origin == list[at-1].origin {
		at--
	}
	b, _ = appendDigest(head(flags|digestPartial), slices.Concat(list[at:], list[:at]), maxDigest)
	return b
}
