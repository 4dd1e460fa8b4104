package gossip

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
)

// nodeMeta is the metadata that a member advertises about itself. memberlist gossips it with the member's name and
// address. Its encoding has at most 512 bytes:
//
//	metaVersion    1 byte
//	session        8 bytes
//	wireVersions   the lowest and the highest version, each as a uvarint
//	keys           their number (1 byte), and 4 bytes for each
//	version        its length (1 byte), and the text
//	sentAlerts     optional: tagSentAlerts, their number (1 byte), and 4 bytes for each
//	features       optional: tagFeatures, and 1 byte of flags
//
// Later releases may append fields, which the parser ignores.
type nodeMeta struct {
	session      sessionID
	wireVersions Wire
	keys         []KeyID  // keys that the member holds, active key first
	version      string   // agent version
	sentAlerts   []uint32 // IDs of the alerts that the member has sent to the operator; nil if it sends none
	features     byte     // featureDryRun and the other flags
}

const (
	metaVersion   = 1
	maxMetaSize   = 512
	maxKeys       = 2
	maxVersionLen = 64
	maxSentAlerts = 16

	sessionIDSize = 8
	keyIDSize     = len(KeyID{})
	alertIDSize   = 4

	maxWireVersion = 1 << 16
	tagSentAlerts  = 1
	tagFeatures    = 2

	// Bit 0 of the features must not be used again.
	featureDryRun   = 1 << 1 // the node enforces no blocks
	featureOff      = 1 << 2 // an operator has switched filtering off
	featureWarnings = 1 << 3 // the node's status has warnings
)

var errBadMeta = errors.New("invalid or unsupported node metadata")

// sessionID is a random value that identifies one run of a node. The node includes it when it announces that it is
// leaving, so that a replay of that message is invalid after a restart.
type sessionID [sessionIDSize]byte

// Wire is a range of versions of the replication protocol.
type Wire struct{ Min, Max uint32 }

// noWireVersion is the common version of two nodes that have none.
const noWireVersion = 0

// highestCommon returns the highest version in both ranges, or noWireVersion if they do not overlap.
func (w Wire) highestCommon(other Wire) uint32 {
	highest := min(w.Max, other.Max)
	if highest < max(w.Min, other.Min) {
		return noWireVersion
	}
	return highest
}

// KeyID identifies a key without revealing it. It is the beginning of a hash of the key.
type KeyID [4]byte

func (k KeyID) String() string { return hex.EncodeToString(k[:]) }

// encode returns the metadata in the form in which it is gossiped.
func (m nodeMeta) encode() []byte {
	b := []byte{metaVersion}
	b = append(b, m.session[:]...)
	b = binary.AppendUvarint(b, uint64(m.wireVersions.Min))
	b = binary.AppendUvarint(b, uint64(m.wireVersions.Max))

	b = append(b, byte(len(m.keys)))
	for _, k := range m.keys {
		b = append(b, k[:]...)
	}

	version := m.version[:min(len(m.version), maxVersionLen)]
	b = append(b, byte(len(version)))
	b = append(b, version...)

	if m.sentAlerts != nil {
		b = append(b, tagSentAlerts, byte(len(m.sentAlerts)))
		for _, id := range m.sentAlerts {
			b = binary.BigEndian.AppendUint32(b, id)
		}
	}
	if m.features != 0 {
		b = append(b, tagFeatures, m.features)
	}
	return b
}

// parseMeta decodes a member's metadata. After an error it returns the zero value.
func parseMeta(b []byte) (m nodeMeta, err error) {
	if len(b) < 1+sessionIDSize || len(b) > maxMetaSize || b[0] != metaVersion {
		return m, errBadMeta
	}
	m.session = sessionID(b[1:])
	b = b[1+sessionIDSize:]

	// The range of protocol versions.
	for _, bound := range []*uint32{&m.wireVersions.Min, &m.wireVersions.Max} {
		version, size := binary.Uvarint(b)
		if size <= 0 || version > maxWireVersion {
			return nodeMeta{}, errBadMeta
		}
		*bound = uint32(version)
		b = b[size:]
	}
	if m.wireVersions.Min == 0 || m.wireVersions.Min > m.wireVersions.Max {
		return nodeMeta{}, errBadMeta
	}

	// The IDs of the keys.
	keyIDs, b, ok := cutList(b, keyIDSize, maxKeys)
	if !ok {
		return nodeMeta{}, errBadMeta
	}
	for id := range slices.Chunk(keyIDs, keyIDSize) {
		if slices.Contains(m.keys, KeyID(id)) {
			return nodeMeta{}, errBadMeta
		}
		m.keys = append(m.keys, KeyID(id))
	}

	// The agent's version, which is shown to the operator and must be printable.
	version, b, ok := cutList(b, 1, maxVersionLen)
	if !ok {
		return nodeMeta{}, errBadMeta
	}
	for _, c := range version {
		if c < ' ' || c > '~' {
			return nodeMeta{}, errBadMeta
		}
	}
	m.version = string(version)

	m.parseOptionalFields(b)
	return m, nil
}

// parseOptionalFields parses the optional fields and stops at the first unknown one.
func (m *nodeMeta) parseOptionalFields(b []byte) {
	if len(b) >= 2 && b[0] == tagSentAlerts {
		ids, rest, ok := cutList(b[1:], alertIDSize, maxSentAlerts)
		if !ok {
			return
		}
		m.sentAlerts = make([]uint32, len(ids)/alertIDSize)
		for i := range m.sentAlerts {
			m.sentAlerts[i] = binary.BigEndian.Uint32(ids[i*alertIDSize:])
		}
		b = rest
	}

	if len(b) >= 2 && b[0] == tagFeatures {
		m.features = b[1]
	}
}

// cutList splits b after the list at its start, which is a count (1 byte) and that many items of itemSize bytes. ok is
// false if the list is truncated or has more than maxCount items.
func cutList(b []byte, itemSize, maxCount int) (items, rest []byte, ok bool) {
	if len(b) == 0 {
		return nil, nil, false
	}

	count := int(b[0])
	end := 1 + count*itemSize
	if count > maxCount || end > len(b) {
		return nil, nil, false
	}
	return b[1:end], b[end:], true
}
