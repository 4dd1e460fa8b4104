// Package binread decodes the fields of a binary record, one after the other. A missing or invalid field does not stop
// the decoding, so the caller checks for errors only once, at the end:
//
//	in := binread.New(record)
//	count := in.Uint32()
//	name := in.Bytes(int(in.Uint8()))
//	in.Require(count > 0)
//	if !in.Done() {
//		return errMalformed
//	}
package binread

import (
	"encoding/binary"
	"math"
)

// A Reader decodes one record. Numbers of a fixed size are little endian. A missing field is read as zero.
type Reader struct {
	Rest   []byte // input that has not been read yet
	Failed bool   // a field was missing or invalid
}

// New returns a Reader for b.
func New(b []byte) *Reader { return &Reader{Rest: b} }

// Require marks the input as invalid unless the condition holds.
func (r *Reader) Require(condition bool) { r.Failed = r.Failed || !condition }

// Done reports whether the whole input has been read and was valid.
func (r *Reader) Done() bool { return !r.Failed && len(r.Rest) == 0 }

// Bytes returns the next n bytes without copying them. If the input is too short, it discards the input and allocates n
// zeros, so the caller must limit n.
func (r *Reader) Bytes(n int) []byte {
	if len(r.Rest) < n {
		r.Failed = true
		r.Rest = make([]byte, n)
	}

	field := r.Rest[:n]
	r.Rest = r.Rest[n:]
	return field
}

// Uint8 reads one byte.
func (r *Reader) Uint8() uint8 { return r.Bytes(1)[0] }

// Uint16 reads an integer of two bytes.
func (r *Reader) Uint16() uint16 { return binary.LittleEndian.Uint16(r.Bytes(2)) }

// Uint32 reads an integer of four bytes.
func (r *Reader) Uint32() uint32 { return binary.LittleEndian.Uint32(r.Bytes(4)) }

// Uint64 reads an integer of eight bytes.
func (r *Reader) Uint64() uint64 { return binary.LittleEndian.Uint64(r.Bytes(8)) }

// Float32 reads an IEEE 754 number of four bytes.
func (r *Reader) Float32() float32 { return math.Float32frombits(r.Uint32()) }

// Uvarint reads what [binary.AppendUvarint] writes.
func (r *Reader) Uvarint() uint64 {
	value, size := binary.Uvarint(r.Rest)
	r.skipVarint(size)
	return value
}

// Varint reads what [binary.AppendVarint] writes.
func (r *Reader) Varint() int64 {
	value, size := binary.Varint(r.Rest)
	r.skipVarint(size)
	return value
}

// skipVarint consumes a varint. Package binary reports a size of zero or less for a truncated or overlong one.
func (r *Reader) skipVarint(size int) {
	r.Require(size > 0)
	r.Rest = r.Rest[max(size, 0):]
}
