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

// isFirstResult reports whether o is the first delivery result for its message and recipient. A deferred delivery has
// several results but must be counted once.
func (d *Detector) isFirstResult(o *maillog.Outgoing) bool {
	k := o.Message ^ o.To*0x9e3779b97f4a7c15
	known := d.deferred.has(k)
	if o.Result == maillog.Deferred {
		d.deferred.add(k)
	}
	return !known
}

// isRepeatedFailure records a failure and reports whether the account's mail to this recipient has failed before. A
// program that mails a dead mailbox every minute has one failing recipient, not many.
func (d *Detector) isRepeatedFailure(account uint64, o *maillog.Outgoing) bool {
	to := o.To
	if to == 0 { // the whole message was rejected
		to = o.Message
	}
	k := account ^ to*0x9e3779b97f4a7c15
	known := d.failures.has(k)
	d.failures.add(k)
	return known
}
