package engine

import "testing"

// DNSBLs often list servers of large providers, some of which the allowlist knows only by their names.
func TestRejectedClientIsNotBlockedBeforeItsNameIsKnown(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true

	out := f.confirmListing(client)
	f.wantNotBlocked(client)

	f.answerLookups(out)
	f.wantBlocked(client)
}
