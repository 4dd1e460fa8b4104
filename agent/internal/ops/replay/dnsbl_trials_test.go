package replay

import (
	"testing"
	"time"
)

func TestReplayGivesTrialsForDNSBLBlock(t *testing.T) {
	newManualLog(t).run(
		atOnce(2, dnsblSession), blockLasts(3*day),
		elapse(time.Hour), every(time.Hour, 7, dnsblSession), // the last one is an hour after the second trial
		elapse(time.Hour), mailTo("anna"), blockIsLifted(false),
		elapse(time.Hour), mailTo("anna"), blockIsLifted(true),
		hasBlocks(1), blockHasTrials(180, 180, 180))
}
