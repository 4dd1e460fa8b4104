package accounts

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// The book is stored as JSON: the accounts in parts, and the rest.
const (
	restName    = "accounts/rest"
	savedAtOnce = 8  // parts, so that no write is long
	savedEvery  = 60 // seconds at least between two writes of the same part: each login changes one

	// A part of a large site has 100 kB, and all parts change each minute. So a part waits the longer the larger it is, and all together
	// write 16 kB a second. But a guess must be stored again before it ends.
	savedBytes  = 64 // of a part in a second
	savedLatest = hour / 2
)

type rest struct {
	Began uint32                `json:"began"`
	Cases []control.AccountCase `json:"cases,omitempty"`
}

func partName(n int) string { return fmt.Sprintf("accounts/%02x", n) }

// Save calls put for what has changed, for Restore. A val of nil means that nothing is left of it. Each call saves only some, unless Hurry
// was called.
func (b *Tracker) Save(put func(name string, val []byte), now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := unix(now)
	saved := 0
	first := b.saved
	for i := range shards {
		n := (first + i) % shards
		if x := &b.people.shards[n]; x.unsaved && (x.urgent || b.hurry || saved < savedAtOnce && !within(x.saved, at, x.pause)) {
			x.unsaved, x.urgent, x.saved = false, false, at
			saved++
			v := b.pack(x)
			x.pause = min(max(savedEvery, uint32(len(v)/savedBytes)), savedLatest)
			put(partName(n), v)
			b.saved = n + 1
		}
	}
	if b.unsaved {
		b.unsaved = false
		v, err := json.Marshal(rest{b.began, b.cases})
		if err == nil {
			put(restName, v)
		}
	}
}

// Hurry makes the next calls of Save save all.
func (b *Tracker) Hurry() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.hurry = true
}

func (b *Tracker) pack(x *shard) []byte {
	if len(x.of) == 0 {
		return nil
	}
	list := make([]*account, 0, len(x.of))
	for name, a := range x.of {
		a.Guess = nil
		if c := b.tallies.accounts.Get(name); c != nil && c.Value.guess.Since != 0 {
			g := c.Value.guess
			g.Sources = max(g.Sources, uint32(c.Value.sources.count))
			a.Guess = &g
		}
		list = append(list, a)
	}
	v, err := json.Marshal(list)
	if err != nil {
		return nil
	}
	return v
}

// Restore takes in what Save gave to put. saved returns it by name, nil if there is none. If a part is damaged, the others are taken in.
func (b *Tracker) Restore(saved func(name string) []byte, now time.Time) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	read := func(name string, to any) (damaged bool) {
		if v := saved(name); v != nil {
			if e := json.Unmarshal(v, to); e != nil {
				err, damaged = fmt.Errorf("what was stored of accounts cannot be read: %w", e), true
			}
		}
		return damaged // the next Save replaces it, or each start would tell of it
	}
	var r rest
	b.unsaved = read(restName, &r)
	b.began, b.cases = r.Began, r.Cases
	for n := range shards {
		var list []*account
		damaged := read(partName(n), &list)
		list = slices.DeleteFunc(list, func(a *account) bool { return a == nil || a.Name == "" || b.people.find(a.Name) != nil })
		for _, a := range list {
			if a.More != nil {
				a.More.span = b.people.span
			}
			b.people.add(a)
			if a.Guess != nil && a.Guess.on(unix(now)) {
				b.tallies.of(a.Name, true, max(1, int(a.Guess.Failures))).guess = *a.Guess
			}
			a.Guess = nil
		}
		b.people.shards[n].unsaved = damaged
	}
	for i := range b.people.shards {
		b.people.sweep(&b.people.shards[i], unix(now), b.keep)
	}
	b.sweepCases(unix(now))
	return err
}
