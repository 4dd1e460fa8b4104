package replay

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file compares the offences and the mail of clients up to the end of the logs. The scorer's counts do not
// suffice, because they restart after a pause.

// startReview starts to count the events of a blocked client with mail or logins. The scorer supplies the earlier ones.
func (r *replay) startReview(a netip.Addr) {
	source := r.sourcePrefix(a)
	if r.reviews[source] == nil {
		r.reviews[source] = new(r.history.Standing(a, r.clock.Now).Review)
	}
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

// reviewLoginNames updates the numbers of names in the review of a blocked client, after a login has been scored.
func (r *replay) reviewLoginNames(e *maillog.Event) {
	isLogin := e.Kind == maillog.AuthSuccess || e.Kind == maillog.AuthFailure
	if !isLogin || !r.latestBlocks.Contains(e.Source) {
		return
	}

	if review := r.reviews[r.sourcePrefix(e.Source)]; review != nil {
		current := r.history.Standing(e.Source, r.clock.Now).Review
		review.FailedNames = max(review.FailedNames, current.FailedNames)
		review.Users = max(review.Users, current.Users)
	}
}

// reviewOf returns the review of the client that b blocks, or nil if it has no mail or logins. In a network, it selects
// the first client that may be legitimate, or else the last one.
func (r *replay) reviewOf(b *simulatedBlock) (review *score.Review) {
	for _, source := range slices.SortedFunc(maps.Keys(b.usageBySource), netip.Prefix.Compare) {
		review = r.reviews[r.sourcePrefix(source.Addr())]
		if review.MayBeLegitimate() {
			break
		}
	}
	return review
}
