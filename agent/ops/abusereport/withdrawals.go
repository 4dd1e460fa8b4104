package abusereport

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/retry"
)

// This file has the Outbox's queue of withdrawals. AbuseIPDB allows a free account only five of them a day, so they can
// wait for weeks. They have a rate limit and a backoff of their own, and so do not delay reports.

// maxQueuedWithdrawals limits the queue. It takes 20 days in which every report is withdrawn to fill it.
const maxQueuedWithdrawals = 20 * MaxReportsPerDay

// queueWithdrawals queues the withdrawal of each recent report whose source an operator has since unblocked. It reports
// whether there was a new one.
func (o *Outbox) queueWithdrawals() (queued bool) {
	o.mu.Lock()
	reported := maps.Clone(o.state.ReportedAt) // a copy, so that the policy is called without the lock
	for _, source := range o.state.Withdrawals {
		delete(reported, source)
	}
	o.mu.Unlock()

	var unblocked []netip.Addr
	for source, reportedAt := range reported {
		if o.policy.UnblockedSince(source, reportedAt) {
			unblocked = append(unblocked, source)
		}
	}
	if len(unblocked) == 0 {
		return false
	}
	slices.SortFunc(unblocked, netip.Addr.Compare)

	o.mu.Lock()
	defer o.mu.Unlock()
	all := append(o.state.Withdrawals, unblocked...)
	o.state.Withdrawals = all[max(0, len(all)-maxQueuedWithdrawals):]
	o.dirty = true
	return true
}

// withdrawNext sends the oldest withdrawal. It returns false if none may be sent now.
func (o *Outbox) withdrawNext(ctx context.Context, now time.Time) bool {
	source, ok := o.peekWithdrawal(now)
	if !ok {
		return false
	}

	err := o.service.Withdraw(ctx, source)
	o.recordWithdrawal(source, err, now)
	if retry.IsPermanent(err) {
		o.policy.OnWithdrawalRejected(source)
	}
	return true
}

// peekWithdrawal returns the head of the queue, unless it must wait.
func (o *Outbox) peekWithdrawal(now time.Time) (netip.Addr, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	// An implausibly long wait results from a wrong clock.
	if o.state.WithdrawalsLimitedUntil.Sub(now) > maxRateLimitWait {
		o.state.WithdrawalsLimitedUntil = now.Add(maxRateLimitWait)
		o.dirty = true
	}

	mustWait := now.Before(o.state.WithdrawalsLimitedUntil) || o.withdrawalBackoff.Remaining(now) > 0
	if mustWait || len(o.state.Withdrawals) == 0 {
		return netip.Addr{}, false
	}
	return o.state.Withdrawals[0], true
}

// recordWithdrawal updates the queue after an attempt to withdraw the report at its head.
func (o *Outbox) recordWithdrawal(source netip.Addr, err error, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()

	rateLimit, isRateLimited := errors.AsType[*fetch.RetryAfterError](err)
	switch {
	case err == nil, retry.IsPermanent(err):
		o.state.Withdrawals = o.state.Withdrawals[1:]
		delete(o.state.ReportedAt, source)
		o.withdrawalBackoff.Reset()
	case isRateLimited:
		o.state.WithdrawalsLimitedUntil = rateLimit.Until
		o.withdrawalBackoff.Reset()
	default:
		// The failure may be specific to this address, so the others go first.
		o.state.Withdrawals = append(o.state.Withdrawals[1:], source)
		o.withdrawalBackoff.Fail(now)
		o.lastWithdrawalError = hint.Text(err)
	}
	o.dirty = true
}

// addWithdrawalStatusLocked adds the queued withdrawals to s, with the reason for any pause.
func (o *Outbox) addWithdrawalStatusLocked(s *OutboxStatus, now time.Time) {
	if len(o.state.Withdrawals) == 0 {
		return
	}
	s.Withdrawals = slices.Clone(o.state.Withdrawals)

	switch {
	case now.Before(o.withdrawalBackoff.Next):
		s.WithdrawalProblem = o.lastWithdrawalError
		s.NextWithdrawal = o.withdrawalBackoff.Next
		s.WithdrawalsFail = true
	case now.Before(o.state.WithdrawalsLimitedUntil):
		s.WithdrawalProblem = rateLimitProblem
		s.NextWithdrawal = o.state.WithdrawalsLimitedUntil
	}
}
