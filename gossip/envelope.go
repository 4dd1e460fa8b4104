package gossip

import (
	"encoding/binary"
	"errors"
)

// Our messages and digests travel in an envelope inside memberlist's messages:
//
//	version 1, kind, length of the sender's name, name, payload
//
// The name is there because memberlist does not tell who sent a message. The payload of a batch is a sequence of messages, each
// with its length in front as a uvarint. The payload of the other kinds is one message.
const (
	envelopeVersion = 1

	kindOne    = 1
	kindBatch  = 2
	kindDigest = 3
	kindBye    = 4 // its payload is the session that ends

	// These two are sent only to members that announce featureQuery: see query.go.
	kindQuery    = 5
	kindResponse = 6

	maxName     = 64
	maxEnvelope = 3 + maxName

	// MaxPacket is the size in bytes of the largest message that Send accepts. See also Cluster.PacketRoom.
	MaxPacket = 1200
	// MaxStream is the size in bytes of the largest message that Stream sends, envelope included.
	MaxStream = 1 << 20
	// maxDigest is the size in bytes of the largest digest in a push/pull.
	maxDigest = 8 << 10
	// batchSize is the size in bytes up to which several messages are packed into one batch.
	batchSize = 256 << 10
	// maxBatch is the largest number of messages in a batch. It bounds the receiver's memory.
	maxBatch = 4096
)

var errEnvelope = errors.New("no envelope of this version")

type envelope struct {
	kind    byte
	from    string
	payload []byte
}

func appendEnvelope(b []byte, kind byte, from string) []byte {
	b = append(b, envelopeVersion, kind, byte(len(from)))
	return append(b, from...)
}

// openEnvelope parses an envelope. The payload is part of b, not a copy.
func openEnvelope(b []byte) (e envelope, err error) {
	if len(b) < 3 || b[0] != envelopeVersion {
		return e, errEnvelope
	}
	n := int(b[2])
	if n == 0 || n > maxName || len(b) < 3+n {
		return e, errEnvelope
	}
	e = envelope{b[1], string(b[3 : 3+n]), b[3+n:]}
	switch e.kind {
	case kindOne, kindBatch, kindDigest, kindBye, kindQuery, kindResponse:
	default:
		return e, errEnvelope
	}
	if !validName(e.from) {
		return e, errEnvelope
	}
	return e, nil
}

func appendBatched(b, msg []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(msg))), msg...)
}

// openBatch splits a batch into its messages, which are parts of b. If any part is malformed, the whole batch is refused.
func openBatch(b []byte) (list [][]byte, err error) {
	for len(b) > 0 {
		n, w := binary.Uvarint(b)
		if w <= 0 || n == 0 || n > uint64(len(b)-w) || len(list) == maxBatch {
			return nil, errEnvelope
		}
		list = append(list, b[w:w+int(n):w+int(n)])
		b = b[w+int(n):]
	}
	return list, nil
}

// validName reports whether a member may have this name. It must look like a host name of at most 64 bytes.
func validName(s string) bool {
	if s == "" || len(s) > maxName || s[0] == '-' || s[0] == '.' {
		return false
	}
	for i := range len(s) {
		switch c := s[i]; {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '.', c == '_':
		default:
			return false
		}
	}
	return true
}
