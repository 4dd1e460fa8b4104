package block

import (
	"encoding/binary"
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

// headerLens maps each format version to the size of its header.
var headerLens = map[byte]int{
	version1: entryHeaderLen,
	version2: entryHeaderLen + epochFieldsLen,
	version3: entryHeaderLen + epochFieldsLen + listFieldLen,
}

// MarshalBinary encodes the entry for the state file.
func (e *Entry) MarshalBinary() ([]byte, error) {
	return e.AppendBinary(make([]byte, 0, entryHeaderLen+24))
}

// AppendBinary appends the encoding of MarshalBinary to b.
func (e *Entry) AppendBinary(b []byte) ([]byte, error) {
	fits := len(e.Origin) <= maxNodeNameLen && len(e.Target) <= maxNodeNameLen && len(e.Reason) <= maxReasonLen
	needsPrefix := e.Kind != OriginClear
	if !fits || e.Prefix.IsValid() != needsPrefix || e.Local {
		return b, malformedf(
			"cannot encode it (node name %d bytes, reason %d bytes, target %d bytes, prefix %v, local %v)",
			len(e.Origin), len(e.Reason), len(e.Target), e.Prefix, e.Local)
	}

	version := byte(version1)
	if e.List != 0 {
		version = version3
	} else if e.Epoch != 0 || e.Target != "" {
		version = version2
	}

	reason := e.Reason
	if e.Grounds != "" {
		reason = evidencePrefix + string(e.Grounds)
	}
	family, bits, addr := encodePrefix(e.Prefix)

	b = append(b, version, byte(e.Kind), byte(e.Cause), byte(e.Scope), bits, family, byte(len(e.Origin)))
	b = binary.BigEndian.AppendUint16(b, uint16(len(reason)))
	b = append(b, addr[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Stamp))
	b = binary.BigEndian.AppendUint64(b, e.Seq)
	b = binary.BigEndian.AppendUint32(b, floorUnix32(e.Since))
	b = binary.BigEndian.AppendUint32(b, ceilUnix32(e.Until))
	b = binary.BigEndian.AppendUint32(b, e.Hits)
	if version >= version2 {
		b = binary.BigEndian.AppendUint64(b, e.Epoch)
		b = append(b, byte(len(e.Target)))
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
	if len(b) == 0 || headerLens[b[0]] == 0 || len(b) < headerLens[b[0]] {
		return malformedf("too short (%d bytes)", len(b))
	}

	version := b[0]
	decoded := Entry{
		Kind:  Kind(b[1]),
		Cause: Cause(b[2]),
		Scope: Scope(b[3]),
		Stamp: Stamp(binary.BigEndian.Uint64(b[25:])),
		Seq:   binary.BigEndian.Uint64(b[33:]),
		Since: fromUnix32(binary.BigEndian.Uint32(b[41:])),
		Until: fromUnix32(binary.BigEndian.Uint32(b[45:])),
		Hits:  binary.BigEndian.Uint32(b[49:]),
	}
	bits, family := b[4], b[5]
	originLen := int(b[6])
	reasonLen := int(binary.BigEndian.Uint16(b[7:]))
	addr := [16]byte(b[9:25])

	// The encoder uses the lowest version that can hold the entry, so the additional fields must be in use.
	targetLen := 0
	if version >= version2 {
		decoded.Epoch = binary.BigEndian.Uint64(b[entryHeaderLen:])
		targetLen = int(b[entryHeaderLen+8])
		if decoded.Epoch == 0 && targetLen == 0 {
			return malformedf("fields do not match the version")
		}
	}
	if version == version3 {
		decoded.List = binary.BigEndian.Uint16(b[entryHeaderLen+epochFieldsLen:])
		if decoded.List == 0 {
			return malformedf("fields do not match the version")
		}
	}

	text := b[headerLens[version]:]
	if len(text) != originLen+reasonLen+targetLen || reasonLen > maxReasonLen {
		return malformedf("inconsistent field lengths")
	}
	decoded.Origin = string(text[:originLen])
	decoded.setStoredReason(string(text[originLen:][:reasonLen]))
	decoded.Target = string(text[originLen+reasonLen:])

	var err error
	decoded.Prefix, err = decodePrefix(family, bits, addr)
	if err != nil {
		return err
	}
	if err := decoded.validate(); err != nil {
		return err
	}

	*e = decoded
	return nil
}

// setStoredReason sets e.Grounds if the stored reason field holds an evidence summary, and otherwise e.Reason.
func (e *Entry) setStoredReason(reason string) {
	grounds, isMarked := strings.CutPrefix(reason, evidencePrefix)
	hasValidLen := len(grounds) > 0 && len(grounds) <= MaxGrounds
	if isMarked && hasValidLen && e.Automatic() {
		e.Grounds = Grounds(grounds)
	} else {
		e.Reason = reason
	}
}

// encodePrefix returns the stored fields of p, which are all zero if p is invalid.
func encodePrefix(p netip.Prefix) (family, bits byte, addr [16]byte) {
	switch {
	case !p.IsValid():
		return 0, 0, addr
	case p.Addr().Is4():
		return 4, byte(p.Bits()), p.Addr().As16()
	default:
		return 6, byte(p.Bits()), p.Addr().As16()
	}
}

// decodePrefix is the inverse of encodePrefix. It rejects a prefix with host bits.
func decodePrefix(family, bits byte, stored [16]byte) (netip.Prefix, error) {
	addr := netip.AddrFrom16(stored)
	switch {
	case family == 0:
		if bits != 0 || addr != netip.IPv6Unspecified() {
			return netip.Prefix{}, malformedf("invalid prefix")
		}
		return netip.Prefix{}, nil
	case family == 4 && addr.Is4In6():
		addr = addr.Unmap()
	case family != 6:
		return netip.Prefix{}, malformedf("invalid address family")
	}

	p, err := addr.Prefix(int(bits))
	if err != nil || p.Addr() != addr {
		return netip.Prefix{}, malformedf("invalid prefix")
	}
	return p, nil
}
