package anomaly

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// A recentSet is a bounded set of hashes. It has two generations and drops the older one when the newer is full.
type recentSet [2]map[uint64]struct{}

const maxRecentHashes = 1 << 16 // hashes per generation

func (r *recentSet) has(k uint64) bool {
	_, newer := r[0][k]
	_, older := r[1][k]
	return newer || older
}

func (r *recentSet) add(k uint64) {
	if _, newer := r[0][k]; newer {
		return
	}
	if r[0] == nil || len(r[0]) >= maxRecentHashes {
		r[0], r[1] = map[uint64]struct{}{}, r[0]
	}
	r[0][k] = struct{}{}
}

// isFirstDeliveryResult reports whether o is the first delivery result for its message and recipient. A deferred
// delivery has several results but must be counted once.
func (d *Detector) isFirstDeliveryResult(o *maillog.Outgoing) bool {
	k := o.Message ^ o.To*0x9e3779b97f4a7c15
	known := d.deferredDeliveries.has(k)
	if o.Result == maillog.Deferred {
		d.deferredDeliveries.add(k)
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
	k := account ^ to*0x9e3779b97f4a7c15
	known := d.failedRecipients.has(k)
	d.failedRecipients.add(k)
	return known
}
