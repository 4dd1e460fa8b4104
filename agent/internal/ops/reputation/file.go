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

// The past is stored as lines of JSON. Each line stands for itself, so that a damaged one costs only what it says:
//
//	{"format":1}
//	{"answers":"bl.example.net","times":[[1767225600,1798761600]]}
//	{"address":"198.51.100.25","watched":[[1767225600,0]]}
//	{"address":"198.51.100.26","watched":[[1767225600,0]],"listed":[{"list":"bl.example.net","from":1769904000,"until":1770940800,"words":"XBL"}],"mail":{"2026":1200}}
//
// Times are seconds since 1970. An end of 0 means that the time goes on. A reader skips lines and fields that it does not know.

type line struct {
	Format  int         `json:"format,omitempty"`
	Answers string      `json:"answers,omitempty"`
	Times   [][2]int64  `json:"times,omitempty"`
	Address netip.Addr  `json:"address,omitzero"`
	Watched [][2]int64  `json:"watched,omitempty"`
	Listed  []listed    `json:"listed,omitempty"`
	Mail    map[int]int `json:"mail,omitempty"`
}

type listed struct {
	List  string       `json:"list"`
	From  int64        `json:"from"`
	Until int64        `json:"until"`
	Open  bool         `json:"open,omitempty"`
	Codes []netip.Addr `json:"codes,omitempty"`
	Words string       `json:"words,omitempty"`
}

// content returns the lines. Nothing in them changes with the past.
func (p *past) content() []line {
	lines := []line{{Format: 1}}
	for _, name := range slices.Sorted(maps.Keys(p.lists)) {
		lines = append(lines, line{Answers: name, Times: seconds(p.lists[name])})
	}
	for _, a := range slices.SortedFunc(maps.Keys(p.addresses), netip.Addr.Compare) {
		r := p.addresses[a]
		l := line{Address: a, Watched: seconds(r.Watched), Mail: maps.Clone(r.Mail)}
		for _, x := range r.Listings {
			l.Listed = append(l.Listed, listed{x.List, x.From.Unix(), x.Until.Unix(), x.Open, x.Codes, x.Words})
		}
		lines = append(lines, l)
	}
	return lines
}

func encode(lines []line) ([]byte, error) {
	var b bytes.Buffer
	to := json.NewEncoder(&b)
	for _, l := range lines {
		if err := to.Encode(l); err != nil {
			return nil, err
		}
	}
	return b.Bytes(), nil
}

func seconds(list []Period) (out [][2]int64) {
	for _, p := range list {
		t := [2]int64{p.From.Unix(), 0}
		if !p.Until.IsZero() {
			t[1] = p.Until.Unix()
		}
		out = append(out, t)
	}
	return out
}

// load reads what save wrote. It returns how many lines could not be read.
func (p *past) load(saved []byte, now time.Time) (damaged int) {
	for text := range bytes.Lines(saved) {
		var l line
		if err := json.Unmarshal(text, &l); err != nil {
			damaged++
			continue
		}
		if l.Answers != "" && len(p.lists) < maxZones {
			p.lists[strings.Clone(l.Answers)] = periods(l.Times, false, now)
		}
		if l.Address.IsValid() && len(p.addresses) < 2*maxKnown && p.addresses[l.Address] == nil {
			r := &record{Watched: periods(l.Watched, true, now)}
			for _, x := range l.Listed {
				from, until := time.Unix(x.From, 0).UTC(), time.Unix(x.Until, 0).UTC()
				if x.List != "" && possible(from, until, now) && len(r.Listings) < maxZones*maxListings {
					r.Listings = append(r.Listings, Listing{x.List, from, until, x.Open, x.Codes, cut(x.Words)})
				}
			}
			for year, n := range l.Mail {
				r.count(year, max(n, 0))
			}
			p.addresses[l.Address] = r
			p.listings += len(r.Listings)
		}
	}
	return damaged
}

// possible says whether something can have lasted from one time to another. A clock that was wrong for a while leaves times to come.
func possible(from, until, now time.Time) bool {
	return from.Unix() > 0 && !until.Before(from) && until.Sub(now) < time.Hour
}

func periods(list [][2]int64, open bool, now time.Time) (out []Period) {
	for i, t := range last(list, maxPeriods) {
		from, until := time.Unix(t[0], 0).UTC(), time.Unix(t[1], 0).UTC()
		switch {
		case t[1] == 0 && open && i == len(last(list, maxPeriods))-1 && possible(from, from, now):
			out = append(out, Period{From: from})
		case t[1] != 0 && possible(from, until, now):
			out = append(out, Period{from, until})
		}
	}
	return out
}
