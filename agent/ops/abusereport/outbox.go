package abusereport

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/retry"
	"github.com/mxshield/mxshield/agent/store"
)

// IPReport is a report to AbuseIPDB.
type IPReport struct {
	Source     netip.Addr `json:"source"`
	Categories string     `json:"categories"`
	Comment    string     `json:"comment"`
	Time       time.Time  `json:"time"` // time of the last offence
	SendAfter  time.Time  `json:"due"`  // earliest time to send the report
}

// NewIPReport returns the AbuseIPDB report about a source, or nil if the evidence is insufficient.
func NewIPReport(e *Evidence, now time.Time) *IPReport {
	if !e.IsSufficient() {
		return nil
	}

	var categories []string
	for _, offence := range e.offences() {
		if !slices.Contains(categories, offence.category) {
			categories = append(categories, offence.category)
		}
	}

	return &IPReport{
		Source:     e.Source,
		Categories: strings.Join(categories, ","),
		Comment:    "Mail server: " + e.describeOffences(),
		Time:       e.Last,
		SendAfter:  now.Add(reportDelay),
	}
}

// These constants limit reports to AbuseIPDB, which allows free accounts 1000 reports a day.
const (
	MaxReportsPerDay  = 500
	maxQueuedReports  = 1000
	minReportInterval = 24 * time.Hour // between two reports about the same address
	maxReportAge      = 24 * time.Hour // a report that is overdue by this much is dropped

	// reportDelay is how long a report waits before it is sent. The delay lets the nodes of a cluster agree on which of
	// them blocked the source first, and gives an operator time to undo a mistaken block.
	reportDelay = 2 * time.Minute

	maxRateLimitWait = 24 * time.Hour // AbuseIPDB's rate limits are per day

	minBackoff = 5 * time.Minute // first retry delay; doubles with each consecutive failure
	maxBackoff = 6 * time.Hour
)

// A ReportService accepts and withdraws reports. *AbuseIPDB implements it.
type ReportService interface {
	Report(context.Context, *IPReport) error
	Withdraw(context.Context, netip.Addr) error
}

// Policy decides which reports an Outbox sends or withdraws.
type Policy struct {
	// MayReport is called just before a report is sent. If it returns false, the report is dropped.
	MayReport func(context.Context, netip.Addr) bool
	// UnblockedSince reports whether an operator has unblocked the source since it was reported.
	UnblockedSince func(a netip.Addr, reported time.Time) bool
	// OnWithdrawalRejected is called if AbuseIPDB has rejected a withdrawal as invalid, so that it is not repeated.
	OnWithdrawalRejected func(netip.Addr)
}

// errNoLongerReportable is the result of a report that Policy.MayReport has rejected.
var errNoLongerReportable = retry.Permanent(errors.New("the source may no longer be reported"))

// Outbox queues reports for AbuseIPDB, a public database of abusive IP addresses. It is safe for concurrent use.
//
// A report waits in the queue for reportDelay. ProcessNext then sends it, unless the Policy no longer allows that. The
// Outbox remembers each reported address for a day, so that it reports the address only once, and so that it can
// withdraw the report if an operator unblocks the address; see withdrawals.go. After a failure, the whole queue waits
// for the retry.
type Outbox struct {
	service ReportService
	policy  Policy

	mu        sync.Mutex // guards the fields below
	state     outboxState
	backoff   retry.Backoff // not persisted, because the problem may have been fixed before a restart
	lastError string        // the failure that started the current backoff delay
	dirty     bool          // state has changed since the last Save

	withdrawalBackoff   retry.Backoff
	lastWithdrawalError string
}

// outboxState is the persistent part of an Outbox.
type outboxState struct {
	Queue            []*IPReport              `json:"waiting,omitempty"` // queued reports, oldest first
	ReportedAt       map[netip.Addr]time.Time `json:"done,omitempty"`
	RateLimitedUntil time.Time                `json:"limit,omitzero"` // end of AbuseIPDB's rate limit

	Withdrawals             []netip.Addr `json:"withdrawals,omitempty"` // queued withdrawals, in the order of sending
	WithdrawalsLimitedUntil time.Time    `json:"withdrawal_limit,omitzero"`
}

// NewOutbox returns an Outbox. saved is the result of Save before the last restart.
func NewOutbox(service ReportService, policy Policy, saved []byte) *Outbox {
	backoff := retry.Backoff{Min: minBackoff, Max: maxBackoff}
	o := &Outbox{service: service, policy: policy, backoff: backoff, withdrawalBackoff: backoff}
	if json.Unmarshal(saved, &o.state) != nil {
		o.state = outboxState{}
	}
	if o.state.ReportedAt == nil {
		o.state.ReportedAt = map[netip.Addr]time.Time{}
	}
	return o
}

// Add queues a report. It drops the report if the address is already queued or was reported in the last day. It
// also does so while a withdrawal for the address is queued, because that deletes all reports about it.
func (o *Outbox) Add(report *IPReport, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if at, ok := o.state.ReportedAt[report.Source]; ok && now.Sub(at) < minReportInterval {
		return
	}
	if slices.Contains(o.state.Withdrawals, report.Source) {
		return
	}
	isQueued := slices.ContainsFunc(o.state.Queue, func(r *IPReport) bool { return r.Source == report.Source })
	if isQueued || len(o.state.Queue) >= maxQueuedReports {
		return
	}

	o.state.Queue = append(o.state.Queue, report)
	o.dirty = true
}

// ProcessNext sends the next withdrawal and processes the next report, if they are due. It returns true if the state
// may have changed and should be saved.
func (o *Outbox) ProcessNext(ctx context.Context, now time.Time) bool {
	queued := o.queueWithdrawals() // before reportNext removes the records of old reports
	withdrew := o.withdrawNext(ctx, now)
	reported := o.reportNext(ctx, now)
	return queued || withdrew || reported
}

// reportNext sends or drops the next report that is due. It returns false if it has done neither.
func (o *Outbox) reportNext(ctx context.Context, now time.Time) bool {
	report := o.pruneAndPeek(now)
	if report == nil {
		return false
	}

	err := errNoLongerReportable
	if o.policy.MayReport(ctx, report.Source) {
		err = o.service.Report(ctx, report)
	}
	if ctx.Err() != nil {
		return false // the agent is shutting down
	}
	o.recordResult(report, err, now)
	return true
}

// pruneAndPeek drops what has expired. It then returns the head of the queue without removing it, or nil if no report
// may be sent now.
func (o *Outbox) pruneAndPeek(now time.Time) *IPReport {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.expireLocked(now)
	if len(o.state.Queue) == 0 {
		return nil
	}

	head := o.state.Queue[0]
	isAtLimit := now.Before(o.state.RateLimitedUntil) || len(o.state.ReportedAt) >= MaxReportsPerDay
	if isAtLimit || o.backoff.Remaining(now) > 0 || now.Before(head.SendAfter) {
		return nil
	}
	return head
}

// expireLocked removes the records of sent reports after a day, and drops the reports that are a day overdue. It also
// clamps times that are too far in the future, which were recorded while the clock was wrong.
func (o *Outbox) expireLocked(now time.Time) {
	for source, reportedAt := range o.state.ReportedAt {
		if reportedAt.After(now) {
			o.state.ReportedAt[source] = now
			o.dirty = true
		} else if now.Sub(reportedAt) >= minReportInterval {
			delete(o.state.ReportedAt, source)
			o.dirty = true
		}
	}

	for _, report := range o.state.Queue {
		if report.SendAfter.Sub(now) > reportDelay {
			report.SendAfter = now.Add(reportDelay)
			o.dirty = true
		}
	}
	if o.state.RateLimitedUntil.Sub(now) > maxRateLimitWait {
		o.state.RateLimitedUntil = now.Add(maxRateLimitWait)
		o.dirty = true
	}

	for len(o.state.Queue) > 0 && now.Sub(o.state.Queue[0].SendAfter) >= maxReportAge {
		o.state.Queue = o.state.Queue[1:]
		o.dirty = true
	}
}

// recordResult updates the queue and the backoff after an attempt to send a report.
func (o *Outbox) recordResult(report *IPReport, err error, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()

	rateLimit, isRateLimited := errors.AsType[*fetch.RetryAfterError](err)
	switch {
	case err == nil, errors.Is(err, ErrDuplicateReport):
		o.state.ReportedAt[report.Source] = now
		o.dropLocked(report)
		o.backoff.Reset()
	case retry.IsPermanent(err):
		o.dropLocked(report)
	case isRateLimited:
		o.state.RateLimitedUntil = rateLimit.Until
		o.dirty = true
	default:
		o.backoff.Fail(now)
		o.lastError = hint.Text(err)
	}
}

// dropLocked removes a report from the queue. Only ProcessNext removes reports, so it is still at the head.
func (o *Outbox) dropLocked(report *IPReport) {
	if len(o.state.Queue) > 0 && o.state.Queue[0] == report {
		o.state.Queue = o.state.Queue[1:]
		o.dirty = true
	}
}

// OutboxStatus summarizes the delivery of reports to AbuseIPDB.
type OutboxStatus struct {
	control.AbuseIPDBStatus
	RateLimited     bool // sending is paused by AbuseIPDB's daily rate limit, not by an error
	WithdrawalsFail bool // withdrawals are paused by an error
}

const rateLimitProblem = "daily rate limit reached"

// Status returns the counters of the outbox and the reason for any pause.
func (o *Outbox) Status(now time.Time) (s OutboxStatus) {
	o.mu.Lock()
	defer o.mu.Unlock()

	s.Waiting = len(o.state.Queue)

	// If both the rate limit and the backoff delay the next attempt, report the one that ends later.
	limitEnd := o.state.RateLimitedUntil
	backoffEnd := o.backoff.Next
	switch {
	case now.Before(backoffEnd) && backoffEnd.After(limitEnd):
		s.Problem = o.lastError
		s.Next = backoffEnd
	case now.Before(limitEnd):
		s.Problem = rateLimitProblem
		s.Next = limitEnd
		s.RateLimited = true
	}

	for _, reportedAt := range o.state.ReportedAt {
		if now.Sub(reportedAt) < minReportInterval {
			s.Sent++
		}
	}
	o.addWithdrawalStatusLocked(&s, now)
	return s
}

// mayNeedWithdrawals reports whether a withdrawal is queued, or a report can still be withdrawn.
func (o *Outbox) mayNeedWithdrawals() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.state.Withdrawals)+len(o.state.ReportedAt) > 0
}

// Save returns the encoded state of the outbox. It returns false if the state has not changed since the last call.
func (o *Outbox) Save() ([]byte, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return store.EncodeIfDirty(o.state, &o.dirty)
}
