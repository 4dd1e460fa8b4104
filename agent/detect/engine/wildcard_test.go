package engine

import (
	"testing"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

func TestWildcardListingStaysLiftedAfterRecovery(t *testing.T) {
	f := newFixture(t)
	f.confirmListing(client)
	f.wantBlocked(client)

	f.opts.Table.SetRejectingLists(nil, f.now) // the list is suspended
	f.step(WildcardListing(singleAddress(addr(client))))

	f.opts.Table.SetRejectingLists([]uint16{dnsbl.ListNumber(mtaDNSBL)}, f.now)
	f.wantNotBlocked(client)
}
