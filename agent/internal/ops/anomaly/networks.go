package anomaly

import (
	"cmp"
	"hash/crc32"
	"net/netip"
	"slices"
)

// usualNetworks lists the networks from which an account is used.
type usualNetworks [maxNetworks]networkUse

type networkUse struct {
	Net               network
	FirstDay, LastDay uint16 // days since the Unix epoch; 0 marks a free slot
}

const (
	maxNetworks = 12
	// maxNetworksPerRegion limits the slots per /16 or IPv6 /32, so that a provider that changes addresses often cannot
	// fill all slots.
	maxNetworksPerRegion = 4
	maxNewNetworksPerDay = 3 // keeps a botnet's new networks from evicting the owner's networks
)

// A network identifies an IPv4 /24 or an IPv6 /48. Its region, the IPv4 /16 or IPv6 /32, roughly corresponds to a
// provider.
type network uint32

// ipv6Flag marks an IPv6 network, whose other bits are hashes of its /32 and its /48.
const ipv6Flag network = 1 << 31

func networkOf(a netip.Addr) network {
	a = a.Unmap()
	if a.Is4() {
		b := a.As4()
		return network(b[0])<<16 | network(b[1])<<8 | network(b[2])
	}

	b := a.As16()
	region := network(crc32.ChecksumIEEE(b[:4]) >> 17)
	site := network(crc32.ChecksumIEEE(b[:6]) >> 16)
	return ipv6Flag | region<<16 | site
}

func (n network) region() network {
	if n&ipv6Flag != 0 {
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
func (u *usualNetworks) record(net network, day uint16) (first bool, novelty networkNovelty) {
	for i := range u {
		if use := &u[i]; use.LastDay != 0 && use.Net == net {
			first = use.LastDay < day
			use.LastDay = max(use.LastDay, day)
			return first, knownNetwork
		}
	}

	novelty = knownNetwork // the account's first network does not count as new
	if *u != (usualNetworks{}) {
		novelty = u.classify(net, day+1)
	}
	*u.slotFor(net, day) = networkUse{Net: net, FirstDay: day, LastDay: day}
	return true, novelty
}

// classify returns the novelty of a network compared with those that were known before the given day.
func (u *usualNetworks) classify(net network, before uint16) networkNovelty {
	for _, use := range u {
		if use.LastDay != 0 && use.FirstDay < before && use.Net.region() == net.region() {
			return newNetworkOfKnownProvider
		}
	}
	return networkOfNewProvider
}

// slotFor returns the slot in which to store a new network. If no slot is free, it returns that of the network to
// evict.
func (u *usualNetworks) slotFor(net network, day uint16) *networkUse {
	var all, sameRegion, addedToday []*networkUse
	for i := range u {
		use := &u[i]
		if use.LastDay == 0 {
			return use
		}

		all = append(all, use)
		if use.Net.region() == net.region() {
			sameRegion = append(sameRegion, use)
		}
		if use.FirstDay >= day {
			addedToday = append(addedToday, use)
		}
	}

	byLastUse := func(a, b *networkUse) int { return cmp.Compare(a.LastDay, b.LastDay) }
	switch {
	case len(addedToday) >= maxNewNetworksPerDay:
		return addedToday[0]
	case len(sameRegion) >= maxNetworksPerRegion:
		return slices.MinFunc(sameRegion, byLastUse)
	}
	return slices.MinFunc(all, byLastUse)
}

// classifyTodaysNetworks returns, for each network that the account first used today, whether its provider is new too.
// It omits the account's very first network.
func (u *usualNetworks) classifyTodaysNetworks(day uint16) (list []networkNovelty) {
	hasOlder := false
	for _, use := range u {
		switch {
		case use.LastDay == 0:
		case use.FirstDay < day:
			hasOlder = true
		default:
			list = append(list, u.classify(use.Net, day))
		}
	}

	if !hasOlder && len(list) > 0 {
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
