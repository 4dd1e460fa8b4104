package store

import (
	"bytes"
	"net/netip"

	bolt "go.etcd.io/bbolt"
)

// EvidenceOf returns the stored evidence for the prefixes, which it reads in one transaction. It omits those without any.
func (s *Store) EvidenceOf(prefixes []netip.Prefix) (map[netip.Prefix][]byte, error) {
	found := map[netip.Prefix][]byte{}
	err := s.view(func(tx *bolt.Tx) error {
		cursor := tx.Bucket(bucketEvidence).Cursor()
		var key []byte
		for _, p := range prefixes {
			key = p.AppendTo(key[:0])
			if k, v := cursor.Seek(key); bytes.Equal(k, key) {
				found[p] = bytes.Clone(v)
			}
		}
		return nil
	})
	return found, err
}
