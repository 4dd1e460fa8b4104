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
func (e *UserEstimator) RecordDelivery(mailbox uint64, at time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	state := &e.state
	if state.FirstDeliveryAt.IsZero() || at.Before(state.FirstDeliveryAt) {
		state.FirstDeliveryAt = at
	}

	if at.Sub(state.WeekStart) >= week {
		state.MailboxesLastWeek = state.MailboxesThisWeek
		if at.Sub(state.WeekStart) >= 2*week {
			state.MailboxesLastWeek = sketch.DistinctCounter{}
		}
		state.WeekStart = at
		state.MailboxesThisWeek = sketch.DistinctCounter{}
	}

	if !state.MailboxesThisWeek.Has(mailbox) {
		state.MailboxesThisWeek.Add(mailbox)
		e.changed = true
	}
}

// RequiredReporters returns how many users must complain to block a source. In the first week the number of users is
// unknown, so it returns MaxReporters.
func (e *UserEstimator) RequiredReporters(now time.Time) int {
	e.mu.Lock()
	defer e.mu.Unlock()

	both := e.state.MailboxesThisWeek.Union(&e.state.MailboxesLastWeek)
	users := both.Len()
	if users == 0 || now.Sub(e.state.FirstDeliveryAt) < week {
		return MaxReporters
	}

	required := math.Round(minReporters * math.Sqrt(float64(users)/smallSiteUsers))
	return min(max(int(required), minReporters), MaxReporters)
}

// Save returns the encoded state for Load. It returns false if nothing has changed since the last call.
func (e *UserEstimator) Save() ([]byte, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.changed {
		return nil, false
	}

	text, err := json.Marshal(&e.state)
	e.changed = err != nil
	return text, err == nil
}

// Load restores the state that Save returned.
func (e *UserEstimator) Load(text []byte) error {
	e.mu.Lock()
	defer e.mu.Unlock()

	var state userEstimatorState
	if err := json.Unmarshal(text, &state); err != nil {
		return err
	}
	e.state = state
	return nil
}
