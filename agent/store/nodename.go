package store

import (
	"fmt"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
)

// nodeNameKey is the key in the meta bucket that holds the name of this node. While SetNode is moving block entries to
// a new node name, the value also lists the previous names, oldest first, separated by zero bytes.
var nodeNameKey = []byte("node")

const nodeNameSeparator = "\x00"

// SetNode records the name of the node that owns the file and must be called before Load. Each block entry names the
// node that created it. If this node had another name when it last ran, SetNode puts the new name into its entries, so
// that it can still replace or withdraw them. Entries of other nodes are unchanged. Peers see the updated entries as
// new ones, and their copies under the old name remain until they expire or are cleared.
//
// A file without a node name was written by a version without cluster support, so all its entries belong to this node.
func (s *Store) SetNode(name string) (renamed int, err error) {
	if name == "" || len(name) > 255 || strings.Contains(name, nodeNameSeparator) {
		return 0, fmt.Errorf("invalid node name %.40q: must be 1 to 255 bytes without NUL", name)
	}

	renamed, err = s.renameNode(name)
	if err != nil {
		return renamed, withHint(fmt.Errorf("cannot update the node name in state file %s: %w", s.path, err))
	}
	return renamed, nil
}

// renameNode implements SetNode. It returns the number of entries that it has changed.
func (s *Store) renameNode(name string) (renamed int, err error) {
	var storedNames []string
	err = s.view(func(tx *bolt.Tx) error {
		if v := tx.Bucket(bucketMeta).Get(nodeNameKey); v != nil {
			storedNames = strings.Split(string(v), nodeNameSeparator)
		}
		return nil
	})
	if err != nil || slices.Equal(storedNames, []string{name}) {
		return 0, err
	}

	// Store the new node name next to the old one before updating any entry. If the process is killed halfway and the
	// node is renamed again, the entries under both earlier names can still be found.
	if storedNames != nil && !slices.Contains(storedNames, name) {
		storedNames = append(storedNames, name)
		if err := s.putNodeNames(storedNames...); err != nil {
			return 0, err
		}
	}

	const fullPages = 1
	renamed, err = s.rewrite(bucketEntries, fullPages, func(k, v []byte, changes map[string][]byte) (err error) {
		var e block.Entry
		if e.UnmarshalBinary(v) != nil || e.Origin == name {
			return nil
		}
		isOwnEntry := storedNames == nil || slices.Contains(storedNames, e.Origin)
		if isOwnEntry {
			e.Origin = name
			changes[string(k)], err = e.MarshalBinary()
		}
		return err
	})
	if err != nil {
		return renamed, err
	}
	return renamed, s.putNodeNames(name)
}

func (s *Store) putNodeNames(names ...string) error {
	return s.update(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketMeta).Put(nodeNameKey, []byte(strings.Join(names, nodeNameSeparator)))
	})
}
