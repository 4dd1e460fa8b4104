package engine

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

type noCachedListings struct{}

func (noCachedListings) CachedListing(netip.Addr) (dnslist.Finding, bool) {
	return dnslist.Finding{}, false
}

func TestBlockForPointsHasTrialsOnlyAfterRejection(t *testing.T) {
	for name, tt := range map[string]struct {
		event      maillog.Event
		wantTrials bool
	}{
		"spam":         {maillog.Event{Kind: maillog.SpamReject}, true},
		"DNSBL":        {maillog.Event{Kind: maillog.DNSBLReject}, true},
		"other":        {maillog.Event{Kind: maillog.Other, Fault: maillog.ClientFault}, true},
		"connection":   {maillog.Event{Kind: maillog.Connect}, false},
		"deferral":     {maillog.Event{Kind: maillog.DNSBLReject, Temporary: true}, false},
		"failed login": {maillog.Event{Kind: maillog.AuthFailure}, false},
	} {
		for _, isLoggedFirst := range []bool{true, false} {
			f := newFixture(t)
			f.opts.Listings = noCachedListings{}
			tt.event.Source = addr(client)
			tt.event.Count = 1

			if isLoggedFirst {
				f.step(Event{&tt.event})
			}
			out := f.step(DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 140}})
			until := out.Decisions[0].Result.Entry.Until
			if !isLoggedFirst {
				f.wait(time.Second)
				f.step(Event{&tt.event})
			}

			f.wait(maxRejectionAge + time.Hour) // only the block shows the rejection now, as on a peer
			p := f.probation()
			if got := p.Ordinary != trials.Denied; got != tt.wantTrials || !p.Until.Equal(until) {
				t.Errorf("%s, logged first: %t: trials: %t, expiry %v; want %t, %v",
					name, isLoggedFirst, got, p.Until, tt.wantTrials, until)
			}
		}
	}
}
