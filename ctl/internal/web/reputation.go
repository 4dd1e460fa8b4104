package web

import (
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

// maxOwnListings limits the number of DNSBL listings summarized on the reputation page.
const maxOwnListings = 20_000

// reputationView is the template data for the page that shows the DNSBL status of the site's own addresses, or of one
// of them.
type reputationView struct {
	banner
	QueryAddress    string // the address that the user entered
	AddressDetails  *control.OwnAddressDetails
	MonitoredCount  int
	Listed          []control.OwnAddress
	OmittedCount    int // listed addresses left out to keep the page short
	Lists           []control.OwnListStatus
	PastListings    []control.OwnListing
	Timeline        *timeline
	MonthlyListings *monthlyListings
}

const maxListedRows = 200

var suitabilityBanners = map[string]banner{
	control.FitYes:  {"good", "✓", "Yes, this IP address is suitable for sending mail", ""},
	control.FitWait: {"warn", "!", "Not yet: this IP address was listed recently", "Other mail servers remember a listing for several weeks, and the IP address may be listed again."},
	control.FitNo:   {"bad", "✕", "No, this IP address is on a spam blocklist", "Request removal from the blocklist, and send mail from a different IP address in the meantime."},
}

// serveReputation shows the DNSBL status of the site's own addresses.
func (s *Server) serveReputation(w http.ResponseWriter, r *http.Request, p pageData) {
	address := strings.TrimSpace(r.Form.Get("address"))
	q := url.Values{"limit": {fmt.Sprint(maxOwnListings)}}
	if address != "" {
		q.Set("address", address)
	}
	var rep control.Reputation
	if err := s.callAgent(r.Context(), func(ctx context.Context) error { return s.helpdeskClient.Get(ctx, "/v1/reputation", q, &rep) }); err != nil {
		s.renderError(w, p, err)
		return
	}
	if address != "" {
		p.Reputation = addressReputation(&rep, address)
	} else {
		p.Reputation = summarizeReputation(&rep)
	}
	s.render(w, http.StatusOK, p)
}

// summarizeReputation builds the template data for the DNSBL status of all of the site's own addresses.
func summarizeReputation(r *control.Reputation) *reputationView {
	o := &reputationView{MonitoredCount: len(r.Own), MonthlyListings: countMonthlyListings(r.Listings, r.Now)}
	for _, a := range r.Own {
		a.Lists = slices.DeleteFunc(a.Lists, func(l control.OwnListStatus) bool { return l.Says != "listed" })
		if len(a.Lists) > 0 {
			o.Listed = append(o.Listed, a)
		}
	}
	o.banner = banner{"good", "✓", "None of our own IP addresses is on a spam blocklist", ""}
	unknown := 0
	for _, a := range r.Own {
		if a.Fit == control.FitUnknown {
			unknown++
		}
	}
	if unknown > 0 {
		o.banner = banner{"info", "?", "No listings found for our own IP addresses", fmt.Sprintf("However, recent results are missing for %s of %s.", formatCount(unknown), formatCount(o.MonitoredCount))}
	}
	if n := len(o.Listed); n > 0 {
		o.banner = banner{"warn", "!", fmt.Sprintf("Our own IP addresses on spam blocklists: %s of %s", formatCount(n), formatCount(o.MonitoredCount)), "Other mail servers may reject our mail. Select an IP address to see where to request removal."}
		o.OmittedCount = max(0, n-maxListedRows)
		o.Listed = o.Listed[:n-o.OmittedCount]
	}
	return o
}

// addressReputation builds the template data for the DNSBL status of one of the site's own addresses.
func addressReputation(r *control.Reputation, address string) *reputationView {
	o := &reputationView{
		QueryAddress:   address,
		AddressDetails: r.About,
		PastListings:   r.Listings,
		banner:         banner{"info", "?", "No result yet", "The blocklists are checked every few hours."},
	}
	if r.About != nil {
		if v, ok := suitabilityBanners[r.About.Fit]; ok {
			o.banner = v
		}
		o.Timeline = newTimeline(r)
	}
	for _, a := range r.Own {
		o.Lists = append(o.Lists, a.Lists...)
	}
	return o
}

// timeline shows the listing history of one address. Each DNSBL has a row, with a thin line while the address was
// monitored and a tall bar while it was listed.
type timeline struct {
	From      time.Time
	YearTicks string // SVG path that marks the start of each year
	Rows      []timelineRow
}

type timelineRow struct{ List, Caption, MonitoredPath, ListedPath string }

const timelineWidth, minBarWidth = 1000, 5

func newTimeline(r *control.Reputation) *timeline {
	t := &timeline{From: r.Now.AddDate(0, -1, 0)}
	for _, p := range r.About.Watched {
		t.From = minTime(t.From, p.From)
	}
	for _, l := range r.Listings {
		t.From = minTime(t.From, l.From)
	}
	at := func(x time.Time) float64 {
		return min(timelineWidth, max(0, timelineWidth*float64(x.Sub(t.From))/float64(r.Now.Sub(t.From))))
	}
	for year := t.From.Local().Year() + 1; year <= r.Now.Local().Year(); year++ {
		t.YearTicks += fmt.Sprintf("M%.1f 0v100h1v-100z", at(time.Date(year, 1, 1, 0, 0, 0, 0, time.Local)))
	}
	watched := ""
	for _, p := range r.About.Watched {
		watched += periodPath(at(p.From), at(p.Until), 88)
	}
	for _, list := range dnsblZones(r) {
		s := timelineRow{List: list, MonitoredPath: watched, Caption: "never listed"}
		times := 0
		sum := time.Duration(0)
		for _, l := range r.Listings {
			if l.List == list {
				s.ListedPath += periodPath(at(l.From), at(l.Until), 10)
				times, sum = times+1, sum+l.Until.Sub(l.From)
			}
		}
		if slices.ContainsFunc(r.Own, func(o control.OwnAddress) bool { return listStatus(o.Lists, list) == "unknown" }) {
			s.Caption = "not responding"
		}
		switch {
		case times == 0 && slices.ContainsFunc(r.Own, func(o control.OwnAddress) bool {
			return listStatus(o.Lists, list) == "listed"
		}):
			s.Caption = "just listed"
		case times == 1:
			s.Caption = "listed once, for " + formatTimeSpan(time.Time{}, time.Time{}.Add(sum))
		case times > 1:
			s.Caption = fmt.Sprintf("listed %d times, for %s in total", times, formatTimeSpan(time.Time{}, time.Time{}.Add(sum)))
		}
		t.Rows = append(t.Rows, s)
	}
	return t
}

// listStatus returns the current status of an address on the given DNSBL.
func listStatus(by []control.OwnListStatus, list string) string {
	for _, l := range by {
		if l.Zone == list {
			return l.Says
		}
	}
	return ""
}

// periodPath returns the SVG path of a timeline bar for a time span. A short bar is widened to stay visible.
func periodPath(from, until, top float64) string {
	from = min(from, timelineWidth-minBarWidth)
	return fmt.Sprintf("M%.1f %gH%.1fV100H%.1fz", from, top, max(from+minBarWidth, until), from)
}

func minTime(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// dnsblZones returns the DNSBLs that are currently queried or have listed the address in the past.
func dnsblZones(r *control.Reputation) (names []string) {
	for _, o := range r.Own {
		for _, l := range o.Lists {
			names = append(names, l.Zone)
		}
	}
	for _, l := range r.Listings {
		if !slices.Contains(names, l.List) {
			names = append(names, l.List)
		}
	}
	return names
}

// monthlyListings counts how many of the site's own addresses were listed in each month of the last five years.
type monthlyListings struct {
	BarCount int
	Path     string
	Rows     []monthCount // months with listings, newest first
	MaxCount int
}

type monthCount struct {
	Begin time.Time
	Count int
}

const historyMonths = 60

func countMonthlyListings(list []control.OwnListing, now time.Time) *monthlyListings {
	if len(list) == 0 {
		return nil
	}
	m := &monthlyListings{BarCount: historyMonths}
	first := time.Date(now.Year(), now.Month()-historyMonths+1, 1, 0, 0, 0, 0, time.UTC)
	bars := make([]float64, historyMonths)
	for i := range bars {
		begin := first.AddDate(0, i, 0)
		end := first.AddDate(0, i+1, 0)
		named := map[netip.Addr]bool{}
		for _, l := range list {
			if l.From.Before(end) && !l.Until.Before(begin) {
				named[l.Address] = true
			}
		}
		bars[i] = float64(len(named))
		if len(named) > 0 {
			m.Rows = append(m.Rows, monthCount{begin, len(named)})
			m.MaxCount = max(m.MaxCount, len(named))
		}
	}
	slices.Reverse(m.Rows)
	m.Path = barsPath(bars)
	return m
}
