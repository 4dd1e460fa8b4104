package complaints

import (
	"encoding/json"
	"math"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/store"
)

// UserEstimator estimates the number of users on this host, which determines how many spam complaints it takes to block
// a client. A host with 30 users needs 2 complaints, one with 750 needs 10, and one with 3,000 or more needs 20.
//
// It counts the distinct mailboxes that received mail in the current and the previous week. The zero value is ready to
// use, and it is safe for concurrent use.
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

// RecordDelivery records that a mailbox, given as a hash of its address, received a message.
func (e *UserEstimator) RecordDelivery(mailbox uint64, at time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	state := &e.state
	if state.FirstDeliveryAt.IsZero() || at.Before(state.FirstDeliveryAt) {
		state.FirstDeliveryAt = at
	}

	// Start a new week if necessary. After two weeks, the counted week is too old to serve as the previous one.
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

	mailboxes := e.state.MailboxesThisWeek.Union(&e.state.MailboxesLastWeek)
	users := mailboxes.Len()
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
	return store.EncodeIfDirty(&e.state, &e.changed)
}

// Load restores the state that Save returned.
func (e *UserEstimator) Load(data []byte) error {
	e.mu.Lock()
	defer e.mu.Unlock()

	var state userEstimatorState
	if err := json.Unmarshal(data, &state); err != nil {
		return err
	}
	e.state = state
	return nil
}
