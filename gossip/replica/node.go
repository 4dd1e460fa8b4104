// Package replica replicates the block tables of a cluster. The caller supplies the network, the clock and the member
// list, so that tests can simulate an unreliable network.
//
// An entry is identified by its origin (the node that created it), an epoch (one run of that node) and a sequence
// number. The entries of one origin and epoch form an origin log. A node pushes new entries to every member (Flush).
// Messages may be lost, delayed, duplicated or reordered.
//
// To detect lost entries, a node tracks the set of known sequence numbers for each origin log. Once a second it
// compares these sets with those of a random member and pulls what is missing, oldest first. This is Scuttlebutt
// reconciliation (van Renesse et al. 2008).
//
// A known sequence number may no longer have an entry, because the entry expired or was superseded. If a reply has no
// entry for such a number, the receiver marks the number as known only after it has everything else that the sender
// knew of that origin. Otherwise it could miss the superseding entry and never request it. If a node dies before any
// peer has received an entry, the entry's number remains a harmless gap in all sets.
//
// Sequence numbers do not show that a node has lost an entry that it once had. Nodes therefore also compare checksums
// of their entries; see compare.go.
//
// Blocks based on a single DNSBL have separate epochs (block.ListEpoch), which are never sent to nodes older than
// protocol version 3.
//
// Package block decides which entries take effect.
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

// Net transports messages to other nodes. *gossip.Cluster implements it. Its methods must not call into the Node. They
// may retain a message but must not modify it, since the same message is sent to several peers.
type Net interface {
	// Peers lists the names of the other live nodes.
	Peers() []string
	// Send sends a message of at most Options.Datagram bytes, which may be lost. It returns false if the message was
	// not sent.
	Send(peer string, msg []byte) bool
	// Stream sends a message of at most MaxMessage bytes, which arrives unless the peer fails. It returns false if the
	// message was not accepted for sending.
	Stream(peer string, msg []byte) bool
	// WireVersion returns the highest protocol version that both this node and the peer support, or 0 if it is unknown.
	WireVersion(peer string) uint32
	// Behind returns the age of the oldest received message that has not been handled, including the one that Receive
	// is processing. It returns 0 if there is none.
	Behind() time.Duration
}

// Options configure a Node.
type Options struct {
	Node  string // name of this node; must equal the node name that Table was created with
	Clock func() time.Time
	Rand  *rand.Rand
	Net   Net
	Table *block.Table

	// State is the replication state to restore, as returned by Node.State in an earlier run. It must come from the
	// same state file as the block table's entries.
	State []byte

	// Datagram is the size in bytes up to which messages are sent as datagrams. Default and maximum: MaxDatagram.
	Datagram int
	// Wire is the highest protocol version that this node supports. The default is WireVersion.
	Wire uint32

	// Accepted returns how much mail this host recently accepted from a source, and Senders returns the number of such
	// sources. The circuit breaker uses both to suspend a node that blocks BreakerHosts legitimate senders within
	// BreakerTime. Senders of little mail count only if they make up a large share of that node's blocks or of all
	// senders. If Accepted is nil, the breaker is disabled.
	Accepted     func(netip.Prefix) MailVolume
	Senders      func() int
	BreakerHosts int           // blocked legitimate senders needed to trip the breaker; default 10
	BreakerTime  time.Duration // length of the breaker's counting window; default 10 min

	// News is called with the entries from peers that changed the block table. It is called without locks held and must
	// not retain the slice, which is reused.
	News func([]block.Entry)
	// Learned is called with the entries from peers that changed the block table. Unlike News, it may retain the slice.
	//
	// Deprecated: Use News, which is faster in a burst.
	Learned func([]block.Entry)
	// Heard is called with the sources for which peers have reported new scores. It is called without locks held and
	// may retain the slice.
	Heard func([]EvidenceUpdate)

	// Known returns part n of this host's list of known legitimate senders, counting from 0, and the number of the next
	// part, or 0 after the last one. It is called with the node's lock held. HeardKnown receives the known senders of
	// peers. It is called without locks held and may retain the slice. An IPv6 address represents its /64.
	Known      func(n int) (list []netip.Addr, next int)
	HeardKnown func([]netip.Addr)

	// Guessed returns the accounts on this host that are under a password guessing attack, most attacked first. It is
	// called with the node's lock held. HeardGuessed receives the same kind of list from a peer, and is called without
	// locks held.
	Guessed      func() []LoginFailures
	HeardGuessed func(member string, list []LoginFailures)

	// Evidence configures how the scores that other nodes report for sources are weighted and stored.
	Evidence EvidenceOptions
}

// These are the timings and limits of the protocol.
const (
	// announcements is how often the last sequence number is announced after a push, once per tick.
	announcements = 2

	syncInterval       = time.Second            // time between checks with a random peer for missing entries
	tickInterval       = 250 * time.Millisecond // time between calls of Tick
	pullDelay          = time.Second            // how long to wait for an announced entry before requesting it
	replySeriesTimeout = 5 * time.Second        // how long to wait for a peer to deliver entries that it advertised

	// initialPullTimeout is the timeout of the first request for missing entries. It doubles after each timeout, up to
	// maxPullBackoff.
	initialPullTimeout = 500 * time.Millisecond
	maxPullBackoff     = 8 * time.Second
	// maxRTT is the longest time to wait for a reply from a peer that is consistently slow.
	maxRTT = 15 * time.Second

	// maxConcurrentPulls limits the requests for missing entries that are in progress at the same time. Each originLog
	// has at most one.
	maxConcurrentPulls     = 8
	maxRangesPerPull       = 32       // limit on the sequence number ranges in one pull request
	maxReplyBytesPerSecond = 16 << 20 // limit on the reply bytes sent per second
	// maxFlushBytes limits the bytes of new entries that one call of Node.Flush sends to each member. Members request
	// the remaining entries later.
	maxFlushBytes = 8 << 20
	maxSeqJump    = 1 << 22 // how far a new sequence number may exceed the highest known one

	// maxOriginLogs limits the number of (node, epoch) pairs whose entries are tracked. It also bounds the maps that
	// are keyed by node name.
	maxOriginLogs = 4096
	// emptyLogTTL is how long the replication state of a node's earlier run is kept if none of its entries remain. It
	// is the longest grace period after an unblock plus the longest block duration.
	emptyLogTTL = 37 * 24 * time.Hour
)

// originLog tracks the replication of the entries that one node (the origin) created during one of its runs (an epoch).
type originLog struct {
	origin string
	epoch  uint64
	known  rangeSet // sequence numbers received, even if their entries have expired or been replaced
	// skipped holds the sequence numbers of entries that this node cannot use. They are neither requested again nor
	// advertised.
	skipped           rangeSet
	highestSeq        uint64                           // highest sequence number that any node has announced
	highestSeqHistory [pullDelay / tickInterval]uint64 // values of highestSeq at the last few ticks, newest first

	peerOffer peerOffer
	lag       struct { // age of the oldest missing entry; see trackLag
		since          time.Time
		highestMissing uint64
	}

	pull         pullRequest // the request for missing entries that is in progress
	timedOutPull pullRequest // an earlier request that timed out, whose reply may still arrive
	// minPullTimeout is the minimum timeout of the next request for missing entries. It is raised after each timeout.
	minPullTimeout time.Duration

	replySeries replySeries
	nextPullAt  time.Time // earliest time of the next request for missing entries
	backoff     time.Duration

	// missingSummaries holds the sequence numbers of blocks that arrived without an evidence summary. It may include
	// extra numbers, because ranges are merged to limit its size.
	missingSummaries   rangeSet
	summaryAttempts    int       // number of members queried for the missing summaries
	nextSummaryRequest time.Time // earliest time of the next summary request

	// The following fields are used only for entries that this node creates.
	sentSeq           uint64    // highest sequence number pushed to the peers
	flushedAt         time.Time // time of the last push
	announcementsLeft int       // remaining announcements of the last sent sequence number to the peers
}

// baseEpoch returns the epoch of l without the flag that marks DNSBL blocks. One run of a node numbers its regular
// entries and its DNSBL blocks in two separate epochs, which differ only in that flag.
func (l *originLog) baseEpoch() uint64 { return l.epoch &^ block.ListEpoch(0) }

// isDNSBL reports whether l holds blocks that are based on a single DNSBL.
func (l *originLog) isDNSBL() bool { return l.epoch != l.baseEpoch() }

// peerOffer describes the last peer that advertised entries which this node lacks.
type peerOffer struct {
	peer       string
	available  rangeSet
	receivedAt time.Time
}

// replySeries tracks one peer's consecutive replies to requests for missing entries. The sequence numbers that they
// cover are marked as known only after this node has all entries that the peer has from the same creating node.
type replySeries struct {
	peer     string
	received rangeSet
	// required holds, by epoch, the sequence numbers that the peer knows and that this node must receive to complete
	// the series. All epochs matter, because an entry may replace one from another epoch.
	required    map[uint64]rangeSet
	lastReplyAt time.Time // arrival time of the peer's last reply
}

// restart discards the progress and begins a series with another peer, or with none.
func (s *replySeries) restart(peer string) {
	s.peer = peer
	s.received = nil
	s.required = nil
}

// pullRequest is a request for missing entries.
type pullRequest struct {
	id        uint64 // request ID, or 0 if there is no request
	peer      string
	requested rangeSet
	sentAt    time.Time
	deadline  time.Time
}

type originLogMap map[logKey]*originLog

type logKey struct {
	origin string
	epoch  uint64
}

type outgoingMessage struct {
	to     string
	msg    []byte
	stream bool
}

// Node replicates the local block table to and from the peers. It is safe for concurrent use.
type Node struct {
	mu          sync.Mutex
	opts        Options
	table       *block.Table
	logs        originLogMap
	newestEpoch map[string]uint64 // ID of each node's most recent run, by node name

	// ownLogs tracks the entries that this node creates: regular entries at index 0, and DNSBL blocks at index 1.
	ownLogs [2]*originLog

	members   memberList
	v3Members memberList // members that support protocol version 3
	clock     clockMonitor
	rtts      map[string]*rttEstimator // round-trip time estimates by peer

	receipts map[string]receipt // the entries of this node that each peer has confirmed

	msgArrivedAt                  time.Time // arrival time of the message being handled
	msgFromV3                     bool      // true if the message being handled is from a version 3 peer
	lastTick, nextSync, nextSweep time.Time
	epochStartedAt                time.Time

	lastPullID         uint64
	activePulls        int
	lastSummaryRequest time.Time // time of the last request for evidence summaries
	replyBytes         int
	replyWindowUnix    int64
	tableFullAt        time.Time

	breakers      originBreakers
	comparer      comparer
	evidence      evidenceStore
	knownSenders  knownSenderSync
	loginFailures loginFailureSync

	alarms alarmSet
	stats  Stats

	outbox          []outgoingMessage
	pendingChanges  []*recordRun
	pendingEvidence []EvidenceUpdate
}

// setDefaults fills in the unset options, and keeps Datagram within its limits.
func (o *Options) setDefaults() {
	const minDatagram = 512 // leaves room for at least the message header
	o.Datagram = cmp.Or(o.Datagram, MaxDatagram)
	o.Datagram = min(max(o.Datagram, minDatagram), MaxDatagram)

	o.Wire = cmp.Or(o.Wire, WireVersion)
	o.BreakerHosts = cmp.Or(o.BreakerHosts, 10)
	o.BreakerTime = cmp.Or(o.BreakerTime, 10*time.Minute)
	if learned := o.Learned; o.News == nil && learned != nil {
		o.News = func(list []block.Entry) { learned(slices.Clone(list)) }
	}
}

// New returns a Node that replicates o.Table, and starts a new numbering (epoch) for local entries. The table must
// already hold the entries from the state file.
func New(o Options) (*Node, error) {
	if o.Node == "" || len(o.Node) > maxNameLen {
		return nil, fmt.Errorf("invalid node name %.40q: must be 1 to %d bytes long", o.Node, maxNameLen)
	}
	o.setDefaults()

	alarms := alarmSet{}
	n := &Node{
		opts:         o,
		table:        o.Table,
		logs:         originLogMap{},
		newestEpoch:  map[string]uint64{},
		clock:        clockMonitor{selfName: o.Node, table: o.Table, alarms: alarms, peers: map[string]*peerClock{}},
		rtts:         map[string]*rttEstimator{},
		receipts:     map[string]receipt{},
		knownSenders: knownSenderSync{cursors: map[string]*senderCursor{}, quotaUsedUntil: map[string]time.Time{}},
		alarms:       alarms,
	}
	n.breakers = originBreakers{
		opts:          &n.opts,
		alarms:        alarms,
		stats:         &n.stats,
		blockCounts:   map[string]*blockCounter{},
		unblockCounts: map[string]*unblockCounter{},
	}
	n.evidence.init(o.Evidence)

	now := o.Clock()
	keep := n.epochsToKeep()
	if err := n.restoreState(o.State, now); err != nil {
		return nil, err
	}
	o.Table.EachMissingEvidence(func(origin string, epoch, from, to uint64) {
		l := n.getOrCreateLog(origin, epoch)
		l.missingSummaries = l.missingSummaries.add(from, to)
	})

	n.startEpoch(now, func(l block.LogInfo) uint64 {
		// The saved state says which numbers are complete. The table cannot, because a small write may have succeeded
		// after a larger one failed. Entries above the first gap are renumbered, and the gap is fetched from the peers.
		saved := n.logs[logKey{l.Origin, l.Epoch}]
		hasFirstEntry := saved != nil && len(saved.known) > 0 && saved.known[0].from == 1
		if keep[l.Epoch] && hasFirstEntry {
			return saved.known[0].to
		}
		return 0
	})
	return n, nil
}

// epochsToKeep returns the largest of this node's earlier epochs. The entries of the rest are renumbered into the new
// epoch. Otherwise each restart would add an epoch to track.
func (n *Node) epochsToKeep() map[uint64]bool {
	const (
		maxKept       = 8
		maxSmallEpoch = 100 // entries
	)

	own := slices.DeleteFunc(n.table.Logs(), func(l block.LogInfo) bool {
		return l.Origin != n.opts.Node || l.Top == 0
	})
	slices.SortFunc(own, func(a, b block.LogInfo) int { return b.Live - a.Live })

	keep := map[uint64]bool{}
	for i, l := range own {
		keep[l.Epoch] = i < maxKept && l.Live > maxSmallEpoch
	}
	return keep
}

// startEpoch starts a new numbering (epoch) for this node's entries. For each earlier epoch, the callback returns a
// sequence number. Entries above that number are renumbered into the new epoch.
func (n *Node) startEpoch(now time.Time, move func(block.LogInfo) uint64) {
	last, _ := n.table.LastSeq()
	epoch := block.NewEpoch(now, n.opts.Rand.Uint64())
	if previous := max(last, n.newestEpoch[n.opts.Node]); epoch <= previous {
		// An earlier epoch was created while the clock was ahead. Keep the epochs increasing.
		epoch = previous + 1
	}

	n.table.Renumber(epoch, move)
	n.ownLogs[0] = n.getOrCreateLog(n.opts.Node, epoch)
	n.ownLogs[1] = n.getOrCreateLog(n.opts.Node, block.ListEpoch(epoch))
	n.epochStartedAt = now
}

// isOwnLog reports whether l tracks the entries that this node is creating in its current run.
func (n *Node) isOwnLog(l *originLog) bool { return l == n.ownLogs[0] || l == n.ownLogs[1] }

// lastAssignedSeq returns the last sequence number that this node assigned in l, which must be one of its own logs.
func (n *Node) lastAssignedSeq(l *originLog) (seq uint64) {
	if l.isDNSBL() {
		_, seq = n.table.LastListSeq()
	} else {
		_, seq = n.table.LastSeq()
	}
	return seq
}

func (n *Node) getOrCreateLog(origin string, epoch uint64) *originLog {
	k := logKey{origin, epoch}
	l := n.logs[k]
	if l == nil {
		l = &originLog{origin: origin, epoch: epoch}
		n.logs[k] = l
		n.newestEpoch[origin] = max(n.newestEpoch[origin], l.baseEpoch())
	}
	return l
}

// admitLog returns the replication state for the node and epoch named in a message, creating it if necessary. It
// returns nil if the epoch's start time is in the future or maxOriginLogs has been reached.
func (n *Node) admitLog(origin string, epoch uint64, now time.Time) *originLog {
	if l := n.logs[logKey{origin, epoch}]; l != nil {
		return l
	}

	if at := block.EpochTime(epoch); at.After(now.Add(block.MaxAhead)) {
		n.stats.Refused++
		text := fmt.Sprintf("node %.64q reports a start time in the future (%s), so its entries are rejected "+
			"until then; check the clocks of both nodes", origin, at.Format(time.RFC3339))
		n.alarms.raise("epoch "+origin, text, now)
		return nil
	}
	if len(n.logs) >= maxOriginLogs {
		n.stats.Refused++
		text := fmt.Sprintf("the limit of %d replication epochs is reached; "+
			"entries from new or restarted nodes are rejected", len(n.logs))
		n.alarms.raise("lanes", text, now)
		return nil
	}

	return n.getOrCreateLog(origin, epoch)
}

// observeSeq records the highest sequence number that a peer has announced for the entries tracked by l.
func (n *Node) observeSeq(l *originLog, top uint64, now time.Time) {
	if top <= l.highestSeq {
		return
	}
	if n.isOwnLog(l) {
		if top > n.lastAssignedSeq(l) {
			n.resolveSeqConflict(top, now)
		}
		return
	}

	// Limit how far one message can raise the highest sequence number. If the announced number is genuine, later
	// messages reach it in several steps.
	base := l.top()
	if limit := base + maxSeqJump; top > limit {
		n.stats.Refused++
		text := fmt.Sprintf("sequence numbers of node %.64q jumped from %d to %d; "+
			"the node may be faulty or compromised", l.origin, base, top)
		n.alarms.raise("jump "+l.origin, text, now)
		top = limit
	}
	l.highestSeq = top
}

// resolveSeqConflict restarts the numbering of this node's entries in a new epoch. It is called when peers report
// sequence numbers that this node never assigned.
func (n *Node) resolveSeqConflict(top uint64, now time.Time) {
	if now.Sub(n.epochStartedAt) < time.Minute && n.stats.Conflicts > 0 {
		return
	}

	n.stats.Conflicts++
	text := fmt.Sprintf("peers report sequence number %d for this node, which it never assigned; "+
		"check whether another node has the same cluster.name", top)
	n.alarms.raise("own numbers", text, now)

	epochs := [2]uint64{n.ownLogs[0].epoch, n.ownLogs[1].epoch}
	n.startEpoch(now, func(l block.LogInfo) uint64 {
		if l.Epoch == epochs[0] || l.Epoch == epochs[1] {
			return 0
		}
		return math.MaxUint64
	})
}

// memberList holds the sorted names of the live peers.
type memberList []string

func newMemberList(list []string, own string) memberList {
	list = slices.DeleteFunc(slices.Clone(list), func(m string) bool {
		return m == own || m == "" || len(m) > maxNameLen
	})
	slices.Sort(list)
	return slices.Compact(list)
}

func (m memberList) contains(name string) bool {
	_, ok := slices.BinarySearch(m, name)
	return ok
}

// deleteNonMembers removes the state of former members.
func deleteNonMembers[V any](byName map[string]V, members memberList) {
	maps.DeleteFunc(byName, func(name string, _ V) bool { return !members.contains(name) })
}

func (n *Node) queueMessage(to string, msg []byte) {
	n.outbox = append(n.outbox, outgoingMessage{to: to, msg: msg, stream: len(msg) > n.opts.Datagram})
}

// queueBundles queues packets for TCP, in as few messages as possible, and returns their total size.
func (n *Node) queueBundles(to string, packets [][]byte) (size int) {
	for _, bundle := range bundlePackets(packets) {
		n.outbox = append(n.outbox, outgoingMessage{to: to, msg: bundle, stream: true})
		size += len(bundle)
	}
	return size
}

// unlockAndDispatch releases the lock, and then runs the pending callbacks and sends the queued messages.
func (n *Node) unlockAndDispatch() {
	out := n.outbox
	changes := n.pendingChanges
	evidenceUpdates := n.pendingEvidence
	known := n.knownSenders.pending
	loginReports := n.loginFailures.pending
	n.outbox = nil
	n.pendingChanges = nil
	n.pendingEvidence = nil
	n.knownSenders.pending = nil
	n.loginFailures.pending = nil
	n.mu.Unlock()

	for _, run := range changes {
		n.opts.News(run.entries)
		run.release()
	}
	if len(evidenceUpdates) > 0 {
		n.opts.Heard(evidenceUpdates)
	}
	if len(known) > 0 {
		n.opts.HeardKnown(known)
	}
	for _, report := range loginReports {
		n.opts.HeardGuessed(report.from, report.list)
	}

	if len(out) > 0 {
		n.send(out)
	}
}

// send passes messages to the network and counts them. The caller must not hold the lock.
func (n *Node) send(messages []outgoingMessage) {
	var sent, bytes, failed uint64
	for _, m := range messages {
		msg := withVersion(m.msg, n.versionWith(m.to))
		var ok bool
		if m.stream {
			ok = n.opts.Net.Stream(m.to, msg)
		} else {
			ok = n.opts.Net.Send(m.to, msg)
		}

		if ok {
			sent++
			bytes += uint64(len(msg))
		} else {
			failed++
		}
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.stats.Sent += sent
	n.stats.SentBytes += bytes
	n.stats.Unsent += failed
}

// Flush sends this node's new entries and evidence to every member. Call it every 25 to 50 ms.
func (n *Node) Flush(now time.Time) {
	members := newMemberList(n.opts.Net.Peers(), n.opts.Node)
	v3Members := n.filterByVersion(members, 3)

	n.mu.Lock()
	defer n.unlockAndDispatch()
	n.members = members
	n.v3Members = v3Members
	n.flushOwnLogs(now)
	n.flushEvidence(now)
}

// versionWith returns the protocol version to use with a member. The caller must not hold the lock.
func (n *Node) versionWith(member string) uint32 {
	return min(n.opts.Wire, n.opts.Net.WireVersion(member))
}

// filterByVersion returns the members that support a protocol version. The caller must not hold the lock.
func (n *Node) filterByVersion(list memberList, version uint32) memberList {
	return slices.DeleteFunc(slices.Clone(list), func(m string) bool { return n.versionWith(m) < version })
}

// recipients returns the members to which entries of l may be sent.
func (n *Node) recipients(l *originLog) memberList {
	if l.isDNSBL() {
		return n.v3Members
	}
	return n.members
}

func (n *Node) flushOwnLogs(now time.Time) {
	if n.clock.isMuted(now) {
		return
	}
	for _, l := range n.ownLogs {
		n.flushLog(l, now)
	}
}

func (n *Node) flushLog(l *originLog, now time.Time) {
	from := l.sentSeq
	seq := n.lastAssignedSeq(l)
	if seq <= from {
		return
	}

	l.known = l.known.add(from+1, seq)
	l.highestSeq = seq
	l.sentSeq = seq

	recipients := n.recipients(l)
	if len(recipients) == 0 {
		return
	}

	l.flushedAt = now
	l.announcementsLeft = announcements
	packets, total := n.encodePackets(l, from+1, seq, now)
	for _, to := range recipients {
		if total > maxChunkSize {
			n.queueBundles(to, packets)
			continue
		}
		for _, packet := range packets {
			n.queueMessage(to, packet)
		}
	}
}

// recordsHeader encodes the start of a kindRecords message for one of this node's logs, whose last entry is top.
func (n *Node) recordsHeader(l *originLog, top uint64, now time.Time) []byte {
	b := logHeader(kindRecords, n.opts.Node, l.epoch)
	b = binary.AppendUvarint(b, unixMillis(now))
	return binary.AppendUvarint(b, top)
}

// encodePackets encodes an inclusive range of this node's own entries as datagrams, and also returns their total size.
func (n *Node) encodePackets(l *originLog, from, to uint64, now time.Time) (packets [][]byte, total int) {
	head := n.recordsHeader(l, to, now)
	w := recordWriter{omitSummaries: len(n.v3Members) == 0}
	finishPacket := func() {
		if w.count > 0 {
			packets = append(packets, w.buf)
			total += len(w.buf)
		}
	}

	n.table.Log(n.opts.Node, l.epoch, from, to, func(e *block.Entry) bool {
		if w.count > 0 && w.add(e, n.opts.Datagram) {
			return true
		}

		finishPacket()
		if total > maxFlushBytes {
			n.stats.Dropped++
			w.count = 0
			return false
		}

		w.buf = append(make([]byte, 0, n.opts.Datagram), head...)
		w.start(e.Seq-1, e.Stamp)
		w.add(e, MaxMessage) // a single record with two long names may be too long for a datagram
		return true
	})
	finishPacket()
	return packets, total
}

// bundlePackets combines packets into kindBundle messages of up to maxChunkSize bytes.
func bundlePackets(packets [][]byte) (list [][]byte) {
	var b []byte
	for _, p := range packets {
		if b == nil || len(b)+len(p)+4 > maxChunkSize {
			if b != nil {
				list = append(list, b)
			}
			b = appendHeader(make([]byte, 0, maxChunkSize), kindBundle)
		}
		b = binary.AppendUvarint(b, uint64(len(p)))
		b = append(b, p...)
	}
	if b != nil {
		list = append(list, b)
	}
	return list
}

// announceLastSeq sends the last sequence number to all members shortly after a burst of new entries, so that they can
// detect the loss of the burst's final packet.
func (n *Node) announceLastSeq(l *originLog, now time.Time) {
	if l.announcementsLeft == 0 || n.clock.muteReason != "" {
		return
	}
	announced := announcements - l.announcementsLeft
	if now.Sub(l.flushedAt) < time.Duration(announced+1)*tickInterval {
		return
	}

	l.announcementsLeft--
	w := recordWriter{buf: n.recordsHeader(l, l.sentSeq, now)}
	w.start(l.sentSeq, 0)
	for _, to := range n.recipients(l) {
		n.queueMessage(to, w.buf)
	}
}

// Tick runs the periodic work that is due: it checks with a peer which entries either side lacks, requests missing
// entries and removes old state. Call it four times a second.
func (n *Node) Tick(now time.Time) {
	members := newMemberList(n.opts.Net.Peers(), n.opts.Node)
	inboxDelay := n.opts.Net.Behind()
	v2Members := n.filterByVersion(members, 2)
	v3Members := n.filterByVersion(members, 3)
	v4Members := n.filterByVersion(members, compareVersion)

	n.mu.Lock()
	defer n.unlockAndDispatch()
	n.members = members
	n.v3Members = v3Members

	if !isWithin(n.lastTick, tickInterval-tickInterval/10, now) {
		n.lastTick = now
		for _, l := range n.logs {
			copy(l.highestSeqHistory[1:], l.highestSeqHistory[:])
			l.highestSeqHistory[0] = l.highestSeq
			n.trackLag(l, now)
		}
	}

	n.clock.updateMuteState(now)
	n.flushOwnLogs(now)
	for _, l := range n.ownLogs {
		n.announceLastSeq(l, now)
	}

	n.sendKnownSenders(v2Members, now)
	n.sendLoginFailures(v2Members, now)
	n.requestSummaries(now)
	n.compareEntries(v4Members, now)

	if len(n.members) > 0 && hasReached(n.nextSync, 2*syncInterval, now) {
		jitter := time.Duration(n.opts.Rand.Int64N(int64(tickInterval))) - tickInterval/2
		n.nextSync = now.Add(syncInterval + jitter)
		peer := n.members[n.opts.Rand.IntN(len(n.members))]
		n.sendHello(peer, now)
	}
	if hasReached(n.nextSweep, time.Hour, now) {
		n.nextSweep = now.Add(time.Minute)
		n.sweep(now)
	}

	for _, l := range n.logs.sorted() {
		n.expirePull(l, inboxDelay, now)
		n.tryPull(l, now)
	}
}

// isWithin reports whether less than d has passed since start. It returns false if the clock has been set back to
// before start.
func isWithin(start time.Time, d time.Duration, now time.Time) bool {
	elapsed := now.Sub(start)
	return elapsed >= 0 && elapsed < d
}

// hasReached reports whether now has reached t. It also returns true if t is more than maxWait ahead, which means that
// the clock has been set back.
func hasReached(t time.Time, maxWait time.Duration, now time.Time) bool {
	wait := t.Sub(now)
	return wait <= 0 || wait > maxWait
}

// expirePull abandons the request for missing entries of l if its reply is overdue.
func (n *Node) expirePull(l *originLog, inboxDelay time.Duration, now time.Time) {
	p := &l.pull
	if p.id == 0 || !p.isOverdue(now, now.Add(-inboxDelay), n.members.contains(p.peer)) {
		return
	}

	n.stats.Timeouts++
	if l.timedOutPull.peer != p.peer || now.Sub(l.timedOutPull.sentAt).Abs() > maxRTT {
		l.timedOutPull = *p
	}
	n.endPull(l)

	l.minPullTimeout = min(max(2*l.minPullTimeout, 2*initialPullTimeout), maxPullBackoff)
	l.peerOffer.peer = ""
	l.replySeries.peer = ""
}

// sorted returns the logs ordered by origin and epoch, so that iteration is deterministic.
func (m originLogMap) sorted() []*originLog {
	return slices.SortedFunc(maps.Values(m), func(a, b *originLog) int {
		return cmp.Or(strings.Compare(a.origin, b.origin), cmp.Compare(a.epoch, b.epoch))
	})
}

// sweep removes the state that is no longer needed.
func (n *Node) sweep(now time.Time) {
	for k, l := range n.logs {
		old := l.baseEpoch() != n.newestEpoch[k.origin] && now.Sub(block.EpochTime(k.epoch)) > emptyLogTTL
		// A log is empty if its epoch was announced but no entries were received.
		empty := len(l.known) == 0 && len(l.skipped) == 0 && l.pull.id == 0
		obsolete := !n.isOwnLog(l) && (old || empty)
		if obsolete && n.table.LogLen(k.origin, k.epoch) == 0 {
			if l.pull.id != 0 {
				n.endPull(l)
			}
			delete(n.logs, k)
		} else if !n.tableFullAt.IsZero() {
			l.skipped = nil // retry the skipped entries: the block table may have free space again
		}
	}

	n.tableFullAt = time.Time{}

	clear(n.newestEpoch)
	for k, l := range n.logs {
		n.newestEpoch[k.origin] = max(n.newestEpoch[k.origin], l.baseEpoch())
	}

	n.clock.sweep(now)
	n.evidence.sweep(now)
	maps.DeleteFunc(n.alarms, func(_ string, a Alarm) bool { return now.Sub(a.Last).Abs() > 10*time.Minute })

	deleteNonMembers(n.rtts, n.members)
	deleteNonMembers(n.receipts, n.members)
	deleteNonMembers(n.knownSenders.cursors, n.members)
	deleteNonMembers(n.knownSenders.quotaUsedUntil, n.members)
	deleteNonMembers(n.loginFailures.lastReceived, n.members)

}

// These are the format versions of the saved replication state. Version 2 differs only in that it includes the separate
// epochs of DNSBL blocks. The new version number makes release 0.2.0 reject such a state, instead of misreading those
// epochs as times in the future.
const (
	stateVersion      = 1
	stateVersionDNSBL = 2
)

// State returns the replication state to persist with the block table's entries. Call it before block.Table.Drain and
// save both results in one transaction. Otherwise the saved state could claim that this node has entries that are
// missing from the state file.
func (n *Node) State() []byte {
	n.mu.Lock()
	defer n.mu.Unlock()

	b := binary.BigEndian.AppendUint64([]byte{stateVersion}, n.ownLogs[0].epoch)
	suspended := n.table.Suspended()
	b = binary.AppendUvarint(b, uint64(len(suspended)))
	for _, name := range suspended {
		b = appendString(b, name)
	}

	list := make([]digestEntry, 0, len(n.logs))
	for _, l := range n.logs.sorted() {
		if l.isDNSBL() {
			if len(l.known) == 0 {
				continue
			}
			b[0] = stateVersionDNSBL
		}
		list = append(list, digestEntry{l.origin, l.epoch, l.known})
	}

	b, _ = appendDigest(b, list, math.MaxInt)
	return b
}

var errBadState = errors.New("malformed replication state")

// restoreState loads replication state that was saved with Node.State.
func (n *Node) restoreState(b []byte, now time.Time) error {
	if len(b) == 0 {
		return nil
	}

	r := &reader{buf: b}
	version := r.readUint8()
	if version != stateVersion && version != stateVersionDNSBL {
		return errBadState
	}
	r.readUint64() // the epoch of the run that saved the state, which releases up to 0.4.0 need
	var suspended []string
	for count := r.readUvarint(); count > 0 && !r.failed; count-- {
		suspended = append(suspended, r.readName())
	}
	list := r.readDigest()
	if r.failed || len(list) > maxOriginLogs {
		return errBadState
	}

	for _, name := range suspended {
		n.table.Suspend(name, true, now)
	}
	for _, entry := range list {
		l := n.getOrCreateLog(entry.origin, entry.epoch)
		for _, span := range entry.known {
			l.known = l.known.add(span.from, span.to)
		}
		l.highestSeq = l.known.highest()
	}
	return nil
}

// digestEntries returns the sequence numbers that this node has, grouped by creating node and epoch, for advertising to
// a member. It includes the epochs that still have entries, and the newest epoch of each node. DNSBL blocks are
// included only if the member supports protocol version 3.
func (n *Node) digestEntries(supportsV3 bool) []digestEntry {
	var list []digestEntry
	for _, l := range n.logs.sorted() {
		if l.isDNSBL() && !supportsV3 {
			continue
		}
		if len(l.known) == 0 {
			continue
		}
		isNewest := n.isOwnLog(l) || l.baseEpoch() == n.newestEpoch[l.origin]
		if isNewest || n.table.LogLen(l.origin, l.epoch) > 0 {
			list = append(list, digestEntry{l.origin, l.epoch, l.known})
		}
	}
	return list
}

func hashDigest(list []digestEntry) uint64 {
	h := fnv.New64a()
	b, _ := appendDigest(nil, list, math.MaxInt)
	_, _ = h.Write(b)
	return h.Sum64()
}

// Digest returns a message of at most 8 KB that lists which entries this node has, as ranges of sequence numbers. Every
// protocol version can read it.
func (n *Node) Digest() []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.encodeDigest(n.digestEntries(false), 0, n.opts.Clock())
}

func (n *Node) encodeDigest(list []digestEntry, flags byte, now time.Time) []byte {
	head := func(flags byte) []byte {
		b := append(appendHeader(nil, kindDigest), flags)
		return binary.AppendUvarint(b, unixMillis(now))
	}
	b, encoded := appendDigest(head(flags), list, maxDigest)
	if encoded == len(list) {
		return b
	}

	// The full list of known sequence numbers does not fit into one message, so send a part that starts at a random
	// position. Move that position back to a node's first epoch, so that the node's epochs are not split.
	at := n.opts.Rand.IntN(len(list))
	for at > 0 && list[at].origin == list[at-1].origin {
		at--
	}
	b, _ = appendDigest(head(flags|digestPartial), slices.Concat(list[at:], list[:at]), maxDigest)
	return b
}
