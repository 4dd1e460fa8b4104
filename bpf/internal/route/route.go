// Package route finds the interfaces that have a default route, and the gateways, in the network namespace of the
// calling thread.
//
// Default routes are searched in all routing tables, because hosts with two uplinks or with WireGuard use extra tables.
//
// Most hosts have few routes, so one dump of all tables is short. A router may have a million. The dump therefore stops
// after 1,024 routes, and each table that a rule refers to is then read separately:
//
//   - IPv4: the kernel dumps a table in address order, so default routes come first (fib_table_dump in
//     net/ipv4/fib_trie.c). The rest is not read.
//   - IPv6: default routes come last (fib6_walk_continue in net/ipv6/ip6_fib.c), so the whole table must be read.
//     The result is cached for a minute.
package route

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/rtnl"
)

const (
	maxDumpedRoutes = 1024
	routeCacheTTL   = time.Minute

	allTables = 0 // in place of the number of a routing table
)

// IsDefault reports whether a route with this prefix length acts as a default route. VPNs add two /1 routes, which
// override the default route, and some IPv6 hosts use 2000::/3.
func IsDefault(family uint8, bits uint8) bool {
	if family == unix.AF_INET6 {
		return bits <= 3
	}
	return bits <= 1
}

// A Finder finds the interfaces with a default route. It caches the result for large IPv6 tables. The zero
// value is ready for use.
type Finder struct {
	cachedAt      time.Time // when a large IPv6 table was last read; zero if never
	cachedIndexes []int     // cached indexes of the interfaces with an IPv6 default route
}

// Uplinks returns the sorted indexes of the interfaces with a default route. links lists all interfaces, and is needed
// to find the routing tables of VRF devices.
func (f *Finder) Uplinks(links []netlink.Link) ([]int, error) {
	var found []int
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		r, err := readRoutes(family, allTables, isBelowRouteLimit)
		if err == nil && r.routeCount >= maxDumpedRoutes {
			r.uplinks, err = f.findInLargeTables(family, links)
		}
		if err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
		found = append(found, r.uplinks...)
	}

	slices.Sort(found)
	return slices.Compact(found), nil
}

// findInLargeTables returns the uplinks of a host that has too many routes for one dump. It reads the tables one by
// one: for IPv4 only up to the last possible default route, and for IPv6 in full, but at most once a minute.
func (f *Finder) findInLargeTables(family uint8, links []netlink.Link) ([]int, error) {
	isIPv6 := family == unix.AF_INET6
	if isIPv6 && time.Since(f.cachedAt) < routeCacheTTL {
		return f.cachedIndexes, nil
	}
	wantsMore := func(_ *routeSummary, body []byte) bool { return isIPv6 || hasZeroDestination(body) }

	tables, err := referencedTables(family, links)
	if err != nil {
		return nil, err
	}
	var found []int
	for _, table := range tables {
		r, err := readRoutes(family, table, wantsMore)
		if err != nil {
			return nil, err
		}
		found = append(found, r.uplinks...)
	}

	if isIPv6 {
		f.cachedAt = time.Now()
		f.cachedIndexes = found
	}
	return found, nil
}

// Gateways returns the gateways of all routing tables in this network namespace. On a router with more than a thousand
// routes it returns those of the first thousand.
func Gateways() ([]netip.Addr, error) {
	var all []netip.Addr
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		r, err := readRoutes(family, allTables, isBelowRouteLimit)
		if err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
		all = append(all, r.gateways...)
	}
	return all, nil
}

// readRoutes reads one routing table, or allTables. After each route, it stops if wantsMore returns false. A nil
// wantsMore reads all routes.
func readRoutes(family uint8, table uint32, wantsMore func(r *routeSummary, body []byte) bool) (routeSummary, error) {
	return rtnl.Retry(func() (routeSummary, error) {
		filter := make([]byte, unix.SizeofRtMsg)
		filter[0] = family
		if table != allTables {
			filter = append(filter, nl.NewRtAttr(unix.RTA_TABLE, nl.Uint32Attr(table)).Serialize()...)
		}

		var r routeSummary
		err := rtnl.Dump(unix.RTM_GETROUTE, filter, func(body []byte) bool {
			r.add(body)
			return wantsMore == nil || wantsMore(&r, body)
		})
		if errors.Is(err, unix.ENOENT) || isFamilyUnsupported(err) { // the table is empty, or IPv6 is disabled
			err = nil
		}
		return r, err
	})
}

func isBelowRouteLimit(r *routeSummary, _ []byte) bool { return r.routeCount < maxDumpedRoutes }

// hasZeroDestination reports whether a route's prefix starts at 0.0.0.0, as that of a default route does.
func hasZeroDestination(body []byte) bool {
	for kind, value := range rtnl.Attrs(body[min(unix.SizeofRtMsg, len(body)):]) {
		if kind == unix.RTA_DST {
			return !slices.ContainsFunc(value, func(b byte) bool { return b != 0 })
		}
	}
	return true // a route to 0.0.0.0/0 has no RTA_DST
}

// referencedTables returns the routing tables that routing rules or VRF devices refer to.
func referencedTables(family uint8, links []netlink.Link) ([]uint32, error) {
	filter := make([]byte, unix.SizeofRtMsg) // struct fib_rule_hdr has the same size as struct rtmsg
	filter[0] = family
	rules, err := rtnl.List(unix.RTM_GETRULE, filter)
	if err != nil && !isFamilyUnsupported(err) { // a kernel without policy routing has only one table
		return nil, err
	}

	tables := []uint32{unix.RT_TABLE_MAIN}
	for _, rule := range rules {
		for kind, value := range rtnl.Attrs(rule[unix.SizeofRtMsg:]) {
			if kind == unix.FRA_TABLE && len(value) == 4 {
				tables = append(tables, binary.NativeEndian.Uint32(value))
			}
		}
	}
	for _, l := range links {
		if vrf, ok := l.(*netlink.Vrf); ok {
			tables = append(tables, vrf.Table)
		}
	}

	// Skip the local table, which holds only this host's own addresses.
	tables = slices.DeleteFunc(tables, func(t uint32) bool { return t == 0 || t == unix.RT_TABLE_LOCAL })
	slices.Sort(tables)
	return slices.Compact(tables), nil
}

// isFamilyUnsupported reports whether err means that the kernel was built or booted without IPv6.
func isFamilyUnsupported(err error) bool {
	return errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP)
}

// routeSummary accumulates the uplinks and gateways found in a route dump.
type routeSummary struct {
	routeCount int
	uplinks    []int // indexes of interfaces with a default route
	gateways   []netip.Addr
}

// add parses one route message, which is a struct rtmsg followed by attributes.
func (r *routeSummary) add(body []byte) {
	r.routeCount++
	if len(body) < unix.SizeofRtMsg {
		return
	}

	// Skip unreachable, blackhole and local routes.
	if header := nl.DeserializeRtMsg(body); header.Type == unix.RTN_UNICAST {
		r.addAttrs(body[unix.SizeofRtMsg:], IsDefault(header.Family, header.Dst_len))
	}
}

// addAttrs parses the attributes of a route or of one of its next hops.
func (r *routeSummary) addAttrs(attrs []byte, isDefault bool) {
	for kind, value := range rtnl.Attrs(attrs) {
		switch {
		case kind == unix.RTA_OIF && len(value) == 4:
			r.addUplink(value, isDefault)
		case kind == unix.RTA_GATEWAY:
			r.addGateway(value)
		case kind == unix.RTA_VIA && len(value) > 2:
			// The value is a 2-byte address family and a gateway of that family, such as an IPv6 gateway for an IPv4
			// route (RFC 5549).
			r.addGateway(value[2:])
		case kind == unix.RTA_MULTIPATH:
			r.addNextHops(value, isDefault)
		}
	}
}

// addNextHops parses a list of struct rtnexthop: length, flags, weight, interface index and attributes.
func (r *routeSummary) addNextHops(hops []byte, isDefault bool) {
	for len(hops) >= unix.SizeofRtNexthop {
		size := int(binary.NativeEndian.Uint16(hops))
		if size < unix.SizeofRtNexthop || size > len(hops) {
			return
		}

		r.addUplink(hops[4:], isDefault) // the interface index is at offset 4
		r.addAttrs(hops[unix.SizeofRtNexthop:size], isDefault)
		hops = hops[min((size+3)&^3, len(hops)):] // each hop is padded to a multiple of four bytes
	}
}

// addUplink records the outgoing interface of a route, if that is a default route.
func (r *routeSummary) addUplink(rawIndex []byte, isDefault bool) {
	index := int(int32(binary.NativeEndian.Uint32(rawIndex)))
	if isDefault && index > 0 && !slices.Contains(r.uplinks, index) {
		r.uplinks = append(r.uplinks, index)
	}
}

func (r *routeSummary) addGateway(rawAddr []byte) {
	if gateway, ok := netip.AddrFromSlice(rawAddr); ok && !slices.Contains(r.gateways, gateway) {
		r.gateways = append(r.gateways, gateway)
	}
}
