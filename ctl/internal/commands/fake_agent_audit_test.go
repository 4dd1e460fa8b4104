package commands

import (
	"context"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

func (fa *fakeAgent) AuditTrail(_ context.Context, q control.AuditQuery) (trail control.AuditTrail, _ error) {
	customer := netip.MustParsePrefix("192.0.2.7/32")
	sender := netip.MustParsePrefix("192.0.2.8/32")
	for i, record := range []control.Audit{
		{Who: "node mx2", Author: "anna (uid 1000)", Action: "unblock", Prefix: customer, Detail: "called"},
		{Who: "root (uid 0)", Action: "disallow", Detail: "spf:partner.example"},
		{Who: "node mx2", Action: "unblock", Prefix: sender, Detail: "passed a trial"},
		{Who: "agent", Action: "block", Prefix: sender},
	} {
		record.Time = fixedNow.Add(-time.Duration(i+1) * time.Hour)
		if q.Matches(&record) {
			trail.Records = append(trail.Records, record)
		}
		if q.All {
			trail.CompleteSince = record.Time
		}
	}

	if q.Limit > 0 && len(trail.Records) > q.Limit {
		trail.LeftOut = len(trail.Records) - q.Limit
		trail.Records = trail.Records[:q.Limit]
	}
	return trail, nil
}
