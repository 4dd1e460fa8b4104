package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// DefaultPort is the TCP and UDP port on which nodes listen by default.
const DefaultPort = 7946

// configuredPeer is a peer listed in the config.
type configuredPeer struct {
	configText string
	host       string
	port       uint16
	isIP       bool // true if configured as an IP address rather than a host name

	addrs      []netip.AddrPort
	resolvedAt time.Time
	err        error
}

// parsePeer parses a peer such as "192.0.2.7", "mx2.example.org", "mx2:7946" or "[2001:db8::7]:7946".
func parsePeer(s string, port uint16) (*configuredPeer, error) {
	invalid := func(err error) error {
		return withHint(fmt.Errorf("invalid peer %.100q: %w", s, err),
			"use an IP address or host name, followed by :PORT if the port is not "+fmt.Sprint(port))
	}
	p := &configuredPeer{configText: s, host: s, port: port}

	if a, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		s = netip.AddrPortFrom(a, port).String()
	}
	host, portText, err := net.SplitHostPort(s)
	if err == nil {
		p.host = host
	} else if strings.Contains(s, ":") {
		return nil, invalid(err)
	}

	if portText != "" {
		n, err := strconv.ParseUint(portText, 10, 16)
		if err != nil || n == 0 {
			return nil, invalid(fmt.Errorf("invalid port %.10q", portText))
		}
		p.port = uint16(n)
	}

	addr, err := netip.ParseAddr(p.host)
	if err != nil {
		if !validHost(p.host) {
			return nil, invalid(fmt.Errorf("invalid host name %.80q", p.host))
		}
		return p, nil
	}
	if addr.IsUnspecified() || addr.IsMulticast() {
		return nil, invalid(fmt.Errorf("%s is not a unicast IP address", addr))
	}
	p.isIP = true
	p.addrs = []netip.AddrPort{netip.AddrPortFrom(addr.Unmap(), p.port)}
	return p, nil
}

// parsePeers parses the configured peers and removes duplicates.
func parsePeers(list []string, port uint16) (peers []*configuredPeer, err error) {
	for _, text := range list {
		p, err := parsePeer(text, port)
		if err != nil {
			return nil, err
		}
		isSame := func(other *configuredPeer) bool { return other.host == p.host && other.port == p.port }
		if !slices.ContainsFunc(peers, isSame) {
			peers = append(peers, p)
		}
	}
	return peers, nil
}

// CheckPeer returns an error if s is not a valid peer address or host name.
func CheckPeer(s string) error {
	_, err := parsePeer(s, DefaultPort)
	return err
}

// PeerAddr returns the IP address of a configured peer. It returns false if the peer is a host name.
func PeerAddr(s string) (netip.Addr, bool) {
	p, err := parsePeer(s, DefaultPort)
	if err != nil || !p.isIP {
		return netip.Addr{}, false
	}
	return p.addrs[0].Addr().WithZone(""), true
}

func validHost(s string) bool {
	s = strings.TrimSuffix(s, ".")
	if s == "" || len(s) > 253 {
		return false
	}

	last := ""
	for label := range strings.SplitSeq(s, ".") {
		if len(label) > 63 || !validName(label) {
			return false
		}
		last = label
	}
	return strings.Trim(last, "0123456789") != "" // rejects incomplete IP addresses such as 192.0.2
}
