package route

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var must = nettest.Must

// Default routes are found in extra routing tables, as the /1 routes of VPNs, and in multipath routes.
func TestDefaultRoutesAreFoundInAllTables(t *testing.T) {
	nettest.Enter(t)
	// Neither the route to a private network nor the unreachable one makes an uplink.
	nettest.AddBridges(t, "eth0", "eth1", "eth2", "eth3", "wg0", "vpn0", "inner0", "six0")
	nettest.AddRoute(t, netlink.Route{}, "eth0", "0.0.0.0/0")
	nettest.AddRoute(t, netlink.Route{Table: 100}, "eth1", "0.0.0.0/0")
	nettest.AddRoute(t, netlink.Route{Table: 51820}, "wg0", "0.0.0.0/0")
	nettest.AddRoute(t, netlink.Route{}, "vpn0", "128.0.0.0/1")
	nettest.AddRoute(t, netlink.Route{}, "inner0", "10.0.0.0/8")
	nettest.AddRoute(t, netlink.Route{Table: 7, Type: unix.RTN_UNREACHABLE}, "", "0.0.0.0/0")

	// Both next hops of a multipath route count.
	for dev, addr := range map[string]string{"eth2": "192.0.2.2/24", "eth3": "198.51.100.2/24"} {
		a, err := netlink.ParseAddr(addr)
		must(t, err)
		must(t, netlink.AddrAdd(nettest.Link(t, dev), a))
	}
	nettest.AddRoute(t, netlink.Route{
		Table: 300,
		MultiPath: []*netlink.NexthopInfo{
			{LinkIndex: nettest.Link(t, "eth2").Attrs().Index, Gw: net.IPv4(192, 0, 2, 1)},
			{LinkIndex: nettest.Link(t, "eth3").Attrs().Index, Gw: net.IPv4(198, 51, 100, 1)},
		},
	}, "", "0.0.0.0/0")

	want := []string{"eth0", "eth1", "eth2", "eth3", "vpn0", "wg0"}
	if hasIPv6() {
		nettest.AddRoute(t, netlink.Route{Table: 200}, "six0", "2000::/3")
		want = []string{"eth0", "eth1", "eth2", "eth3", "six0", "vpn0", "wg0"}
	}

	if diff := cmp.Diff(want, uplinkNames(t, new(Finder))); diff != "" {
		t.Errorf("uplinks mismatch (-want +got):\n%s", diff)
	}

	gateways, err := Gateways()
	must(t, err)
	for _, want := range []string{"192.0.2.1", "198.51.100.1"} {
		if !slices.Contains(gateways, netip.MustParseAddr(want)) {
			t.Errorf("Gateways() = %v, want %s among them", gateways, want)
		}
	}
}

// uplinkNames returns the sorted names of the interfaces that f finds.
func uplinkNames(t *testing.T, f *Finder) (names []string) {
	t.Helper()
	links, err := netlink.LinkList()
	must(t, err)
	indexes, err := f.Uplinks(links)
	must(t, err)

	for _, link := range links {
		if slices.Contains(indexes, link.Attrs().Index) {
			names = append(names, link.Attrs().Name)
		}
	}
	slices.Sort(names)
	return names
}

func hasIPv6() bool {
	_, err := netlink.RouteList(nil, unix.AF_INET6)
	return err == nil
}

// addManyRoutes adds n routes of a family to the main table, in batches.
func addManyRoutes(t *testing.T, family uint8, index, n int) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	must(t, err)
	defer unix.Close(fd)

	var batch []byte
	for i := range n {
		// The destinations are consecutive /24s from 11.0.0.0, or consecutive /64s in 2001:db8::/32.
		dst := binary.BigEndian.AppendUint32(nil, 11<<24+uint32(i)<<8)
		bits := byte(24)
		if family == unix.AF_INET6 {
			dst = netip.MustParseAddr("2001:db8::").AsSlice()
			binary.BigEndian.PutUint32(dst[4:], uint32(i))
			bits = 64
		}

		// The message is a struct rtmsg and two attributes.
		request := nl.NewNetlinkRequest(unix.RTM_NEWROUTE, unix.NLM_F_CREATE)
		request.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{
			Family:   family,
			Dst_len:  bits,
			Table:    unix.RT_TABLE_MAIN,
			Protocol: unix.RTPROT_STATIC,
			Scope:    unix.RT_SCOPE_LINK,
			Type:     unix.RTN_UNICAST,
		}})
		request.AddData(nl.NewRtAttr(unix.RTA_DST, dst))
		request.AddData(nl.NewRtAttr(unix.RTA_OIF, nl.Uint32Attr(uint32(index))))

		batch = append(batch, request.Serialize()...)

		if len(batch) > 60_000 || i == n-1 {
			must(t, unix.Sendto(fd, batch, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}))
			batch = batch[:0]
		}
	}
}

// On a router with a full Internet routing table, default routes are found without reading the whole table.
func TestDefaultRouteLookupIsFastWithManyRoutes(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	nettest.Enter(t)
	nettest.AddBridges(t, "eth0", "eth1", "core0")
	n := 100_000
	if testing.Short() {
		n = 20_000
	}

	addManyRoutes(t, unix.AF_INET, nettest.Link(t, "core0").Attrs().Index, n)
	nettest.AddRoute(t, netlink.Route{}, "eth0", "0.0.0.0/0")
	nettest.AddRoute(t, netlink.Route{Table: 51820}, "eth1", "0.0.0.0/0")
	rule := netlink.NewRule()
	rule.Table = 51820
	rule.Family = unix.AF_INET
	must(t, netlink.RuleAdd(rule))
	want := "[eth0 eth1]"

	if hasIPv6() {
		nettest.AddBridges(t, "six0")
		addManyRoutes(t, unix.AF_INET6, nettest.Link(t, "core0").Attrs().Index, 5000)
		nettest.AddRoute(t, netlink.Route{}, "six0", "::/0")
		want = "[eth0 eth1 six0]"
	}

	// Measure reading the whole table, as the baseline.
	all := averageCPUTime(t, 1, func() {
		if r, err := readRoutes(unix.AF_INET, 0, nil); err != nil || r.routeCount < n {
			t.Fatalf("read %d routes (error %v), want at least %d", r.routeCount, err, n)
		}
	})

	var finder Finder
	lookup := func() {
		if got := uplinkNames(t, &finder); fmt.Sprint(got) != want {
			t.Fatalf("uplinks = %v, want %s", got, want)
		}
		_, err := Gateways()
		must(t, err)
	}
	lookup() // the first call reads the large IPv6 table

	each := averageCPUTime(t, 20, lookup)
	t.Logf("%s of CPU time per lookup with %d routes, %s to read them all", each, n, all)
	// A lookup must take less than half of that. The smaller table of -short is not compared.
	if 2*each > all && n >= 100_000 {
		t.Errorf("a lookup with %d routes takes %s, close to the %s of reading them all", n, each, all)
	}
}

// averageCPUTime returns the average CPU time of a call to f, which is independent of other load.
func averageCPUTime(t *testing.T, rounds int, f func()) time.Duration {
	t.Helper()
	var before, after unix.Rusage
	must(t, unix.Getrusage(unix.RUSAGE_THREAD, &before))
	for range rounds {
		f()
	}
	must(t, unix.Getrusage(unix.RUSAGE_THREAD, &after))

	used := after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano()
	return time.Duration(used) / time.Duration(rounds)
}
