package bpf

import (
	"errors"
	"io/fs"
	"path/filepath"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// cidrHashPin is the pin of the CIDR index's hash table. The index is rebuilt at each start, so the pin serves only to
// pass on the drop counts. It is outside the generation directories and has the name of a temporary pin, so that
// releases up to 0.3.0, which do not know it, remove it after a downgrade.
const cidrHashPin = tempPinPrefix + "cidr-hash"

// readPinnedCIDRDrops returns the drop counts in the pinned hash table of the CIDR index, by key; see cidrKey.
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
	return replaceMapPin(g.maps[shieldMapCidrHash], filepath.Join(filepath.Dir(g.dir), cidrHashPin))
}
