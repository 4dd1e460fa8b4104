package reputation

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// This file has what others ask a Checker for.

// Own returns the addresses with what lists say of them, those on most lists first.
func (w *Checker) Own() []Own {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := make([]Own, 0, len(w.own))
	for _, o := range w.own {
		x := *o
		x.Lists = slices.Clone(o.Lists)
		list = append(list, x)
	}
	slices.SortStableFunc(list, func(a, b Own) int { return cmp.Compare(b.listings(), a.listings()) })
	return list
}

// Listed returns how many addresses are watched, how many of them each list names, and the addresses that are listed.
func (w *Checker) Listed() (watched int, by map[string]int, list []Own) {
	w.mu.Lock()
	defer w.mu.Unlock()
	by = map[string]int{}
	for _, o := range w.own {
		for _, s := range o.Lists {
			by[s.List] += 0
			if s.Says == dnslist.Listed {
				by[s.List]++
			}
		}
		if o.listings() > 0 {
			x := *o
			x.Lists = slices.Clone(o.Lists)
			list = append(list, x)
		}
	}
	slices.SortStableFunc(list, func(a, b Own) int { return cmp.Compare(b.listings(), a.listings()) })
	return len(w.own), by, list
}

// Unknown is how many addresses there are about which a list has not answered lately.
func (w *Checker) Unknown() (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.o.Now()
	for _, o := range w.own {
		if len(o.Lists) == 0 || slices.ContainsFunc(o.Lists, func(s Standing) bool { return w.past.isSilent(&s, now) }) {
			n++
		}
	}
	return n
}

func (o *Own) listings() (n int) {
	for i := range o.Lists {
		if o.Lists[i].Says == dnslist.Listed {
			n++
		}
	}
	return n
}

// Watched returns the address that stands for another one, which is that of its /64 in IPv6. ok is false if nothing is known of it.
func (w *Checker) Watched(a netip.Addr) (known netip.Addr, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.watchedLocked(a)
}

func (w *Checker) watchedLocked(a netip.Addr) (known netip.Addr, ok bool) {
	if w.index[a] != nil || w.past.addresses[a] != nil {
		return a, true
	}
	if a.Is4() {
		return a, false
	}
	p, err := a.Prefix(64)
	return p.Addr(), err == nil && (w.index[p.Addr()] != nil || w.past.addresses[p.Addr()] != nil)
}

// Past returns what is known of addresses, also of those that left the config.
func (w *Checker) Past(list ...netip.Addr) []Past {
	w.mu.Lock()
	defer w.mu.Unlock()
	now, answers := w.o.Now(), w.past.answers()
	out := make([]Past, len(list))
	for i, a := range list {
		var says []Standing
		if o := w.index[a]; o != nil {
			says = o.Lists
		}
		out[i] = w.past.about(a, says, answers, now)
	}
	return out
}

// Listings returns the last listings of an address, or of all if it is not valid, the newest first.
func (w *Checker) Listings(a netip.Addr, limit int) (list []OwnListing) {
	w.mu.Lock()
	defer w.mu.Unlock()
	of := w.past.addresses
	if a.IsValid() {
		of = map[netip.Addr]*record{a: of[a]}
	}
	for a, r := range of {
		if r == nil {
			continue
		}
		for _, l := range r.Listings {
			list = append(list, OwnListing{a, l})
		}
	}
	slices.SortFunc(list, func(a, b OwnListing) int {
		return cmp.Or(b.From.Compare(a.From), a.Address.Compare(b.Address), cmp.Compare(a.List, b.List))
	})
	return list[:min(len(list), limit)]
}

// Mail counts messages that were accepted from an own address. n is negative if one turned out to be none.
func (w *Checker) Mail(a netip.Addr, at time.Time, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if at.IsZero() {
		at = w.o.Now()
	}
	if a, _ := w.watchedLocked(a); w.index[a] != nil {
		w.past.record(a).count(at.UTC().Year(), n)
	}
}

// Events returns the last events of an address, or of all if it is not valid, the newest first.
func (w *Checker) Events(a netip.Addr, limit int) (list []Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range slices.Backward(w.events) {
		if len(list) < limit && (!a.IsValid() || e.Address == a) {
			list = append(list, e)
		}
	}
	return list
}
