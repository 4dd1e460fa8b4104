package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// DefaultPort is the TCP and UDP port on which nodes listen by default.
const DefaultPort = 7946

// configuredPeer is a peer listed in the config.
type configuredPeer struct {
	configText string // the entry as the operator wrote it
	host       string
	port       uint16
	isIP       bool // true if configured as an IP address rather than a host name

	addrs      []netip.AddrPort // the configured address, or the result of the last successful lookup of host
	resolvedAt time.Time        // time of the last lookup
	resolveErr error            // error of the last lookup
}

// id identifies the peer, however the config spells it.
func (p *configuredPeer) id() string { return fmt.Sprint(strings.ToLower(p.host), " ", p.port) }

// parsePeer parses a peer such as "192.0.2.7", "mx2.example.org", "mx2:7946" or "[2001:db8::7]:7946".
func parsePeer(text string, defaultPort uint16) (*configuredPeer, error) {
	invalid := func(err error) error {
		return hint.Add(fmt.Errorf("invalid peer %.100q: %w", text, err),
			fmt.Sprintf("use an IP address or host name, followed by :PORT if the port is not %d", defaultPort))
	}
	p := &configuredPeer{configText: text, host: text, port: defaultPort}

	// Add the port to a bare IP address, so that the colons of an IPv6 address are not mistaken for a separator.
	if addr, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		text = netip.AddrPortFrom(addr, defaultPort).String()
	}
	var portText string
	var err error
	if strings.Contains(text, ":") {
		p.host, portText, err = net.SplitHostPort(text)
		if err != nil {
			return nil, invalid(err)
		}
	}

	if portText != "" {
		port, err := strconv.ParseUint(portText, 10, 16)
		if err != nil || port == 0 {
			return nil, invalid(fmt.Errorf("invalid port %.10q", portText))
		}
		p.port = uint16(port)
	}

	// The host is either a name, which is looked up later, or an IP address.
	addr, err := netip.ParseAddr(p.host)
	if err != nil {
		if !validHost(p.host) {
			return nil, invalid(fmt.Errorf("invalid host name %.80q", p.host))
		}
		return p, nil
	}
	if addr.Unmap().IsUnspecified() || addr.IsMulticast() {
		return nil, invalid(fmt.Errorf("%s is not a unicast IP address", addr))
	}
	p.isIP = true
	p.addrs = []netip.AddrPort{netip.AddrPortFrom(addr.Unmap(), p.port)}
	return p, nil
}

// parsePeers parses the configured peers and removes duplicates.
func parsePeers(list []string, defaultPort uint16) (peers []*configuredPeer, err error) {
	for _, text := range list {
		p, err := parsePeer(text, defaultPort)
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

// validHost reports whether s is a host name within the limits of RFC 1035.
func validHost(s string) bool {
	const maxHostLen, maxDNSLabelLen = 253, 63

	s = strings.TrimSuffix(s, ".")
	if s == "" || len(s) > maxHostLen {
		return false
	}

	lastLabel := ""
	for label := range strings.SplitSeq(s, ".") {
		if len(label) > maxDNSLabelLen || !validName(label) {
			return false
		}
		lastLabel = label
	}
	return strings.Trim(lastLabel, "0123456789") != "" // rejects incomplete IP addresses such as 192.0.2
}
