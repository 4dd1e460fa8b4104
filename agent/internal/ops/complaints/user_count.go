package complaints

import (
	"encoding/json"
	"math"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// UserEstimator estimates the number of users on this host from the mailboxes that received mail in the last one to two
// weeks. The zero value is ready to use.
type UserEstimator struct {
	mu      sync.Mutex
	state   userEstimatorState
	changed bool
}

type userEstimatorState struct {
	FirstDeliveryAt   time.Time              `json:"since"` // time of the first delivery
	WeekStart         time.Time              `json:"week"`  // start of the current week
	MailboxesThisWeek sketch.DistinctCounter `json:"this"`  // mailbox hashes of the current week
	MailboxesLastWeek sketch.DistinctCounter `json:"last"`
}

// The number of users who must complain about a source within a day to block it ranges from minReporters on a small
// host to MaxReporters on a large one.
const (
	MaxReporters = 20
	minReporters = 2
	week         = 7 * day
	// smallSiteUsers is the number of users on a host at which the minimum number of complaints, minReporters, blocks a
	// source. The required number of complaints grows with the square root of the number of users.
	smallSiteUsers = 30
)

// RecordDelivery records that a mailbox received a message.
func (r *UserEstimator) RecordDelivery(mailbox uint64, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := &r.state
	if k.FirstDeliveryAt.IsZero() || at.Before(k.FirstDeliveryAt) {
		k.FirstDeliveryAt = at
	}
	if at.Sub(k.WeekStart) >= week {
		k.MailboxesLastWeek = k.MailboxesThisWeek
		if at.Sub(k.WeekStart) >= 2*week {
			k.MailboxesLastWeek = sketch.DistinctCounter{}
		}
		k.WeekStart = at
		k.MailboxesThisWeek = sketch.DistinctCounter{}
	}
	if !k.MailboxesThisWeek.Has(mailbox) {
		k.MailboxesThisWeek.Add(mailbox)
		r.changed = true
	}
}

// RequiredReporters returns how many users must complain to block a source. In the first week the number of users is
// unknown, so it returns MaxReporters.
func (r *UserEstimator) RequiredReporters(now time.Time) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	both := r.state.MailboxesThisWeek.Union(&r.state.MailboxesLastWeek)
	n := both.Len()
	if n == 0 || now.Sub(r.state.FirstDeliveryAt) < week {
		return MaxReporters
	}
	return min(max(int(math.Round(minReporters*math.Sqrt(float64(n)/smallSiteUsers))), minReporters), MaxReporters)
}

// Save returns the encoded state for Load. It returns false if nothing has changed since the last call.
func (r *UserEstimator) Save() ([]byte, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.changed {
		return nil, false
	}
	text, err := json.Marshal(&r.state)
	r.changed = err != nil
	return text, err == nil
}

// Load restores the state that Save returned.
func (r *UserEstimator) Load(text []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var state userEstimatorState
	if err := json.Unmarshal(text, &state); err != nil {
		return err
	}
	r.state = state
	return nil
}
