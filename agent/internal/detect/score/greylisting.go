package score

import (
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A new sender earns no credit while its valid recipients are greylisted, but its unknown recipients are rejected at
// once. A greylisted recipient that is known to exist therefore offsets about as many of them as its credit would. The
// offset is no credit, so it does not make the sender known.

const offsetsPerRecipient = 2

// greylistedSalt separates the greylisted recipients of a source from its rejected names.
const greylistedSalt = 0x67726579

// observeGreylisted counts a greylisted recipient if it is known to exist and is new for the source.
func (s *Scorer) observeGreylisted(k sourceKey, e *maillog.Event, t timing) {
	exists := e.OrigRecipient != noName && s.site.recipients.has(nameKey(e.OrigRecipient), t.at)
	if !exists || s.site.rejectedNames.isFull() {
		return
	}
	isRetry := s.site.recordReject(e.OrigRecipient, uint32(s.keys.hash(k))^greylistedSalt, t.at)
	if isRetry {
		return
	}

	// The count is kept in the offence history. The rule has no points.
	slot, r, _ := s.sources.getOrCreate(k, t.at)
	s.rules.decay(r, t)
	hist := s.recordOffence(slot, t.at)
	hist.addRule(rules.GreylistedRecipient, 1)
}

// unusedOffsets returns the number of further unknown recipients that do not count.
func (h *offenceCounts) unusedOffsets() int {
	return offsetsPerRecipient*int(h.ruleCounts[rules.GreylistedRecipient]) - int(h.ruleCounts[rules.OffsetRecipient])
}
