package dnslist

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A Listing describes how one DNSBL or DNSWL lists a source.
type Listing struct {
	Zone        string       `json:"zone"` // zone of the list, without the access key
	Codes       []netip.Addr `json:"codes"`
	Points      float64      `json:"points"` // added to the source's score; negative for an allowlisting
	Description string       `json:"words,omitempty"`
}

// A Finding is the combined result of all lists and of reverse DNS for a source.
type Finding struct {
	Source      netip.Addr    `json:"source"`
	Listings    []Listing     `json:"listings,omitempty"`
	TotalPoints float64       `json:"sum"` // total points of all listings
	RDNS        resolve.State `json:"rdns"`
	Names       []string      `json:"names,omitempty"`   // forward-confirmed PTR names
	FailedLists []string      `json:"unknown,omitempty"` // lists that could not be queried, with the reasons
	TTL         time.Duration `json:"ttl"`               // how long the finding is valid
}

// These constants limit how long a Finding is valid. Postfix's postscreen uses the same limits for DNSBL results.
const (
	minTTL         = time.Minute
	maxTTL         = time.Hour
	queryFailedTTL = 2 * time.Minute  // TTL of a Finding if a list could not be queried
	suspendedTTL   = 10 * time.Minute // TTL of a Finding if a list is suspended
	rdnsFailedTTL  = 10 * time.Minute // TTL of a Finding if the reverse DNS lookup failed
)

// Listed reports whether at least one list penalizes the source.
func (f *Finding) Listed() bool {
	return slices.ContainsFunc(f.Listings, func(l Listing) bool { return l.Points > 0 })
}

// ListNumbers returns the numbers of the lists that penalize the source.
func (f *Finding) ListNumbers() (list []uint16) {
	for _, l := range f.Listings {
		if l.Points > 0 {
			list = append(list, dnsbl.ListNumber(l.Zone))
		}
	}
	return list
}

// Describe formats the listings for display, as in "zen.spamhaus.org (SBL, XBL) +140".
func (f *Finding) Describe() string {
	var parts []string
	for _, l := range f.Listings {
		if l.Points == 0 {
			continue
		}

		name := l.Zone
		if l.Description != "" {
			name += " (" + l.Description + ")"
		}
		parts = append(parts, fmt.Sprintf("%s %+g", name, l.Points))
	}
	return strings.Join(parts, ", ")
}

// listing returns the meaning of the list's return codes.
func (z *zone) listing(codes []netip.Addr) Listing {
	points, description := z.Points(codes)
	return Listing{Zone: z.Name, Codes: codes, Points: points, Description: description}
}

// addListing adds the answer of one list to the finding.
func (f *Finding) addListing(z *zone, result queryResult) {
	if len(result.codes) == 0 {
		return
	}

	listing := z.listing(result.codes)
	f.Listings = append(f.Listings, listing)
	f.TotalPoints += listing.Points
	if listing.Points > 0 {
		f.TTL = min(f.TTL, result.ttl)
	}
}
