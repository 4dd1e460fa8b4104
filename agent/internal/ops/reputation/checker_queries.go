package reputation

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// This file contains the methods that read the Checker's results and history.

// Addresses returns the monitored addresses with their DNSBL status, those with the most listings first.
func (c *Checker) Addresses() []OwnAddress {
	c.mu.Lock()
	defer c.mu.Unlock()

	list := make([]OwnAddress, 0, len(c.addresses))
	for _, own := range c.addresses {
		list = append(list, own.clone())
	}
	slices.SortStableFunc(list, mostListedFirst)
	return list
}

// Listed returns the counts for the status report, and the addresses that are listed on at least one DNSBL.
func (c *Checker) Listed() (counts *control.OwnCount, listed []OwnAddress) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()
	isUnresponsive := func(s ListStatus) bool { return c.history.isUnresponsive(s, now) }
	counts = &control.OwnCount{Watched: len(c.addresses), Lists: map[string]int{}}
	for _, own := range c.addresses {
		for _, s := range own.Lists {
			counts.Lists[s.List] += 0 // a DNSBL without listings has an entry too
			if s.Result == dnslist.Listed {
				counts.Lists[s.List]++
			}
		}
		if len(own.Lists) == 0 || slices.ContainsFunc(own.Lists, isUnresponsive) {
			counts.Unknown++
		}
		if own.listingCount() > 0 {
			counts.Listed++
			listed = append(listed, own.clone())
		}
	}

	slices.SortStableFunc(listed, mostListedFirst)
	return counts, listed
}

func (o OwnAddress) clone() OwnAddress {
	o.Lists = slices.Clone(o.Lists)
	return o
}

func mostListedFirst(a, b OwnAddress) int { return cmp.Compare(b.listingCount(), a.listingCount()) }

func (o *OwnAddress) listingCount() (n int) {
	for i := range o.Lists {
		if o.Lists[i].Result == dnslist.Listed {
			n++
		}
	}
	return n
}

// CanonicalAddr returns the address under which the history of a is stored. For IPv6 that may be the base address of
// the /64. The ok result is false if a has never been monitored.
func (c *Checker) CanonicalAddr(a netip.Addr) (known netip.Addr, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.canonicalAddrLocked(a)
}

func (c *Checker) canonicalAddrLocked(a netip.Addr) (known netip.Addr, ok bool) {
	isKnown := func(a netip.Addr) bool { return c.byAddress[a] != nil || c.history.addresses[a] != nil }
	if a.Is6() && !isKnown(a) {
		network, _ := a.Prefix(64)
		a = network.Addr()
	}
	return a, isKnown(a)
}

// History returns the DNSBL history of each given address, even if the address has been removed from the config.
func (c *Checker) History(addrs ...netip.Addr) []AddressHistory {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()
	responsePeriods := c.history.responsePeriods()
	histories := make([]AddressHistory, len(addrs))
	for i, a := range addrs {
		var statuses []ListStatus
		if own := c.byAddress[a]; own != nil {
			statuses = own.Lists
		}
		histories[i] = c.history.summarize(a, statuses, responsePeriods, now)
	}
	return histories
}

// Listings returns up to limit DNSBL listings of the address a, newest first. If a is the zero Addr, it returns the
// listings of all addresses.
func (c *Checker) Listings(a netip.Addr, limit int) (list []Listing) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for addr, r := range c.history.addresses {
		if a.IsValid() && addr != a {
			continue
		}
		for _, l := range r.Listings {
			l.Address = addr
			list = append(list, l)
		}
	}

	slices.SortFunc(list, func(a, b Listing) int {
		return cmp.Or(b.From.Compare(a.From), a.Address.Compare(b.Address), cmp.Compare(a.List, b.List))
	})
	return list[:min(len(list), limit)]
}

// CountMail adds n to the number of messages accepted from a monitored address. A negative n undoes an earlier count.
func (c *Checker) CountMail(a netip.Addr, at time.Time, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if at.IsZero() {
		at = c.opts.Now()
	}
	if a, _ := c.canonicalAddrLocked(a); c.byAddress[a] != nil {
		c.history.ensureRecord(a).countMail(at.UTC().Year(), n)
	}
}

// Events returns up to limit listing events for the address a, newest first. If a is the zero Addr, it returns the
// events of all addresses.
func (c *Checker) Events(a netip.Addr, limit int) (list []Event) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, e := range slices.Backward(c.events) {
		isSelected := !a.IsValid() || e.Address == a
		if isSelected && len(list) < limit {
			list = append(list, e)
		}
	}
	return list
}
