package web

import (
	"context"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv/browser"
)

// Reputation returns 300 addresses from 198.51.100.0 on, of which two are listed now and many were listed before.
func (a *fakeAgent) Reputation(only netip.Addr, _ int) (control.Reputation, error) {
	r := control.Reputation{Now: time.Now()}
	addr := netip.MustParseAddr("198.51.100.0")
	for i := range 300 {
		if !only.IsValid() || addr == only {
			addOwnAddress(&r, addr, i)
		}
		addr = addr.Next()
	}

	if len(r.Own) == 0 {
		return r, &control.Error{Status: http.StatusNotFound, Text: only.String() + " has never been monitored"}
	}
	return r, nil
}

// addOwnAddress adds addr to r, with a current state and past listings that vary with its index i.
func addOwnAddress(r *control.Reputation, addr netip.Addr, i int) {
	isListedNow := i == 25 || i == 175
	own := control.OwnAddress{Address: addr, Asked: r.Now, Fit: control.FitYes}
	for _, zone := range []string{"zen.spamhaus.org", "bl.example.net"} {
		status := control.OwnListStatus{
			ListAnswer: control.ListAnswer{Zone: zone, Says: "clean"},
			Since:      r.Now.AddDate(0, -3, 0),
			Checked:    r.Now,
		}
		if isListedNow && zone == "zen.spamhaus.org" {
			status.Says = "listed"
			status.Words = "XBL"
			status.TXT = xssPayload
			status.Page = "https://check.example.net/" + addr.String()
			r.Listings = append(r.Listings, control.OwnListing{
				Address: addr,
				List:    zone,
				From:    status.Since,
				Until:   r.Now,
				Open:    true,
				Words:   status.Words,
			})
		}
		own.Lists = append(own.Lists, status)
	}
	r.Own = append(r.Own, own)

	// An address has up to four past listings, on two lists in turn. Their dates are arbitrary, and only spread them
	// over the chart.
	lists := []string{"zen.spamhaus.org", "old.example.org"}
	for n := range i % 5 {
		monthsAgo := 7*n + i%13
		daysAgo := i % 20
		daysListed := 9*n + 2
		until := r.Now.AddDate(0, -monthsAgo, -daysAgo)
		r.Listings = append(r.Listings, control.OwnListing{
			Address: addr,
			List:    lists[n%2],
			From:    until.AddDate(0, 0, -daysListed),
			Until:   until,
			Words:   "XBL",
		})
	}
}

// AboutOwn describes 198.51.100.25 as a listed sender, and every other address as one that was listed recently.
func (a *fakeAgent) AboutOwn(_ context.Context, addr netip.Addr) (control.OwnAddressDetails, error) {
	now := time.Now()
	about := control.OwnAddressDetails{
		Address: addr,
		Fit:     control.FitWait,
		Words: addr.String() + " should not be used until 2027-01-09: " +
			"clean only since 2026-12-10; listed on zen.spamhaus.org for 12 days in 2026",
		Watched: []control.Period{
			{From: now.AddDate(-4, 0, 0), Until: now.AddDate(-2, -3, 0)},
			{From: now.AddDate(-2, 0, 0), Until: now},
		},
		RDNS:  "mismatch",
		Names: []control.Name{{Name: "old-customer." + xssPayload}},
		Mail:  []control.YearMail{{Year: 2026, Messages: 12345}},
	}

	if addr == netip.MustParseAddr("198.51.100.25") {
		about.Words = "198.51.100.25 is not suitable for sending mail: " +
			"listed on zen.spamhaus.org (XBL) since 2026-09-23"
		about.Fit = control.FitNo
		about.Sends = true
		about.Helo = &control.OwnHelo{Name: "mail.example.org", Fits: "no"}
		about.SPF = []control.OwnSPF{
			{Domain: "example.org", Result: "pass"},
			{Domain: "example.com", Result: "permerror", Why: "lookup limit reached"},
		}
	}
	return about, nil
}

// TestReputationPageShowsListingHistory also checks that untrusted DNS data is escaped.
func TestReputationPageShowsListingHistory(t *testing.T) {
	b := browser.Start(t)
	socket, _ := runAgent(t, newFakeAgent(t))
	at := freePort(t)
	b.Open(startServer(t, Options{Listen: at, Socket: socket}))

	// All addresses.
	b.Open("http://" + at + "/own")
	b.WantText("Our own IP addresses on spam blocklists: 2 of 300", "198.51.100.25", "Listed IP addresses per month")
	b.Screenshot("own")

	// An address with four past listings, two on each list.
	b.Fill("[name=address]", "198.51.100.49")
	b.PressEnter()
	b.WantText("Not yet", "should not be used until", "old-customer.", "<script>", "12,345 in 2026",
		"old.example.org: listed 2 times", "bl.example.net: never listed")
	b.Screenshot("own-customer")

	// An address that sends mail and is listed now.
	b.Fill("[name=address]", "198.51.100.25")
	b.PressEnter()
	b.WantText("No, this IP address is on a spam blocklist", "Request removal", "does not resolve to the IP address",
		"still listed at the last check", "example.com: permerror")
	b.Screenshot("own-sender")
}

func TestReputationPageShowsTablesAndInputErrors(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	page := serveBehindProxy(t, socket, os.Getuid()).asUser("helpdesk", "alice")

	page.get("/own").want(http.StatusOK, "Show as a table")
	page.get("/own?address=198.51.100.49").want(http.StatusOK, "Past listings")
	page.get("/own?address=192.0.2.1").want(http.StatusNotFound, "never been monitored")
	page.get("/own?address=198.51.100.0/24").want(http.StatusBadRequest, "not a single IP address")
}

// TestUnansweredDNSBLIsNotShownAsClean checks the reputation page for an address whose DNSBL status is unknown.
func TestUnansweredDNSBLIsNotShownAsClean(t *testing.T) {
	lists := []control.OwnListStatus{
		{ListAnswer: control.ListAnswer{Zone: "zen.spamhaus.org", Says: "unknown"}},
		{ListAnswer: control.ListAnswer{Zone: "bl.example.net", Says: "clean"}},
	}
	r := &control.Reputation{
		Now: time.Now(),
		Own: []control.OwnAddress{
			{Address: netip.MustParseAddr("198.51.100.25"), Fit: control.FitUnknown, Lists: slices.Clone(lists)},
		},
	}

	summary := summarizeReputation(r)
	if summary.CSSClass == "good" {
		t.Errorf("banner for all addresses = %+v, want one that is not good", summary.banner)
	}
	wantContains(t, "advice for all addresses", summary.NextStep, "results are missing for 1 of 1")

	r.Own[0].Lists = lists // summarizeReputation has removed the results that are not listings
	r.About = &control.OwnAddressDetails{Fit: control.FitUnknown}
	details := addressReputation(r, "198.51.100.25")
	if details.CSSClass == "good" {
		t.Errorf("banner for the address = %+v, want one that is not good", details.banner)
	}
	for i, want := range []string{"not responding", "never listed"} {
		if row := details.Timeline.Rows[i]; row.Caption != want {
			t.Errorf("caption of %s = %q, want %q", row.List, row.Caption, want)
		}
	}
}

func TestTimelineDrawsNewListing(t *testing.T) {
	reputation := &control.Reputation{Now: time.Now(), About: new(control.OwnAddressDetails)}
	for result, want := range map[string]bool{resultListed: true, "clean": false} {
		lists := []control.OwnListStatus{{ListAnswer: control.ListAnswer{Zone: "bl.example", Says: result}}}
		if path := newTimeline(reputation, lists).Rows[0].ListedPath; (path != "") != want {
			t.Errorf("the bar for the result %s is %q, want one: %t", result, path, want)
		}
	}
}
