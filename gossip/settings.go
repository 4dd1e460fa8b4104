package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	maxPayloadIPv4 = 1400
	maxPayloadIPv6 = 1232 // every IPv6 path carries packets of 1280 bytes (RFC 8200, section 5), headers included

	// packetOverhead is the fixed overhead of a UDP packet in bytes: memberlist's message type and checksum, the
	// encryption overhead, and the header of the cluster label. It excludes the label's text and the message envelope.
	packetOverhead = 1 + 5 + encryptionOverhead + 2

	defaultLabel = "mxshield"
	maxLabelLen  = 32

	handoffQueueDepth = 4096
)

// CheckName returns an error if s is not a valid node name.
func CheckName(s string) error {
	if !validName(s) {
		return withHint(fmt.Errorf("invalid node name %.80q", s), "use 1 to 64 letters, digits, dots, hyphens and underscores, for example the host name")
	}
	return nil
}

// CheckLabel returns an error if s is not a valid cluster label.
func CheckLabel(s string) error {
	if len(s) > maxLabelLen || !validName(s) {
		return withHint(fmt.Errorf("invalid cluster label %.80q", s), fmt.Sprintf("use 1 to %d letters, digits, dots, hyphens and underscores, and the same label on every node", maxLabelLen))
	}
	return nil
}

// ParseBind parses a listen address. The port defaults to DefaultPort.
func ParseBind(s string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil {
		var ip netip.Addr
		if ip, err = netip.ParseAddr(s); err == nil {
			a = netip.AddrPortFrom(ip, DefaultPort)
		}
	}
	if err != nil || a.Addr().IsMulticast() {
		return a, withHint(fmt.Errorf("invalid listen address %.80q", s), "use an IP address and port, such as 0.0.0.0:7946 or [::]:7946; host names are allowed only in peers")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// ParseAdvertise parses the address at which peers reach this node. The port is 0 if s has none.
func ParseAdvertise(s string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil {
		var ip netip.Addr
		if ip, err = netip.ParseAddr(s); err == nil {
			a = netip.AddrPortFrom(ip, 0)
		}
	}
	if err != nil || a.Addr().IsUnspecified() || a.Addr().IsMulticast() {
		return a, withHint(fmt.Errorf("invalid advertise address %.80q", s), "use the IP address at which peers reach this node, such as 192.0.2.25 or 192.0.2.25:7946")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// applyOptions validates the options, sets the defaults and reads the keys.
func (c *Cluster) applyOptions() error {
	o := &c.opts
	c.tuning = o.tuning
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	c.log = o.Log
	c.panics = &panicHandler{log: o.Log, count: &c.counters.panics, now: time.Now}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.ListenTCP == nil {
		o.ListenTCP = net.ListenTCP
	}
	if o.ListenUDP == nil {
		o.ListenUDP = net.ListenUDP
	}
	if o.Label == "" {
		o.Label = defaultLabel
	}
	if err := errors.Join(CheckName(o.Name), CheckLabel(o.Label)); err != nil {
		return err
	}
	if o.Wire == (Wire{}) {
		o.Wire = Wire{1, 1}
	}
	if o.Wire.Min == 0 || o.Wire.Min > o.Wire.Max {
		return fmt.Errorf("invalid protocol version range %d to %d", o.Wire.Min, o.Wire.Max)
	}
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&c.tuning.rejoinInterval, 10*time.Second)
	def(&c.tuning.keyRemovalDelay, keyRemovalDelay)
	def(&c.tuning.probeInterval, time.Second)
	def(&c.tuning.pushPullInterval, time.Minute)
	def(&c.tuning.gossipToDeadTime, 30*time.Second)
	if c.tuning.lookupHost == nil {
		c.tuning.lookupHost = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}
	}
	c.codec = &frameCodec{label: o.Label, unencrypted: o.KeyFile == ""}
	c.members = newMemberTable(o.Name, o.Wire, o.Now)
	if o.KeyFile == "" {
		return nil
	}
	keys, err := readKeys(o.KeyFile)
	if err != nil {
		return err
	}
	if c.keyring, err = memberlist.NewKeyring(keys, keys[0]); err != nil {
		return fmt.Errorf("%s: %w", o.KeyFile, err)
	}
	c.keys = keys
	return c.codec.setKeys(keys)
}

// listen opens the sockets, determines the address to advertise, and creates the components that validate traffic
// (transport) and reconnect to peers (rejoiner).
func (c *Cluster) listen() error {
	bind, adv, err := c.parseAddresses()
	if err != nil {
		return err
	}
	tcp, udp, err := c.opts.listen(bind)
	if err != nil {
		return withHint(networkError{fmt.Errorf("cannot listen on the cluster port: %w", err)}, "the port must be free for both TCP and UDP; check with `ss -tulpn`, or set another port in cluster.bind")
	}
	port := udp.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	peers, err := parsePeers(c.opts.Peers, port)
	if err == nil && !adv.IsValid() {
		adv = netip.AddrPortFrom(bind.Addr(), 0)
		if bind.Addr().IsUnspecified() {
			adv, err = c.detectAdvertiseAddr(bind.Addr(), peers)
		}
	}
	if err != nil {
		tcp.Close()
		udp.Close()
		return err
	}
	if adv.Port() == 0 {
		adv = netip.AddrPortFrom(adv.Addr(), port)
	}
	var source *net.TCPAddr
	if !bind.Addr().IsUnspecified() {
		source = &net.TCPAddr{IP: bind.Addr().AsSlice(), Zone: bind.Addr().Zone()}
	}
	c.transport = &transport{codec: c.codec, counters: &c.counters, panics: c.panics, onPacket: c.tuning.onPacket, onUserMessage: c.receiveDatagram, tcp: tcp, udp: udp, sourceAddr: source, advertiseAddr: adv}
	c.transport.onAuthenticated = c.members.recordAuthenticated
	c.udpMonitor = &udpMonitor{
		baseInterval: c.tuning.probeInterval, peers: c.Peers, sendProbe: c.sendProbe, sendTCP: c.Stream, paths: map[string]*udpPath{}, probes: map[uint32]pendingProbe{},
	}
	c.transport.onProbeAck = func(seq uint32) { c.udpMonitor.recordAck(seq, time.Now()) }
	c.transport.isKnownAddr = func(a netip.Addr) bool { return c.members.hasAddr(a) || c.rejoiner.hasAddr(a) }
	c.rejoiner = &rejoiner{
		interval: c.tuning.rejoinInterval, defaultPort: port, configuredPeers: peers, members: c.members, lookupHost: c.tuning.lookupHost, join: c.joinPeer,
		isSelf: func(a netip.AddrPort) bool {
			return a == adv || a.Port() == port && c.isLocalAddr(bind.Addr(), a.Addr())
		},
		joinSlots: make(chan struct{}, maxConcurrentJoins), restartSignal: make(chan struct{}, 1), attempts: map[netip.AddrPort]*joinAttempt{},
	}
	size := maxPayloadIPv4
	if adv.Addr().Is6() {
		size = maxPayloadIPv6
	}
	c.safePacketSize = min(MaxPacket, size-packetOverhead-len(c.opts.Label)-3-len(c.opts.Name))
	return nil
}

// parseAddresses returns the listen address and the address to advertise. The latter is the zero value if it is not
// configured.
func (c *Cluster) parseAddresses() (bind, advertise netip.AddrPort, err error) {
	o := &c.opts
	if o.Bind == "" {
		o.Bind = fmt.Sprintf("0.0.0.0:%d", DefaultPort)
		if c.codec.unencrypted {
			o.Bind = fmt.Sprintf("127.0.0.1:%d", DefaultPort)
		}
	}
	if bind, err = ParseBind(o.Bind); err != nil {
		return bind, advertise, err
	}
	if o.Advertise != "" {
		if advertise, err = ParseAdvertise(o.Advertise); err != nil {
			return bind, advertise, err
		}
	}
	if c.codec.unencrypted && (!bind.Addr().IsLoopback() || advertise.IsValid() && !advertise.Addr().IsLoopback()) {
		err = withHint(fmt.Errorf("a cluster key is required unless the cluster is limited to loopback (listen address %s)", bind), "run `mxshieldctl cluster key new /etc/mxshield/cluster.key`, copy the file to every node, and set cluster.key_file in the config")
	}
	return bind, advertise, err
}

// joinPeer makes memberlist exchange member lists with a node. On failure it returns the underlying cause reported by
// memberlist.
func (c *Cluster) joinPeer(name string, at netip.AddrPort) (err error) {
	err = errPanicked // returned if memberlist panics while reading the response
	defer c.panics.recoverPanic()
	// memberlist needs a name because RequireNodeNames is set. The transport ignores it.
	_, err = c.memberlist.Join([]string{name + "/" + at.String()})
	if err == nil {
		return nil
	}
	// memberlist's error has the form "1 error occurred:\n\t* failed to join 192.0.2.7:7946: ...".
	text := err.Error()
	if _, why, ok := strings.Cut(text, "failed to join "+at.String()+": "); ok {
		text = why
	}
	return errors.New(strings.Join(strings.Fields(text), " "))
}

// isLocalAddr reports whether a socket bound to bind is reachable at a.
func (c *Cluster) isLocalAddr(bind, a netip.Addr) bool {
	if !bind.IsUnspecified() {
		return bind == a
	}
	if a.IsLoopback() {
		return true
	}
	list, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}
	return slices.ContainsFunc(list, func(n net.Addr) bool {
		p, err := netip.ParsePrefix(n.String())
		return err == nil && p.Addr().Unmap() == a
	})
}

// detectAdvertiseAddr returns this host's source address on the route to the peers, or else on the default route, with
// port 0. memberlist would look for a private address, which many mail hosts do not have.
func (c *Cluster) detectAdvertiseAddr(bind netip.Addr, peers []*configuredPeer) (netip.AddrPort, error) {
	network := "udp4"
	to := []netip.AddrPort{}
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	for _, p := range peers {
		if p.isIP {
			to = append(to, p.addrs...)
		} else if addrs, err := c.tuning.lookupHost(ctx, p.host); err == nil {
			for _, a := range addrs {
				to = append(to, netip.AddrPortFrom(a.Unmap(), p.port))
			}
		}
	}
	to = append(to, netip.MustParseAddrPort("192.0.2.1:9"))
	if bind.Is6() {
		network = "udp"
		to = append(to, netip.MustParseAddrPort("[2001:db8::1]:9"))
	}
	for _, a := range to {
		// Connecting a UDP socket sends no packet. It only makes the kernel choose a source address.
		s, err := net.Dial(network, a.String())
		if err != nil {
			continue
		}
		from := s.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		s.Close()
		// If the peer is this host, the source address equals the peer's address, which is also correct.
		if !from.IsUnspecified() && !from.IsLoopback() {
			return netip.AddrPortFrom(from.WithZone(""), 0), nil
		}
	}
	return netip.AddrPort{}, withHint(networkError{errors.New("cannot determine this node's IP address: no route to any peer and no default route")}, "set cluster.advertise in the config")
}

func (c *Cluster) memberlistConfig() *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	m.Name = c.opts.Name
	m.Label = c.opts.Label
	m.Transport = c.transport
	m.BindAddr, m.BindPort = c.transport.advertiseAddr.Addr().String(), int(c.transport.advertiseAddr.Port())
	m.AdvertiseAddr, m.AdvertisePort = m.BindAddr, m.BindPort
	m.Keyring = c.keyring
	m.GossipVerifyIncoming, m.GossipVerifyOutgoing = true, true
	m.RequireNodeNames = true
	m.EnableCompression = false
	m.HandoffQueueDepth = handoffQueueDepth
	// Double the retransmissions of memberlist's broadcasts. memberlist also attaches broadcasts to its
	// acknowledgements of this package's extra UDP pings, and each of those counts as a retransmission.
	m.RetransmitMult *= 2
	m.UDPBufferSize = maxPayloadIPv4
	if c.transport.advertiseAddr.Addr().Is6() {
		m.UDPBufferSize = maxPayloadIPv6
	}
	m.PushPullInterval = c.tuning.pushPullInterval
	m.ProbeInterval = c.tuning.probeInterval
	m.ProbeTimeout = c.tuning.probeInterval / 2
	m.GossipInterval = min(m.GossipInterval, c.tuning.probeInterval/4)
	m.GossipToTheDeadTime = c.tuning.gossipToDeadTime
	// Allow a failed member to return with a different address immediately. If the peers have not detected the failure
	// yet, they reject the new address, and the member rejoins with its next state exchange, within a minute or two.
	m.DeadNodeReclaimTime = time.Nanosecond
	// Disable memberlist's own DNS lookups, because this package resolves host names itself.
	m.DNSConfigPath = "/dev/null"
	m.LogOutput, m.Logger = nil, newMemberlistLogger(c.log, &c.counters, c.panics)
	d := delegate{c}
	m.Delegate, m.Events, m.Conflict, m.Alive, m.Ping = d, d, d, d, d
	return m
}
