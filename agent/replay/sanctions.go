package replay

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowance"
)

// recordSanctions keeps the decisions on the last clients that have exceeded their allowance. By the end of the logs,
// the allowance may have grown back, and a gateway warning may have expired.
func (r *replay) recordSanctions() {
	for _, client := range r.effects.Sanctioned {
		text := allowance.Describe(r.engine.AllowanceDecision(client, r.clock.Now))
		*r.sanctions.Touch(r.sourcePrefix(client), maxReportedOffenders) = text
		r.engine.ReviewGateway(r.startReview(client), client, r.clock.Now)
	}
}

// noteSanctions prints those decisions on standard error, for the clients that have no other note.
func (r *replay) noteSanctions(isNew func(netip.Addr) bool, given givenAdvice) {
	for source, text := range r.sanctions.All() {
		if isNew(source.Addr()) {
			r.notef("%s tried too many unknown recipients: %s", control.ShortPrefix(source), given.trim(*text, ". "))
		}
	}
}
