package web

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file builds the reputation page, which shows whether DNSBLs list the site's own addresses, from which it sends
// mail. The agent checks these addresses regularly and records each listing with its start and end. Without a query,
// the page summarizes all addresses. For one address, it says whether that is suitable for sending mail, and draws its
// history.

// maxOwnListings limits the number of DNSBL listings summarized on the reputation page.
const maxOwnListings = 20_000

// reputationView is the template data for the page that shows the DNSBL status of the site's own addresses, or of one
// of them.
type reputationView struct {
	banner

	// These fields describe all addresses.
	Listed          []control.OwnAddress
	OmittedCount    int // listed addresses left out to keep the page short
	MonthlyListings *monthlyListings

	// These fields describe one address.
	QueryAddress   string // the address that the user entered
	AddressDetails *control.OwnAddressDetails
	Lists          []control.OwnListStatus
	PastListings   []control.OwnListing
	Timeline       *timeline
}

const maxListedRows = 200 // limit on the length of reputationView.Listed

// These are the results of a DNSBL query, in the field Says of [control.OwnListStatus], that the page distinguishes.
const (
	resultListed  = "listed"
	resultUnknown = "unknown" // the DNSBL did not respond
)

// suitabilityBanners answer the question "Is this address suitable for sending mail?"
var suitabilityBanners = map[string]banner{
	control.FitYes: {styleGood, "Yes, this IP address is suitable for sending mail", ""},
	control.FitWait: {
		styleWarning, "Not yet: this IP address was listed recently",
		"Other sites remember a listing for several weeks, and the IP address may be listed again.",
	},
	control.FitNo: {
		styleBad, "No, this IP address is on a spam blocklist",
		"Request removal from the blocklist, and send mail from a different IP address in the meantime.",
	},
}

// serveReputationForm handles the form that asks about one address. It redirects only if the text is an IP address,
// because nothing else may appear in a URL.
func (s *Server) serveReputationForm(w http.ResponseWriter, r *http.Request, page pageData) {
	address := strings.TrimSpace(r.PostForm.Get("address"))
	if isIPOrNetwork(address) {
		redirect(w, "./own?address="+url.QueryEscape(address))
		return
	}
	s.serveReputation(w, r, page)
}

// serveReputation shows the DNSBL status of the site's own addresses.
func (s *Server) serveReputation(w http.ResponseWriter, r *http.Request, page pageData) {
	address := strings.TrimSpace(r.Form.Get("address"))
	query := url.Values{"limit": {fmt.Sprint(maxOwnListings)}}
	if address != "" {
		query.Set("address", address)
	}

	var reputation control.Reputation
	err := s.callAgent(r.Context(), func(ctx context.Context) error {
		return s.helpdeskClient.Get(ctx, "/v1/reputation", query, &reputation)
	})
	if err != nil {
		s.renderError(w, page, err)
		return
	}

	if address != "" {
		page.Reputation = addressReputation(&reputation, address)
	} else {
		page.Reputation = summarizeReputation(&reputation)
	}
	s.render(w, http.StatusOK, page)
}

// summarizeReputation builds the template data for the DNSBL status of all of the site's own addresses. It removes
// the results that are not listings from r.
func summarizeReputation(r *control.Reputation) *reputationView {
	view := &reputationView{MonthlyListings: countMonthlyListings(r.Listings, r.Now)}
	unknown := 0
	for _, own := range r.Own {
		own.Lists = slices.DeleteFunc(own.Lists, func(l control.OwnListStatus) bool { return l.Says != resultListed })
		if len(own.Lists) > 0 {
			view.Listed = append(view.Listed, own)
		}
		if own.Fit == control.FitUnknown {
			unknown++
		}
	}

	share := func(n int) string { return formatCount(n) + " of " + formatCount(len(r.Own)) }
	listed := len(view.Listed)
	switch {
	case listed > 0:
		view.banner = banner{
			styleWarning, "Our own IP addresses on spam blocklists: " + share(listed),
			"Other sites may reject our mail. Select an IP address to see where to request removal.",
		}
	case unknown > 0:
		view.banner = banner{
			styleUnknown, "No listings found for our own IP addresses",
			"However, recent results are missing for " + share(unknown) + ".",
		}
	default:
		view.banner = banner{styleGood, "None of our own IP addresses is on a spam blocklist", ""}
	}

	view.Listed = view.Listed[:min(listed, maxListedRows)]
	view.OmittedCount = listed - len(view.Listed)
	return view
}

// addressReputation builds the template data for the DNSBL status of one of the site's own addresses.
func addressReputation(r *control.Reputation, address string) *reputationView {
	view := &reputationView{
		QueryAddress:   address,
		AddressDetails: r.About,
		PastListings:   r.Listings,
		banner:         banner{styleUnknown, "No result yet", "The blocklists are checked every few hours."},
	}

	for _, own := range r.Own {
		view.Lists = append(view.Lists, own.Lists...)
	}
	if r.About != nil {
		view.banner = cmp.Or(suitabilityBanners[r.About.Fit], view.banner)
		view.Timeline = newTimeline(r, view.Lists)
	}
	return view
}

// timeline shows the listing history of one address. Each DNSBL has a row, with a thin line while the address was
// monitored and a tall bar while it was listed.
type timeline struct {
	From      time.Time
	YearTicks string // SVG path that marks the start of each year
	Rows      []timelineRow
}

type timelineRow struct{ List, Caption, MonitoredPath, ListedPath string }

// These are dimensions of a timeline row, in a view box that is 100 units high.
const (
	timelineWidth = 1000
	minBarWidth   = 5
	monitoredTop  = 88 // upper edge of the thin line
	listedTop     = 10 // upper edge of the tall bar
)

// newTimeline draws the history of the one address that r describes. results holds the latest result of each DNSBL.
func newTimeline(r *control.Reputation, results []control.OwnListStatus) *timeline {
	// The timeline covers everything that is known, and at least a month.
	starts := []time.Time{r.Now.AddDate(0, -1, 0)}
	for _, period := range r.About.Watched {
		starts = append(starts, period.From)
	}
	for _, l := range r.Listings {
		starts = append(starts, l.From)
	}
	t := &timeline{From: slices.MinFunc(starts, time.Time.Compare)}

	// position maps a time to an x coordinate.
	position := func(at time.Time) float64 {
		x := timelineWidth * float64(at.Sub(t.From)) / float64(r.Now.Sub(t.From))
		return min(timelineWidth, max(0, x))
	}

	// Each tick is a rectangle of full height and one unit wide.
	for year := t.From.Local().Year() + 1; year <= r.Now.Local().Year(); year++ {
		newYear := time.Date(year, 1, 1, 0, 0, 0, 0, time.Local)
		t.YearTicks += fmt.Sprintf("M%.1f 0v100h1v-100z", position(newYear))
	}

	monitored := ""
	for _, period := range r.About.Watched {
		monitored += periodPath(position(period.From), position(period.Until), monitoredTop)
	}

	// A DNSBL gets a row if it is currently queried, or has listed the address in the past.
	var zones []string
	resultByZone := map[string]string{}
	for _, result := range results {
		zones = append(zones, result.Zone)
		resultByZone[result.Zone] = result.Says
	}
	for _, l := range r.Listings {
		if !slices.Contains(zones, l.List) {
			zones = append(zones, l.List)
		}
	}

	for _, zone := range zones {
		row := timelineRow{List: zone, MonitoredPath: monitored}
		var count int
		var total time.Duration
		for _, l := range r.Listings {
			if l.List == zone {
				row.ListedPath += periodPath(position(l.From), position(l.Until), listedTop)
				count++
				total += l.Until.Sub(l.From)
			}
		}
		if resultByZone[zone] == resultListed { // the history may not have a new listing yet
			row.ListedPath += periodPath(timelineWidth, timelineWidth, listedTop)
		}
		row.Caption = timelineCaption(count, total, resultByZone[zone])
		t.Rows = append(t.Rows, row)
	}
	return t
}

// timelineCaption summarizes how often and how long a DNSBL has listed an address. current is its latest result.
func timelineCaption(count int, total time.Duration, current string) string {
	switch {
	case count > 1:
		return fmt.Sprintf("listed %d times, for %s in total", count, formatDuration(total))
	case count == 1:
		return "listed once, for " + formatDuration(total)
	case current == resultListed:
		return "just listed"
	case current == resultUnknown:
		return "not responding"
	}
	return "never listed"
}

// periodPath returns the SVG path of a rectangle between two x coordinates, from top down to the bottom of the row. A
// narrow one is widened to stay visible.
func periodPath(from, until, top float64) string {
	from = min(from, timelineWidth-minBarWidth)
	return fmt.Sprintf("M%.1f %gH%.1fV100H%.1fz", from, top, max(from+minBarWidth, until), from)
}

// monthlyListings counts how many of the site's own addresses were listed in each month of the last five years.
type monthlyListings struct {
	BarCount int
	Path     string       // SVG path of the bar graph
	Rows     []monthCount // months with listings, newest first
	MaxCount int
}

type monthCount struct {
	Begin time.Time
	Count int
}

const historyMonths = 60

// countMonthlyListings returns nil if there are no listings. A listing counts in each month that it overlaps.
func countMonthlyListings(listings []control.OwnListing, now time.Time) *monthlyListings {
	if len(listings) == 0 {
		return nil
	}

	monthly := &monthlyListings{BarCount: historyMonths}
	firstMonth := time.Date(now.Year(), now.Month()-historyMonths+1, 1, 0, 0, 0, 0, time.UTC)
	bars := make([]float64, historyMonths)
	for i := range bars {
		begin := firstMonth.AddDate(0, i, 0)
		end := firstMonth.AddDate(0, i+1, 0)
		listed := map[netip.Addr]bool{}
		for _, l := range listings {
			if l.From.Before(end) && !l.Until.Before(begin) {
				listed[l.Address] = true
			}
		}

		bars[i] = float64(len(listed))
		if len(listed) > 0 {
			monthly.Rows = append(monthly.Rows, monthCount{begin, len(listed)})
		}
	}

	slices.Reverse(monthly.Rows)
	monthly.MaxCount = int(slices.Max(bars))
	monthly.Path = barsPath(bars)
	return monthly
}
