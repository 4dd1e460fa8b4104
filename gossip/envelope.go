package gossip

import (
	"encoding/binary"
	"errors"
	"strings"
)

// Application messages and digests are wrapped in an envelope inside memberlist's messages:
//
//	version 1, kind, length of the sender's name, name, payload
//
// The envelope includes the name because memberlist does not report the sender of a message. The payload of a batch is
// a sequence of messages, each prefixed with its length as a uvarint. All other kinds carry a single message.
const (
	envelopeVersion = 1

	kindMessage = 1
	kindBatch   = 2
	kindDigest  = 3
	kindGoodbye = 4 // announces a graceful leave; the payload is the sender's session ID

	// These message kinds carry the request and the response of Cluster.Query. They are sent only to members that
	// advertise support for queries.
	kindQuery    = 5
	kindResponse = 6

	maxNameLen         = 64
	envelopeHeaderSize = 3 // the version, the kind and the length of the name
	maxEnvelope        = envelopeHeaderSize + maxNameLen

	// MaxPacket is the size in bytes of the largest message that Send accepts. See also Cluster.SafePacketSize.
	MaxPacket = 1200
	// MaxStream is the size in bytes of the largest message that Cluster.Stream sends over TCP, including its header.
	MaxStream = 1 << 20
	// maxDigest is the maximum size in bytes of the application's state summary (Options.Digest), which is sent with
	// memberlist's periodic state exchange.
	maxDigest = 8 << 10
	// maxBatchBytes is the size up to which several messages are combined into one batch.
	maxBatchBytes = 256 << 10
	// maxBatchMessages is the maximum number of messages in a batch. It bounds the receiver's memory use.
	maxBatchMessages = 4096
)

var errBadEnvelope = errors.New("invalid or unsupported message envelope")

type envelope struct {
	kind    byte
	from    string
	payload []byte
}

func appendEnvelope(b []byte, kind byte, from string) []byte {
	b = append(b, envelopeVersion, kind, byte(len(from)))
	return append(b, from...)
}

// parseEnvelope parses an envelope. The returned payload aliases b.
func parseEnvelope(b []byte) (e envelope, err error) {
	if len(b) < envelopeHeaderSize || b[0] != envelopeVersion {
		return e, errBadEnvelope
	}
	nameEnd := envelopeHeaderSize + int(b[2])
	if len(b) < nameEnd {
		return e, errBadEnvelope
	}

	e = envelope{kind: b[1], from: string(b[envelopeHeaderSize:nameEnd]), payload: b[nameEnd:]}
	if e.kind < kindMessage || e.kind > kindResponse || !validName(e.from) {
		return e, errBadEnvelope
	}
	return e, nil
}

func appendToBatch(b, msg []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(msg)))
	return append(b, msg...)
}

// splitBatch splits a batch into its messages, which alias b. If any message is malformed, the whole batch is rejected.
func splitBatch(b []byte) (list [][]byte, err error) {
	for len(b) > 0 {
		size, start := binary.Uvarint(b)
		validSize := start > 0 && size > 0 && size <= uint64(len(b)-start)
		if !validSize || len(list) == maxBatchMessages {
			return nil, errBadEnvelope
		}

		end := start + int(size)
		list = append(list, b[start:end:end])
		b = b[end:]
	}
	return list, nil
}

// validName reports whether a member may have this name. It must look like a host name of at most 64 bytes.
func validName(s string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._"
	if s == "" || len(s) > maxNameLen || s[0] == '-' || s[0] == '.' {
		return false
	}
	return strings.TrimLeft(s, allowed) == ""
}
