package replay

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file compares the offences and the mail of clients up to the end of the logs. The scorer's counts do not
// suffice, because they restart after a pause.

// startReview returns the review of a client, and starts it if there is none. The scorer supplies the earlier events.
func (r *replay) startReview(a netip.Addr) *score.Review {
	source := r.sourcePrefix(a)
	if r.reviews[source] == nil {
		standing := r.history.Standing(a, r.clock.Now)
		r.reviews[source] = new(r.history.Review(a, &standing))
		r.scoredGuesses[source] = r.reviews[source].Guesses
	}
	return r.reviews[source]
}

// countForReview adds an event to the review of its client, if there is one.
func (r *replay) countForReview(e *maillog.Event, usage usageCounts) {
	review := r.reviews[r.sourcePrefix(e.Source)]
	if review == nil {
		return
	}

	review.Messages = max(0, review.Messages+int(usage.Accepted-usage.Authenticated))
	switch {
	case e.Kind == maillog.AuthSuccess:
		review.Users = max(1, review.Users)
	case e.Kind == maillog.Recipient && e.User != 0 && !e.Submission:
		review.Recipients++
	case r.engine.IsOffence(e.Kind):
		review.AddOffences(e.Kind, e.Count)
	}
}

// reviewNames updates the numbers of names in the review of a blocked client, after an event has been scored. Only the
// scorer can tell a new login name or recipient from a retry.
func (r *replay) reviewNames(e *maillog.Event) {
	isLogin := e.Kind == maillog.AuthSuccess || e.Kind == maillog.AuthFailure
	if !(isLogin || e.Kind == maillog.UnknownRecipient) || !r.latestBlocks.Contains(e.Source) {
		return
	}

	source := r.sourcePrefix(e.Source)
	if review := r.reviews[source]; review != nil {
		current := r.history.Standing(e.Source, r.clock.Now).Review
		review.FailedNames = max(review.FailedNames, current.FailedNames)
		review.Users = max(review.Users, current.Users)

		// The scorer's count restarts after a pause, so add only its growth.
		review.Guesses += max(0, current.Guesses-r.scoredGuesses[source])
		r.scoredGuesses[source] = current.Guesses
	}
}

// reviewOf returns the review of the client that b blocks, or nil if it has no mail or logins. In a network, it selects
// the first of the clients that are most likely to be legitimate.
func (r *replay) reviewOf(b *simulatedBlock) (review *score.Review) {
	for _, source := range slices.SortedFunc(maps.Keys(b.usageBySource), netip.Prefix.Compare) {
		other := r.reviews[r.sourcePrefix(source.Addr())]
		if review == nil || other.Assessment() > review.Assessment() {
			review = other
		}
	}
	return review
}
