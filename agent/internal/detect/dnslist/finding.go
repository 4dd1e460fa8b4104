package dnslist

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// A Listing is what one list says of a source.
type Listing struct {
	Zone   string       `json:"zone"` // never holds a key
	Codes  []netip.Addr `json:"codes"`
	Points float64      `json:"points"` // negative if the list speaks for the source
	Words  string       `json:"words,omitempty"`
}

// A Finding is what all lists and the reverse DNS say of a source.
type Finding struct {
	Source   netip.Addr    `json:"source"`
	Listings []Listing     `json:"listings,omitempty"`
	Sum      float64       `json:"sum"` // of all points
	RDNS     resolve.State `json:"rdns"`
	Names    []string      `json:"names,omitempty"`   // verified ones
	Unknown  []string      `json:"unknown,omitempty"` // lists that could not be asked, and why
	TTL      time.Duration `json:"ttl"`               // how long it is believed
	Rejects  int           `json:"-"`                 // events of kind DNSBLReject that waited for it, see Rejected
}

// Bounds of how long a Finding is believed (postscreen's are the same).
const (
	ttlLeast   = time.Minute
	ttlMost    = time.Hour
	ttlUnknown = 2 * time.Minute  // if a list could not be asked
	ttlOff     = 10 * time.Minute // if a list is suspended
	ttlNames   = 10 * time.Minute // if the reverse DNS did not answer
	maxRejects = 1000
)

// Listed says whether a list speaks against the source.
func (f *Finding) Listed() bool {
	for i := range f.Listings {
		if f.Listings[i].Points > 0 {
			return true
		}
	}
	return false
}

// Words returns the listings as people read them: "zen.spamhaus.org (SBL, XBL) +140".
func (f *Finding) Words() string {
	var w []string
	for _, l := range f.Listings {
		if l.Points == 0 {
			continue
		}
		s := l.Zone
		if l.Words != "" {
			s += " (" + l.Words + ")"
		}
		w = append(w, fmt.Sprintf("%s %+g", s, l.Points))
	}
	return strings.Join(w, ", ")
}

// add adds the answer of a list.
func (f *Finding) add(z *zone, o outcome) {
	if len(o.codes) == 0 {
		return
	}
	l := Listing{Zone: z.Name, Codes: o.codes}
	l.Points, l.Words = z.Points(o.codes)
	if f.Listings, f.Sum = append(f.Listings, l), f.Sum+l.Points; l.Points > 0 {
		f.TTL = min(f.TTL, o.ttl)
	}
}
