package sessions

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

type clientCounts struct{ all, sentData int }

// countClients counts the clients on ports 25 and 587.
func countClients(t *testing.T) (counts clientCounts) {
	t.Helper()
	list, err := new(Set).List(ports)
	must(t, err)

	for _, c := range list {
		counts.all++
		if c.SentData {
			counts.sentData++
		}
	}
	return counts
}

// Every connected host is listed as a client. A FIN does not count as sent data.
func TestClientsReportsWhetherDataWasSent(t *testing.T) {
	t.Parallel()
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:25")
	tn.listen("tcp6", "["+host6+"]:587")
	tn.listen("tcp4", "192.0.2.25:2525")

	wantClients := func(what string, want clientCounts) {
		t.Helper()
		eventually(t, what, func() bool { return countClients(t) == want })
	}

	wantClients("no clients", clientCounts{})

	silent := tn.dial("198.18.0.1", "192.0.2.25:25")
	other := tn.dial("198.18.0.1", "192.0.2.25:2525")
	six := tn.dial("2001:db8:bad::1", "["+host6+"]:587")
	wantClients("two are clients", clientCounts{all: 2})

	for _, c := range []net.Conn{six, other} {
		_, err := c.Write([]byte("EHLO x\r\n"))
		must(t, err)
	}
	wantClients("one has spoken", clientCounts{all: 2, sentData: 1})

	must(t, silent.Close())
	wantClients("one is left", clientCounts{all: 1, sentData: 1})
}

func TestFindAttributeRejectsTruncatedInput(t *testing.T) {
	// A netlink attribute has two bytes for its length, two for its type, and a value that is padded to four bytes.
	b := []byte{
		5, 0, 8, 0, 1, 0, 0, 0, // type 8
		8, 0, 2, 0, 1, 2, 3, 4, // type 2
	}
	if got, want := findAttribute(b, 2), []byte{1, 2, 3, 4}; !slices.Equal(got, want) {
		t.Errorf("findAttribute(%v, 2) = %v, want %v", b, got, want)
	}

	for n := range len(b) {
		if got := findAttribute(b[:n], 2); got != nil {
			t.Errorf("findAttribute in the first %d bytes = %v, want nil", n, got)
		}
	}

	if got := findAttribute([]byte{0, 0, 2, 0}, 2); got != nil {
		t.Errorf("findAttribute of an attribute with length 0 = %v, want nil", got)
	}
}

// ForwardedClients must return only the established connections to the given ports whose destination address is
// translated.
func TestForwardedListsOnlyTranslatedConnections(t *testing.T) {
	newTestNet(t)
	_, err := os.Stat("/proc/sys/net/netfilter/nf_conntrack_count")
	testenv.Require(t, testenv.KernelFeature("connection tracking", err, os.ErrNotExist))
	_, err = netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_INET)
	testenv.Require(t, testenv.KernelFeature("ctnetlink", err, unix.EPROTONOSUPPORT, unix.EINVAL))

	// track adds a connection from source to the host, which is forwarded to container.
	track := func(source, container string, port uint16, state uint8) {
		t.Helper()
		from := net.ParseIP(source)
		to := net.ParseIP(host4)
		in := net.ParseIP(container)
		family := netlink.InetFamily(unix.AF_INET)
		if from.To4() == nil {
			family = unix.AF_INET6
			to = net.ParseIP(host6)
		} else {
			from, to, in = from.To4(), to.To4(), in.To4()
		}

		const tcp = unix.IPPROTO_TCP
		err := netlink.ConntrackCreate(netlink.ConntrackTable, family, &netlink.ConntrackFlow{
			FamilyType: uint8(family),
			TimeOut:    100,
			ProtoInfo:  &netlink.ProtoInfoTCP{State: state},
			Forward:    netlink.IPTuple{SrcIP: from, DstIP: to, SrcPort: 1025, DstPort: port, Protocol: tcp},
			Reverse:    netlink.IPTuple{SrcIP: in, DstIP: from, SrcPort: port, DstPort: 1025, Protocol: tcp},
		})
		testenv.Require(t, testenv.KernelFeature("new entries through ctnetlink", err, unix.EOPNOTSUPP))
	}

	const synSent = 1
	track("198.18.0.1", "172.17.0.2", 25, tcpEstablished)
	track("2001:db8:bad::1", "fd00::2", 587, tcpEstablished)
	track("198.18.0.2", "172.17.0.2", 25, synSent)
	track("198.18.0.3", "172.17.0.2", 443, tcpEstablished)
	track("198.18.0.4", host4, 25, tcpEstablished) // not translated: the server is in this namespace
	track("198.18.0.5", "172.17.0.2", 25, tcpTimeWait)

	list, err := ForwardedClients(ports)
	must(t, err)
	want := []Client{
		{Port: 25, Peer: netip.MustParseAddrPort("198.18.0.1:1025"), SentData: true},
		{Port: 587, Peer: netip.MustParseAddrPort("[2001:db8:bad::1]:1025"), SentData: true},
	}
	if !slices.Equal(list, want) {
		t.Errorf("ForwardedClients returned %v, want %v", list, want)
	}

	list, err = RecentForwardedClients(ports)
	must(t, err)
	closed := Client{Port: 25, Peer: netip.MustParseAddrPort("198.18.0.5:1025"), SentData: true}
	if len(list) != len(want)+1 || !slices.Contains(list, closed) {
		t.Errorf("RecentForwardedClients returned %v, want %v and %v", list, want, closed)
	}
}
