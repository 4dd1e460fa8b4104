package store

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/hint"
)

// salvageChunk is how many records of a damaged file one transaction of the new one takes.
const salvageChunk = 20_000

// salvage copies all that can be read of a damaged file into a new one at path. What a gap held is looked for in the pages
// that nothing leads to any more, and in the state before the newest, which bbolt has not written over yet. It returns what
// may be missing, in words.
func salvage(f *os.File, path string) (lost string, err error) {
	states, err := trees(f)
	if err != nil {
		return "", err
	}
	if err := os.Remove(path); err != nil && !os.IsNotExist(err) { // what a killed one left
		return "", err
	}
	db, err := bolt.Open(path, 0o600, &bolt.Options{Timeout: time.Second, FreelistType: bolt.FreelistMapType, NoSync: true, OpenFile: openFile})
	if err != nil {
		return "", err
	}
	defer db.Close()
	c := copier{db: db, sequences: map[string]uint64{}}
	var gaps []gap
	if len(states) == 0 {
		gaps = []gap{{}}
	}
	for i, t := range states[:min(2, len(states))] {
		w, err := newWalker(f, t)
		if err != nil {
			return "", err
		}
		w.opened = c.open
		if w.record = c.add; i > 0 {
			c.only = gaps
		}
		whole := w.avoidFree()
		w.node(nil, w.root, gap{}, 0)
		if i == 0 {
			if gaps = w.gaps; len(gaps) == 0 {
				break // only the list of free pages was wrong
			}
			if c.only = gaps; whole {
				w.orphans()
			}
		}
	}
	if err := c.flush(); err != nil {
		return "", err
	}
	if err := db.Sync(); err != nil {
		return "", err
	}
	return lostWords(gaps, c.n), nil
}

// avoidFree keeps the walk away from free pages: a damaged way must not lead to what was there once. It returns false if the list
// of free pages is damaged itself.
func (w *walker) avoidFree() bool {
	ids, err := w.readFree()
	if err != nil || !slices.IsSorted(ids) || len(ids) > 0 && (ids[0] < 2 || ids[len(ids)-1] >= w.high) {
		return false
	}
	for _, id := range ids {
		w.visited(id)
	}
	return true
}

// orphans visits the records of pages that are in use although no way leads to them: those below a damaged one. A page
// belongs to the first gap that has room for its keys.
func (w *walker) orphans() {
	gaps := w.gaps
	for id := uint64(2); id < w.high; id++ {
		if w.seen[id/64]>>(id%64)&1 == 1 {
			continue
		}
		p, err := w.page(id, 0)
		if err != nil || native.Uint16(p[8:]) != leafPage {
			continue
		}
		n := int(native.Uint16(p[10:]))
		first, ok := elementAt(p, 0, true)
		last, ok2 := elementAt(p, n-1, true)
		if n == 0 || !ok || !ok2 {
			continue
		}
		i := slices.IndexFunc(gaps, func(g gap) bool { return g.bucket != "" && g.holds(first.key) && g.holds(last.key) })
		if i < 0 {
			continue
		}
		w.elements(&gaps[i].bucket, p, gap{bucket: gaps[i].bucket}, 0)
	}
}

// copier writes records into the new file.
type copier struct {
	db        *bolt.DB
	only      []gap // what is looked for; nil: everything
	sequences map[string]uint64
	wait      []copied
	n         int
	err       error
}

type copied struct {
	bucket string
	k, v   []byte
}

func (c *copier) open(bucket string, sequence uint64) {
	c.sequences[bucket] = max(c.sequences[bucket], sequence)
}

func (c *copier) add(bucket string, k, v []byte) {
	if c.only != nil && !slices.ContainsFunc(c.only, func(g gap) bool { return g.bucket == "" || g.bucket == bucket && g.holds(k) }) {
		return
	}
	if c.wait = append(c.wait, copied{bucket, slices.Clone(k), slices.Clone(v)}); len(c.wait) >= salvageChunk {
		c.err = errors.Join(c.err, c.flush())
	}
}

// flush writes the collected records. Of two records with the same key the first one counts, because it is newer.
func (c *copier) flush() error {
	err := c.db.Update(func(tx *bolt.Tx) error {
		for name, n := range c.sequences {
			b, err := tx.CreateBucketIfNotExists([]byte(name))
			if err != nil {
				return err
			}
			if err := b.SetSequence(max(n, b.Sequence())); err != nil {
				return err
			}
		}
		for _, r := range c.wait {
			b, err := tx.CreateBucketIfNotExists([]byte(r.bucket))
			if err != nil {
				return err
			}
			b.FillPercent = 0.95
			if b.Get(r.k) != nil {
				continue
			}
			if err := b.Put(r.k, r.v); err != nil {
				return err
			}
			c.n++
		}
		return nil
	})
	c.wait = c.wait[:0]
	return errors.Join(c.err, err)
}

// holdsWhat says what people call the content of a bucket.
var holdsWhat = map[string]string{
	"entries": "blocks and allows", "scores": "scores", "marks": "positions in the logs", "evidence": "evidence", "extra": "notes of the agent",
	"audit": "history", "audit_agent": "history",
}

func lostWords(gaps []gap, kept int) string {
	if len(gaps) == 0 {
		return fmt.Sprintf("all of its %d records could be read", kept)
	}
	var what []string
	for _, g := range gaps {
		word := holdsWhat[g.bucket]
		if g.bucket == "" {
			word = "everything"
		}
		if word != "" && !slices.Contains(what, word) {
			what = append(what, word)
		}
	}
	if kept == 0 {
		return "nothing of it could be read: the agent started without blocks, scores and positions"
	}
	if len(what) == 0 {
		what = []string{"notes of the agent"}
	}
	return fmt.Sprintf("%s of it could be read; some of these may be missing: %s", hint.Count(kept, "record", "records"), strings.Join(what, ", "))
}

// keepAside is how many damaged files are kept: each may be as large as the state file.
const keepAside = 3

// setAside renames a damaged file, and removes the oldest ones of its kind.
func setAside(path string, now time.Time) (aside string, err error) {
	aside = path + ".corrupt-" + now.UTC().Format("20060102T150405.000Z")
	if err := os.Rename(path, aside); err != nil {
		return "", err
	}
	if old, err := filepath.Glob(globLiteral(path) + ".corrupt-*"); err == nil {
		slices.Sort(old)
		for _, name := range old[:max(0, len(old)-keepAside)] {
			os.Remove(name)
		}
	}
	return aside, nil
}

// globLiteral returns a pattern that matches only s.
func globLiteral(s string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace(s)
}
