package mtareject_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Only a login on port 25 disables the blocking of residential ranges. An IMAP or POP3 login does not.
func TestMailboxLoginDoesNotDisablePBL(t *testing.T) {
	t.Parallel()
	const pblZone = "pbl.spamhaus.org" // lists residential ranges
	client := netip.MustParseAddr("198.18.3.3")
	now := time.Now()
	zenIsHealthy := fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d,"ok":true}}}`, now.Unix())

	for _, tt := range []struct {
		loginAt      maillog.MTA
		wantEnforced bool
	}{
		{loginAt: maillog.Dovecot, wantEnforced: true},
		{loginAt: maillog.Courier, wantEnforced: true},
		{loginAt: maillog.Postfix, wantEnforced: false},
		{loginAt: maillog.Exim, wantEnforced: false},
	} {
		tracker := mtareject.New(mtareject.Options{Saved: zenIsHealthy, OnEnforcedChange: func([]string) {}})

		tracker.Observe(&maillog.Event{Kind: maillog.AuthSuccess, Source: client, MTA: tt.loginAt, Time: now}, now)

		zones := enforcedAfterRestart(tracker)
		if got := slices.Contains(zones, pblZone); got != tt.wantEnforced {
			t.Errorf("after a login at %v, the enforced lists %v include %s: %t, want %t",
				tt.loginAt, zones, pblZone, got, tt.wantEnforced)
		}
	}
}

// enforcedAfterRestart returns the lists that may cause blocks when a new Tracker starts with the state of old.
func enforcedAfterRestart(old *mtareject.Tracker) (zones []string) {
	saved, _ := old.Save()
	mtareject.New(mtareject.Options{Saved: saved, OnEnforcedChange: func(enforced []string) { zones = enforced }})
	return zones
}
