package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// The CIDR index is the hash table in which the programs look up blocked networks, and in which they count the packets
// that each network drops. This file lets the next agent process, and mxshieldctl, read those counts.

// cidrHashPin is the pin of the CIDR index's hash table. The index is rebuilt at each start, so the pin serves only to
// pass on the drop counts. It is outside the generation directories and, despite its name, is not temporary.
const cidrHashPin = tempPinPrefix + "cidr-hash"

// readPinnedCIDRDrops returns the drop counts in the pinned hash table of the CIDR index, by key; see cidrKey. It
// returns nil if there is no such pin.
func readPinnedCIDRDrops(pins string, object *ebpf.CollectionSpec) (map[uint64]uint32, error) {
	m, err := openMap(filepath.Join(pins, cidrHashPin), shieldMapCidrHash, object.Maps[shieldMapCidrHash])
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer m.Close()

	mem, err := mmapArray(m, shieldMapCidrHash)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Munmap(mem) }()

	lines := unsafe.Slice((*shieldLineV6)(unsafe.Pointer(&mem[0])), m.MaxEntries())
	return dropsByKey(lines), nil
}

// pinCIDRHash pins the hash table of g's CIDR index in place of the previous one.
func (g *generation) pinCIDRHash() error {
	path := filepath.Join(g.pins.path(), cidrHashPin)
	if err := removeIfExists(path); err != nil {
		return fmt.Errorf("pin map %s: %w", path, err)
	}
	return pinMap(g.maps[shieldMapCidrHash], path)
}
