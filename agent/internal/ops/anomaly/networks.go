package anomaly

import (
	"hash/crc32"
	"net/netip"
)

// usualNetworks lists the networks from which an account is used.
type usualNetworks [maxNetworks]networkUse

type networkUse struct {
	Net               network
	FirstDay, LastDay uint16 // days since the Unix epoch; 0 marks a free slot
}

const (
	maxNetworks          = 12
	maxNetworksPerRegion = 4 // slots per /16 or IPv6 /32, so that a provider that changes addresses often cannot fill all slots
	maxNewNetworksPerDay = 3 // keeps a botnet's new networks from evicting the owner's networks
)

// A network identifies an IPv4 /24 or an IPv6 /48. Its region, the IPv4 /16 or IPv6 /32, roughly corresponds to a
// provider.
type network uint32

func networkOf(a netip.Addr) network {
	a = a.Unmap()
	if a.Is4() {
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

// networkNovelty describes how new a network is to an account.
type networkNovelty uint8

const (
	knownNetwork              networkNovelty = iota
	newNetworkOfKnownProvider                // a new network of a known provider
	networkOfNewProvider                     // a network of a new provider
)

// record records that the account is used from a network. It returns whether this is the network's first use today, and
// how new the network is to the account.
func (u *usualNetworks) record(net network, day uint16) (first bool, is networkNovelty) {
	for i := range u {
		if x := &u[i]; x.LastDay != 0 && x.Net == net {
			first = x.LastDay < day
			x.LastDay = max(x.LastDay, day)
			return first, knownNetwork
		}
	}
	if *u == (usualNetworks{}) {
		is = knownNetwork // the account's first network does not count as new
	} else {
		is = u.classify(net, day+1)
	}
	*u.slotFor(net, day) = networkUse{net, day, day}
	return true, is
}

// classify returns the novelty of a network compared with those that were known before the given day.
func (u *usualNetworks) classify(net network, before uint16) networkNovelty {
	for _, x := range u {
		if x.LastDay != 0 && x.FirstDay < before && x.Net.region() == net.region() {
			return newNetworkOfKnownProvider
		}
	}
	return networkOfNewProvider
}

// slotFor returns the slot in which to store a new network. If no slot is free, it returns that of the network to
// evict.
func (u *usualNetworks) slotFor(net network, day uint16) *networkUse {
	var all, near, fresh struct {
		n      int
		oldest *networkUse
	}
	for i := range u {
		x := &u[i]
		if x.LastDay == 0 {
			return x
		}
		if all.oldest == nil || x.LastDay < all.oldest.LastDay {
			all.oldest = x
		}
		if x.Net.region() == net.region() {
			near.n++
			if near.oldest == nil || x.LastDay < near.oldest.LastDay {
				near.oldest = x
			}
		}
		if x.FirstDay >= day {
			fresh.n++
			if fresh.oldest == nil {
				fresh.oldest = x
			}
		}
	}
	switch {
	case fresh.n >= maxNewNetworksPerDay:
		return fresh.oldest
	case near.n >= maxNetworksPerRegion:
		return near.oldest
	}
	return all.oldest
}

// classifyTodaysNetworks returns, for each network that the account first used today, whether its provider is new too.
// It omits the account's very first network.
func (u *usualNetworks) classifyTodaysNetworks(day uint16) (list []networkNovelty) {
	old := false
	for _, x := range u {
		switch {
		case x.LastDay == 0:
		case x.FirstDay < day:
			old = true
		default:
			list = append(list, u.classify(x.Net, day))
		}
	}
	if !old && len(list) > 0 {
		return list[1:]
	}
	return list
}

// expire removes the networks that were last used before the given day.
func (u *usualNetworks) expire(before uint16) {
	for i := range u {
		if u[i].LastDay < before {
			u[i] = networkUse{}
		} else {
			u[i].FirstDay = max(u[i].FirstDay, before)
		}
	}
}

// forgetSince removes the networks that were first used on or after the given day.
func (u *usualNetworks) forgetSince(day uint16) {
	for i := range u {
		if u[i].FirstDay >= day {
			u[i] = networkUse{}
		}
	}
}
