package reputation

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
)

// This file contains the methods that read the Checker's results and history.

// Addresses returns the monitored addresses with their DNSBL status, those with the most listings first.
func (c *Checker) Addresses() []OwnAddress {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := make([]OwnAddress, 0, len(c.addresses))
	for _, o := range c.addresses {
		x := *o
		x.Lists = slices.Clone(o.Lists)
		list = append(list, x)
	}
	slices.SortStableFunc(list, func(a, b OwnAddress) int { return cmp.Compare(b.listingCount(), a.listingCount()) })
	return list
}

// Listed returns the number of monitored addresses, the number of listings per DNSBL, and the listed addresses.
func (c *Checker) Listed() (watched int, by map[string]int, list []OwnAddress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	by = map[string]int{}
	for _, o := range c.addresses {
		for _, s := range o.Lists {
			by[s.List] += 0
			if s.Result == dnslist.Listed {
				by[s.List]++
			}
		}
		if o.listingCount() > 0 {
			x := *o
			x.Lists = slices.Clone(o.Lists)
			list = append(list, x)
		}
	}
	slices.SortStableFunc(list, func(a, b OwnAddress) int { return cmp.Compare(b.listingCount(), a.listingCount()) })
	return len(c.addresses), by, list
}

// CountUnknownStatus returns the number of addresses for which at least one DNSBL has no recent result.
func (c *Checker) CountUnknownStatus() (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	for _, o := range c.addresses {
		if len(o.Lists) == 0 || slices.ContainsFunc(o.Lists, func(s ListStatus) bool { return c.history.isUnresponsive(&s, now) }) {
			n++
		}
	}
	return n
}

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
	if c.byAddress[a] != nil || c.history.addresses[a] != nil {
		return a, true
	}
	if a.Is4() {
		return a, false
	}
	p, err := a.Prefix(64)
	return p.Addr(), err == nil && (c.byAddress[p.Addr()] != nil || c.history.addresses[p.Addr()] != nil)
}

// History returns the DNSBL history of each given address, even if the address has been removed from the config.
func (c *Checker) History(list ...netip.Addr) []AddressHistory {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	answers := c.history.responsePeriods()
	out := make([]AddressHistory, len(list))
	for i, a := range list {
		var result []ListStatus
		if o := c.byAddress[a]; o != nil {
			result = o.Lists
		}
		out[i] = c.history.summarize(a, result, answers, now)
	}
	return out
}

// Listings returns up to limit DNSBL listings of the address a, newest first. If a is the zero Addr, it returns the
// listings of all addresses.
func (c *Checker) Listings(a netip.Addr, limit int) (list []OwnListing) {
	c.mu.Lock()
	defer c.mu.Unlock()
	of := c.history.addresses
	if a.IsValid() {
		of = map[netip.Addr]*addressRecord{a: of[a]}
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
		if len(list) < limit && (!a.IsValid() || e.Address == a) {
			list = append(list, e)
		}
	}
	return list
}
