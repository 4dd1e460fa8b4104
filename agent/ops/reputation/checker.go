// Package reputation monitors whether the site's own IP addresses are listed on DNSBLs. It queries each address once an
// hour, or less often if there are thousands, and emits an event for each change. Events are kept for a year. The
// history of each address is kept for many years (history.go), even after it is removed from the config.
// address_assessment.go summarizes that history for an operator who wants to assign the address to a customer.
//
// A failed query changes nothing: an address counts as delisted only when the DNSBL reports that or has not responded
// for a month. In an IPv6 network, one address per /64 is monitored, because DNSBLs list whole /64s.
//
//	c, err := reputation.NewChecker(reputation.Options{Own: own, Lists: engine, ...})
//	c.Run(ctx)
//
// A [Monitor] (monitor.go) passes the events to the audit trail, the log, the status and the hook. inspect_address.go
// checks the reverse DNS, HELO name and SPF records for one address.
package reputation

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/task"
)

const (
	minCheckInterval    = time.Hour              // time between checks of one address, with 5% jitter
	minQueryDelay       = 200 * time.Millisecond // minimum pause between the checks of two addresses
	queryTimeout        = 30 * time.Second       // time limit for all DNSBL queries about one address
	refreshTimeout      = 5 * time.Second        // replaces queryTimeout while an operator waits for the result
	saveInterval        = 5 * time.Minute        // time between saves if only the query times have changed
	historySaveInterval = 15 * time.Minute       // time between history saves if no DNSBL result has changed
)

// These limits bound the query volume and the event log.
const (
	MaxDailyChecks   = 12_288               // address checks per day, each against all DNSBLs
	refreshBurst     = 20                   // checks that operators can request in quick succession
	eventRetention   = 365 * 24 * time.Hour // how long events are kept
	maxEvents        = 20_000
	maxEventsPerPair = 100 // events kept for each combination of address and DNSBL
)

// ListQuerier looks up an address on all DNSBLs. *dnslist.Engine implements it.
type ListQuerier interface {
	Report(ctx context.Context, a netip.Addr) []dnslist.Answer
}

// These constants are the kinds of listing event, as stored in Event.What.
const (
	Listed   = "listed"
	Delisted = "delisted"
	Changed  = "changed" // still listed, but with different return codes
)

// An Event records that a DNSBL listing started, ended or changed. Its TXT is untrusted, so quote it for display.
type Event = control.ReputationEvent

// ListStatus is the status of one address on one DNSBL.
type ListStatus struct {
	List      string         `json:"list"`
	Result    dnslist.Result `json:"says"` // last conclusive result; Unknown if there has been none
	Since     time.Time      `json:"since,omitzero"`
	Checked   time.Time      `json:"checked,omitzero"` // when the DNSBL last returned this result
	LastError string         `json:"why,omitempty"`    // why the last query failed
	Answer    dnslist.Answer `json:"answer"`           // DNSBL response that gave the last conclusive result
}

// OwnAddress is a monitored address with its status on each DNSBL.
type OwnAddress struct {
	Address   netip.Addr   `json:"address"`
	LastQuery time.Time    `json:"asked,omitzero"`
	NextQuery time.Time    `json:"next,omitzero"`
	Lists     []ListStatus `json:"lists"`
}

// Options configure a Checker. Only Saved and SavedHistory are optional.
type Options struct {
	Own        []netip.Prefix // the site's own addresses and networks
	Lists      ListQuerier
	DailyLimit int // scheduled checks per day, from 1 to MaxDailyChecks; operators can request as many again

	Saved        []byte // data that Save returned before the restart
	SavedHistory []byte // data that SaveHistory returned before the restart
	// OnEvent is called for each event, never concurrently. It must not block.
	OnEvent func(Event)
	Now     func() time.Time
	Log     *slog.Logger
}

// Checker periodically looks up the site's own addresses on DNSBLs. It is safe for concurrent use.
type Checker struct {
	opts          Options
	checkInterval time.Duration // time between checks of one address

	// checking is held during a check, so that an older answer cannot replace a newer one.
	checking chan struct{}
	// refreshLimit keeps a script that polls an address from exhausting the query budgets of the DNSBLs.
	refreshLimit *rate.Limiter

	// jitter varies the time between two checks. Tests that assert dates replace it.
	jitter func(time.Duration) time.Duration

	mu               sync.Mutex // guards the fields below
	addresses        []*OwnAddress
	byAddress        map[netip.Addr]*OwnAddress
	history          *historyStore
	historySavedAt   time.Time // when SaveHistory last returned data
	events           []Event   // listing events, oldest first
	dirty            bool      // an event occurred since the last Save
	queriedSinceSave bool      // a query was made since the last Save
	savedAt          time.Time
}

// NewChecker returns a Checker with the saved state restored. Call Run to start the queries.
func NewChecker(o Options) (*Checker, error) {
	addrs, err := config.OwnAddresses(o.Own)
	if err != nil {
		return nil, err
	}

	// With many addresses, one round of checks must take longer to stay within the daily limit.
	intervalAtLimit := time.Duration(len(addrs)) * 24 * time.Hour / time.Duration(o.DailyLimit)
	c := &Checker{
		opts:          o,
		checkInterval: max(minCheckInterval, intervalAtLimit),
		checking:      make(chan struct{}, 1),
		refreshLimit:  rate.NewLimiter(rate.Every(24*time.Hour/time.Duration(o.DailyLimit)), refreshBurst),
		jitter:        randomJitter,
		byAddress:     map[netip.Addr]*OwnAddress{},
	}
	c.load(addrs, o.Now())
	return c, nil
}

// randomJitter returns d, changed at random by up to 5% in either direction.
func randomJitter(d time.Duration) time.Duration { return d - d/20 + rand.N(d/10) }

// Run checks the addresses until ctx is canceled.
func (c *Checker) Run(ctx context.Context) {
	defer c.allowImmediateSave()

	if len(c.addresses) == 0 {
		<-ctx.Done()
		return
	}

	for {
		// Sleep until the next check is due, but wake each minute to notice clock changes.
		own, dueAt := c.nextDue()
		wait := max(c.queryDelay(), min(dueAt.Sub(c.opts.Now()), time.Minute))
		if !task.Sleep(ctx, wait) {
			return
		}

		// Sleep again if the check is not due yet. A check that is more than two intervals ahead was scheduled before
		// the clock was set back, and is made now.
		if remaining := dueAt.Sub(c.opts.Now()); remaining > 0 && remaining <= 2*c.checkInterval {
			continue
		}

		c.check(ctx, own, queryTimeout)
	}
}

// refresh checks a monitored address ahead of its schedule, unless too many such checks have been requested.
func (c *Checker) refresh(ctx context.Context, addr netip.Addr) {
	c.mu.Lock()
	own := c.byAddress[addr]
	c.mu.Unlock()

	if own != nil && c.refreshLimit.Allow() {
		c.check(dnslist.WithFreshAnswers(ctx), own, refreshTimeout)
	}
}

// check queries the DNSBLs for an address, records their answers and reports the changes.
func (c *Checker) check(ctx context.Context, own *OwnAddress, timeout time.Duration) {
	queryCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	select {
	case c.checking <- struct{}{}:
		defer func() { <-c.checking }()
	case <-queryCtx.Done():
		return
	}

	answers := c.opts.Lists.Report(queryCtx, own.Address)
	if ctx.Err() != nil {
		return
	}
	for _, e := range c.applyResults(own, answers) {
		c.opts.OnEvent(e)
	}
}

// allowImmediateSave forgets when the state was last saved. Saves are rate-limited, and the one at shutdown must not be
// skipped.
func (c *Checker) allowImmediateSave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.savedAt = time.Time{}
	c.historySavedAt = time.Time{}
}

// queryDelay returns the pause between the checks of two addresses. With thousands of addresses, it spreads the checks
// evenly over the check interval.
func (c *Checker) queryDelay() time.Duration {
	if c.checkInterval == minCheckInterval {
		return minQueryDelay
	}
	return c.checkInterval / time.Duration(len(c.addresses))
}

// nextDue returns the next address to check and the time at which it is due. There must be an address.
func (c *Checker) nextDue() (*OwnAddress, time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := slices.MinFunc(c.addresses, func(a, b *OwnAddress) int { return a.NextQuery.Compare(b.NextQuery) })
	return next, next.NextQuery
}

// applyResults updates an address with new DNSBL results and returns an event for each change.
func (c *Checker) applyResults(own *OwnAddress, answers []dnslist.Answer) (events []Event) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()
	own.LastQuery = now
	own.NextQuery = now.Add(c.jitter(c.checkInterval))
	c.queriedSinceSave = true

	// Rebuilding the slice drops DNSBLs that were removed from the config.
	lists := make([]ListStatus, 0, len(answers))
	for _, answer := range answers {
		previous := own.statusOn(answer.Zone)
		status := previous.withAnswer(answer, now)
		if event, ok := listingEvent(previous, status, now); ok {
			event.Address = own.Address
			c.addEventLocked(event)
			events = append(events, event)
		}
		c.history.recordResult(own.Address, answer, status.Since, status.Checked)
		lists = append(lists, status)

		// A listing enters the history only if a later check confirms it, so make that check as early as possible.
		confirmAt := status.Since.Add(confirmationDelay + time.Second)
		if answer.Result == dnslist.Listed && now.Before(confirmAt) {
			own.NextQuery = minTime(own.NextQuery, confirmAt)
		}
	}
	own.Lists = lists
	return events
}

// statusOn returns a copy of the status of the address on a DNSBL. The result is Unknown before the first check.
func (o *OwnAddress) statusOn(zone string) ListStatus {
	for _, s := range o.Lists {
		if s.List == zone {
			return s
		}
	}
	return ListStatus{List: zone, Result: dnslist.Unknown}
}

// withAnswer returns the status that results from a new answer of the DNSBL.
func (s ListStatus) withAnswer(answer dnslist.Answer, now time.Time) ListStatus {
	// A failed query keeps the previous result, unless that is a listing that has gone unconfirmed for too long.
	if answer.Result == dnslist.Unknown {
		if s.isStaleListing(now) {
			s = ListStatus{List: s.List, Result: dnslist.Unknown, Checked: s.Checked}
		}
		s.LastError = answer.Reason
		return s
	}

	s.Checked = now.UTC().Truncate(time.Second)
	if s.Result != answer.Result {
		s.Since = s.Checked
	}
	s.Result = answer.Result
	s.LastError = ""
	s.Answer = answer
	return s
}

// listingEvent compares two statuses. If a listing has started, ended or changed, it returns the event, without the
// address, and true.
func listingEvent(before, after ListStatus, now time.Time) (Event, bool) {
	wasListed := before.Result == dnslist.Listed
	isListed := after.Result == dnslist.Listed

	var kind string
	answer := after.Answer
	switch {
	case isListed && !wasListed:
		kind = Listed
	case isListed && !slices.Equal(before.Answer.Codes, answer.Codes):
		kind = Changed
	case wasListed && !isListed: // the event describes the listing that has ended
		kind = Delisted
		answer = dnslist.Answer{Codes: before.Answer.Codes, Description: before.Answer.Description}
	default:
		return Event{}, false
	}

	at := now.UTC().Truncate(time.Second)
	return Event{
		Time: at, List: after.List, What: kind, Codes: answer.Codes, Words: answer.Description, TXT: answer.TXT,
	}, true
}

// isStaleListing reports whether a listing should be ended because its DNSBL has stopped responding. A listing that no
// later query has confirmed ends sooner than a confirmed one.
func (s ListStatus) isStaleListing(now time.Time) bool {
	ttl := confirmedListingTTL
	if s.Checked.Sub(s.Since) < confirmationDelay {
		ttl = unconfirmedListingTTL
	}
	return s.Result == dnslist.Listed && now.Sub(s.Checked) > ttl
}

// addEventLocked appends an event. It limits the number of events kept per address and DNSBL, so that one flapping
// listing cannot evict the events of all others.
func (c *Checker) addEventLocked(event Event) {
	var samePair []int // indexes of the events with the same address and DNSBL, oldest first
	for i := range c.events {
		if other := &c.events[i]; other.Address == event.Address && other.List == event.List {
			samePair = append(samePair, i)
		}
	}
	if len(samePair) >= maxEventsPerPair {
		c.events = slices.Delete(c.events, samePair[0], samePair[0]+1)
	}

	c.events = append(c.events, event)
	c.dirty = true
	c.pruneEventsLocked(c.opts.Now())
}

// pruneEventsLocked drops events that are over a year old or, because of a wrong clock, over a year in the future. It
// also enforces maxEvents.
func (c *Checker) pruneEventsLocked(now time.Time) {
	c.events = slices.DeleteFunc(c.events, func(e Event) bool { return now.Sub(e.Time).Abs() > eventRetention })
	c.events = lastN(c.events, maxEvents)
}
