package store

import (
	"bytes"
	"context"

	bolt "go.etcd.io/bbolt"
)

// scanBatch calls visit for up to compactBatchSize records of b, starting at the key from. It returns the key at which
// to continue, which is nil at the end.
func scanBatch(b *bolt.Bucket, from []byte, visit func(k, v []byte) error) (next []byte, err error) {
	c := b.Cursor()
	k, v := c.Seek(from)
	for n := 0; k != nil && n < compactBatchSize && err == nil; n++ {
		err = visit(k, v)
		k, v = c.Next()
	}
	return bytes.Clone(k), err
}

// A recordEditor adds the new value of the record k to changes if the record changes. A nil value deletes it.
type recordEditor func(k, v []byte, changes map[string][]byte) error

// rewrite edits all records of a bucket, with one write transaction for each batch. It returns the number of changes.
func (s *Store) rewrite(bucket []byte, fillPercent float64, edit recordEditor) (changed int, err error) {
	for from := []byte{}; from != nil && err == nil; {
		err = s.update(func(tx *bolt.Tx) (err error) {
			b := tx.Bucket(bucket)
			changes := map[string][]byte{}
			b.FillPercent = fillPercent
			from, err = scanBatch(b, from, func(k, v []byte) error { return edit(k, v, changes) })
			if err != nil {
				return err
			}

			changed += len(changes)
			return putAll(b, changes)
		})
	}
	return changed, err
}

// findChanges is like rewrite, but uses read transactions, which do not delay commits. After each transaction, it
// passes the changes, if there are any, to write.
func (s *Store) findChanges(
	ctx context.Context, bucket []byte, edit recordEditor, write func(map[string][]byte) error,
) error {
	for from := []byte{}; from != nil; {
		if err := ctx.Err(); err != nil {
			return err
		}

		changes := map[string][]byte{}
		err := s.view(func(tx *bolt.Tx) (err error) {
			from, err = scanBatch(tx.Bucket(bucket), from, func(k, v []byte) error { return edit(k, v, changes) })
			return err
		})
		if err == nil && len(changes) > 0 {
			err = write(changes)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
