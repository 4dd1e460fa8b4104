package web

import (
	"context"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// Reputation returns a customer network in which two addresses are listed now and many were listed before.
func (a *fakeAgent) Reputation(one netip.Addr, _ int) (control.Reputation, error) {
	now := time.Now()
	r := control.Reputation{Now: now}
	x := netip.MustParseAddr("198.51.100.0")
	for i := range 300 {
		o := control.OwnAddress{Address: x, Asked: now, Fit: control.FitYes}
		for _, zone := range []string{"zen.spamhaus.org", "bl.example.net"} {
			s := control.OwnListStatus{
				ListAnswer: control.ListAnswer{Zone: zone, Says: "clean"},
				Since:      now.AddDate(0, -3, 0),
				Checked:    now,
			}
			if i%150 == 25 && zone == "zen.spamhaus.org" {
				s.Says, s.Words, s.TXT, s.Page = "listed", "XBL", xssPayload, "https://check.example.net/"+x.String()
			}
			o.Lists = append(o.Lists, s)
			if s.Says == "listed" && (!one.IsValid() || x == one) {
				r.Listings = append(r.Listings, control.OwnListing{
					Address: x,
					List:    zone,
					From:    s.Since,
					Until:   now,
					Open:    true,
					Words:   s.Words,
				})
			}
		}
		if !one.IsValid() || x == one {
			r.Own = append(r.Own, o)
			for n := range i % 5 {
				from := now.AddDate(0, -7*n-i%13, -i%20)
				r.Listings = append(r.Listings, control.OwnListing{
					Address: x,
					List:    []string{"zen.spamhaus.org", "old.example.org"}[n%2],
					From:    from.AddDate(0, 0, -9*n-2),
					Until:   from,
					Words:   "XBL",
				})
			}
		}
		x = x.Next()
	}
	if len(r.Own) == 0 {
		return r, &control.Error{Status: http.StatusNotFound, Text: one.String() + " has never been monitored"}
	}
	return r, nil
}

func (a *fakeAgent) AboutOwn(_ context.Context, x netip.Addr) (control.OwnAddressDetails, error) {
	now := time.Now()
	about := control.OwnAddressDetails{
		Address: x,
		Fit:     control.FitWait,
		Words:   x.String() + " should not be used until 2027-01-09: clean only since 2026-12-10; listed on zen.spamhaus.org for 12 days in 2026",
		Watched: []control.Period{{From: now.AddDate(-4, 0, 0), Until: now.AddDate(-2, -3, 0)}, {From: now.AddDate(-2, 0, 0), Until: now}},
		RDNS:    "mismatch",
		Names:   []control.Name{{Name: "old-customer." + xssPayload}},
		Mail:    []control.YearMail{{Year: 2026, Messages: 12345}},
	}
	if x == netip.MustParseAddr("198.51.100.25") {
		about.Words = "198.51.100.25 is not suitable for sending mail: listed on zen.spamhaus.org (XBL) since 2026-09-23"
		about.Fit = control.FitNo
		about.Sends = true
		about.Helo = &control.OwnHelo{Name: "mail.example.org", Fits: "no"}
		about.SPF = []control.OwnSPF{{Domain: "example.org", Result: "pass"}, {Domain: "example.com", Result: "permerror", Why: "lookup limit reached"}}
	}
	return about, nil
}

// TestReputationPageShowsListingHistory also checks that untrusted DNS data is escaped.
func TestReputationPageShowsListingHistory(t *testing.T) {
	b := openBrowser(t)
	socket, _ := runAgent(t, newFakeAgent(t))
	at := freePort(t)
	b.open(startServer(t, Options{Listen: at, Socket: socket}))
	b.open("http://" + at + "/own")
	b.wantText("Our own IP addresses on spam blocklists: 2 of 300", "198.51.100.25", "Listed IP addresses per month")
	b.screenshot("own")
	b.fill("[name=address]", "198.51.100.49")
	b.pressEnter()
	b.wantText("Not yet", "should not be used until", "old-customer.", "<script>", "12,345 in 2026", "old.example.org: listed 2 times", "bl.example.net: never listed")
	b.screenshot("own-customer")
	b.fill("[name=address]", "198.51.100.25")
	b.pressEnter()
	b.wantText("No, this IP address is on a spam blocklist", "Request removal", "does not resolve to the IP address", "still listed at the last check", "example.com: permerror")
	b.screenshot("own-sender")
}

func TestReputationPageShowsTablesAndInputErrors(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	page := serveBehindProxy(t, socket, os.Getuid()).asUser("helpdesk", "alice")
	page.wantResponse(http.StatusOK, "Show as a table", "/own", nil)
	page.wantResponse(http.StatusOK, "Past listings", "/own?address=198.51.100.49", nil)
	page.wantResponse(http.StatusNotFound, "never been monitored", "/own?address=192.0.2.1", nil)
	page.wantResponse(http.StatusBadRequest, "not a single IP address", "/own?address=198.51.100.0/24", nil)
}

// TestUnansweredDNSBLIsNotShownAsClean checks the reputation page for an address whose DNSBL status is unknown.
func TestUnansweredDNSBLIsNotShownAsClean(t *testing.T) {
	lists := []control.OwnListStatus{{ListAnswer: control.ListAnswer{Zone: "zen.spamhaus.org", Says: "unknown"}}, {ListAnswer: control.ListAnswer{Zone: "bl.example.net", Says: "clean"}}}
	r := &control.Reputation{
		Now: time.Now(),
		Own: []control.OwnAddress{{Address: netip.MustParseAddr("198.51.100.25"), Fit: control.FitUnknown, Lists: slices.Clone(lists)}},
	}
	if o := summarizeReputation(r); o.CSSClass == "good" || !strings.Contains(o.NextStep, "results are missing for 1 of 1") {
		t.Errorf("%+v", o.banner)
	}
	r.Own[0].Lists = lists
	r.About = &control.OwnAddressDetails{Fit: control.FitUnknown}
	if o := addressReputation(r, "198.51.100.25"); o.CSSClass == "good" || o.Timeline.Rows[0].Caption != "not responding" || o.Timeline.Rows[1].Caption != "never listed" {
		t.Errorf("%+v %+v", o.banner, o.Timeline)
	}
}
