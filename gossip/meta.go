package gossip

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
)

// meta is what a member tells the others about itself. memberlist carries it in at most 512 bytes:
//
//	version 1, session, uvarint wire min, uvarint wire max, number of keys, 4 bytes for each (the one in use first),
//	length of the agent's version, the version,
//	if the node sends messages to people: 1, number of marks, 4 bytes for each,
//	if it has optional features: 2, one byte of flags
//
// Later releases may append fields, which are skipped here.
type meta struct {
	session session
	wire    Wire
	keys    []KeyID  // all that it holds, the one in use first
	version string   // of the agent
	told    []uint32 // see Member.Told

	features byte
}

const (
	metaVersion = 1
	maxMeta     = 512
	maxKeys     = 2
	maxVersion  = 64
	maxTold     = 16
	tagTold     = 1
	tagFeatures = 2

	featureQuery = 1 << 0 // the node answers Cluster.Query
)

var errMeta = errors.New("node meta of no version known here")

// session is a random number of each Open. A good-bye contains it, so that a recorded good-bye is not valid after a restart.
type session [8]byte

// Wire is a range of versions of the replication protocol.
type Wire struct{ Min, Max uint32 }

// common is the highest version that both speak, or 0.
func (w Wire) common(o Wire) uint32 {
	v := min(w.Max, o.Max)
	if v < max(w.Min, o.Min) {
		return 0
	}
	return v
}

// KeyID identifies a key without revealing it. It is the beginning of a hash of the key.
type KeyID [4]byte

func (k KeyID) String() string { return hex.EncodeToString(k[:]) }

func (m meta) append(b []byte) []byte {
	b = append(b, metaVersion)
	b = append(b, m.session[:]...)
	b = binary.AppendUvarint(b, uint64(m.wire.Min))
	b = binary.AppendUvarint(b, uint64(m.wire.Max))
	b = append(b, byte(len(m.keys)))
	for _, k := range m.keys {
		b = append(b, k[:]...)
	}
	v := m.version[:min(len(m.version), maxVersion)]
	b = append(b, byte(len(v)))
	b = append(b, v...)
	if m.told != nil {
		b = append(b, tagTold, byte(len(m.told)))
		for _, mark := range m.told {
			b = binary.BigEndian.AppendUint32(b, mark)
		}
	}
	if m.features != 0 {
		b = append(b, tagFeatures, m.features)
	}
	return b
}

func parseMeta(b []byte) (m meta, err error) {
	if len(b) < 1+len(m.session) || len(b) > maxMeta || b[0] != metaVersion {
		return m, errMeta
	}
	b = b[1+copy(m.session[:], b[1:]):]
	for _, to := range []*uint32{&m.wire.Min, &m.wire.Max} {
		v, n := binary.Uvarint(b)
		if n <= 0 || v > 1<<16 {
			return meta{}, errMeta
		}
		*to, b = uint32(v), b[n:]
	}
	if m.wire.Min == 0 || m.wire.Min > m.wire.Max || len(b) == 0 {
		return meta{}, errMeta
	}
	n := int(b[0])
	b = b[1:]
	if n > maxKeys || len(b) < n*len(KeyID{})+1 {
		return meta{}, errMeta
	}
	for range n {
		k := KeyID(b[:len(KeyID{})])
		if slices.Contains(m.keys, k) {
			return meta{}, errMeta
		}
		m.keys, b = append(m.keys, k), b[len(k):]
	}
	n = int(b[0])
	b = b[1:]
	if n > maxVersion || len(b) < n {
		return meta{}, errMeta
	}
	for _, c := range b[:n] {
		if c < ' ' || c > '~' {
			return meta{}, errMeta
		}
	}
	m.version, b = string(b[:n]), b[n:]
	m.parseOptional(b)
	return m, nil
}

// parseOptional reads the optional fields, up to the first one that it does not know.
func (m *meta) parseOptional(b []byte) {
	if len(b) >= 2 && b[0] == tagTold && b[1] <= maxTold && len(b) >= 2+4*int(b[1]) {
		m.told = make([]uint32, b[1])
		for i := range m.told {
			m.told[i] = binary.BigEndian.Uint32(b[2+4*i:])
		}
		b = b[2+4*len(m.told):]
	}
	if len(b) >= 2 && b[0] == tagFeatures {
		m.features = b[1]
	}
}
