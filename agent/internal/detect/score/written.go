package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// A host that our own users write to does not guess recipients: its list has the address of a colleague who left. It is a correspondent if
// three of our users wrote to it, on three days. Answers do not count, because an attacker who writes to us gets some.
const (
	correspondentUsers = 3   // and as many days
	answerSpan         = 600 // seconds after mail from a domain in which mail to it is an answer
	answerSlots        = 4096
)

// written knows the hosts that our own users write to.
type written struct {
	steps recent                 // see stepKey
	came  [answerSlots][2]uint32 // domains that mail came from, and when; each slot has the last one
}

// stepKey is what steps has of a host: that somebody wrote to it, that somebody did on a day, or how many users and days there were.
func stepKey(host uint64, what uint64) uint32 {
	return uint32((host ^ what*0x9e3779b97f4a7c15) * 0xd6e8feb86659fd93 >> 32)
}

const (
	stepCount = 1 << 40 // plus the number
	stepDay   = 1 << 41 // plus the day since 1970
)

// from notes that mail came from a domain.
func (w *written) from(domain, at uint32) {
	if domain != 0 {
		w.came[domain%answerSlots] = [2]uint32{domain, at}
	}
}

// to notes that one of our users wrote to a domain that a host takes mail for.
func (w *written) to(host uint64, user, domain, at uint32) {
	if x := w.came[domain%answerSlots]; x[0] == domain && at-x[1] < answerSpan {
		return
	}
	if w.steps.turn(at); w.knows(host) {
		for n := range uint64(correspondentUsers) { // so that it stays known
			w.steps.add(stepKey(host, stepCount+n+1), at)
		}
		return
	}
	byUser, onDay := stepKey(host, uint64(user)), stepKey(host, stepDay+uint64(at/86400))
	if w.steps.has(byUser) || w.steps.has(onDay) {
		return
	}
	w.steps.add(byUser, at)
	w.steps.add(onDay, at)
	n := uint64(1)
	for ; n < correspondentUsers && w.steps.has(stepKey(host, stepCount+n)); n++ {
	}
	w.steps.add(stepKey(host, stepCount+n), at)
}

// knows says whether a host is a correspondent. The filter may be wrong about one step of a stranger, but hardly about all of them.
func (w *written) knows(host uint64) bool {
	for n := uint64(correspondentUsers); n > 0; n-- {
		if !w.steps.has(stepKey(host, stepCount+n)) {
			return false
		}
	}
	return true
}

// noteWritten notes that a host took a message of ours.
func (x *site) noteWritten(h uint64, e *maillog.Event, at uint32) {
	if x.ours(e) {
		x.written.to(h, uint32(e.User>>32), uint32(e.Asked), at)
	}
}
