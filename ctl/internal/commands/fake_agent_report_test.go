package commands

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

// This file implements the fakeAgent's abuse reports. Only the draft about 192.0.2.7 can be sent.

func (fa *fakeAgent) WriteSpamReport(_ context.Context, text []byte, _ string) (control.AbuseReport, error) {
	return control.AbuseReport{
		Address: netip.MustParseAddr("198.51.100.9"),
		To:      "abuse@example.net",
		Subject: "Abuse report: 198.51.100.9 sent spam",
		Lines:   strings.Split(string(text), "\n"),
		Draft:   "draft of 192.0.2.7",
	}, nil
}

func (fa *fakeAgent) WriteReport(_ context.Context, addr netip.Addr, to string) (control.AbuseReport, error) {
	if !addr.Is4() {
		return control.AbuseReport{}, &control.Error{
			Status: http.StatusConflict,
			Text:   addr.String() + " is not blocked, so it cannot be reported",
			Hint:   "run `mxshieldctl why` for details",
		}
	}

	report := control.AbuseReport{
		Address: addr,
		From:    "abuse@example.org",
		To:      to,
		Subject: fmt.Sprintf("Abuse report: %s, 7 failed logins", addr),
		Lines:   []string{"Hello,", "", "Please investigate."},
		Draft:   "draft of " + addr.String(),
	}
	if to == "" {
		report.To = "abuse@example.net"
		report.By = "RDAP"
	}
	if addr == netip.MustParseAddr("192.0.2.8") {
		report.Earlier = "the network 192.0.2.0/24 was already reported today"
	}
	return report, nil
}

func (fa *fakeAgent) SendReport(_ context.Context, _, draft string) (control.AbuseReport, error) {
	if draft != "draft of 192.0.2.7" {
		return control.AbuseReport{}, &control.Error{
			Status: http.StatusConflict,
			Text:   "the network 192.0.2.0/24 was already reported today",
			Hint:   "wait 24 hours between reports about one network",
		}
	}
	return control.AbuseReport{To: "abuse@example.net", Sent: fixedNow, Says: "250 queued"}, nil
}
