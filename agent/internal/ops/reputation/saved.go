package reputation

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// The state file has two parts of a Checker: what lists say now, with the events of a year, as 0.1.0 wrote it; and the past (file.go).

const fileVersion = 1

type file struct {
	Version int     `json:"version"`
	Own     []Own   `json:"own"`
	Events  []Event `json:"events"`
}

// load takes over what an earlier agent knew of these addresses.
func (w *Checker) load(list []netip.Addr, now time.Time) {
	w.past = newPast(w.every)
	if n := w.past.load(w.o.Past, now); n > 0 {
		w.o.Log.Warn("a part of the past of our own addresses cannot be read from the state file; the rest is kept", "lines", n)
	}
	var was file
	if err := json.Unmarshal(w.o.Saved, &was); len(w.o.Saved) > 0 && (err != nil || was.Version != fileVersion) {
		w.o.Log.Warn("the reputation of our own addresses cannot be read from the state file; it is forgotten", "error", err)
		was, w.dirty = file{}, true // Save replaces it
	}
	if len(w.o.Past) == 0 {
		w.past.takeOverAnswers(&was, now)
		w.past.takeOverListings(&was, time.Time{}, now)
	} else { // 0.1.0 may have run since then, which does not write the past
		w.past.takeOverListings(&was, w.past.lastAnswer(), now)
	}
	before := map[netip.Addr]*Own{}
	for i := range was.Own {
		before[was.Own[i].Address] = &was.Own[i]
	}
	for _, a := range list {
		x := &Own{Address: a}
		if b := before[a]; b != nil {
			x.Lists = b.Lists[:min(len(b.Lists), 64)]
			if t := b.Asked; !t.IsZero() && !t.After(now) {
				x.Asked, x.Next = t, t.Add(w.every)
				x.Lists = w.past.fill(a, x.Lists, t)
			}
		}
		w.index[a], w.own = x, append(w.own, x)
	}
	w.past.watch(w.index, now)
	for _, e := range was.Events {
		if e.Address.IsValid() && len(w.events) < maxEvents {
			w.events = append(w.events, e)
		}
	}
	w.forgetLocked(now)
	w.o.Saved, w.o.Past = nil, nil
}

// takeOverAnswers begins the past with what 0.1.0 has stored. It did not note when it was off.
func (p *past) takeOverAnswers(f *file, now time.Time) {
	for _, o := range f.Own {
		for _, s := range o.Lists {
			if s.Says == dnslist.Unknown || s.Says == dnslist.NoIPv6 || !o.Address.IsValid() || !possible(s.Since, s.Checked, now) {
				continue
			}
			r := p.of(o.Address, s.Since)
			if s.Since.Before(r.Watched[0].From) {
				r.Watched[0].From = s.Since
			}
			if list := p.lists[s.List]; len(list) == 0 {
				p.lists[s.List] = []Period{{s.Since, s.Checked}}
			} else if s.Since.Before(list[0].From) {
				list[0].From = s.Since
			} else {
				list[0].Until = later(list[0].Until, s.Checked)
			}
		}
	}
}

// takeOverListings adds what events say that came after the past was written.
func (p *past) takeOverListings(f *file, written, now time.Time) {
	added := map[*record]bool{}
	for _, e := range f.Events { // the oldest first
		if !e.Address.IsValid() || !possible(e.Time, e.Time, now) || !e.Time.After(written) {
			continue
		}
		r := p.of(e.Address, e.Time)
		i := slices.IndexFunc(r.Listings, func(l Listing) bool { return l.Open && l.List == e.List })
		switch {
		case i >= 0:
			r.Listings[i].Until, r.Listings[i].Open = later(r.Listings[i].From, e.Time), e.What != Delisted
		case e.What == Listed:
			added[r] = true
			p.add(r, Listing{List: e.List, From: e.Time, Until: e.Time, Open: true, Codes: e.Codes, Words: cut(e.Words)})
		}
	}
	for _, o := range f.Own {
		for _, s := range o.Lists {
			if r := p.addresses[o.Address]; r != nil && s.Says == dnslist.Listed && possible(s.Since, s.Checked, now) {
				if i := slices.IndexFunc(r.Listings, func(l Listing) bool { return l.Open && l.List == s.List }); i >= 0 {
					r.Listings[i].Until = later(r.Listings[i].Until, s.Checked)
				}
			}
		}
	}
	for r := range added {
		n := len(r.Listings)
		r.Listings = slices.DeleteFunc(r.Listings, func(l Listing) bool { return l.From.After(written) && l.Until.Sub(l.From) < confirmAfter })
		p.listings -= n - len(r.Listings)
	}
}

// fill adds the lists on which an address was clean when it was last asked about: the state file leaves them out.
func (p *past) fill(a netip.Addr, lists []Standing, asked time.Time) []Standing {
	r := p.addresses[a]
	if r == nil || len(r.Watched) == 0 {
		return lists
	}
	for _, name := range slices.Sorted(maps.Keys(p.lists)) {
		if slices.ContainsFunc(lists, func(s Standing) bool { return s.List == name }) || len(lists) >= maxZones {
			continue
		}
		if times := p.lists[name]; len(times) > 0 && asked.Sub(end(times)) <= p.gap {
			since := later(times[len(times)-1].From, r.Watched[len(r.Watched)-1].From)
			for _, l := range r.Listings {
				if l.List == name {
					since = later(since, l.Until)
				}
			}
			lists = append(lists, Standing{List: name, Says: dnslist.Clean, Since: since, Checked: asked, Answer: dnslist.Answer{Zone: name, Says: dnslist.Clean}})
		}
	}
	return lists
}

// Save returns what is to be kept over a restart, if it has changed since the last call.
func (w *Checker) Save() ([]byte, bool) {
	f, ok := w.present()
	if !ok {
		return nil, false
	}
	b, err := json.Marshal(f)
	return b, err == nil
}

// present returns what Save writes. To write thousands of addresses takes a while, and nobody should wait for the lock meanwhile.
func (w *Checker) present() (f file, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.o.Now()
	since := now.Sub(w.saved)
	if w.tooSoon(since) || !w.dirty && (!w.asked || since >= 0 && since < max(saveEvery, w.every/12)) {
		return f, false
	}
	f = file{Version: fileVersion, Events: slices.Clone(w.events)}
	for _, o := range w.own {
		x := *o // the past knows when lists had no entry
		x.Lists = slices.DeleteFunc(slices.Clone(o.Lists), func(s Standing) bool { return s.Says == dnslist.Clean && s.Why == "" })
		f.Own = append(f.Own, x)
	}
	w.dirty, w.asked, w.saved = false, false, now
	return f, true
}

// tooSoon says whether to wait before the next save even if there was an event. A list can name thousands of addresses one after the other, and
// each save writes all of them.
func (w *Checker) tooSoon(since time.Duration) bool {
	return w.every > mostOften && since >= 0 && since < saveEvery
}

// SavePast returns the past, to be kept over a restart, if it has changed since the last call.
func (w *Checker) SavePast() ([]byte, bool) {
	lines, changed := w.pastToSave()
	if !changed {
		return nil, false
	}
	b, err := encode(lines)
	return b, err == nil
}

// pastToSave returns a copy of the history if it is due to be saved.
func (w *Checker) pastToSave() ([]line, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.o.Now()
	since := now.Sub(w.kept)
	if w.tooSoon(since) || !w.past.changed && since >= 0 && since < pastEvery {
		return nil, false
	}
	lines := w.past.content()
	w.past.changed, w.kept = false, now
	return lines, true
}
