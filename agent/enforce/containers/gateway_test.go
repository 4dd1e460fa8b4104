package containers

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Attackers whose connections pass through a proxy appear in the log as the container's gateway. That raises a warning
// once ten different names (minAttackNames) are rejected within an hour, unless webmail users may have mistyped them.
func TestGatewayWarningNeedsHiddenAttack(t *testing.T) {
	type event = maillog.Event
	gateway := netip.MustParseAddr("172.18.0.1")
	neighbor := netip.MustParseAddr("172.18.0.3")
	guess := event{Kind: maillog.UnknownRecipient, Source: gateway}
	smtpLogin := event{Kind: maillog.AuthFailure, Source: gateway, Submission: true}
	webmailLogin := event{Kind: maillog.AuthFailure, Source: gateway, MTA: maillog.Dovecot}
	webmailRecipient := event{Kind: maillog.UnknownRecipient, Source: gateway, Submission: true}

	for _, tt := range []struct {
		name     string
		event    event
		names    uint64        // different names among the 50 events
		interval time.Duration // between the events
		want     bool
	}{
		{"dictionary attack", guess, minAttackNames, time.Minute, true},
		{"relay probes", event{Kind: maillog.RelayDenied, Source: gateway}, minAttackNames, time.Minute, true},
		{"SMTP brute force", smtpLogin, minAttackNames, time.Minute, true},
		{"repeated mistakes", guess, minAttackNames - 1, time.Second, false},
		{"occasional mistakes", guess, 50, 10 * time.Minute, false},
		{"log of an earlier container", guess, 50, -time.Minute, false},
		{"health check", event{Kind: maillog.Pregreet, Source: gateway}, 50, time.Second, false},
		{"webmail logins", webmailLogin, 50, time.Second, false},
		{"webmail recipients", webmailRecipient, 50, time.Second, false},
		{"another container", event{Kind: maillog.UnknownRecipient, Source: neighbor}, 50, time.Second, false},
	} {
		now := time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)
		server := &Container{Gateways: []netip.Addr{gateway}}
		tracker := &Tracker{
			tracked:  []*trackedContainer{{Container: server, monitor: gatewayMonitor{since: now}}},
			selected: selection{serving: []*Container{server}},
		}

		for i := range uint64(50) {
			now = now.Add(tt.interval)
			tt.event.User = i % tt.names
			tt.event.Time = now
			tracker.ObserveEvent(&tt.event, tt.event.Time)
		}

		warnings := map[string]string{}
		tracker.AddGatewayWarning(warnings, now, allowlisted(false))
		if got := len(warnings) > 0; got != tt.want {
			t.Errorf("%s: has a warning = %t, want %t", tt.name, got, tt.want)
		}

		clear(warnings)
		tracker.AddGatewayWarning(warnings, now, allowlisted(true))
		tracker.AddGatewayWarning(warnings, now.Add(gatewayWarningTime), allowlisted(false))
		if len(warnings) > 0 {
			t.Errorf("%s: got %q with an allowlist entry or a day later, want no warning", tt.name, warnings)
		}
	}
}

func allowlisted(result bool) func(netip.Addr, time.Time) bool {
	return func(netip.Addr, time.Time) bool { return result }
}
