package replica

import (
	"encoding/binary"
	"errors"
	"math"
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

// logHeader returns the start of a message whose body begins with an origin and an epoch.
func logHeader(kind byte, origin string, epoch uint64) []byte {
	b := appendString(appendHeader(nil, kind), origin)
	return binary.BigEndian.AppendUint64(b, epoch)
}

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

// sourceBytes returns the bytes that identify a source: the 4 of an IPv4 address, or the first 8 of an IPv6 address.
func sourceBytes(addr netip.Addr) []byte {
	b := addr.AsSlice()
	return b[:min(len(b), 8)]
}

func appendRanges(b []byte, s rangeSet) []byte {
	s = s.firstRanges(maxRanges)
	b = binary.AppendUvarint(b, uint64(len(s)))

	last := uint64(0)
	for _, span := range s {
		b = binary.AppendUvarint(b, span.from-last-1)
		b = binary.AppendUvarint(b, span.to-span.from)
		last = span.to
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

// These are the parts of the head byte of a record.
const (
	kindMask      = 7
	formShift     = 3
	flagHasExpiry = 1 << 5
	flagHasDNSBL  = 1 << 6
	flagReserved  = 1 << 7
)

// These are the forms of the address in a record.
const (
	formIPv4Addr = iota
	formIPv6Net64
	formIPv4Prefix
	formIPv6Prefix
)

// addrSizeOfForm holds the number of address bytes in each form.
var addrSizeOfForm = [...]int{formIPv4Addr: 4, formIPv6Net64: 8, formIPv4Prefix: 4, formIPv6Prefix: 16}

// add appends e, whose sequence number must exceed the previous one. It returns false if the message would exceed limit
// bytes.
func (w *recordWriter) add(e *block.Entry, limit int) bool {
	record := binary.AppendUvarint(w.scratch[:0], e.Seq-w.prevSeq)
	record = binary.AppendVarint(record, int64(e.Stamp>>16)-int64(w.prevTimestamp>>16))
	record = binary.AppendUvarint(record, uint64(e.Stamp&0xffff))

	head := byte(e.Kind)
	if !e.Until.IsZero() {
		head |= flagHasExpiry
	}
	if e.List != 0 {
		head |= flagHasDNSBL
	}

	var addrBytes [16]byte
	addr := addrBytes[:0]
	if e.Kind != block.OriginClear {
		addrBytes = e.Prefix.Addr().As16()
		isIPv4, bits := e.Prefix.Addr().Is4(), e.Prefix.Bits()
		switch {
		case isIPv4 && bits == 32:
			addr = addrBytes[12:] // formIPv4Addr is zero
		case !isIPv4 && bits == 64:
			head |= formIPv6Net64 << formShift
			addr = addrBytes[:8]
		case isIPv4:
			head |= formIPv4Prefix << formShift
			addr = append(addrBytes[12:], byte(bits))
		default:
			head |= formIPv6Prefix << formShift
			addr = append(addrBytes[:], byte(bits))
		}
	}

	record = append(record, head, byte(e.Cause)|byte(e.Scope)<<4)
	record = append(record, addr...)
	if e.Kind == block.OriginClear {
		record = appendString(record, e.Target)
	}

	at := e.Stamp.Time().Unix()
	if !e.Until.IsZero() {
		record = binary.AppendVarint(record, e.Until.Unix()-at)
	}
	since := int64(0)
	if !e.Since.IsZero() {
		since = e.Since.Unix()
	}
	record = binary.AppendVarint(record, at-since)

	record = binary.AppendUvarint(record, uint64(e.Hits))
	if e.List != 0 {
		record = binary.AppendUvarint(record, uint64(e.List))
	}
	if e.Grounds != "" && !w.omitSummaries {
		record = append(record, byte(len(e.Grounds)))
		record = append(record, e.Grounds...)
	}
	w.scratch = record

	if len(record) > 255 || len(w.buf)+1+len(record) > limit {
		return false
	}

	w.buf = append(w.buf, byte(len(record)))
	w.buf = append(w.buf, record...)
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
	b := r.buf[:n]
	r.buf = r.buf[n:]
	return b
}

func (r *reader) readUint8() byte {
	if b := r.readBytes(1); b != nil {
		return b[0]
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
	if b := r.readBytes(8); b != nil {
		return binary.BigEndian.Uint64(b)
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
		tooLarge := max(gap, length, last) >= 1<<62
		touchesPrevious := gap == 0 && i > 0
		if r.failed || tooLarge || touchesPrevious {
			r.fail()
			return nil
		}

		from := last + gap + 1
		last = from + length
		s = append(s, seqRange{from, last})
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
	signatureLen := int(r.readUint8())
	r.readBytes(signatureLen)
	if r.failed || signatureLen > maxSignatureLen {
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
	run := recordRunPool.Get().(*recordRun)
	seq := r.readUvarint()
	stamp := block.Stamp(r.readUint64())

	var grounds block.Grounds
	for !r.failed && len(r.buf) > 0 {
		size := int(r.readUint8())
		record := reader{buf: r.readBytes(size)}
		nextSeq := seq + record.readUvarint()
		millis := int64(stamp>>16) + record.readVarint()
		counter := record.readUvarint()

		validSeq := nextSeq >= seq && nextSeq > 0 && nextSeq < 1<<63
		validStamp := millis >= 0 && millis < 1<<48 && counter <= 0xffff
		if record.failed || !validSeq || !validStamp {
			r.fail()
			break
		}
		seq = nextSeq
		stamp = block.Stamp(millis)<<16 | block.Stamp(counter)

		if known.contains(seq) {
			run.knownCount++
			continue
		}

		if run.entries == nil {
			run.entries = make([]block.Entry, 0, len(r.buf)/typicalRecordSize+1)
		}
		n := len(run.entries)
		run.entries = append(run.entries, block.Entry{Origin: origin, Epoch: epoch, Seq: seq, Stamp: stamp})
		if supported := record.readRecord(&run.entries[n], &grounds); !supported {
			run.entries = run.entries[:n]
			run.unsupportedSeqs = append(run.unsupportedSeqs, seq)
		}
	}

	if r.failed {
		return new(recordRun)
	}
	return run
}

// readRecord decodes the fields of a record that follow its sequence number and timestamp. It returns false if the
// record may need a later protocol version. The last argument points to the evidence summary of the previous record.
// Most records in a message have the same summary, so reusing it avoids allocations.
func (r *reader) readRecord(e *block.Entry, last *block.Grounds) bool {
	head := r.readUint8()
	causeAndScope := r.readUint8()
	e.Kind = block.Kind(head & kindMask)
	e.Cause = block.Cause(causeAndScope & 15)
	e.Scope = block.Scope(causeAndScope >> 4 & 3)

	hasReservedBits := head&flagReserved != 0 || causeAndScope>>6 != 0
	knownKind := e.Kind >= block.Block && e.Kind <= block.OriginClear
	if r.failed || hasReservedBits || !knownKind || e.Cause > block.Manual {
		return false
	}

	if e.Kind == block.OriginClear {
		e.Target = r.readName()
	} else if !r.readPrefix(&e.Prefix, head>>formShift&3) {
		return false
	}

	at := int64(e.Stamp>>16) / 1000
	var ok bool
	if head&flagHasExpiry != 0 {
		e.Until, ok = timeFromDelta(at, r.readVarint())
		if !ok || e.Until.IsZero() {
			return false
		}
	}
	e.Since, ok = timeFromDelta(at, -r.readVarint())
	if !ok {
		return false
	}

	e.Hits = uint32(min(r.readUvarint(), math.MaxUint32))

	if head&flagHasDNSBL != 0 {
		list := r.readUvarint()
		if list == 0 || list >= 1<<16 {
			return false
		}
		e.List = uint16(list)
	}

	if len(r.buf) > 0 && e.Automatic() && e.List == 0 {
		// Data longer than block.MaxGrounds is not an evidence summary but a field of a later version.
		size := int(r.readUint8())
		if size <= min(len(r.buf), block.MaxGrounds) {
			summary := r.readBytes(size)
			if string(summary) != string(*last) {
				*last = block.Grounds(summary)
			}
			e.Grounds = *last
		}
	}
	return !r.failed
}

// timeFromDelta returns the time at a distance in seconds from a Unix time, and whether it is in the valid range. The
// Unix time 0 stands for the zero time.
func timeFromDelta(base, delta int64) (time.Time, bool) {
	if delta < -1<<40 || delta > 1<<40 {
		return time.Time{}, false
	}

	switch unix := base + delta; {
	case unix < 0 || unix >= 1<<32:
		return time.Time{}, false
	case unix == 0:
		return time.Time{}, true
	default:
		return time.Unix(unix, 0).UTC(), true
	}
}

func (r *reader) readPrefix(p *netip.Prefix, form byte) bool {
	var bytes [16]byte
	size := addrSizeOfForm[form]
	copy(bytes[:], r.readBytes(size))
	addr := netip.AddrFrom16(bytes)
	if size == 4 {
		addr = netip.AddrFrom4([4]byte(bytes[:]))
	}

	switch form {
	case formIPv4Addr:
		*p = netip.PrefixFrom(addr, 32)
	case formIPv6Net64:
		*p = netip.PrefixFrom(addr, 64)
	default:
		prefix, err := addr.Prefix(int(r.readUint8()))
		if err != nil || prefix.Addr() != addr || addr.Is4In6() {
			return false
		}
		*p = prefix
	}

	return !r.failed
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
		end := n
		for end < len(list) && list[end].origin == list[n].origin {
			end++
		}

		start := len(b)
		b = appendString(b, list[n].origin)
		b = binary.AppendUvarint(b, uint64(end-n))
		for _, entry := range list[n:end] {
			b = binary.BigEndian.AppendUint64(b, entry.epoch)
			b = appendRanges(b, entry.known)
		}
		if len(b) > limit {
			return b[:start], n
		}
		n = end
	}
	return b, n
}

// readDigest reads a peer's list of known sequence numbers, grouped by creating node and epoch.
func (r *reader) readDigest() (list []digestEntry) {
	for !r.failed && len(r.buf) > 0 {
		name := r.readName()
		n := r.readUvarint()
		for i := uint64(0); i < n && !r.failed; i++ {
			epoch := r.readUint64()
			known := r.readRanges()
			list = append(list, digestEntry{origin: name, epoch: epoch, known: known})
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
