package feeds

import (
	"encoding/json"
	"net/netip"
	"time"
)

// sourceRecord is the state of a feed source that survives restarts. It keeps the agent within the publisher's rate
// limit, and remembers failures and approvals. The list itself is stored separately.
type sourceRecord struct {
	LastRequest   time.Time `json:"asked,omitzero"`   // time of the last request
	NextRequest   time.Time `json:"next,omitzero"`    // earliest time of the next request
	LastConfirmed time.Time `json:"checked,omitzero"` // when the list was last confirmed to be current
	LastAssessed  time.Time `json:"tried,omitzero"`   // when a list was last compared with the known senders
	LastActivated time.Time `json:"put,omitzero"`     // when a list was last activated
	Failures      int       `json:"tries,omitempty"`  // consecutive failed attempts

	ETag         string `json:"etag,omitempty"`
	LastModified string `json:"modified,omitempty"` // value of the Last-Modified header
	SkippedTitle string `json:"title,omitempty"`    // title of the last list that was parsed

	LastError    string    `json:"problem,omitempty"` // error of the last attempt
	FailingSince time.Time `json:"since,omitzero"`    // when the current run of failures began

	Pending       *PendingList `json:"waiting,omitempty"`
	ApprovedStats listStats    `json:"agreed,omitzero"`
}

// PendingList describes a list that is not activated until an operator approves it.
type PendingList struct {
	Since   time.Time      `json:"since"`
	Reason  string         `json:"why"`
	Senders []netip.Prefix `json:"senders,omitempty"` // the first ten known senders on the list
	listStats
}

// recordFailure records a failed attempt to fetch or activate the list.
func (r *sourceRecord) recordFailure(now time.Time, err error) {
	if r.LastError == "" {
		r.FailingSince = now
	}
	r.LastError = shortError(err)
	r.Failures++
}

// recordSuccess records that the list is current and clears any error.
func (r *sourceRecord) recordSuccess(now time.Time) {
	r.LastConfirmed = now
	r.clearFailure()
}

func (r *sourceRecord) clearFailure() {
	r.LastError = ""
	r.FailingSince = time.Time{}
	r.Failures = 0
}

// clearValidators forgets the HTTP cache validators, so that the next request downloads the list again.
func (r *sourceRecord) clearValidators() {
	r.ETag = ""
	r.LastModified = ""
}

// removedSourceTTL is how long the record of a source is kept after the source is removed from the config. If it is
// added again, the saved request times still enforce the publisher's rate limit.
const removedSourceTTL = 2 * 24 * time.Hour

// decodeRecords decodes the records that setRecord encoded. Invalid data is ignored.
func decodeRecords(saved []byte) (records map[string]sourceRecord) {
	if json.Unmarshal(saved, &records) != nil || records == nil {
		return map[string]sourceRecord{}
	}
	return records
}
