package reputation

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file encodes the history of the site's own IP addresses: when each DNSBL responded, when each address was
// monitored, and when it was listed. The format is JSON Lines. Each line is self-contained, so a corrupt line loses
// only its own data. After the version comes one line per DNSBL, and then one per address (the last is wrapped here):
//
//	{"format":1}
//	{"answers":"bl.example.net","times":[[1767225600,1798761600]]}
//	{"address":"198.51.100.25","watched":[[1767225600,0]]}
//	{"address":"198.51.100.26","watched":[[1767225600,0]],
//	 "listed":[{"list":"bl.example.net","from":1769904000,"until":1770940800,"words":"XBL"}],"mail":{"2026":1200}}
//
// Times are in Unix seconds. An end time of 0 marks an open period. Readers skip unknown lines and fields.

// A historyLine is any one of these lines, so most of its fields are empty.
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
	for _, zone := range slices.Sorted(maps.Keys(h.responsePeriodsByZone)) {
		lines = append(lines, historyLine{Zone: zone, ResponsePeriods: periodsToUnix(h.responsePeriodsByZone[zone])})
	}

	for _, addr := range slices.SortedFunc(maps.Keys(h.addresses), netip.Addr.Compare) {
		record := h.addresses[addr]
		line := historyLine{
			Address:          addr,
			MonitoredPeriods: periodsToUnix(record.MonitoredPeriods),
			MessagesByYear:   maps.Clone(record.MessagesByYear),
		}
		for _, l := range record.Listings {
			line.Listings = append(line.Listings, savedListing{
				List:        l.List,
				From:        l.From.Unix(),
				Until:       l.Until.Unix(),
				Open:        l.Open,
				Codes:       l.Codes,
				Description: l.Words,
			})
		}
		lines = append(lines, line)
	}
	return lines
}

func encodeHistory(lines []historyLine) ([]byte, error) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	for _, l := range lines {
		if err := encoder.Encode(l); err != nil {
			return nil, err
		}
	}
	return b.Bytes(), nil
}

// periodsToUnix returns the start and the end of each period in Unix seconds.
func periodsToUnix(periods []Period) (pairs [][2]int64) {
	for _, p := range periods {
		var until int64 // stays 0 if the period is open
		if !p.Until.IsZero() {
			until = p.Until.Unix()
		}
		pairs = append(pairs, [2]int64{p.From.Unix(), until})
	}
	return pairs
}

// load restores the history from the output of encodeHistory. It returns the number of corrupt lines.
func (h *historyStore) load(saved []byte, now time.Time) (damaged int) {
	for text := range bytes.Lines(saved) {
		var line historyLine
		if json.Unmarshal(text, &line) != nil {
			damaged++
			continue
		}

		if line.Zone != "" && len(h.responsePeriodsByZone) < maxZones {
			h.responsePeriodsByZone[line.Zone] = periodsFromUnix(line.ResponsePeriods, allClosed, now)
		}
		// There may be more than maxAddresses here, because old addresses are evicted only after loading.
		if line.Address.IsValid() && len(h.addresses) < 2*maxAddresses && h.addresses[line.Address] == nil {
			record := line.toRecord(now)
			h.addresses[line.Address] = record
			h.listingCount += len(record.Listings)
		}
	}
	return damaged
}

// toRecord returns the history of the address in a line, without any implausible periods.
func (line *historyLine) toRecord(now time.Time) *addressRecord {
	record := &addressRecord{MonitoredPeriods: periodsFromUnix(line.MonitoredPeriods, lastMayBeOpen, now)}

	for _, saved := range line.Listings {
		l := Listing{
			List:  saved.List,
			From:  time.Unix(saved.From, 0).UTC(),
			Until: time.Unix(saved.Until, 0).UTC(),
			Open:  saved.Open,
			Codes: saved.Codes,
			Words: truncateDescription(saved.Description),
		}
		isValid := l.List != "" && isPlausiblePeriod(l.From, l.Until, now)
		if isValid && len(record.Listings) < maxZones*maxListingsPerPair {
			record.Listings = append(record.Listings, l)
		}
	}

	for year, n := range line.MessagesByYear {
		record.countMail(year, max(n, 0))
	}
	return record
}

// isPlausiblePeriod reports whether the two times form a valid period that does not end in the future. Future
// timestamps occur if the clock was temporarily wrong.
func isPlausiblePeriod(from, until, now time.Time) bool {
	return from.Unix() > 0 && !until.Before(from) && until.Sub(now) < time.Hour
}

// These are the values of the argument mayBeOpen of periodsFromUnix.
const lastMayBeOpen, allClosed = true, false

// periodsFromUnix is the inverse of periodsToUnix, but omits implausible periods. Only the last period may lack an end,
// and only if mayBeOpen is true.
func periodsFromUnix(pairs [][2]int64, mayBeOpen bool, now time.Time) (periods []Period) {
	pairs = lastN(pairs, maxHistoryPeriods)
	for i, pair := range pairs {
		from := time.Unix(pair[0], 0).UTC()
		until := time.Unix(pair[1], 0).UTC()
		isOpen := mayBeOpen && i == len(pairs)-1 && pair[1] == 0
		switch {
		case isOpen && isPlausiblePeriod(from, from, now):
			periods = append(periods, Period{From: from})
		case isPlausiblePeriod(from, until, now):
			periods = append(periods, Period{From: from, Until: until})
		}
	}
	return periods
}
