package reputation

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
)

// A Checker periodically looks up the site's own IP addresses on DNSBLs. This file contains the methods that read its
// results: the current status of each address, the events at which a listing began or ended, and the long-term history.
// They return copies.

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
	counts = &control.OwnCount{Watched: len(c.addresses), Lists: map[string]int{}, SenderScores: map[string]int{}}
	for _, own := range c.addresses {
		for _, s := range own.Lists {
			counts.Lists[s.List] += 0 // a DNSBL without listings has an entry too
			if s.Result == dnslist.Listed {
				counts.Lists[s.List]++
			}
			if score, ok := s.senderScore(); ok && !isUnresponsive(s) {
				counts.SenderScores[own.Address.String()] = score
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

// senderScoreCodes contains the return codes of Sender Score whose last octet is a score.
var senderScoreCodes = netip.MustParsePrefix("127.0.4.0/25")

// senderScore returns the score of the address, if the list is Sender Score and has rated it.
func (s ListStatus) senderScore() (score int, ok bool) {
	i := slices.IndexFunc(s.Answer.Codes, senderScoreCodes.Contains)
	if s.List != "score.senderscore.com" || i < 0 {
		return 0, false
	}
	return int(s.Answer.Codes[i].As4()[3]), true
}

func (o OwnAddress) clone() OwnAddress {
	o.Lists = slices.Clone(o.Lists)
	return o
}

func mostListedFirst(a, b OwnAddress) int { return cmp.Compare(b.listingCount(), a.listingCount()) }

func (o *OwnAddress) listingCount() (n int) {
	for _, s := range o.Lists {
		if s.Result == dnslist.Listed {
			n++
		}
	}
	return n
}

// CanonicalAddr returns the address under which the history of addr is stored, and whether there is one. That is addr
// itself if it has been monitored. An IPv6 address may also be covered by the first address of its /64, because DNSBLs
// list whole /64s.
func (c *Checker) CanonicalAddr(addr netip.Addr) (known netip.Addr, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.canonicalAddrLocked(addr)
}

func (c *Checker) canonicalAddrLocked(addr netip.Addr) (known netip.Addr, ok bool) {
	isKnown := func(addr netip.Addr) bool { return c.byAddress[addr] != nil || c.history.addresses[addr] != nil }
	if addr.Is6() && !isKnown(addr) {
		network, _ := addr.Prefix(64)
		addr = network.Addr()
	}
	return addr, isKnown(addr)
}

// History returns the DNSBL history of each given address, even if the address has been removed from the config.
func (c *Checker) History(addrs ...netip.Addr) []AddressHistory {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := c.opts.Now()
	responsePeriods := c.history.responsePeriods()
	histories := make([]AddressHistory, len(addrs))
	for i, addr := range addrs {
		var statuses []ListStatus
		if own := c.byAddress[addr]; own != nil {
			statuses = own.Lists
		}
		histories[i] = c.history.summarize(addr, statuses, responsePeriods, now)
	}
	return histories
}

// Listings returns up to limit DNSBL listings, newest first. If only is a valid address, it selects the listings of
// that address.
func (c *Checker) Listings(only netip.Addr, limit int) (list []Listing) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for addr, record := range c.history.addresses {
		if only.IsValid() && addr != only {
			continue
		}
		for _, l := range record.Listings {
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
func (c *Checker) CountMail(addr netip.Addr, at time.Time, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if at.IsZero() {
		at = c.opts.Now()
	}
	canonical, _ := c.canonicalAddrLocked(addr)
	if c.byAddress[canonical] != nil {
		c.history.ensureRecord(canonical).countMail(at.UTC().Year(), n)
	}
}

// Events returns up to limit listing events, newest first. If only is a valid address, it selects the events of that
// address.
func (c *Checker) Events(only netip.Addr, limit int) (list []Event) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, e := range slices.Backward(c.events) {
		isSelected := !only.IsValid() || e.Address == only
		if isSelected && len(list) < limit {
			list = append(list, e)
		}
	}
	return list
}
