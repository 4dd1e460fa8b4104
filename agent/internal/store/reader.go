package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Reader reads a state file without a lock and without a change. So it works while an agent that hangs has the file open, and it
// keeps no agent from starting. It reads the pages as they were written, and not through bbolt, which wants the lock.
type Reader struct {
	file *os.File
	path string
}

// OpenReader opens the file. Its errors are those of [os.Open].
func OpenReader(path string) (*Reader, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open the state file: %w", err)
	}
	return &Reader{f, path}, nil
}

// Close closes the file.
func (r *Reader) Close() error { return r.file.Close() }

// Saved returns when the file was last written.
func (r *Reader) Saved() time.Time {
	fi, err := r.file.Stat()
	if err != nil {
		return time.Time{}
	}
	return fi.ModTime()
}

// each calls f for the records of a bucket, with memory that is good only during the call. An error says that some may be missing
// or wrong: the file is damaged (ErrDamaged), or it was written to meanwhile (ErrWritten), and another try may go well.
func (r *Reader) each(bucket []byte, f func(k, v []byte)) error {
	newest := func() (t tree, err error) {
		list, err := trees(r.file)
		if err == nil && (len(list) == 0 || !list[0].sound) {
			err = ErrDamaged
		}
		if err != nil {
			return t, fmt.Errorf("read state file %s: %w", r.path, err)
		}
		return list[0], nil
	}
	t, err := newest()
	if err != nil {
		return err
	}
	w, err := newWalker(r.file, t)
	if err != nil {
		return fmt.Errorf("read state file %s: %w", r.path, err)
	}
	w.only, w.record = string(bucket), func(_ string, k, v []byte) { f(k, v) }
	w.node(nil, w.root, gap{}, 0)
	// The next transaction leaves the pages of this one alone; the one after it may write over them.
	if now, err := newest(); err != nil || now.txid > t.txid+1 {
		return cmp.Or(err, fmt.Errorf("read state file %s: %w", r.path, ErrWritten))
	}
	if w.odd != nil {
		return fmt.Errorf("read state file %s: %w: %w", r.path, ErrDamaged, w.odd)
	}
	return nil
}

// ErrWritten says that the file was written to while it was read.
var ErrWritten = errors.New("it changed meanwhile")

// Entries calls f for every entry of the block table, also those of which a newer one follows.
func (r *Reader) Entries(f func(block.Entry)) error {
	return r.each(bEntries, func(_, v []byte) {
		var e block.Entry
		if e.UnmarshalBinary(v) == nil {
			f(e)
		}
	})
}

// Node returns the name of the node whose file it is, "" if the file does not tell.
func (r *Reader) Node() (name string, err error) {
	err = r.each(bMeta, func(k, v []byte) {
		if string(k) == string(kNode) {
			names := bytes.Split(v, []byte{0})
			name = string(names[len(names)-1])
		}
	})
	return name, err
}

// Evidence calls f with what was kept for each prefix. v is good only during the call.
func (r *Reader) Evidence(f func(p netip.Prefix, v []byte)) error {
	return r.each(bEvidence, func(k, v []byte) {
		if p, err := netip.ParsePrefix(string(k)); err == nil {
			f(p, v)
		}
	})
}

// History is what [Store.History] returns for a valid prefix.
func (r *Reader) History(p netip.Prefix, limit int) ([]Audit, error) {
	type numbered struct {
		n uint64
		Audit
	}
	var found []numbered
	var errs error
	for _, bucket := range bAudits {
		err := r.each(bucket, func(k, v []byte) {
			if of, known := auditPrefix(k); known && !of.Overlaps(p) {
				return
			}
			a := numbered{n: number(k)}
			if json.Unmarshal(v, &a.Audit) == nil && a.Prefix.IsValid() && a.Prefix.Overlaps(p) {
				found = append(found, a)
			}
		})
		errs = cmp.Or(errs, err)
	}
	slices.SortFunc(found, func(a, b numbered) int { return cmp.Compare(b.n, a.n) })
	list := make([]Audit, min(limit, len(found)))
	for i := range list {
		list[i] = found[i].Audit
	}
	return list, errs
}

// Extra returns what a part of the agent keeps under a name; nil if there is nothing.
func (r *Reader) Extra(name string) (value []byte, err error) {
	err = r.each(bExtra, func(k, v []byte) {
		if string(k) == name {
			value = bytes.Clone(v)
		}
	})
	return value, err
}
