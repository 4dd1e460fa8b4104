package replica

import (
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Nodes share evidence about sources because an attacker may make only a few attempts at each node. For each source, a
// node publishes two values: the penalty points of its score and the number of messages accepted from it. A node stores
// one record per reporting node and source, and the newest timestamp wins. If a message is lost, the values are sent
// again once they have grown. When one node reports penalty points for a source, its peers reply with their evidence in
// the source's favor (ReplyWithEvidence).
//
// The records have their own lock, which is acquired after the node's lock and before the block table's. ShareEvidence,
// ReplyWithEvidence and RemoteEvidence may therefore be called while holding locks that Options.Accepted acquires.

// EvidenceOptions configure how the penalty points that other nodes report for a source are weighted and stored.
type EvidenceOptions struct {
	// Threshold is the score at which a source is blocked. The penalty points reported by one peer count for at most
	// half of this score. The default is 100.
	Threshold float64
	// HalfLife is the half-life of penalty points. Evidence expires after two half-lives. The default is one hour.
	HalfLife time.Duration
	// Floor is the minimum number of penalty points that a source must have to be reported to the peers. The default is
	// 10.
	Floor uint32
	// Max is the maximum number of stored records, one per source and reporting node. One peer may use a quarter of
	// them, and all peers together three quarters. The default is 200,000.
	Max int
	// WithholdPoints keeps the penalty points of this node from the peers. The node then asks for their evidence with a
	// record in which both values are 0. Releases up to 0.4.0 do not reply to that.
	WithholdPoints bool
}

// maxAcceptedMessages caps the number of emails that one peer can claim to have accepted from a source. The scorer
// applies the same cap to mail accepted locally. The cap limits how much a malicious node can improve an attacker's
// score.
const maxAcceptedMessages = 5000

// maxEvidencePackets limits the packets with source scores that one call of Node.Flush sends to each peer.
const maxEvidencePackets = 4

// maxEvidenceQueue is the maximum number of sources whose scores are waiting to be sent to the peers.
const maxEvidenceQueue = 20_000

// evidenceRepeatInterval is the minimum time before ReplyWithEvidence sends a source's unchanged score to the peers
// again.
const evidenceRepeatInterval = 5 * time.Second

// EvidenceUpdate identifies a source for which a peer has reported new penalty points or accepted mail.
type EvidenceUpdate struct {
	Source netip.Prefix
	// Asks is true if the peer reported or withheld penalty points for the source, which asks for evidence in its favor.
	// If this node has accepted mail from the source, the caller should call ReplyWithEvidence.
	Asks bool
}

// sourceKey is an IPv4 address or an IPv6 /64. It contains no pointers, which saves garbage collection work.
type sourceKey struct {
	addr uint64
	v6   bool
}

type evidenceRecord struct {
	source        sourceKey
	timestamp     uint64 // Unix time in milliseconds
	penalty       uint32
	acceptedCount uint32
	next          uint32 // 1-based index of the source's next record, or of the next free record; 0 if none
	origin        uint16 // ID of the reporting node; 0 for this node
	inUse         bool
}

type evidenceStore struct {
	mu           sync.Mutex
	opts         EvidenceOptions
	records      []evidenceRecord
	freeHead     uint32
	freeCount    int
	firstRecord  map[sourceKey]uint32
	originIDs    map[string]uint16 // IDs of the peers, starting at 1
	recordCounts map[uint16]int    // number of stored evidence records per reporting node
	queue        []sourceKey
	queued       map[sourceKey]bool

	droppedCount uint64
}

func (s *evidenceStore) init(o EvidenceOptions) {
	o.Threshold = cmp.Or(o.Threshold, 100)
	o.HalfLife = cmp.Or(o.HalfLife, time.Hour)
	o.Floor = cmp.Or(o.Floor, 10)
	o.Max = cmp.Or(o.Max, 200_000)
	s.opts = o
	s.firstRecord = map[sourceKey]uint32{}
	s.originIDs = map[string]uint16{}
	s.recordCounts = map[uint16]int{}
	s.queued = map[sourceKey]bool{}
}

func toSourceKey(p netip.Prefix) (sourceKey, bool) {
	a := p.Addr()
	switch {
	case a.Is4() && p.Bits() == 32:
		b := a.As4()
		return sourceKey{uint64(binary.BigEndian.Uint32(b[:])), false}, true
	case a.Is6() && !a.Is4In6() && p.Bits() >= 64:
		b := a.As16()
		return sourceKey{binary.BigEndian.Uint64(b[:8]), true}, true
	}
	return sourceKey{}, false
}

func (k sourceKey) prefix() netip.Prefix {
	if !k.v6 {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], uint32(k.addr))
		return netip.PrefixFrom(netip.AddrFrom4(b), 32)
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], k.addr)
	return netip.PrefixFrom(netip.AddrFrom16(b), 64)
}

func (s *evidenceStore) find(k sourceKey, origin uint16) *evidenceRecord {
	for i := s.firstRecord[k]; i != 0; i = s.records[i-1].next {
		if r := &s.records[i-1]; r.origin == origin {
			return r
		}
	}
	return nil
}

// put stores an evidence record unless a newer one exists for the same source and node. Its results report whether the
// record was stored and whether there was capacity for it.
func (s *evidenceStore) put(k sourceKey, origin uint16, timestamp uint64, penalty, accepted uint32) (stored, hasCapacity bool) {
	if r := s.find(k, origin); r != nil {
		if timestamp <= r.timestamp {
			return false, true
		}
		r.timestamp = timestamp
		r.penalty = penalty
		r.acceptedCount = accepted
		return true, true
	}
	if used := len(s.records) - s.freeCount; origin != 0 && (s.recordCounts[origin] >= s.opts.Max/4 || used-s.recordCounts[0] >= s.opts.Max/4*3) {
		return false, false // leave room for the records of this node and of other peers
	}
	i := s.freeHead
	switch {
	case i != 0:
		s.freeHead = s.records[i-1].next
		s.freeCount--
	case len(s.records) >= s.opts.Max:
		return false, false
	default:
		s.records = append(s.records, evidenceRecord{})
		i = uint32(len(s.records))
	}
	s.records[i-1] = evidenceRecord{
		source:        k,
		timestamp:     timestamp,
		penalty:       penalty,
		acceptedCount: accepted,
		next:          s.firstRecord[k],
		origin:        origin,
		inUse:         true,
	}
	s.firstRecord[k] = i
	s.recordCounts[origin]++
	return true, true
}

// originID returns the ID of a peer, assigning one if necessary. It returns 0 if there are too many peers.
func (s *evidenceStore) originID(origin string) uint16 {
	if id := s.originIDs[origin]; id != 0 {
		return id
	}
	if len(s.originIDs) >= maxOriginLogs {
		return 0
	}
	used := make(map[uint16]bool, len(s.originIDs))
	for _, id := range s.originIDs {
		used[id] = true
	}
	id := uint16(1)
	for used[id] {
		id++
	}
	s.originIDs[origin] = id
	return id
}

func (s *evidenceStore) ttlMillis() uint64 { return uint64(2 * s.opts.HalfLife / time.Millisecond) }

// sweep removes expired records.
func (s *evidenceStore) sweep(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := unixMillis(now)
	for i := range s.records {
		r := &s.records[i]
		if !r.inUse || r.timestamp+s.ttlMillis() > at {
			continue
		}
		me := uint32(i + 1)
		if s.firstRecord[r.source] == me {
			if r.next == 0 {
				delete(s.firstRecord, r.source)
			} else {
				s.firstRecord[r.source] = r.next
			}
		} else {
			p := s.firstRecord[r.source]
			for s.records[p-1].next != me {
				p = s.records[p-1].next
			}
			s.records[p-1].next = r.next
		}
		s.recordCounts[r.origin]--
		if s.recordCounts[r.origin] == 0 {
			delete(s.recordCounts, r.origin)
		}
		*r = evidenceRecord{next: s.freeHead}
		s.freeHead = me
		s.freeCount++
	}
	maps.DeleteFunc(s.originIDs, func(_ string, id uint16) bool { return s.recordCounts[id] == 0 })
}

// ShareEvidence publishes this node's evidence for a source, which is an IPv4 /32 or an IPv6 /64. penalty is the
// source's current penalty points, and accepted is the number of messages accepted from it. Nothing is sent if the
// points are below EvidenceOptions.Floor, or if the values have changed by less than 10% since they were last sent.
// ShareEvidence reports whether the evidence was queued for sending.
func (n *Node) ShareEvidence(source netip.Prefix, penalty, accepted uint32) bool {
	return !n.clock.muted.Load() && n.evidence.enqueue(n.opts.Clock(), source, penalty, accepted, false)
}

// ReplyWithEvidence is like ShareEvidence, but for a source that a peer has penalized (see EvidenceUpdate.Asks). It
// also sends points below EvidenceOptions.Floor, and it resends unchanged values after a few seconds.
func (n *Node) ReplyWithEvidence(source netip.Prefix, penalty, accepted uint32) bool {
	return !n.clock.muted.Load() && n.evidence.enqueue(n.opts.Clock(), source, penalty, accepted, true)
}

// enqueue queues a source's penalty points and accepted message count for the next Flush, unless similar values have
// already been sent to the peers.
func (s *evidenceStore) enqueue(now time.Time, source netip.Prefix, penalty, accepted uint32, isReply bool) bool {
	k, ok := toSourceKey(source)
	if !ok {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	timestamp := unixMillis(now)
	if r := s.find(k, 0); r != nil {
		was := float64(r.penalty) * math.Exp2(-float64(timestamp-min(timestamp, r.timestamp))/float64(s.opts.HalfLife.Milliseconds()))
		same := math.Abs(float64(penalty)-was) < max(1, was/10) && accepted <= r.acceptedCount+r.acceptedCount/10
		if same && (!isReply || timestamp < r.timestamp+uint64(evidenceRepeatInterval/time.Millisecond)) {
			return false
		}
		timestamp = max(timestamp, r.timestamp+1)
	} else if penalty < s.opts.Floor && !isReply {
		return false
	}
	if _, hasCapacity := s.put(k, 0, timestamp, penalty, accepted); !hasCapacity || len(s.queue) >= maxEvidenceQueue {
		s.droppedCount++
		return false
	}
	if !s.queued[k] {
		s.queued[k] = true
		s.queue = append(s.queue, k)
	}
	return true
}

// RemoteEvidence returns the peers' evidence for a source: the sum of their penalty points, decayed to the current
// time, and the sum of their accepted messages. A single peer adds at most half the threshold. Evidence from suspended
// nodes, and evidence that predates an unblock of the source, is ignored.
func (n *Node) RemoteEvidence(source netip.Prefix) (penalty float64, accepted uint64) {
	k, ok := toSourceKey(source)
	if !ok {
		return 0, 0
	}
	now := n.opts.Clock()
	v := &n.evidence
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.firstRecord[k] == 0 {
		return 0, 0
	}
	at := unixMillis(now)
	cleared := uint64(n.table.ClearedAt(source)) >> 16
	suspended := map[uint16]bool{}
	for _, name := range n.table.Suspended() {
		suspended[v.originIDs[name]] = true
	}
	for i := v.firstRecord[k]; i != 0; i = v.records[i-1].next {
		r := &v.records[i-1]
		if r.origin == 0 || r.timestamp <= cleared || r.timestamp+v.ttlMillis() <= at || suspended[r.origin] {
			continue
		}
		age := float64(at - min(at, r.timestamp))
		penalty += min(float64(r.penalty)*math.Exp2(-age/float64(v.opts.HalfLife.Milliseconds())), v.opts.Threshold/2)
		accepted += uint64(min(r.acceptedCount, maxAcceptedMessages))
	}
	return penalty, accepted
}

// flushEvidence sends the evidence queued by ShareEvidence and ReplyWithEvidence to all members.
func (n *Node) flushEvidence(now time.Time) {
	v := &n.evidence
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.queue) == 0 {
		return
	}
	if len(n.members) == 0 || n.clock.muteReason != "" {
		clear(v.queued)
		v.queue = nil
		return
	}
	head := appendString(appendHeader(nil, kindEvidence), n.opts.Node)
	head = binary.AppendUvarint(head, unixMillis(now))
	at := 0
	for range maxEvidencePackets {
		if at >= len(v.queue) {
			break
		}
		b := append(make([]byte, 0, MaxDatagram), head...)
		base := unixMillis(now)
		b = binary.BigEndian.AppendUint64(b, base)
		for ; at < len(v.queue) && len(b) < n.opts.Datagram-40; at++ {
			k := v.queue[at]
			delete(v.queued, k)
			r := v.find(k, 0)
			if r == nil {
				continue
			}
			if k.v6 {
				b = binary.BigEndian.AppendUint64(append(b, 6), k.addr)
			} else {
				b = binary.BigEndian.AppendUint32(append(b, 4), uint32(k.addr))
			}
			b = binary.AppendVarint(b, int64(r.timestamp)-int64(base))
			penalty, accepted := v.valuesToSend(r)
			b = binary.AppendUvarint(b, uint64(penalty))
			b = binary.AppendUvarint(b, uint64(accepted))
		}
		for _, to := range n.members {
			n.queueMessage(to, b)
		}
	}
	v.queue = v.queue[at:]
	if len(v.queue) == 0 {
		v.queue = nil
	}
}

// valuesToSend applies EvidenceOptions.WithholdPoints to a record of this node.
func (s *evidenceStore) valuesToSend(r *evidenceRecord) (penalty, accepted uint32) {
	switch {
	case !s.opts.WithholdPoints:
		return r.penalty, r.acceptedCount
	case r.penalty >= s.opts.Floor:
		return 0, 0
	}
	return 0, r.acceptedCount
}

func (n *Node) onEvidence(from string, r *reader, now time.Time) error {
	origin, _, base := r.readName(), r.readTime(), r.readUint64()
	if r.failed || base >= 1<<48 {
		return malformedError(kindEvidence)
	}
	type item struct {
		k                 sourceKey
		timestamp         uint64
		penalty, accepted uint32
	}
	var list []item
	for !r.failed && len(r.buf) > 0 {
		var it item
		switch r.readUint8() {
		case 4:
			if t := r.readBytes(4); t != nil {
				it.k = sourceKey{uint64(binary.BigEndian.Uint32(t)), false}
			}
		case 6:
			it.k = sourceKey{r.readUint64(), true}
		default:
			r.fail()
		}
		timestamp := int64(base) + r.readVarint()
		it.penalty, it.accepted = uint32(min(r.readUvarint(), math.MaxUint32)), uint32(min(r.readUvarint(), math.MaxUint32))
		if timestamp < 0 || timestamp >= 1<<48 {
			r.fail()
		}
		it.timestamp = uint64(timestamp)
		list = append(list, it)
	}
	if r.failed {
		return malformedError(kindEvidence)
	}
	if origin != from {
		return errForgedOrigin
	}
	v := &n.evidence
	at := unixMillis(now)
	v.mu.Lock()
	defer v.mu.Unlock()
	id := v.originID(origin)
	if id == 0 {
		v.droppedCount += uint64(len(list))
		return nil
	}
	for _, it := range list {
		if it.timestamp+v.ttlMillis() <= at || it.timestamp > at+uint64(block.MaxAhead/time.Millisecond) {
			v.droppedCount++
			continue
		}
		stored, hasCapacity := v.put(it.k, id, it.timestamp, it.penalty, it.accepted)
		if !hasCapacity {
			v.droppedCount++
		}
		if stored && n.opts.Heard != nil {
			asks := it.penalty >= v.opts.Floor || it.penalty == 0 && it.accepted == 0
			n.pendingEvidence = append(n.pendingEvidence, EvidenceUpdate{it.k.prefix(), asks})
		}
	}
	return nil
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
