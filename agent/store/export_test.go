package store

import (
	"os"
	"testing"

	bolt "go.etcd.io/bbolt"
)

// agentName is the actor in the audit records of automatic actions.
const agentName = "agent"

// setVersion writes another version into the file, as a newer agent would.
func (s *Store) setVersion(v string) error {
	return s.update(func(tx *bolt.Tx) error { return tx.Bucket(bucketMeta).Put(formatVersionKey, []byte(v)) })
}

// failOpenAfter lets the first n calls of openFile succeed and makes all later ones fail with err.
func failOpenAfter(t *testing.T, n int, err error) {
	t.Cleanup(func() { openFile = os.OpenFile })
	openFile = func(name string, flag int, perm os.FileMode) (*os.File, error) {
		n--
		if n < 0 {
			return nil, &os.PathError{Op: "open", Path: name, Err: err}
		}
		return os.OpenFile(name, flag, perm)
	}
}
