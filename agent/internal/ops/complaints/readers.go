package complaints

import (
	"encoding/json"
	"math"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// Readers estimates how many people read mail here, by the mailboxes that got some in the last one to two weeks. The zero value knows none.
type Readers struct {
	mu      sync.Mutex
	kept    readers
	changed bool
}

type readers struct {
	Since time.Time       `json:"since"` // of the first mail
	Week  time.Time       `json:"week"`  // when This began
	This  sketch.Distinct `json:"this"`  // hashes of mailboxes
	Last  sketch.Distinct `json:"last"`
}

// Most users must complain about a source within a day on a large host until it is blocked, and fewer on a small one.
const (
	Most   = 20
	least  = 2
	week   = 7 * day
	perTwo = 30 // readers of whom two are enough; it takes twice as many of four times as many readers

)

// Got notes that a mailbox got a message.
func (r *Readers) Got(mailbox uint64, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := &r.kept
	if k.Since.IsZero() || at.Before(k.Since) {
		k.Since = at
	}
	if at.Sub(k.Week) >= week {
		if k.Last = k.This; at.Sub(k.Week) >= 2*week {
			k.Last = sketch.Distinct{}
		}
		k.Week, k.This = at, sketch.Distinct{}
	}
	if !k.This.Has(mailbox) {
		k.This.Add(mailbox)
		r.changed = true
	}
}

// Enough returns how many users must complain. In its first week a host does not know how many it has.
func (r *Readers) Enough(now time.Time) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	both := r.kept.This.With(&r.kept.Last)
	n := both.Len()
	if n == 0 || now.Sub(r.kept.Since) < week {
		return Most
	}
	return min(max(int(math.Round(least*math.Sqrt(float64(n)/perTwo))), least), Most)
}

// Save returns the readers for Load; false if nothing has changed since the last call.
func (r *Readers) Save() ([]byte, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.changed {
		return nil, false
	}
	text, err := json.Marshal(&r.kept)
	r.changed = err != nil
	return text, err == nil
}

// Load takes in what Save returned.
func (r *Readers) Load(text []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var kept readers
	if err := json.Unmarshal(text, &kept); err != nil {
		return err
	}
	r.kept = kept
	return nil
}
