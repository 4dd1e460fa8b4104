package anomaly

import (
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The Detector scores an account by the delivery results of its mail, as the MTA logs them. This file keeps it from
// counting the same recipient again and again. In a maillog.Outgoing, the fields Message and To are hashes of the
// message and of the recipient.

// A recentSet is a bounded set of hashes.
type recentSet = recent.Map[uint64, struct{}]

const maxRecentHashes = 1 << 16 // hashes per generation

// hashMultiplier spreads the bits of a hash. It is 2^64 divided by the golden ratio.
const hashMultiplier = 0x9e3779b97f4a7c15

// recordAttempt records a delivery attempt and reports whether it is the first for its message and recipient. A
// deferred delivery has a result for each attempt but must be counted once.
func (d *Detector) recordAttempt(out *maillog.Outgoing) (isFirst bool) {
	key := out.Message ^ out.To*hashMultiplier
	_, wasDeferred := d.deferredDeliveries.Get(key)
	if out.Result == maillog.Deferred {
		d.deferredDeliveries.Put(key, struct{}{}, maxRecentHashes)
	}
	return !wasDeferred
}

// recordFailure records a delivery failure and reports whether the account's mail to this recipient has failed before.
// This way, a program that mails a nonexistent mailbox every minute is charged with only one failure.
func (d *Detector) recordFailure(accountKey uint64, out *maillog.Outgoing) (isRepeat bool) {
	to := out.To
	if to == 0 { // the whole message was rejected
		to = out.Message
	}
	key := accountKey ^ to*hashMultiplier
	_, hasFailedBefore := d.failedRecipients.Get(key)
	d.failedRecipients.Put(key, struct{}{}, maxRecentHashes)
	return hasFailedBefore
}
