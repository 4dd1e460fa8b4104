package block

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
)

// Entries are stored in the state file in this big-endian format, where each number is a field's size in bytes:
//
//	version 1 | kind 1 | cause 1 | scope 1 | bits 1 | family 1 | origin length 1 | reason length 2 |
//	address 16 | stamp 8 | seq 8 | since 4 | until 4 | hits 4 | origin | reason
//
// Entries with an epoch or a target use version 2, which adds "epoch 8 | target length 1" before the origin, and the
// target at the end. DNSBL-only blocks use version 3, which also adds "list 2" before the origin. An entry without a
// prefix has address family 0, and zeros for bits and address.
//
// The evidence summary (Grounds) of a block is stored in the reason field, so that older releases can still read the
// entry. It is marked by evidencePrefix, a byte with which no operator's reason starts.
const (
	version1, version2, version3 = 1, 2, 3

	entryHeaderLen = 7 + 2 + 16 + 8 + 8 + 4 + 4 + 4
	epochFieldsLen = 8 + 1
	listFieldLen   = 2

	evidencePrefix = "\x01"
)

// extraHeaderLen maps a format version to the number of header bytes that it has in addition to those of version 1.
// Invalid versions map to a size larger than any entry.
var extraHeaderLen = [...]int{1 << 20, 0, epochFieldsLen, epochFieldsLen + listFieldLen, 1 << 20}

// MarshalBinary encodes the entry for the state file.
func (e *Entry) MarshalBinary() ([]byte, error) {
	return e.AppendBinary(make([]byte, 0, entryHeaderLen+24))
}

// AppendBinary appends the encoding of MarshalBinary to b.
func (e *Entry) AppendBinary(b []byte) ([]byte, error) {
	if len(e.Origin) > 255 || len(e.Reason) > maxReasonLen || len(e.Target) > 255 || e.Prefix.IsValid() == (e.Kind == OriginClear) || e.Local {
		return b, fmt.Errorf("%w: cannot encode it (node name %d bytes, reason %d bytes, target %d bytes, prefix %v, local %v)", errMalformedEntry, len(e.Origin), len(e.Reason), len(e.Target), e.Prefix, e.Local)
	}
	reason := e.Reason
	if e.Grounds != "" {
		reason = evidencePrefix + string(e.Grounds)
	}
	version := byte(version1)
	family := byte(0)
	bits := byte(0)
	a := [16]byte{}
	if e.Epoch != 0 || e.Target != "" {
		version = version2
	}
	if e.List != 0 {
		version = version3
	}
	if e.Prefix.IsValid() {
		family, bits, a = 6, byte(e.Prefix.Bits()), e.Prefix.Addr().As16()
		if e.Prefix.Addr().Is4() {
			family = 4
		}
	}
	b = append(b, version, byte(e.Kind), byte(e.Cause), byte(e.Scope), bits, family, byte(len(e.Origin)))
	b = binary.BigEndian.AppendUint16(b, uint16(len(reason)))
	b = append(b, a[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Stamp))
	b = binary.BigEndian.AppendUint64(b, e.Seq)
	b = binary.BigEndian.AppendUint32(b, floorUnix32(e.Since))
	b = binary.BigEndian.AppendUint32(b, ceilUnix32(e.Until))
	b = binary.BigEndian.AppendUint32(b, e.Hits)
	if version >= version2 {
		b = append(binary.BigEndian.AppendUint64(b, e.Epoch), byte(len(e.Target)))
	}
	if version == version3 {
		b = binary.BigEndian.AppendUint16(b, e.List)
	}
	b = append(b, e.Origin...)
	b = append(b, reason...)
	return append(b, e.Target...), nil
}

// UnmarshalBinary decodes the output of MarshalBinary. It rejects any other input, because the file may have been
// edited.
func (e *Entry) UnmarshalBinary(b []byte) error {
	if len(b) < entryHeaderLen || len(b) < entryHeaderLen+extraHeaderLen[min(b[0], version3+1)] {
		return fmt.Errorf("%w: too short (%d bytes)", errMalformedEntry, len(b))
	}
	kind := Kind(b[1])
	cause := Cause(b[2])
	scope := Scope(b[3])
	bits := int(b[4])
	family := b[5]
	no := int(b[6])
	nr := int(binary.BigEndian.Uint16(b[7:]))
	text := b[entryHeaderLen:]
	nt := 0
	epoch := uint64(0)
	list := uint16(0)
	if b[0] >= version2 {
		epoch = binary.BigEndian.Uint64(text)
		nt = int(text[8])
		text = text[epochFieldsLen:]
		if epoch == 0 && nt == 0 {
			return fmt.Errorf("%w: fields do not match the version", errMalformedEntry)
		}
	}
	if b[0] == version3 {
		list = binary.BigEndian.Uint16(text)
		text = text[listFieldLen:]
		if list == 0 {
			return fmt.Errorf("%w: fields do not match the version", errMalformedEntry)
		}
	}
	if len(text) != no+nr+nt || nr > maxReasonLen {
		return fmt.Errorf("%w: inconsistent field lengths", errMalformedEntry)
	}
	a := netip.AddrFrom16([16]byte(b[9:25]))
	if family == 4 {
		a = a.Unmap()
	}
	var p netip.Prefix
	switch {
	case family == 0:
		if bits != 0 || a != netip.IPv6Unspecified() {
			return fmt.Errorf("%w: invalid prefix", errMalformedEntry)
		}
	case (family == 4) != a.Is4() || family != 4 && family != 6:
		return fmt.Errorf("%w: invalid address family", errMalformedEntry)
	default:
		var err error
		if p, err = a.Prefix(bits); err != nil || p.Addr() != a {
			return fmt.Errorf("%w: invalid prefix", errMalformedEntry)
		}
	}
	n := Entry{
		Origin: string(text[:no]),
		Prefix: p,
		Kind:   kind,
		Cause:  cause,
		Scope:  scope,
		Epoch:  epoch,
		Stamp:  Stamp(binary.BigEndian.Uint64(b[25:])),
		Seq:    binary.BigEndian.Uint64(b[33:]),
		Since:  fromUnix32(binary.BigEndian.Uint32(b[41:])),
		Until:  fromUnix32(binary.BigEndian.Uint32(b[45:])),
		Hits:   binary.BigEndian.Uint32(b[49:]),
		List:   list,
		Reason: string(text[no : no+nr]),
		Target: string(text[no+nr:]),
	}
	if g, ok := strings.CutPrefix(n.Reason, evidencePrefix); ok && g != "" && len(g) <= MaxGrounds && n.Automatic() {
		n.Reason, n.Grounds = "", Grounds(g)
	}
	if err := n.validate(); err != nil {
		return err
	}
	*e = n
	return nil
}
