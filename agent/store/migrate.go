package store

import (
	"bytes"
	"encoding/json"
	"net/netip"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
)

// An old state file has the author of one of this node's allowlist entries in the entry's usage record, which is in the
// extra bucket:
//
//	allow/192.0.2.0/24 -> {"by":"alice (uid 1000)","used":3}
const (
	usageKeyPrefix = "allow/"
	usageAuthorKey = "by"
)

// migrateAuthors moves the authors from the usage records to the allowlist entries of the given node, in one
// transaction. It does not write to a file that has no such author.
func (s *Store) migrateAuthors(node string) error {
	usageChanges := map[string][]byte{}
	entryChanges := map[string][]byte{}
	err := s.view(func(tx *bolt.Tx) error {
		authors := takeUsageAuthors(tx.Bucket(bucketExtra), usageChanges)
		if len(authors) == 0 {
			return nil
		}

		return tx.Bucket(bucketEntries).ForEach(func(k, v []byte) error {
			e, err := decodeEntry(k, v)
			lacksAuthor := err == nil && e.Kind == block.Allow && e.Origin == node && e.By == ""
			if !lacksAuthor || authors[e.Prefix] == "" {
				return nil
			}
			e.By = authors[e.Prefix]
			return replaceEntry(entryChanges, k, &e)
		})
	})
	if err != nil || len(usageChanges) == 0 {
		return err
	}

	return s.update(func(tx *bolt.Tx) error {
		if err := putAll(tx.Bucket(bucketEntries), entryChanges); err != nil {
			return err
		}
		return putAll(tx.Bucket(bucketExtra), usageChanges)
	})
}

// takeUsageAuthors returns the authors in the usage records of prefixes, and adds those records to changes without
// their authors. It leaves out DNS-based entries, which are not in the block table.
func takeUsageAuthors(extra *bolt.Bucket, changes map[string][]byte) map[netip.Prefix]string {
	authors := map[netip.Prefix]string{}
	keyPrefix := []byte(usageKeyPrefix)
	cursor := extra.Cursor()
	for k, v := cursor.Seek(keyPrefix); bytes.HasPrefix(k, keyPrefix); k, v = cursor.Next() {
		prefix, err := netip.ParsePrefix(string(k[len(keyPrefix):]))
		if err != nil {
			continue
		}

		// Leave the other fields encoded, so that they are preserved.
		var fields map[string]json.RawMessage
		var author string
		if json.Unmarshal(v, &fields) != nil || json.Unmarshal(fields[usageAuthorKey], &author) != nil {
			continue
		}

		authors[prefix] = author
		delete(fields, usageAuthorKey)
		changes[string(k)], _ = json.Marshal(fields) // all fields are valid JSON
	}
	return authors
}
