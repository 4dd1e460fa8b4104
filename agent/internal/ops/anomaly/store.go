package anomaly

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// The book is stored in little endian:
//
//	habits/NNN        version (2), and the accounts of a shard, each as stored and, if it sends, sender and tools. Version 1 had no tools
//	habits/site       version (1), site
//	habits/to/...     to whom mail went out, see chunk
const (
	storeVersion = 1 // of site
	shardVersion = 2
	savedAtOnce  = 4  // shards, so that no write is long
	chunksAtOnce = 32 // of 4 kB
	siteName     = "habits/site"
)

var (
	errStored = errors.New("what was stored of the habits of senders cannot be read")
	order     = binary.LittleEndian
)

// stored is an account in the state file.
type stored struct {
	Key        uint64
	Homes      homes
	Born, Seen uint32
	Sends      bool
}

func shardName(n int) string { return fmt.Sprintf("habits/%03x", n) }

// Save calls put for what has changed, for Restore. A val of nil means that nothing is left of it. Each call saves only some, unless Hurry
// was called.
func (b *Detector) Save(put func(name string, val []byte)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	saved, first := 0, b.people.saved
	for i := range shards {
		n := (first + i) % shards
		if x := &b.people.shards[n]; x.unsaved && (saved < savedAtOnce || x.urgent || b.hurry) {
			x.unsaved, x.urgent = false, false
			put(shardName(n), x.pack())
			b.people.saved = n + 1
			saved++
		}
	}
	if saved > 0 {
		put(siteName, pack([]byte{storeVersion}, &b.site))
	}
	b.written.save(put, b.hurry)
}

// Hurry makes the next calls of Save save all.
func (b *Detector) Hurry() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.hurry = true
}

func pack(to []byte, x any) []byte {
	to, err := binary.Append(to, order, x)
	if err != nil {
		panic(err) // a type without a fixed size
	}
	return to
}

func (x *shard) pack() []byte {
	if len(x.of) == 0 {
		return nil
	}
	to := []byte{shardVersion}
	for _, key := range slices.Sorted(maps.Keys(x.of)) {
		a := x.of[key]
		to = pack(to, &stored{key, a.homes, a.born, a.seen, a.sender != nil})
		if a.sender != nil {
			to = pack(pack(to, a.sender), &a.tools)
		}
	}
	return to
}

// take reads a value from the beginning of b.
func take(b *[]byte, x any) bool {
	n, err := binary.Decode(*b, order, x)
	if err != nil {
		return false
	}
	*b = (*b)[n:]
	return true
}

func (x *shard) unpack(b []byte) bool {
	if len(b) == 0 || b[0] == 0 || b[0] > shardVersion {
		return false
	}
	version := b[0]
	x.of = map[uint64]*account{}
	for b = b[1:]; len(b) > 0; {
		var r stored
		if !take(&b, &r) {
			return false
		}
		a := &account{homes: r.Homes, born: r.Born, seen: r.Seen}
		if r.Sends {
			a.sender = new(sender)
			if !take(&b, a.sender) || !a.sender.sound() || version > 1 && !take(&b, &a.tools) {
				return false
			}
		}
		x.of[r.Key] = a
	}
	return true
}

// restore takes in what pack returned. The next Save replaces what is damaged, or each start would tell of it.
func (x *shard) restore(b []byte) bool {
	if b == nil || x.unpack(b) {
		return true
	}
	x.of, x.unsaved = nil, true
	return false
}

// sound reports whether the numbers of a stored sender are numbers.
func (s *sender) sound() bool {
	return !slices.ContainsFunc(s.Points[:], func(p float32) bool { return math.IsNaN(float64(p)) || math.IsInf(float64(p), 0) })
}

// Restore takes in what Save gave to put. saved returns it by name, nil if there is none. If a part is damaged, the others are taken in.
func (b *Detector) Restore(saved func(name string) []byte, at time.Time) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for n := range shards {
		if x := &b.people.shards[n]; !x.restore(saved(shardName(n))) {
			err = errStored
		}
	}
	if v := saved(siteName); v != nil {
		s := newSite()
		if len(v) > 0 && v[0] == storeVersion && takeAll(v[1:], &s) && s.sound() {
			b.site = s
		} else {
			err = errStored
			b.people.shards[0].unsaved = true // the site is saved with any shard
		}
	}
	if !b.written.restore(saved, uint32(at.Unix()), b.span) {
		err = errStored
	}
	return err
}
