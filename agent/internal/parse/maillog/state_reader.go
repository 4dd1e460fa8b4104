package maillog

import "net/netip"

// A stateReader decodes the little-endian fields of a saved state, one after the other. A missing or invalid field does
// not stop it: it sets failed, which the caller checks once at the end.
type stateReader struct {
	rest   []byte // not yet decoded
	failed bool
}

// require marks the input as invalid unless the condition holds.
func (r *stateReader) require(condition bool) { r.failed = r.failed || !condition }

// bytes returns the next n bytes, or n zeros if the input is too short.
func (r *stateReader) bytes(n int) []byte {
	if len(r.rest) < n {
		r.failed = true
		r.rest = make([]byte, n)
	}

	field := r.rest[:n]
	r.rest = r.rest[n:]
	return field
}

func (r *stateReader) uint8() uint8   { return r.bytes(1)[0] }
func (r *stateReader) uint16() uint16 { return le.Uint16(r.bytes(2)) }
func (r *stateReader) uint32() uint32 { return le.Uint32(r.bytes(4)) }
func (r *stateReader) uint64() uint64 { return le.Uint64(r.bytes(8)) }

func (r *stateReader) addr() netip.Addr { return netip.AddrFrom16([16]byte(r.bytes(16))).Unmap() }

// unixTime returns a time in seconds, which must not be negative.
func (r *stateReader) unixTime() int64 {
	seconds := int64(r.uint64())
	r.require(seconds >= 0)
	return seconds
}

// listLength returns the length that precedes a list, which must be at most limit.
func (r *stateReader) listLength(limit uint32) uint32 {
	length := r.uint32()
	if length > limit {
		r.failed = true
		return 0
	}
	return length
}
