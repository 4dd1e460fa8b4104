package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Default routes are looked for in all routing tables: hosts with two uplinks, and WireGuard, use tables of their own.
//
// Most hosts have few routes, and one list of all tables is short. A router may have a million. So reading stops after
// manyRoutes, and then each table that a rule leads to is read by itself:
//
//   - IPv4: the kernel lists a table in the order of its addresses, so the default routes come first (fib_table_dump in
//     net/ipv4/fib_trie.c). The rest is not read.
//   - IPv6: the default routes come last (fib6_walk_continue in net/ipv6/ip6_fib.c). The whole table must be read. That is done
//     once a minute.

const (
	manyRoutes   = 1024
	rereadRoutes = time.Minute
)

// isDefault says whether a route of so many bits is a default route, or as good as one. VPNs add two routes of one bit
// each, which win over the default route. Some IPv6 hosts have 2000::/3.
func isDefault(family uint8, bits uint8) bool {
	return bits <= 1 || family == unix.AF_INET6 && bits <= 3
}

// uplinks finds the interfaces with a default route. It remembers what a long IPv6 table said.
type uplinks struct {
	at      time.Time // when a long IPv6 table was read; zero: none was
	indexes []int     // what it said
}

// routes is what was learned from a list of routes.
type routes struct {
	n        int
	uplinks  []int // indexes of interfaces with a default route
	gateways []netip.Addr
}

// add reads one route: struct rtmsg, then attributes.
func (r *routes) add(body []byte) {
	r.n++
	// family, dst_len, src_len, tos, table, protocol, scope, type, flags
	if len(body) < unix.SizeofRtMsg || body[7] != unix.RTN_UNICAST {
		return // unreachable, blackhole, local
	}
	byDefault := isDefault(body[0], body[1])
	hop := func(kind uint16, value []byte) {
		var gw netip.Addr
		switch {
		case kind == unix.RTA_OIF && len(value) == 4:
			r.uplink(byDefault, int(int32(binary.NativeEndian.Uint32(value))))
		case kind == unix.RTA_GATEWAY:
			gw, _ = netip.AddrFromSlice(value)
		case kind == unix.RTA_VIA && len(value) > 2: // a gateway of the other family (RFC 5549); the family comes first
			gw, _ = netip.AddrFromSlice(value[2:])
		}
		if gw.IsValid() && !slices.Contains(r.gateways, gw) {
			r.gateways = append(r.gateways, gw)
		}
	}
	eachAttr(body[unix.SizeofRtMsg:], func(kind uint16, value []byte) {
		if kind != unix.RTA_MULTIPATH {
			hop(kind, value)
			return
		}
		for len(value) >= unix.SizeofRtNexthop { // length, flags, weight, index, then attributes
			size := int(binary.NativeEndian.Uint16(value))
			if size < unix.SizeofRtNexthop || size > len(value) {
				return
			}
			r.uplink(byDefault, int(int32(binary.NativeEndian.Uint32(value[4:]))))
			eachAttr(value[unix.SizeofRtNexthop:size], hop)
			value = value[min((size+3)&^3, len(value)):]
		}
	})
}

func (r *routes) uplink(byDefault bool, index int) {
	if byDefault && index > 0 && !slices.Contains(r.uplinks, index) {
		r.uplinks = append(r.uplinks, index)
	}
}

// readRoutes reads a routing table, or all tables if table is 0. It stops when more returns false.
func readRoutes(family uint8, table uint32, more func(r *routes, body []byte) bool) (routes, error) {
	return whole(func() (routes, error) {
		var r routes
		filter := make([]byte, unix.SizeofRtMsg)
		filter[0] = family
		if table != 0 {
			filter = appendAttr(filter, unix.RTA_TABLE, table)
		}
		err := dump(unix.RTM_GETROUTE, filter, func(body []byte) bool {
			r.add(body)
			return more == nil || more(&r, body)
		})
		if errors.Is(err, unix.ENOENT) || noFamily(err) { // the table has no routes, or there is no IPv6
			err = nil
		}
		return r, err
	})
}

// noFamily says whether the kernel was built or started without IPv6.
func noFamily(err error) bool {
	return errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP)
}

func few(r *routes, _ []byte) bool { return r.n < manyRoutes }

// ruledTables returns the routing tables that rules or VRF devices lead to.
func ruledTables(family uint8, links []netlink.Link) ([]uint32, error) {
	tables, err := whole(func() (tables []uint32, err error) {
		filter := make([]byte, unix.SizeofRtMsg) // struct fib_rule_hdr is as long
		filter[0] = family
		err = dump(unix.RTM_GETRULE, filter, func(body []byte) bool {
			if len(body) >= unix.SizeofRtMsg {
				eachAttr(body[unix.SizeofRtMsg:], func(kind uint16, value []byte) {
					if kind == unix.FRA_TABLE && len(value) == 4 {
						tables = append(tables, binary.NativeEndian.Uint32(value))
					}
				})
			}
			return true
		})
		return tables, err
	})
	if err != nil && !noFamily(err) { // a kernel that was built without rules has one table
		return nil, err
	}
	for _, l := range links {
		if vrf, ok := l.(*netlink.Vrf); ok {
			tables = append(tables, vrf.Table)
		}
	}
	tables = append(tables, unix.RT_TABLE_MAIN)
	slices.Sort(tables)
	// The local table holds this host's own addresses.
	return slices.DeleteFunc(slices.Compact(tables), func(t uint32) bool { return t == 0 || t == unix.RT_TABLE_LOCAL }), nil
}

// find returns the indexes of the interfaces with a default route, sorted.
func (u *uplinks) find(links []netlink.Link, now time.Time) ([]int, error) {
	var found []int
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		r, err := readRoutes(family, 0, few)
		if err == nil && r.n >= manyRoutes {
			r.uplinks, err = u.findAmongMany(family, links, now)
		}
		if err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
		found = append(found, r.uplinks...)
	}
	slices.Sort(found)
	return slices.Compact(found), nil
}

func (u *uplinks) findAmongMany(family uint8, links []netlink.Link, now time.Time) ([]int, error) {
	var more func(*routes, []byte) bool
	if family == unix.AF_INET {
		more = func(_ *routes, body []byte) bool { return startsAtZero(body) }
	} else if !u.at.IsZero() && now.Sub(u.at) < rereadRoutes {
		return u.indexes, nil
	}
	tables, err := ruledTables(family, links)
	if err != nil {
		return nil, err
	}
	var found []int
	for _, table := range tables {
		r, err := readRoutes(family, table, more)
		if err != nil {
			return nil, err
		}
		found = append(found, r.uplinks...)
	}
	if family == unix.AF_INET6 {
		u.at, u.indexes = now, found
	}
	return found, nil
}

// startsAtZero says whether the prefix of a route begins with 0.0.0.0, as those of default routes do.
func startsAtZero(body []byte) bool {
	zero := true
	eachAttr(body[min(unix.SizeofRtMsg, len(body)):], func(kind uint16, value []byte) {
		if kind == unix.RTA_DST {
			zero = !slices.ContainsFunc(value, func(b byte) bool { return b != 0 })
		}
	})
	return zero
}

// Gateways returns the gateways of all routing tables in this network namespace. On a router with more than a thousand
// routes it returns those of the first thousand.
func Gateways() ([]netip.Addr, error) {
	var all []netip.Addr
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		r, err := readRoutes(family, 0, few)
		if err != nil {
			return nil, fmt.Errorf("list routes: %w", err)
		}
		all = append(all, r.gateways...)
	}
	return all, nil
}

// Addresses returns the addresses of all interfaces in this network namespace.
func Addresses() ([]netip.Addr, error) {
	list, err := whole(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	var all []netip.Addr
	for i := range list {
		if a, ok := netip.AddrFromSlice(list[i].IP); ok {
			all = append(all, a.Unmap())
		}
	}
	return all, nil
}
