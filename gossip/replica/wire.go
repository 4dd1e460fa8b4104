package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// WireVersion and WireMin are the highest and lowest supported versions of the wire format. A message is
//
//	version 1 | kind 1 | signature length 1 | signature (0 to 64 bytes, not used yet) | body
//
// A number after a field name is its size in bytes. Other integers are unsigned varints (encoding/binary), or signed
// ones where marked zigzag. Strings are prefixed with their length. Epochs and timestamps (stamp) are 8 bytes,
// big-endian.
//
//	records          origin | epoch | clock | highest seq | run
//	digest           flags 1 | clock | { origin | epochs | { epoch | ranges } }
//	pull             id | origin | epoch | bytes | ranges
//	reply            id | origin | epoch | clock | epochs | { epoch | known ranges } | complete ranges | run
//	evidence         origin | clock | base stamp |
//	                 { form 1 | address 4 or 8 | ms since base, zigzag | penalty | accepted }
//	hello            clock | hash of the digest 8
//	bundle           { length | message }
//	known senders    count | { IPv4 address 4 } | { IPv6 network 8 }, since version 2
//	login failures   { login hash 16 | sources }, since version 2
//	summary request  origin | epoch | ranges, since version 3
//	summary reply    origin | epoch | complete ranges | run, since version 3
//	checksums        flags 1 | clock | log2 of the count 1 | { sum 8 }, since version 4
//	repair           origin | epoch | run, since version 4
//
//	ranges    count | { gap | length-1 }, starting at 1
//	run       base seq | base stamp | { length 1 | record }
//	record    seq - last seq | ms - last ms, zigzag | counter | head 1 | cause + scope<<4 1 | address or target |
//	          until - seconds of the stamp, zigzag, if present | seconds of the stamp - since, zigzag | hits |
//	          DNSBL ID, if the block is based on a single DNSBL |
//	          length 1 | evidence summary, if present, since version 3
//	head      kind (3 bits) | form (2 bits) | has until (1 bit) | has DNSBL ID (1 bit), since version 3 | zero
//	form      0: IPv4, 4 bytes   1: IPv6 /64, 8 bytes   2: 4 bytes and prefix length   3: 16 bytes and prefix length
//
// The clock field is the sender's Unix time in milliseconds. A reader skips records with an unknown kind or head, and
// unknown fields at the end of a record. Node names are the only text: no message contains mailboxes, host names or log
// lines.
//
// Each message uses the highest version that both sides support.
const (
	WireVersion = 4
	WireMin     = 1
)

// These are the message kinds on the wire.
const (
	kindRecords        = 1
	kindDigest         = 2
	kindPull           = 3
	kindReply          = 4
	kindEvidence       = 5
	kindHello          = 6
	kindBundle         = 7
	kindKnownSenders   = 8
	kindLoginFailures  = 9
	kindSummaryRequest = 10
	kindSummaryReply   = 11
	kindChecksums      = 12
	kindRepair         = 13
)

// These are the size limits of the wire format, in bytes.
const (
	MaxDatagram     = 1200      // size of the largest message that is sent as a datagram
	MaxMessage      = 512 << 10 // size of the largest message of any kind
	maxDigest       = 8 << 10
	maxChunkSize    = 256 << 10 // size limit of a pull reply or a bundle of pushed messages
	maxSignatureLen = 64
	maxNameLen      = 255
)

var (
	errMalformed      = errors.New("malformed message")
	errUnknownVersion = errors.New("unsupported message version")
	errUnknownKind    = errors.New("unknown message type")
	errForgedOrigin   = errors.New("message has a forged origin")
)

func appendHeader(b []byte, kind byte) []byte { return append(b, WireMin, kind, 0) }

// withVersion returns msg with its version byte set to one that the receiver supports. The body needs no conversion,
// because later versions only add kinds of messages and records, which earlier versions skip and count.
func withVersion(msg []byte, version uint32) []byte {
	if version < WireMin || msg[0] == byte(version) {
		return msg
	}
	msg = slices.Clone(msg) // the same message may also be sent to other peers
	msg[0] = byte(version)
	return msg
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

func appendRanges(b []byte, s rangeSet) []byte {
	s = s.firstRanges(maxRanges)
	b = binary.AppendUvarint(b, uint64(len(s)))
	last := uint64(0)
	for _, a := range s {
		b = binary.AppendUvarint(b, a.from-last-1)
		b = binary.AppendUvarint(b, a.to-a.from)
		last = a.to
	}
	return b
}

func unixMillis(t time.Time) uint64 { return uint64(max(0, t.UnixMilli())) }

// recordWriter appends records to a message.
type recordWriter struct {
	buf           []byte
	prevSeq       uint64
	prevTimestamp block.Stamp
	count         int
	scratch       []byte
	// omitSummaries leaves out the evidence summary of each block, which nodes before protocol version 3 discard.
	omitSummaries bool
}

// start begins a run of records. Their sequence numbers and timestamps are delta-encoded, starting from seq and stamp.
func (w *recordWriter) start(seq uint64, stamp block.Stamp) {
	w.prevSeq = seq
	w.prevTimestamp = stamp
	w.count = 0
	w.buf = binary.AppendUvarint(w.buf, seq)
	w.buf = binary.BigEndian.AppendUint64(w.buf, uint64(stamp))
}

const (
	flagHasExpiry = 1 << 5
	flagHasDNSBL  = 1 << 6
	flagReserved  = 1 << 7
)

// add appends e, whose sequence number must exceed the previous one. It returns false if the message would exceed limit
// bytes.
func (w *recordWriter) add(e *block.Entry, limit int) bool {
	r := binary.AppendUvarint(w.scratch[:0], e.Seq-w.prevSeq)
	r = binary.AppendVarint(r, int64(e.Stamp>>16)-int64(w.prevTimestamp>>16))
	r = binary.AppendUvarint(r, uint64(e.Stamp&0xffff))
	head := byte(e.Kind)
	if !e.Until.IsZero() {
		head |= flagHasExpiry
	}
	if e.List != 0 {
		head |= flagHasDNSBL
	}
	var a [16]byte
	addr := a[:0]
	if e.Kind != block.OriginClear {
		a = e.Prefix.Addr().As16()
		switch v4, bits := e.Prefix.Addr().Is4(), e.Prefix.Bits(); {
		case v4 && bits == 32:
			addr = a[12:]
		case !v4 && bits == 64:
			head = head | 1<<3
			addr = a[:8]
		case v4:
			head = head | 2<<3
			addr = append(a[12:], byte(bits))
		default:
			head = head | 3<<3
			addr = append(a[:], byte(bits))
		}
	}
	r = append(r, head, byte(e.Cause)|byte(e.Scope)<<4)
	r = append(r, addr...)
	if e.Kind == block.OriginClear {
		r = appendString(r, e.Target)
	}
	at := e.Stamp.Time().Unix()
	if !e.Until.IsZero() {
		r = binary.AppendVarint(r, e.Until.Unix()-at)
	}
	since := int64(0)
	if !e.Since.IsZero() {
		since = e.Since.Unix()
	}
	r = binary.AppendVarint(r, at-since)
	r = binary.AppendUvarint(r, uint64(e.Hits))
	if e.List != 0 {
		r = binary.AppendUvarint(r, uint64(e.List))
	}
	if e.Grounds != "" && !w.omitSummaries {
		r = append(append(r, byte(len(e.Grounds))), e.Grounds...)
	}
	w.scratch = r
	if len(r) > 255 || len(w.buf)+1+len(r) > limit {
		return false
	}
	w.buf = append(append(w.buf, byte(len(r))), r...)
	w.prevSeq = e.Seq
	w.prevTimestamp = e.Stamp
	w.count++
	return true
}

// reader parses a message. After the first error, it sets failed and returns zero values.
type reader struct {
	buf    []byte
	failed bool
}

func (r *reader) fail() {
	r.buf = nil
	r.failed = true
}

func (r *reader) readBytes(n int) []byte {
	if n < 0 || n > len(r.buf) {
		r.fail()
		return nil
	}
	t := r.buf[:n]
	r.buf = r.buf[n:]
	return t
}

func (r *reader) readUint8() byte {
	if t := r.readBytes(1); t != nil {
		return t[0]
	}
	return 0
}

func (r *reader) readUvarint() uint64 {
	if len(r.buf) > 0 && r.buf[0] < 0x80 { // fast path for a one-byte value
		v := r.buf[0]
		r.buf = r.buf[1:]
		return uint64(v)
	}
	v, n := binary.Uvarint(r.buf)
	if n <= 0 {
		r.fail()
		return 0
	}
	r.buf = r.buf[n:]
	return v
}

func (r *reader) readVarint() int64 {
	v, n := binary.Varint(r.buf)
	if n <= 0 {
		r.fail()
		return 0
	}
	r.buf = r.buf[n:]
	return v
}

func (r *reader) readUint64() uint64 {
	if t := r.readBytes(8); t != nil {
		return binary.BigEndian.Uint64(t)
	}
	return 0
}

// readName reads a node name. Names are shown on terminals, so they must consist of printable ASCII without spaces.
func (r *reader) readName() string {
	n := r.readUvarint()
	if n == 0 || n > maxNameLen {
		r.fail()
		return ""
	}
	b := r.readBytes(int(n))
	for _, c := range b {
		if c <= ' ' || c > '~' {
			r.fail()
			return ""
		}
	}
	return string(b)
}

// readTime reads a Unix time in milliseconds.
func (r *reader) readTime() time.Time {
	ms := r.readUvarint()
	if ms >= 1<<48 {
		r.fail()
		return time.Time{}
	}
	return time.UnixMilli(int64(ms))
}

func (r *reader) readRanges() rangeSet {
	n := r.readUvarint()
	if n > maxRanges {
		r.fail()
		return nil
	}
	s := make(rangeSet, 0, n)
	last := uint64(0)
	for i := range n {
		gap := r.readUvarint()
		length := r.readUvarint()
		if r.failed || gap >= 1<<62 || length >= 1<<62 || last >= 1<<62 || gap == 0 && i > 0 {
			r.fail()
			return nil
		}
		s = append(s, seqRange{last + gap + 1, last + gap + 1 + length})
		last += gap + 1 + length
	}
	return s
}

// parseHeader parses the header of a message and rejects versions above maxVersion.
func parseHeader(msg []byte, maxVersion uint32) (kind byte, r *reader, err error) {
	if len(msg) < 3 || len(msg) > MaxMessage {
		return 0, nil, errMalformed
	}
	if msg[0] < WireMin || uint32(msg[0]) > maxVersion {
		return 0, nil, errUnknownVersion
	}
	r = &reader{buf: msg[2:]}
	if n := r.readUint8(); n > maxSignatureLen || r.readBytes(int(n)) == nil && n > 0 {
		return 0, nil, errMalformed
	}
	return msg[1], r, nil
}

// typicalRecordSize is the approximate size in bytes of a record that blocks an IPv4 address. Most records are at least
// this long.
const typicalRecordSize = 16

// recordRun holds the decoded records of one message. They were all created by the same node in the same epoch.
type recordRun struct {
	entries         []block.Entry
	unsupportedSeqs []uint64 // sequence numbers of records that need a later protocol version
	knownCount      int      // number of records skipped because they are already known
}

// recordRunPool recycles recordRun buffers. Allocating one per message would take as long as merging the message.
var recordRunPool = sync.Pool{New: func() any { return new(recordRun) }}

func (r *recordRun) release() {
	*r = recordRun{entries: r.entries[:0]}
	recordRunPool.Put(r)
}

// readRecords decodes records up to the end of the message. It skips those whose sequence numbers are in known.
func (r *reader) readRecords(origin string, epoch uint64, known rangeSet) *recordRun {
	t := recordRunPool.Get().(*recordRun)
	seq := r.readUvarint()
	stamp := block.Stamp(r.readUint64())
	var grounds block.Grounds
	for !r.failed && len(r.buf) > 0 {
		one := reader{buf: r.readBytes(int(r.readUint8()))}
		d := one.readUvarint()
		ms := int64(stamp>>16) + one.readVarint()
		counter := one.readUvarint()
		if one.failed || seq+d < seq || seq+d == 0 || seq+d >= 1<<63 || ms < 0 || ms >= 1<<48 || counter > 0xffff {
			r.fail()
			break
		}
		seq, stamp = seq+d, block.Stamp(ms)<<16|block.Stamp(counter)
		if known.contains(seq) {
			t.knownCount++
			continue
		}
		if t.entries == nil {
			t.entries = make([]block.Entry, 0, len(r.buf)/typicalRecordSize+1)
		}
		n := len(t.entries)
		t.entries = append(t.entries, block.Entry{Origin: origin, Epoch: epoch, Seq: seq, Stamp: stamp})
		if !one.readRecord(&t.entries[n], &grounds) {
			t.entries = t.entries[:n]
			t.unsupportedSeqs = append(t.unsupportedSeqs, seq)
		}
	}
	if r.failed {
		return new(recordRun)
	}
	return t
}

// readRecord decodes the fields of a record that follow its sequence number and timestamp. It returns false if the
// record may need a later protocol version. The last argument points to the evidence summary of the previous record.
// Most records in a message have the same summary, so reusing it avoids allocations.
func (r *reader) readRecord(e *block.Entry, last *block.Grounds) bool {
	head, cs := r.readUint8(), r.readUint8()
	e.Kind, e.Cause, e.Scope = block.Kind(head&7), block.Cause(cs&15), block.Scope(cs>>4&3)
	if r.failed || head&flagReserved != 0 || cs>>6 != 0 || e.Kind < block.Block || e.Kind > block.OriginClear || e.Cause > block.Manual {
		return false
	}
	if e.Kind == block.OriginClear {
		e.Target = r.readName()
	} else if !r.readPrefix(&e.Prefix, head>>3&3) {
		return false
	}
	at := int64(e.Stamp>>16) / 1000
	var ok1, ok2 bool
	ok1 = true
	if head&flagHasExpiry != 0 {
		e.Until, ok1 = timeFromDelta(at, r.readVarint())
		ok1 = ok1 && !e.Until.IsZero()
	}
	e.Since, ok2 = timeFromDelta(at, -r.readVarint())
	hits := r.readUvarint()
	e.Hits = uint32(min(hits, 1<<32-1))
	if head&flagHasDNSBL != 0 {
		list := r.readUvarint()
		if list == 0 || list >= 1<<16 {
			return false
		}
		e.List = uint16(list)
	}
	if len(r.buf) > 0 && e.Automatic() && e.List == 0 {
		// Data longer than block.MaxGrounds is not an evidence summary but a field of a later version.
		if n := int(r.readUint8()); n <= min(len(r.buf), block.MaxGrounds) {
			if b := r.readBytes(n); string(b) != string(*last) {
				*last = block.Grounds(b)
			}
			e.Grounds = *last
		}
	}
	return !r.failed && ok1 && ok2
}

func timeFromDelta(at, d int64) (time.Time, bool) {
	if d < -1<<40 || d > 1<<40 || at+d < 0 || at+d >= 1<<32 {
		return time.Time{}, false
	}
	if at+d == 0 {
		return time.Time{}, true
	}
	return time.Unix(at+d, 0).UTC(), true
}

func (r *reader) readPrefix(p *netip.Prefix, form byte) bool {
	var a netip.Addr
	switch form {
	case 0, 2:
		t := r.readBytes(4)
		if t == nil {
			return false
		}
		a = netip.AddrFrom4([4]byte(t))
	case 1:
		t := r.readBytes(8)
		if t == nil {
			return false
		}
		var b [16]byte
		copy(b[:], t)
		a = netip.AddrFrom16(b)
	case 3:
		t := r.readBytes(16)
		if t == nil {
			return false
		}
		a = netip.AddrFrom16([16]byte(t))
	}
	if form < 2 {
		*p = netip.PrefixFrom(a, 32<<form)
		return true
	}
	q, err := a.Prefix(int(r.readUint8()))
	if r.failed || err != nil || q.Addr() != a || a.Is4In6() {
		return false
	}
	*p = q
	return true
}

// digestEntry lists the sequence numbers that a node has received of the entries from one creating node and epoch.
type digestEntry struct {
	origin string
	epoch  uint64
	known  rangeSet
}

const (
	digestPartial = 1 << 0 // flag: the message lists only some entries because of its size limit
	// digestWantsReply is a flag that requests the receiver's own list of known sequence numbers, if the receiver has
	// entries that the sender lacks.
	digestWantsReply = 1 << 1
)

// appendDigest appends the elements of list, which must be sorted by node name, as long as b stays within limit bytes.
// n is the number of elements appended.
func appendDigest(b []byte, list []digestEntry, limit int) (_ []byte, n int) {
	for n < len(list) {
		k := n
		for k < len(list) && list[k].origin == list[n].origin {
			k++
		}
		at := len(b)
		b = appendString(b, list[n].origin)
		b = binary.AppendUvarint(b, uint64(k-n))
		for _, d := range list[n:k] {
			b = appendRanges(binary.BigEndian.AppendUint64(b, d.epoch), d.known)
		}
		if len(b) > limit {
			return b[:at], n
		}
		n = k
	}
	return b, n
}

// readDigest reads a peer's list of known sequence numbers, grouped by creating node and epoch.
func (r *reader) readDigest() (list []digestEntry) {
	for !r.failed && len(r.buf) > 0 {
		name := r.readName()
		n := r.readUvarint()
		for i := uint64(0); i < n && !r.failed; i++ {
			list = append(list, digestEntry{name, r.readUint64(), r.readRanges()})
		}
	}
	if r.failed {
		return nil
	}
	return list
}

// readKnownByEpoch reads the sequence numbers that a peer has of one node's entries, keyed by epoch.
func (r *reader) readKnownByEpoch() map[uint64]rangeSet {
	n := r.readUvarint()
	m := make(map[uint64]rangeSet, min(n, 16))
	for i := uint64(0); i < n && !r.failed; i++ {
		epoch := r.readUint64()
		m[epoch] = r.readRanges()
	}
	return m
}

func malformedError(kind byte) error { return fmt.Errorf("%w: type %d", errMalformed, kind) }
