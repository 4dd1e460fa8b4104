package feeds

import (
	"encoding/json"
	"maps"
	"net/netip"
	"time"
)

// record is what is kept of a source over restarts.
type record struct {
	Asked   time.Time `json:"asked,omitzero"`   // the last request
	Next    time.Time `json:"next,omitzero"`    // not before
	Checked time.Time `json:"checked,omitzero"` // when its list was last known to be the present one
	Tried   time.Time `json:"tried,omitzero"`   // when a list was last tried on the senders
	Put     time.Time `json:"put,omitzero"`     // when one last came into force
	Tries   int       `json:"tries,omitempty"`  // that failed, since the last success

	ETag     string `json:"etag,omitempty"`
	Modified string `json:"modified,omitempty"` // the header Last-Modified

	Problem string    `json:"problem,omitempty"` // of the last try
	Since   time.Time `json:"since,omitzero"`    // of the problem

	Waiting *Waiting `json:"waiting,omitempty"`
	Agreed  measure  `json:"agreed,omitzero"`
}

// Waiting is a list that does not come into force before somebody agrees.
type Waiting struct {
	Since   time.Time      `json:"since"`
	Why     string         `json:"why"`
	Senders []netip.Prefix `json:"senders,omitempty"` // the first ten on it whose mail was accepted lately
	measure
}

// failed notes a problem.
func (r *record) failed(now time.Time, problem string) {
	if r.Problem == "" {
		r.Since = now
	}
	r.Problem = problem
	r.Tries++
}

// worked notes that the list of the source is the present one.
func (r *record) worked(now time.Time) {
	r.Checked, r.Problem, r.Since, r.Tries = now, "", time.Time{}, 0
}

// remember is how long the limits of a publisher are kept whose list the config names no more: it may come back.
const remember = 2 * 24 * time.Hour

// readRecords reads what saveRecords wrote. What cannot be read is as if it had never been there.
func readRecords(saved []byte) map[string]*record {
	all := map[string]*record{}
	if json.Unmarshal(saved, &all) != nil {
		return map[string]*record{}
	}
	maps.DeleteFunc(all, func(_ string, r *record) bool { return r == nil })
	return all
}
