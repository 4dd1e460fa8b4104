package score

import (
	"encoding/binary"
	"math"

	"github.com/mxshield/mxshield/agent/lib/binread"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// A network score is stored in the state file as follows (little endian, sizes in bytes): version (1), priorBlocks (1),
// updatedAt (4), evaluatedAt (4), points (float32), offenders (32). The record's key is 0xff, 'n', the prefix length
// (1) and the first 64 bits of the network, encoded like sourceKey.hi.
const (
	networkKeyTag     = 'n'
	networkVersion    = 1
	networkKeySize    = 1 + 8 // without 0xff and the tag
	storedNetworkSize = 2 + 3*4 + 32
)

func (n *networkScore) storeKey() []byte {
	return binary.BigEndian.AppendUint64([]byte{auxKeyPrefix, networkKeyTag, n.prefixLen}, n.prefixKey)
}

func (t *networkTable) save(put saveFunc) {
	for _, key := range t.evictedKeys {
		prefixLen, prefixKey := key[2], binary.BigEndian.Uint64(key[3:])   // the inverse of storeKey
		if n, _ := t.find(prefixKey, prefixLen, onlyIfPresent); n == nil { // otherwise, the network has returned
			put(key, nil)
		}
	}
	t.evictedKeys = nil

	t.dirty.drain(func(slot int) {
		n := t.scoreAt(slot)
		n.flags |= flagInStateFile
		put(n.storeKey(), n.encode())
	})
}

func (n *networkScore) encode() []byte {
	le := binary.LittleEndian
	b := append(make([]byte, 0, storedNetworkSize), networkVersion, n.priorBlocks)
	b = le.AppendUint32(b, n.updatedAt)
	b = le.AppendUint32(b, n.evaluatedAt)
	b = le.AppendUint32(b, math.Float32bits(n.points))
	for _, word := range n.offenders {
		b = le.AppendUint64(b, word)
	}
	return b
}

// load restores a network. key is the part of its state file key that follows the tag.
func (t *networkTable) load(key, val []byte) error {
	if len(key) != networkKeySize || len(val) != storedNetworkSize || val[0] != networkVersion {
		return invalidRecordf("malformed network score")
	}

	in := binread.New(val[1:])
	n := networkScore{
		prefixKey:   binary.BigEndian.Uint64(key[1:]),
		prefixLen:   key[0],
		priorBlocks: in.Uint8(),
		flags:       flagInStateFile,
		updatedAt:   in.Uint32(),
		evaluatedAt: in.Uint32(),
		points:      in.Float32(),
	}

	hasValidLen := n.prefixLen == 48 || n.prefixLen == 56
	if netkey.Is4(n.prefixKey) {
		hasValidLen = n.prefixLen == 24
	}
	hasValidPoints := n.points >= 0 && n.points <= maxScore // false for NaN
	if n.prefixKey == 0 || !hasValidLen || !hasValidPoints {
		return invalidRecordf("invalid network score")
	}
	if p := n.prefix(); p != p.Masked() {
		return invalidRecordf("invalid network prefix")
	}

	for i := range n.offenders {
		n.offenders[i] = in.Uint64()
	}

	stored, slot := t.find(n.prefixKey, n.prefixLen, createIfMissing)
	*stored = n
	t.dirty.remove(slot)
	return nil
}
