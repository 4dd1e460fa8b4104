package anomaly

import (
	"cmp"
	"hash/crc32"
	"net/netip"
	"slices"
)

// usualNetworks lists the networks from which an account is used. The owner logs in from the same few networks again
// and again, so a new one hints at an attacker, and more so if it belongs to a new provider. For an account that was
// used from 198.18.1.7:
//
//	198.18.1.99  is in a known network
//	198.18.2.7   is in a new network of a known provider
//	203.0.113.7  is in the network of a new provider
type usualNetworks [maxNetworks]networkUse

// A networkUse holds a network, and the first and the last day on which it was used, in days since the Unix epoch.
type networkUse = usage[network]

const (
	maxNetworks = 12
	// maxNetworksPerRegion limits the slots per /16 or IPv6 /32, so that a provider that changes addresses often cannot
	// fill all slots.
	maxNetworksPerRegion = 4
	maxNewNetworksPerDay = 3 // keeps a botnet's new networks from evicting the owner's networks
)

// A network identifies an IPv4 /24 or an IPv6 /48. Its region, the IPv4 /16 or IPv6 /32, roughly corresponds to a
// provider. From the highest bit down, it consists of:
//
//	IPv4  8 zero bits, then the first three bytes of the address
//	IPv6  ipv6Flag, a 15-bit hash of the /32, and a 16-bit hash of the /48
type network uint32

const ipv6Flag network = 1 << 31

func networkOf(addr netip.Addr) network {
	addr = addr.Unmap()
	if addr.Is4() {
		octets := addr.As4()
		return network(octets[0])<<16 | network(octets[1])<<8 | network(octets[2])
	}

	octets := addr.As16()
	region := network(crc32.ChecksumIEEE(octets[:4]) >> 17)
	site := network(crc32.ChecksumIEEE(octets[:6]) >> 16)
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
	newNetworkOfKnownProvider                // the network is new, but another in its region is known
	networkOfNewProvider                     // the region is new too
)

// record records that the account is used from a network. It returns whether this is the network's first use today, and
// how new the network is to the account.
func (u *usualNetworks) record(net network, day uint16) (isFirstToday bool, novelty networkNovelty) {
	for i := range u {
		if use := &u[i]; !use.isFree() && use.ID == net {
			isFirstToday = use.LastDay < day
			use.LastDay = max(use.LastDay, day)
			return isFirstToday, knownNetwork
		}
	}

	novelty = knownNetwork // the account's first network does not count as new
	if *u != (usualNetworks{}) {
		novelty = u.classify(net, day+1) // today's other networks count as known
	}
	*u.slotFor(net, day) = networkUse{ID: net, FirstDay: day, LastDay: day}
	return true, novelty
}

// classify returns the novelty of a new network, compared with the networks that were known before the given day.
func (u *usualNetworks) classify(net network, before uint16) networkNovelty {
	for _, use := range u {
		if !use.isFree() && use.FirstDay < before && use.ID.region() == net.region() {
			return newNetworkOfKnownProvider
		}
	}
	return networkOfNewProvider
}

// slotFor returns the slot in which to store a new network. If no slot is free, it returns that of the network to
// evict. That is the least recently used one, unless too many networks are from today or from the same region.
func (u *usualNetworks) slotFor(net network, day uint16) *networkUse {
	var all, sameRegion, addedToday []*networkUse
	for i := range u {
		use := &u[i]
		if use.isFree() {
			return use
		}

		all = append(all, use)
		if use.ID.region() == net.region() {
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
func (u *usualNetworks) classifyTodaysNetworks(day uint16) (novelties []networkNovelty) {
	hasOlder := false
	for _, use := range u {
		switch {
		case use.isFree():
		case use.FirstDay < day:
			hasOlder = true
		default:
			novelties = append(novelties, u.classify(use.ID, day))
		}
	}

	if !hasOlder && len(novelties) > 0 {
		return novelties[1:]
	}
	return novelties
}

// expire removes the networks that were last used before the given day. For the others, it forgets any earlier use.
func (u *usualNetworks) expire(before uint16) {
	for i := range u {
		if u[i].LastDay < before {
			u[i] = networkUse{}
		} else {
			u[i].FirstDay = max(u[i].FirstDay, before)
		}
	}
}
