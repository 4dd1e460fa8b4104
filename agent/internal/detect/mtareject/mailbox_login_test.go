package mtareject_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Only a login on port 25 disables the blocking of residential ranges. An IMAP or POP3 login does not.
func TestMailboxLoginDoesNotDisablePBL(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for mta, want := range map[maillog.MTA]bool{
		maillog.Dovecot: true,
		maillog.Courier: true,
		maillog.Postfix: false,
		maillog.Exim:    false,
	} {
		saved := fmt.Appendf(nil, `{"lists":{"zen.spamhaus.org":{"last":%d,"ok":true}}}`, now.Unix())
		tracker := mtareject.New(mtareject.Options{Saved: saved, OnEnforcedChange: func([]string) {}})

		client := netip.MustParseAddr("198.18.3.3")
		tracker.Observe(&maillog.Event{Kind: maillog.AuthSuccess, Source: client, MTA: mta, Time: now}, now)

		// A restarted Tracker reports the lists that may cause blocks.
		again, _ := tracker.Save()
		var lists []string
		mtareject.New(mtareject.Options{Saved: again, OnEnforcedChange: func(zones []string) { lists = zones }})
		if got := slices.Contains(lists, "pbl.spamhaus.org"); got != want {
			t.Errorf("%v: residential ranges may be blocked: %t, want %t (%v)", mta, got, want, lists)
		}
	}
}
