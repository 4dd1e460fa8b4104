package gossip

import (
	"encoding/binary"
	"errors"
	"strings"
)

// An envelope wraps everything that this package sends inside memberlist's messages. It names the sender, which
// memberlist does not report. This is the message "hi" from mx1:
//
//	version  kind  length of the name  name   payload
//	1        1     3                   "mx1"  "hi"
const (
	envelopeVersion = 1

	kindMessage = 1 // one application message
	kindBatch   = 2 // several application messages, each preceded by its length as a uvarint
	kindDigest  = 3 // the application's summary of its state (Options.Digest)
	kindGoodbye = 4 // announces a graceful leave; the payload is the sender's session ID

	// These message kinds carry the request and the response of Cluster.Query. They are sent only to members that
	// advertise support for queries.
	kindQuery    = 5
	kindResponse = 6
)

// These are the size limits of an envelope and its payload.
const (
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
	from    string // name of the sender
	payload []byte
}

// appendEnvelope appends an envelope without its payload, which the caller appends next.
func appendEnvelope(b []byte, kind byte, from string) []byte {
	b = append(b, envelopeVersion, kind, byte(len(from)))
	return append(b, from...)
}

// parseEnvelope parses an envelope. The returned payload aliases b.
func parseEnvelope(b []byte) (e envelope, err error) {
	if len(b) < envelopeHeaderSize {
		return e, errBadEnvelope
	}
	version, kind, nameLen := b[0], b[1], int(b[2])
	body := b[envelopeHeaderSize:]
	if version != envelopeVersion || len(body) < nameLen {
		return e, errBadEnvelope
	}

	e = envelope{kind: kind, from: string(body[:nameLen]), payload: body[nameLen:]}
	if e.kind < kindMessage || e.kind > kindResponse || !validName(e.from) {
		return e, errBadEnvelope
	}
	return e, nil
}

// appendToBatch appends a message to the payload of a batch.
func appendToBatch(b, msg []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(msg)))
	return append(b, msg...)
}

// splitBatch splits a batch into its messages, which alias b. If any message is malformed, the whole batch is rejected.
func splitBatch(b []byte) (messages [][]byte, err error) {
	for len(b) > 0 {
		size, start := binary.Uvarint(b)
		validSize := start > 0 && size > 0 && size <= uint64(len(b)-start)
		if !validSize || len(messages) == maxBatchMessages {
			return nil, errBadEnvelope
		}

		end := start + int(size)
		messages = append(messages, b[start:end:end])
		b = b[end:]
	}
	return messages, nil
}

// validName reports whether a member may have this name. It must look like a host name of at most 64 bytes.
func validName(s string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._"
	if s == "" || len(s) > maxNameLen || s[0] == '-' || s[0] == '.' {
		return false
	}
	return strings.TrimLeft(s, allowed) == ""
}
