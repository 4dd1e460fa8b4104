package replica

import (
	"cmp"
	"container/heap"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// This file implements the cluster simulation. It has virtual time and a network that can lose, delay, duplicate and
// reorder messages or be partitioned. Hosts can crash, have skewed clocks, and fill, damage or lose their disks.

var simStart = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

type event struct {
	at     time.Time
	seq    uint64
	action func()
}

type eventQueue []event

func (e eventQueue) Len() int { return len(e) }
func (e eventQueue) Less(i, j int) bool {
	return e[i].at.Before(e[j].at) || e[i].at.Equal(e[j].at) && e[i].seq < e[j].seq
}
func (e eventQueue) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *eventQueue) Push(x any)   { *e = append(*e, x.(event)) }
func (e *eventQueue) Pop() any {
	old := *e
	x := old[len(old)-1]
	*e = old[:len(old)-1]
	return x
}

type networkConditions struct {
	lossRate, duplicateRate, slowRate, streamFailureRate float64
	delay                                                time.Duration // maximum delay of a normal message
}

type simCluster struct {
	now          time.Time
	rng          *rand.Rand
	events       eventQueue
	eventSeq     uint64
	net          networkConditions
	hosts        []*simHost
	budget       block.Budget
	corruptEntry func(*block.Entry) // simulates disk corruption of each entry that a host loads
	neverBlock   []block.Never
	legitimate   map[netip.Prefix]bool // sources whose mail the hosts have accepted
	sentBytes    uint64
	onWire       func(from, to string, msg []byte, stream bool)
}

// simHost is one host of the simulated cluster.
type simHost struct {
	w                 *simCluster
	name              string
	up                bool
	partition         int // side of the network partition that the host is on
	skew              time.Duration
	bootTime          time.Time
	table             *block.Table
	node              *Node
	incarnation       int // number of times that the host has started
	disk              map[string]block.Entry
	state             []byte
	diskFull          bool       // only small writes succeed, and only some of them
	unsaved           []simBatch // batches that wait for the disk, oldest first
	onEvidence        func([]EvidenceUpdate)
	knownSenders      []netip.Addr        // this host's own known senders
	peerKnownSenders  map[netip.Addr]bool // known senders received from peers
	loginFailures     func() []LoginFailures
	peerLoginFailures map[string][]LoginFailures
	rejectingDNSBLs   []uint16      // DNSBLs by which the host's MTA rejects mail
	wire              uint32        // highest supported protocol version; 0 means WireVersion
	costPerKiB        time.Duration // processing time per KiB received
	inbox             []queuedMessage
}

// queuedMessage is a message that waits in the inbox of a slow host.
type queuedMessage struct {
	from      string
	msg       []byte
	arrivedAt time.Time
}

func newSimCluster(seed uint64, hosts int) *simCluster {
	w := &simCluster{
		now:        simStart,
		rng:        rand.New(rand.NewPCG(seed, 7)),
		net:        networkConditions{delay: 20 * time.Millisecond},
		legitimate: map[netip.Prefix]bool{},
	}
	for i := range hosts {
		w.hosts = append(w.hosts, &simHost{w: w, name: fmt.Sprintf("mx%d", i+1), disk: map[string]block.Entry{}})
	}
	return w
}

func (w *simCluster) startAll() {
	for _, h := range w.hosts {
		h.start()
	}
}

func (w *simCluster) after(d time.Duration, do func()) {
	w.eventSeq++
	heap.Push(&w.events, event{w.now.Add(d), w.eventSeq, do})
}

// run advances virtual time by d and processes the events that become due.
func (w *simCluster) run(d time.Duration) {
	end := w.now.Add(d)
	for len(w.events) > 0 && !w.events[0].at.After(end) {
		e := heap.Pop(&w.events).(event)
		if e.at.After(w.now) {
			w.now = e.at
		}
		e.action()
	}
	w.now = end
}

// fastForward advances virtual time by d in a few large steps.
func (w *simCluster) fastForward(d time.Duration, steps int) {
	for range steps {
		w.now = w.now.Add(d / time.Duration(steps))
		w.run(600 * time.Millisecond)
	}
}

func (h *simHost) clock() time.Time { return h.w.now.Add(h.skew) }

func (h *simHost) start() {
	h.up = true
	h.bootTime = h.w.now
	h.incarnation++
	boot := h.bootTime
	h.table = block.New(block.Options{Origin: h.name, Budget: h.w.budget, Uptime: func() time.Duration { return h.w.now.Sub(boot) }})
	if err := h.table.SetNever(h.w.neverBlock, h.clock()); err != nil {
		panic(err)
	}
	h.table.SetRejectingLists(h.rejectingDNSBLs, h.clock())
	for _, k := range sortedKeys(h.disk) {
		e := h.disk[k]
		if h.w.corruptEntry != nil {
			h.w.corruptEntry(&e)
		}
		if _, err := h.table.Load(e); err != nil {
			panic(err)
		}
	}
	var err error
	h.node, err = New(Options{
		Node:  h.name,
		Clock: h.clock,
		Rand:  rand.New(rand.NewPCG(h.w.rng.Uint64(), 1)),
		Net:   h,
		Table: h.table,
		State: h.state,
		Accepted: func(p netip.Prefix) MailVolume {
			if h.w.legitimate[p] {
				return MuchMail
			}
			return NoMail
		},
		BreakerHosts: 3,
		Heard:        h.onEvidence,
		Wire:         h.wire,
		Known:        h.knownSendersPart,
		HeardKnown:   h.recordKnownSenders,
		Guessed:      h.loginFailures,
		HeardGuessed: h.recordLoginFailures,
	})
	if err != nil {
		panic(err)
	}
	h.table.Expire(h.clock())
	h.tickLoop(h.incarnation)
	h.commitLoop(h.incarnation)
}

func (h *simHost) isRunning(life int) bool { return h.up && h.incarnation == life }

func (h *simHost) tickLoop(life int) {
	if !h.isRunning(life) {
		return
	}
	h.node.Tick(h.clock())
	if h.w.rng.IntN(4) == 0 {
		h.table.Expire(h.clock())
	}
	h.w.after(tickInterval, func() { h.tickLoop(life) })
}

func (h *simHost) commitLoop(life int) {
	if !h.isRunning(life) {
		return
	}
	h.commit()
	h.w.after(100*time.Millisecond+time.Duration(h.w.rng.Int64N(int64(3*time.Second))), func() { h.commitLoop(life) })
}

// simBatch is one transaction. state is nil if the transaction does not include the replication state.
type simBatch struct {
	entries []block.Entry
	state   []byte
}

// commit saves the entries and the state to the simulated disk, in the order that the agent must use. As in the agent, a
// large change takes several transactions, and the writes stop at the first one that fails.
func (h *simHost) commit() {
	state := h.node.State()
	entries := h.table.Drain()
	for ; len(entries) > 4; entries = entries[4:] {
		h.unsaved = append(h.unsaved, simBatch{entries: entries[:4]})
	}
	h.unsaved = append(h.unsaved, simBatch{entries, state})
	for len(h.unsaved) > 0 && (!h.diskFull || h.w.rng.IntN(20) == 0) {
		h.write(h.unsaved[0])
		h.unsaved = h.unsaved[1:]
	}
}

// commitManual saves a manual change as the agent does: in a small transaction that overtakes the queued ones.
func (h *simHost) commitManual(e block.Entry) {
	if !h.diskFull || h.w.rng.IntN(4) > 0 {
		h.write(simBatch{entries: []block.Entry{e}})
	}
}

func (h *simHost) write(batch simBatch) {
	for _, e := range batch.entries {
		k := fmt.Sprint(e.Origin, e.Prefix, e.Kind, e.Target, e.Automatic(), e.List)
		b, err := e.MarshalBinary()
		if err != nil {
			panic(err)
		}
		var read block.Entry
		if err := read.UnmarshalBinary(b); err != nil {
			panic(err)
		}
		if old, ok := h.disk[k]; !ok || old.Stamp < e.Stamp || old.Stamp == e.Stamp && (old.Epoch < e.Epoch || old.Epoch == e.Epoch && old.Seq <= e.Seq) {
			h.disk[k] = read
		}
	}
	if batch.state != nil {
		h.state = batch.state
	}
}

// scheduleFlush flushes shortly after an entry is created, as the agent does.
func (h *simHost) scheduleFlush() {
	life := h.incarnation
	h.w.after(30*time.Millisecond, func() {
		if h.isRunning(life) {
			h.node.Flush(h.clock())
		}
	})
}

func (h *simHost) crash(wipe bool) {
	h.up = false
	h.inbox = nil
	h.unsaved = nil
	if wipe {
		h.disk = map[string]block.Entry{}
		h.state = nil
	}
}

// Peers implements Net.
func (h *simHost) Peers() (list []string) {
	for _, o := range h.w.hosts {
		if o != h && o.up && o.partition == h.partition { // models a perfect failure detector
			list = append(list, o.name)
		}
	}
	return list
}

func (h *simHost) maxWireVersion() uint32 { return cmp.Or(h.wire, WireVersion) }

func (h *simHost) WireVersion(to string) uint32 {
	for _, o := range h.w.hosts {
		if o.name == to {
			return min(h.maxWireVersion(), o.maxWireVersion())
		}
	}
	return 0
}

func (h *simHost) Send(to string, msg []byte) bool {
	if len(msg) > MaxDatagram {
		panic("datagram too long")
	}
	w := h.w
	w.sentBytes += uint64(len(msg))
	if w.onWire != nil {
		w.onWire(h.name, to, msg, false)
	}
	times := 1
	if w.net.duplicateRate > 0 && w.rng.Float64() < w.net.duplicateRate {
		times = 2
	}
	for range times {
		if w.net.lossRate > 0 && w.rng.Float64() < w.net.lossRate {
			continue
		}
		d := time.Duration(w.rng.Int64N(int64(w.net.delay) + 1))
		if w.net.slowRate > 0 && w.rng.Float64() < w.net.slowRate {
			d += time.Duration(w.rng.Int64N(int64(3 * time.Second)))
		}
		w.deliver(h, to, slices.Clone(msg), d)
	}
	return true
}

func (h *simHost) Stream(to string, msg []byte) bool {
	if len(msg) > MaxMessage {
		panic("message too long")
	}
	w := h.w
	w.sentBytes += uint64(len(msg))
	if w.onWire != nil {
		w.onWire(h.name, to, msg, true)
	}
	if w.net.streamFailureRate > 0 && w.rng.Float64() < w.net.streamFailureRate {
		return false
	}
	w.deliver(h, to, slices.Clone(msg), 2*time.Millisecond+time.Duration(w.rng.Int64N(2*int64(w.net.delay)+1)))
	return true
}

func (w *simCluster) deliver(from *simHost, to string, msg []byte, d time.Duration) {
	i := slices.IndexFunc(w.hosts, func(o *simHost) bool { return o.name == to })
	if i < 0 {
		return
	}
	o := w.hosts[i]
	w.after(d, func() {
		if !o.up || o.partition != from.partition {
			return
		}
		o.inbox = append(o.inbox, queuedMessage{from.name, msg, w.now})
		if len(o.inbox) == 1 {
			o.processInbox(o.incarnation)
		}
	})
}

// processInbox handles the messages in the inbox, oldest first.
func (h *simHost) processInbox(life int) {
	receive := func() {
		if !h.isRunning(life) {
			return
		}
		a := h.inbox[0]
		h.node.Receive(a.from, a.msg)
		for j := range a.msg { // overwrite the message, since a real network reuses its buffers
			a.msg[j] = 0xee
		}
		h.inbox = h.inbox[1:]
		if len(h.inbox) > 0 {
			h.processInbox(life)
		}
	}
	if h.costPerKiB == 0 {
		receive()
		return
	}
	h.w.after(h.costPerKiB*time.Duration(len(h.inbox[0].msg))/1024, receive)
}

// Behind returns the age of the oldest message in the inbox.
func (h *simHost) Behind() time.Duration {
	if len(h.inbox) == 0 {
		return 0
	}
	return h.w.now.Sub(h.inbox[0].arrivedAt)
}
