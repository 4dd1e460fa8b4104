package anomaly

import (
	"hash/crc32"
	"net/netip"
)

// homes are the networks where an account is used.
type homes [maxHomes]home

type home struct {
	Net         network
	First, Last uint16 // days since 1970; 0: the place is free
}

const (
	maxHomes  = 12
	maxRegion = 4 // places for networks of one provider, who gives his customers new addresses all the time
	maxFresh  = 3 // places for networks that are new today, so that a botnet leaves the homes of the owner
)

// A network is an IPv4 /24 or an IPv6 /48. Its region, an IPv4 /16 or an IPv6 /32, is about a provider's.
type network uint32

func networkOf(a netip.Addr) network {
	if a = a.Unmap(); a.Is4() {
		b := a.As4()
		return network(b[0])<<16 | network(b[1])<<8 | network(b[2])
	}
	b := a.As16()
	return 1<<31 | network(crc32.ChecksumIEEE(b[:4])>>17)<<16 | network(crc32.ChecksumIEEE(b[:6])>>16)
}

func (n network) region() network {
	if n>>31 == 1 {
		return n >> 16
	}
	return n >> 8
}

// newness says how new a network is to an account.
type newness uint8

const (
	known     newness = iota
	newPlace          // another network of a known provider
	newRegion         // another provider
)

// visit notes that an account is used from a network. first says that it is for the first time today.
func (h *homes) visit(net network, day uint16) (first bool, is newness) {
	for i := range h {
		if x := &h[i]; x.Last != 0 && x.Net == net {
			first = x.Last < day
			x.Last = max(x.Last, day)
			return first, known
		}
	}
	if *h == (homes{}) {
		is = known // its first home
	} else {
		is = h.judge(net, day+1)
	}
	*h.placeFor(net, day) = home{net, day, day}
	return true, is
}

// judge says how new a network is, compared with those that were known before a day.
func (h *homes) judge(net network, before uint16) newness {
	for _, x := range h {
		if x.Last != 0 && x.First < before && x.Net.region() == net.region() {
			return newPlace
		}
	}
	return newRegion
}

// placeFor returns the place that a new network gets.
func (h *homes) placeFor(net network, day uint16) *home {
	var all, near, fresh struct {
		n      int
		oldest *home
	}
	for i := range h {
		x := &h[i]
		if x.Last == 0 {
			return x
		}
		if all.oldest == nil || x.Last < all.oldest.Last {
			all.oldest = x
		}
		if x.Net.region() == net.region() {
			if near.n++; near.oldest == nil || x.Last < near.oldest.Last {
				near.oldest = x
			}
		}
		if x.First >= day {
			if fresh.n++; fresh.oldest == nil {
				fresh.oldest = x
			}
		}
	}
	switch {
	case fresh.n >= maxFresh:
		return fresh.oldest
	case near.n >= maxRegion:
		return near.oldest
	}
	return all.oldest
}

// fresh returns how new the networks of today are, without the first home of an account.
func (h *homes) fresh(day uint16) (list []newness) {
	old := false
	for _, x := range h {
		switch {
		case x.Last == 0:
		case x.First < day:
			old = true
		default:
			list = append(list, h.judge(x.Net, day))
		}
	}
	if !old && len(list) > 0 {
		return list[1:]
	}
	return list
}

// forget forgets networks that were last used before a day.
func (h *homes) forget(before uint16) {
	for i := range h {
		if h[i].Last < before {
			h[i] = home{}
		} else {
			h[i].First = max(h[i].First, before)
		}
	}
}

// forgetSince forgets networks that are new since a day.
func (h *homes) forgetSince(day uint16) {
	for i := range h {
		if h[i].First >= day {
			h[i] = home{}
		}
	}
}
