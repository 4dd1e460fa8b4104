package replay

import (
	"testing"
	"time"
)

// A client that the mail server rejects because of a DNSBL gets a trial every three hours, until it has been delisted.
func TestReplayGivesTrialsForDNSBLBlock(t *testing.T) {
	const pauseInMinutes = 3 * 60

	newManualLog(t).run(
		// Two rejected sessions cause the block.
		atOnce(2, dnsblSession),
		blockLasts(3*day),

		// The client retries in hours 1 to 7, and fails its trials in hours 3 and 6.
		elapse(time.Hour),
		every(time.Hour, 7, dnsblSession),

		// In hour 8, it has been delisted, but no trial is due.
		elapse(time.Hour),
		mailTo("anna"),
		blockIsLifted(false),

		// In hour 9, it passes its third trial.
		elapse(time.Hour),
		mailTo("anna"),
		blockIsLifted(true),
		hasBlocks(1),
		blockHasTrials(pauseInMinutes, pauseInMinutes, pauseInMinutes))
}
