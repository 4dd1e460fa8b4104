package gossip

import (
	"bytes"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// memberlist encodes structs as msgpack maps with at most 15 fields, whose values are numbers, strings and bytes. Its
// decoder (go-msgpack v2, codec/decode.go and msgpack.go) accepts more than that, which an attacker with the key could
// abuse:
//
//   - 13 bytes that declare a long string make it allocate 256 kB (decInferLen), and 150 of them fit into a packet.
//   - A field with an empty name makes it panic.
//   - Nested empty extensions make it recurse until the stack overflows (Decoder.swallow), which kills the process.
//
// The functions in this file therefore validate each message first and accept only what members send.

// The first byte of a msgpack value gives its type. For a small map or string, it also contains the size.
const (
	fixMap    = 0x80 // a map of 0 fields; 0x81 to 0x8f are maps of 1 to 15 fields
	maxFixMap = 0x8f
	fixStr    = 0xa0 // a string of 0 bytes; 0xa1 to 0xbf are strings of 1 to 31 bytes
	maxFixStr = 0xbf
)

// skipMap validates the msgpack map at the start of b and returns the remaining bytes.
func skipMap(b []byte) (rest []byte, ok bool) {
	if len(b) == 0 || b[0] < fixMap || b[0] > maxFixMap {
		return nil, false
	}
	fields := b[0] - fixMap
	b = b[1:]

	for range fields {
		if len(b) == 0 || b[0] <= fixStr || b[0] > maxFixStr { // a field name is a short string, and not empty
			return nil, false
		}
		for range 2 { // the name and the value
			b, ok = skipValue(b)
			if !ok {
				return nil, false
			}
		}
	}
	return b, true
}

// skipValue validates the scalar msgpack value at the start of b and returns the remaining bytes.
func skipValue(b []byte) (rest []byte, ok bool) {
	if len(b) == 0 {
		return nil, false
	}
	kind := b[0]
	b = b[1:]

	size, lengthBytes := 0, 0 // sizes in bytes of the value and of its length prefix
	switch kind {
	case 0xc0, 0xc2, 0xc3: // nil, false, true
	case 0xcc, 0xd0: // 8-bit integers
		size = 1
	case 0xcd, 0xd1: // 16-bit integers
		size = 2
	case 0xce, 0xd2, 0xca: // 32-bit integers, float32
		size = 4
	case 0xcf, 0xd3, 0xcb: // 64-bit integers, float64
		size = 8
	case 0xc4, 0xd9: // bin 8, str 8
		lengthBytes = 1
	case 0xc5, 0xda: // bin 16, str 16
		lengthBytes = 2
	case 0xc6, 0xdb: // bin 32, str 32
		lengthBytes = 4
	default:
		switch {
		case kind <= 0x7f, kind >= 0xe0: // a small positive or negative integer, which is contained in this byte
		case kind >= fixStr && kind <= maxFixStr:
			size = int(kind - fixStr)
		default: // arrays, maps and extensions are rejected
			return nil, false
		}
	}

	// The length prefix, if there is one, is big-endian.
	if len(b) < lengthBytes {
		return nil, false
	}
	for _, c := range b[:lengthBytes] {
		size = size<<8 | int(c)
	}
	b = b[lengthBytes:]

	if size < 0 || size > len(b) { // size can overflow to a negative value on 32-bit platforms
		return nil, false
	}
	return b[size:], true
}

// decodeMap decodes the msgpack map at the start of b into the struct to which dst points, and reports whether it
// succeeded. skipMap must have accepted b.
func decodeMap(b []byte, dst any) (ok bool) {
	defer func() { _ = recover() }() // go-msgpack converts most of its panics to errors, but not all

	decoder := codec.NewDecoder(bytes.NewReader(b), &codec.MsgpackHandle{})
	return decoder.Decode(dst) == nil
}

// encodeMessage returns a message of memberlist's protocol: the type, and then each struct as a msgpack map.
func encodeMessage(msgType byte, structs ...any) []byte {
	msg := bytes.NewBuffer([]byte{msgType})
	encoder := codec.NewEncoder(msg, &codec.MsgpackHandle{})
	for _, s := range structs {
		_ = encoder.Encode(s) // cannot fail for this package's structs and this writer
	}
	return msg.Bytes()
}

// isSingleMap reports whether b consists of exactly one valid msgpack map.
func isSingleMap(b []byte) bool {
	rest, ok := skipMap(b)
	return ok && len(rest) == 0
}
