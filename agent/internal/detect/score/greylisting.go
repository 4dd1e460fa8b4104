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
func (s *Scorer) observeGreylisted(k sourceKey, h uint64, e *maillog.Event, at, now uint32) {
	exists := e.OrigRecipient != 0 && s.site.recipients.has(nameKey(e.OrigRecipient), at)
	if !exists || s.site.rejectedNames.isFull() {
		return
	}
	isRetry := s.site.recordReject(e.OrigRecipient, uint32(h)^greylistedSalt, at)
	if isRetry {
		return
	}

	slot, r, _ := s.sources.getOrCreate(k, h, at)
	s.rules.decay(r, at, now)
	s.recordOffence(slot, at).addRule(rules.GreylistedRecipient, 1)
}

// unusedOffsets returns the number of further unknown recipients that do not count.
func (h *offenceCounts) unusedOffsets() int {
	return offsetsPerRecipient*int(h.ruleCounts[rules.GreylistedRecipient]) - int(h.ruleCounts[rules.OffsetRecipient])
}
