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
// The evidence summary (Grounds) of a block is stored in the reason field. It is marked by evidencePrefix, a byte with
// which no operator's reason starts.
//
// The author (By) is not part of the format. Package store keeps it in the key of the entry.
const (
	version1, version2, version3 = 1, 2, 3

	entryHeaderLen = 7 + 2 + 16 + 8 + 8 + 4 + 4 + 4
	epochFieldsLen = 8 + 1
	listFieldLen   = 2

	evidencePrefix = "\x01"

	noFamily, familyIPv4, familyIPv6 = 0, 4, 6
)

// headerLens maps each format version to the size of its header.
var headerLens = [...]int{
	version1: entryHeaderLen,
	version2: entryHeaderLen + epochFieldsLen,
	version3: entryHeaderLen + epochFieldsLen + listFieldLen,
}

// MarshalBinary encodes the entry for the state file.
func (e *Entry) MarshalBinary() ([]byte, error) {
	const typicalExtraLen = 24 // room for the fields after the header
	return e.AppendBinary(make([]byte, 0, entryHeaderLen+typicalExtraLen))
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
	if e.IsForListing() {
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
// edited. Decoding many entries into the same variable saves an allocation whenever the origin repeats.
func (e *Entry) UnmarshalBinary(b []byte) error {
	var version byte
	if len(b) > 0 {
		version = b[0]
	}
	if version < version1 || version > version3 || len(b) < headerLens[version] {
		return malformedf("too short (%d bytes)", len(b))
	}

	// next consumes the following n bytes. The fields are read in the order in which AppendBinary writes them.
	unread := b[1:]
	next := func(n int) []byte {
		field := unread[:n]
		unread = unread[n:]
		return field
	}
	nextByte := func() byte { return next(1)[0] }

	var decoded Entry
	decoded.Kind = Kind(nextByte())
	decoded.Cause = Cause(nextByte())
	decoded.Scope = Scope(nextByte())
	bits := nextByte()
	family := nextByte()
	originLen := int(nextByte())
	reasonLen := int(binary.BigEndian.Uint16(next(2)))
	addr := [16]byte(next(16))
	decoded.Stamp = Stamp(binary.BigEndian.Uint64(next(8)))
	decoded.Seq = binary.BigEndian.Uint64(next(8))
	decoded.Since = fromUnix32(binary.BigEndian.Uint32(next(4)))
	decoded.Until = fromUnix32(binary.BigEndian.Uint32(next(4)))
	decoded.Hits = binary.BigEndian.Uint32(next(4))

	// The encoder uses the lowest version that can hold the entry, so the additional fields must be in use.
	targetLen := 0
	if version >= version2 {
		decoded.Epoch = binary.BigEndian.Uint64(next(8))
		targetLen = int(nextByte())
		if decoded.Epoch == 0 && targetLen == 0 {
			return malformedf("fields do not match the version")
		}
	}
	if version == version3 {
		decoded.List = binary.BigEndian.Uint16(next(2))
		if !decoded.IsForListing() {
			return malformedf("fields do not match the version")
		}
	}

	if len(unread) != originLen+reasonLen+targetLen || reasonLen > maxReasonLen {
		return malformedf("inconsistent field lengths")
	}
	decoded.Origin = e.Origin
	if origin := next(originLen); string(origin) != decoded.Origin {
		decoded.Origin = string(origin)
	}
	decoded.setStoredReason(string(next(reasonLen)))
	decoded.Target = string(next(targetLen))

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
		return noFamily, 0, addr
	case p.Addr().Is4():
		return familyIPv4, byte(p.Bits()), p.Addr().As16()
	default:
		return familyIPv6, byte(p.Bits()), p.Addr().As16()
	}
}

// decodePrefix is the inverse of encodePrefix. It rejects a prefix with host bits.
func decodePrefix(family, bits byte, stored [16]byte) (netip.Prefix, error) {
	addr := netip.AddrFrom16(stored)
	if family == noFamily {
		if bits != 0 || addr != netip.IPv6Unspecified() {
			return netip.Prefix{}, malformedf("invalid prefix")
		}
		return netip.Prefix{}, nil
	}

	if family == familyIPv4 && addr.Is4In6() {
		addr = addr.Unmap()
	} else if family != familyIPv6 {
		return netip.Prefix{}, malformedf("invalid address family")
	}

	p, err := addr.Prefix(int(bits))
	if err != nil || p.Addr() != addr {
		return netip.Prefix{}, malformedf("invalid prefix")
	}
	return p, nil
}
