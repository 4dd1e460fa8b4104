package store

import (
	"bytes"
	"context"

	bolt "go.etcd.io/bbolt"
)

// A recordEditor is called for one record, with the key k and the value v. To change the record, it stores the new
// value in changes[string(k)]. A nil value deletes the record.
type recordEditor func(k, v []byte, changes map[string][]byte) error

// rewrite edits all records of a bucket, and returns the number of changes. It uses one write transaction for each
// compactBatchSize records, so that commits can run in between. fillPercent is as in bolt.Bucket.
func (s *Store) rewrite(bucket []byte, fillPercent float64, edit recordEditor) (changed int, err error) {
	from := []byte{} // sorts before all keys; nil after the last batch
	for from != nil {
		err := s.update(func(tx *bolt.Tx) error {
			b := tx.Bucket(bucket)
			b.FillPercent = fillPercent

			changes, next, err := scanBatch(b, from, edit)
			if err != nil {
				return err
			}

			from = next
			changed += len(changes)
			return putAll(b, changes)
		})
		if err != nil {
			return changed, err
		}
	}
	return changed, nil
}

// findChanges is like rewrite, but uses read transactions, which do not delay commits. After each transaction, it
// passes the changes, if there are any, to write.
func (s *Store) findChanges(
	ctx context.Context, bucket []byte, edit recordEditor, write func(map[string][]byte) error,
) error {
	from := []byte{} // sorts before all keys; nil after the last batch
	for from != nil {
		if err := ctx.Err(); err != nil {
			return err
		}

		var changes map[string][]byte
		err := s.view(func(tx *bolt.Tx) (err error) {
			changes, from, err = scanBatch(tx.Bucket(bucket), from, edit)
			return err
		})
		if err != nil {
			return err
		}

		if len(changes) == 0 {
			continue
		}
		if err := write(changes); err != nil {
			return err
		}
	}
	return nil
}

// scanBatch calls edit for up to compactBatchSize records of b, starting at the key from. It returns the changes that
// edit has requested, and the key at which to continue, which is nil at the end of the bucket. b is nil for a bucket
// that does not exist yet.
func scanBatch(b *bolt.Bucket, from []byte, edit recordEditor) (changes map[string][]byte, next []byte, err error) {
	if b == nil {
		return nil, nil, nil
	}

	changes = map[string][]byte{}
	cursor := b.Cursor()
	k, v := cursor.Seek(from)
	for n := 0; k != nil && n < compactBatchSize; n++ {
		if err := edit(k, v, changes); err != nil {
			return nil, nil, err
		}
		k, v = cursor.Next()
	}
	return changes, bytes.Clone(k), nil
}
