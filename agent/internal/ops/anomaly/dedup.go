package anomaly

import (
	"github.com/mxshield/mxshield/agent/internal/lib/recent"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A recentSet is a bounded set of hashes.
type recentSet = recent.Map[uint64, struct{}]

const maxRecentHashes = 1 << 16 // hashes per generation

// hashMultiplier spreads the bits of a hash. It is 2^64 divided by the golden ratio.
const hashMultiplier = 0x9e3779b97f4a7c15

// isFirstDeliveryResult reports whether o is the first delivery result for its message and recipient. A deferred
// delivery has several results but must be counted once.
func (d *Detector) isFirstDeliveryResult(o *maillog.Outgoing) bool {
	key := o.Message ^ o.To*hashMultiplier
	_, known := d.deferredDeliveries.Get(key)
	if o.Result == maillog.Deferred {
		d.deferredDeliveries.Put(key, struct{}{}, maxRecentHashes)
	}
	return !known
}

// isRepeatedFailure records a delivery failure and reports whether the account's mail to this recipient has failed
// before. This way, a program that mails a nonexistent mailbox every minute is charged with only one failure.
func (d *Detector) isRepeatedFailure(account uint64, o *maillog.Outgoing) bool {
	to := o.To
	if to == 0 { // the whole message was rejected
		to = o.Message
	}
	key := account ^ to*hashMultiplier
	_, known := d.failedRecipients.Get(key)
	d.failedRecipients.Put(key, struct{}{}, maxRecentHashes)
	return known
}
