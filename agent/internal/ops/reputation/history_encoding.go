package reputation

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// The history is stored as JSON Lines. Each line is self-contained, so a corrupt line loses only its own data:
//
//	{"format":1}
//	{"answers":"bl.example.net","times":[[1767225600,1798761600]]}
//	{"address":"198.51.100.25","watched":[[1767225600,0]]}
//	{"address":"198.51.100.26","watched":[[1767225600,0]],"listed":[{"list":"bl.example.net","from":1769904000,"until":1770940800,"words":"XBL"}],"mail":{"2026":1200}}
//
// Times are in Unix seconds. An end time of 0 marks an open period. Readers skip unknown lines and fields.

type historyLine struct {
	FormatVersion    int            `json:"format,omitempty"`
	Zone             string         `json:"answers,omitempty"`
	ResponsePeriods  [][2]int64     `json:"times,omitempty"`
	Address          netip.Addr     `json:"address,omitzero"`
	MonitoredPeriods [][2]int64     `json:"watched,omitempty"`
	Listings         []savedListing `json:"listed,omitempty"`
	MessagesByYear   map[int]int    `json:"mail,omitempty"`
}

type savedListing struct {
	List        string       `json:"list"`
	From        int64        `json:"from"`
	Until       int64        `json:"until"`
	Open        bool         `json:"open,omitempty"`
	Codes       []netip.Addr `json:"codes,omitempty"`
	Description string       `json:"words,omitempty"`
}

// toLines returns the history in its storage format. Later changes to the history do not affect the result.
func (h *historyStore) toLines() []historyLine {
	lines := []historyLine{{FormatVersion: 1}}
	for _, name := range slices.Sorted(maps.Keys(h.responsePeriodsByZone)) {
		lines = append(lines, historyLine{Zone: name, ResponsePeriods: periodsToUnix(h.responsePeriodsByZone[name])})
	}
	for _, a := range slices.SortedFunc(maps.Keys(h.addresses), netip.Addr.Compare) {
		r := h.addresses[a]
		l := historyLine{
			Address:          a,
			MonitoredPeriods: periodsToUnix(r.MonitoredPeriods),
			MessagesByYear:   maps.Clone(r.MessagesByYear),
		}
		for _, x := range r.Listings {
			l.Listings = append(l.Listings, savedListing{x.List, x.From.Unix(), x.Until.Unix(), x.Open, x.Codes, x.Words})
		}
		lines = append(lines, l)
	}
	return lines
}

func encodeHistory(lines []historyLine) ([]byte, error) {
	var b bytes.Buffer
	to := json.NewEncoder(&b)
	for _, l := range lines {
		if err := to.Encode(l); err != nil {
			return nil, err
		}
	}
	return b.Bytes(), nil
}

func periodsToUnix(list []Period) (out [][2]int64) {
	for _, p := range list {
		t := [2]int64{p.From.Unix(), 0}
		if !p.Until.IsZero() {
			t[1] = p.Until.Unix()
		}
		out = append(out, t)
	}
	return out
}

// load restores the history from the output of encodeHistory. It returns the number of corrupt lines.
func (h *historyStore) load(saved []byte, now time.Time) (damaged int) {
	for text := range bytes.Lines(saved) {
		var l historyLine
		if err := json.Unmarshal(text, &l); err != nil {
			damaged++
			continue
		}
		if l.Zone != "" && len(h.responsePeriodsByZone) < maxZones {
			h.responsePeriodsByZone[strings.Clone(l.Zone)] = periodsFromUnix(l.ResponsePeriods, false, now)
		}
		if l.Address.IsValid() && len(h.addresses) < 2*maxAddresses && h.addresses[l.Address] == nil {
			r := &addressRecord{MonitoredPeriods: periodsFromUnix(l.MonitoredPeriods, true, now)}
			for _, x := range l.Listings {
				from := time.Unix(x.From, 0).UTC()
				until := time.Unix(x.Until, 0).UTC()
				if x.List != "" && isPlausiblePeriod(from, until, now) && len(r.Listings) < maxZones*maxListingsPerPair {
					r.Listings = append(r.Listings, Listing{x.List, from, until, x.Open, x.Codes, truncateDescription(x.Description)})
				}
			}
			for year, n := range l.MessagesByYear {
				r.countMail(year, max(n, 0))
			}
			h.addresses[l.Address] = r
			h.listingCount += len(r.Listings)
		}
	}
	return damaged
}

// isPlausiblePeriod reports whether the two times form a valid period that does not end in the future. Future
// timestamps occur if the clock was temporarily wrong.
func isPlausiblePeriod(from, until, now time.Time) bool {
	return from.Unix() > 0 && !until.Before(from) && until.Sub(now) < time.Hour
}

func periodsFromUnix(list [][2]int64, open bool, now time.Time) (out []Period) {
	for i, t := range lastN(list, maxHistoryPeriods) {
		from := time.Unix(t[0], 0).UTC()
		until := time.Unix(t[1], 0).UTC()
		switch {
		case t[1] == 0 && open && i == len(lastN(list, maxHistoryPeriods))-1 && isPlausiblePeriod(from, from, now):
			out = append(out, Period{From: from})
		case t[1] != 0 && isPlausiblePeriod(from, until, now):
			out = append(out, Period{from, until})
		}
	}
	return out
}
