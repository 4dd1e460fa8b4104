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

// maxEvidenceRecordSize is the number of bytes that must be free in a packet before a record is added to it.
const maxEvidenceRecordSize = 40

// maxEvidenceQueue is the maximum number of sources whose scores are waiting to be sent to the peers.
const maxEvidenceQueue = 20_000

// evidenceRepeatInterval is the minimum time before ReplyWithEvidence sends a source's unchanged score to the peers
// again.
const evidenceRepeatInterval = 5 * time.Second

// EvidenceUpdate identifies a source for which a peer has reported new penalty points or accepted mail.
type EvidenceUpdate struct {
	Source netip.Prefix
	// Asks is true if the peer reported or withheld penalty points for the source, which asks for evidence in its
	// favor. If this node has accepted mail from the source, the caller should call ReplyWithEvidence.
	Asks bool
}

// evidenceRecord is what one node has reported about a source.
type evidenceRecord struct {
	timestamp     uint64 // Unix time in milliseconds
	penalty       uint32
	acceptedCount uint32
	origin        uint16 // ID of the reporting node; 0 for this node
}

type evidenceStore struct {
	mu   sync.Mutex
	opts EvidenceOptions

	records map[netip.Prefix][]evidenceRecord // by source
	total   int                               // number of records of all sources

	originIDs    map[string]uint16 // IDs of the peers, starting at 1
	recordCounts map[uint16]int    // number of stored evidence records per reporting node

	queue  []netip.Prefix        // sources whose record of this node waits for the next Flush
	queued map[netip.Prefix]bool // the same sources as a set

	droppedCount uint64
}

func (s *evidenceStore) init(o EvidenceOptions) {
	o.Threshold = cmp.Or(o.Threshold, 100)
	o.HalfLife = cmp.Or(o.HalfLife, time.Hour)
	o.Floor = cmp.Or(o.Floor, 10)
	o.Max = cmp.Or(o.Max, 200_000)
	s.opts = o

	s.records = map[netip.Prefix][]evidenceRecord{}
	s.originIDs = map[string]uint16{}
	s.recordCounts = map[uint16]int{}
	s.queued = map[netip.Prefix]bool{}
}

// toSource returns the source that contains p, which is an IPv4 /32 or an IPv6 /64. ok is false if p is larger.
func toSource(p netip.Prefix) (source netip.Prefix, ok bool) {
	addr := p.Addr()
	if addr.Is4() {
		return p, p.IsSingleIP()
	}
	return netip.PrefixFrom(addr, 64).Masked(), !addr.Is4In6() && p.Bits() >= 64
}

func (s *evidenceStore) find(k netip.Prefix, origin uint16) *evidenceRecord {
	records := s.records[k]
	for i := range records {
		if records[i].origin == origin {
			return &records[i]
		}
	}
	return nil
}

// put stores an evidence record unless a newer one exists for the same source and node. Its results report whether the
// record was stored and whether there was capacity for it.
func (s *evidenceStore) put(k netip.Prefix, record evidenceRecord) (stored, hasCapacity bool) {
	if old := s.find(k, record.origin); old != nil {
		if record.timestamp <= old.timestamp {
			return false, true
		}
		*old = record
		return true, true
	}
	if !s.hasRoom(record.origin) {
		return false, false
	}

	s.records[k] = append(s.records[k], record)
	s.recordCounts[record.origin]++
	s.total++
	return true, true
}

// hasRoom reports whether a node may add a record. The limits of a peer leave room for this node and for other peers.
func (s *evidenceStore) hasRoom(origin uint16) bool {
	if s.total >= s.opts.Max {
		return false
	}
	if origin == 0 {
		return true
	}

	quarter := s.opts.Max / 4
	ofAllPeers := s.total - s.recordCounts[0]
	return s.recordCounts[origin] < quarter && ofAllPeers < 3*quarter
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

// isExpired reports whether a record is two half-lives old at a Unix time in milliseconds.
func (s *evidenceStore) isExpired(r evidenceRecord, at uint64) bool {
	return r.timestamp+uint64(2*s.opts.HalfLife/time.Millisecond) <= at
}

// decayedPenalty returns the penalty points of a record at a Unix time in milliseconds.
func (s *evidenceStore) decayedPenalty(r evidenceRecord, at uint64) float64 {
	age := float64(at - min(at, r.timestamp))
	return float64(r.penalty) * math.Exp2(-age/float64(s.opts.HalfLife.Milliseconds()))
}

// sweep removes expired records.
func (s *evidenceStore) sweep(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	at := unixMillis(now)
	s.total = 0
	clear(s.recordCounts)
	for k, records := range s.records {
		records = slices.DeleteFunc(records, func(r evidenceRecord) bool { return s.isExpired(r, at) })
		if len(records) == 0 {
			delete(s.records, k)
			continue
		}

		s.records[k] = records
		s.total += len(records)
		for _, r := range records {
			s.recordCounts[r.origin]++
		}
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
	k, ok := toSource(source)
	if !ok {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	timestamp := unixMillis(now)
	if r := s.find(k, 0); r != nil {
		previous := s.decayedPenalty(*r, timestamp)
		samePenalty := math.Abs(float64(penalty)-previous) < max(1, previous/10)
		sameAccepted := accepted <= r.acceptedCount+r.acceptedCount/10
		repeatDue := isReply && timestamp >= r.timestamp+uint64(evidenceRepeatInterval/time.Millisecond)
		if samePenalty && sameAccepted && !repeatDue {
			return false
		}
		timestamp = max(timestamp, r.timestamp+1)
	} else if penalty < s.opts.Floor && !isReply {
		return false
	}

	_, hasCapacity := s.put(k, evidenceRecord{timestamp: timestamp, penalty: penalty, acceptedCount: accepted})
	if !hasCapacity || len(s.queue) >= maxEvidenceQueue {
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
	k, ok := toSource(source)
	if !ok {
		return 0, 0
	}

	now := n.opts.Clock()
	store := &n.evidence
	store.mu.Lock()
	defer store.mu.Unlock()
	records := store.records[k]
	if len(records) == 0 {
		return 0, 0
	}

	at := unixMillis(now)
	cleared := uint64(n.table.ClearedAt(source)) >> 16 // the Unix milliseconds of the stamp
	suspended := map[uint16]bool{}
	for _, name := range n.table.Suspended() {
		suspended[store.originIDs[name]] = true
	}

	for _, r := range records {
		outdated := r.timestamp <= cleared || store.isExpired(r, at)
		if r.origin == 0 || outdated || suspended[r.origin] {
			continue
		}
		penalty += min(store.decayedPenalty(r, at), store.opts.Threshold/2)
		accepted += uint64(min(r.acceptedCount, maxAcceptedMessages))
	}
	return penalty, accepted
}

// flushEvidence sends the evidence queued by ShareEvidence and ReplyWithEvidence to all members.
func (n *Node) flushEvidence(now time.Time) {
	store := &n.evidence
	store.mu.Lock()
	defer store.mu.Unlock()

	if len(store.queue) == 0 {
		return
	}
	if len(n.members) == 0 || n.clock.muteReason != "" {
		clear(store.queued)
		store.queue = nil
		return
	}

	base := unixMillis(now)
	head := appendString(appendHeader(nil, kindEvidence), n.opts.Node)
	head = binary.AppendUvarint(head, base)
	head = binary.BigEndian.AppendUint64(head, base)

	for i := 0; i < maxEvidencePackets && len(store.queue) > 0; i++ {
		packet := append(make([]byte, 0, MaxDatagram), head...)
		for len(store.queue) > 0 && len(packet) < n.opts.Datagram-maxEvidenceRecordSize {
			k := store.queue[0]
			store.queue = store.queue[1:]
			delete(store.queued, k)
			if r := store.find(k, 0); r != nil {
				packet = store.appendRecord(packet, k, r, base)
			}
		}
		for _, to := range n.members {
			n.queueMessage(to, packet)
		}
	}

	if len(store.queue) == 0 {
		store.queue = nil
	}
}

// appendRecord encodes a record of this node, with its timestamp relative to base.
func (s *evidenceStore) appendRecord(b []byte, source netip.Prefix, r *evidenceRecord, base uint64) []byte {
	if source.Addr().Is4() {
		b = append(b, 4)
	} else {
		b = append(b, 6)
	}
	b = append(b, sourceBytes(source.Addr())...)
	b = binary.AppendVarint(b, int64(r.timestamp)-int64(base))

	penalty, accepted := s.valuesToSend(r)
	b = binary.AppendUvarint(b, uint64(penalty))
	return binary.AppendUvarint(b, uint64(accepted))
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

// readEvidenceRecord reads a record whose timestamp is relative to base.
func (r *reader) readEvidenceRecord(base uint64) (source netip.Prefix, record evidenceRecord) {
	switch r.readUint8() {
	case 4:
		r.readPrefix(&source, formIPv4Addr)
	case 6:
		r.readPrefix(&source, formIPv6Net64)
	default:
		r.fail()
	}

	timestamp := int64(base) + r.readVarint()
	if timestamp < 0 || timestamp >= 1<<48 {
		r.fail()
	}
	record.timestamp = uint64(timestamp)

	record.penalty = uint32(min(r.readUvarint(), math.MaxUint32))
	record.acceptedCount = uint32(min(r.readUvarint(), math.MaxUint32))
	return source, record
}

func (n *Node) onEvidence(from string, r *reader, now time.Time) error {
	origin := r.readName()
	r.readTime() // the sender's clock is not used
	base := r.readUint64()
	if r.failed || base >= 1<<48 {
		return errMalformed
	}

	var sources []netip.Prefix
	var records []evidenceRecord
	for !r.failed && len(r.buf) > 0 {
		source, record := r.readEvidenceRecord(base)
		sources = append(sources, source)
		records = append(records, record)
	}
	if r.failed {
		return errMalformed
	}
	if origin != from {
		return errForgedOrigin
	}

	store := &n.evidence
	store.mu.Lock()
	defer store.mu.Unlock()

	id := store.originID(origin)
	if id == 0 {
		store.droppedCount += uint64(len(records))
		return nil
	}

	at := unixMillis(now)
	for i, record := range records {
		inFuture := record.timestamp > at+uint64(block.MaxAhead/time.Millisecond)
		if inFuture || store.isExpired(record, at) {
			store.droppedCount++
			continue
		}

		record.origin = id
		stored, hasCapacity := store.put(sources[i], record)
		if !hasCapacity {
			store.droppedCount++
		}
		if stored && n.opts.Heard != nil {
			withheld := record.penalty == 0 && record.acceptedCount == 0
			asks := record.penalty >= store.opts.Floor || withheld
			n.pendingEvidence = append(n.pendingEvidence, EvidenceUpdate{Source: sources[i], Asks: asks})
		}
	}
	return nil
}
