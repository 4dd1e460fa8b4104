package commands

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

func (d *fakeAgent) WriteSpamReport(_ context.Context, text []byte, _ string) (control.AbuseReport, error) {
	a := netip.MustParseAddr("198.51.100.9")
	return control.AbuseReport{
		Address: a,
		To:      "abuse@example.net",
		Subject: "Abuse report: 198.51.100.9 sent spam",
		Lines:   strings.Split(string(text), "\n"),
		Draft:   "draft of 192.0.2.7",
	}, nil
}

func (d *fakeAgent) WriteReport(_ context.Context, a netip.Addr, to string) (control.AbuseReport, error) {
	if !a.Is4() {
		return control.AbuseReport{}, &control.Error{
			Status: http.StatusConflict,
			Text:   a.String() + " is not blocked, so it cannot be reported",
			Hint:   "run `mxshieldctl why` for details",
		}
	}
	r := control.AbuseReport{
		Address: a,
		From:    "abuse@example.org",
		To:      to,
		Subject: fmt.Sprintf("Abuse report: %s, 7 failed logins", a),
		Lines:   []string{"Hello,", "", "Please investigate."},
		Draft:   "draft of " + a.String(),
	}
	if to == "" {
		r.To = "abuse@example.net"
		r.By = "RDAP"
	}
	if a == netip.MustParseAddr("192.0.2.8") {
		r.Earlier = "the network 192.0.2.0/24 was already reported today"
	}
	return r, nil
}

func (d *fakeAgent) SendReport(_ context.Context, _, draft string) (control.AbuseReport, error) {
	if draft != "draft of 192.0.2.7" {
		return control.AbuseReport{}, &control.Error{
			Status: http.StatusConflict,
			Text:   "the network 192.0.2.0/24 was already reported today",
			Hint:   "wait 24 hours between reports about one network",
		}
	}
	return control.AbuseReport{To: "abuse@example.net", Sent: fixedNow, Says: "250 queued"}, nil
}
