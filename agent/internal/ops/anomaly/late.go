package anomaly

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// recent is a set of hashes that forgets the oldest: it has the newest ones, and those before them.
type recent [2]map[uint64]struct{}

const maxRecent = 1 << 16 // in each of the two

func (r *recent) has(k uint64) bool {
	_, newer := r[0][k]
	_, older := r[1][k]
	return newer || older
}

func (r *recent) add(k uint64) {
	if _, newer := r[0][k]; newer {
		return
	}
	if r[0] == nil || len(r[0]) >= maxRecent {
		r[0], r[1] = map[uint64]struct{}{}, r[0]
	}
	r[0][k] = struct{}{}
}

// first reports whether this is the first result for a recipient of a message. One that was deferred has more, and must count once.
func (b *Detector) first(o *maillog.Outgoing) bool {
	k := o.Message ^ o.To*0x9e3779b97f4a7c15
	known := b.late.has(k)
	if o.Result == maillog.Deferred {
		b.late.add(k)
	}
	return !known
}

// failsAgain reports whether mail of an account to a recipient has failed before: a program that writes to a dead mailbox each minute has
// one recipient who fails, not many.
func (b *Detector) failsAgain(account uint64, o *maillog.Outgoing) bool {
	to := o.To
	if to == 0 { // the whole message was refused
		to = o.Message
	}
	k := account ^ to*0x9e3779b97f4a7c15
	known := b.failures.has(k)
	b.failures.add(k)
	return known
}
