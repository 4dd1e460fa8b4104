package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"syscall"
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

// parseAddrWithPort parses an IP address with an optional port.
func parseAddrWithPort(s string, defaultPort uint16) (netip.AddrPort, error) {
	if ip, err := netip.ParseAddr(s); err == nil {
		return netip.AddrPortFrom(ip, defaultPort), nil
	}
	return netip.ParseAddrPort(s)
}

// ParseBind parses a listen address. The port defaults to DefaultPort.
func ParseBind(s string) (netip.AddrPort, error) {
	a, err := parseAddrWithPort(s, DefaultPort)
	if err != nil || a.Addr().IsMulticast() {
		return a, withHint(fmt.Errorf("invalid listen address %.80q", s), "use an IP address and port, such as 0.0.0.0:7946 or [::]:7946; host names are allowed only in peers")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// ParseAdvertise parses the address at which peers reach this node. The port is 0 if s has none.
func ParseAdvertise(s string) (netip.AddrPort, error) {
	a, err := parseAddrWithPort(s, 0)
	if err != nil || a.Addr().IsUnspecified() || a.Addr().IsMulticast() {
		return a, withHint(fmt.Errorf("invalid advertise address %.80q", s), "use the IP address at which peers reach this node, such as 192.0.2.25 or 192.0.2.25:7946")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// applyOptions validates the options, sets the defaults and reads the keys.
func (c *Cluster) applyOptions() error {
	o := &c.opts
	c.tuning = o.tuning
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	c.log = o.Log
	c.panics = &panicHandler{log: o.Log, count: &c.counters.panics, limit: newLogLimiter(panicLogInterval, 1)}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.TrustedNow == nil {
		o.TrustedNow = time.Now
	}
	if o.ListenTCP == nil {
		o.ListenTCP = net.ListenTCP
	}
	if o.ListenUDP == nil {
		o.ListenUDP = net.ListenUDP
	}
	o.Label = cmp.Or(o.Label, defaultLabel)
	if err := errors.Join(CheckName(o.Name), CheckLabel(o.Label)); err != nil {
		return err
	}
	o.Wire = cmp.Or(o.Wire, Wire{1, 1})
	if o.Wire.Min == 0 || o.Wire.Min > o.Wire.Max {
		return fmt.Errorf("invalid protocol version range %d to %d", o.Wire.Min, o.Wire.Max)
	}
	c.tuning.rejoinInterval = cmp.Or(c.tuning.rejoinInterval, 10*time.Second)
	c.tuning.keyRemovalDelay = cmp.Or(c.tuning.keyRemovalDelay, keyRemovalDelay)
	c.tuning.probeInterval = cmp.Or(c.tuning.probeInterval, time.Second)
	c.tuning.pushPullInterval = cmp.Or(c.tuning.pushPullInterval, time.Minute)
	c.tuning.gossipToDeadTime = cmp.Or(c.tuning.gossipToDeadTime, 30*time.Second)
	if c.tuning.lookupHost == nil {
		c.tuning.lookupHost = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}
	}
	c.codec = &frameCodec{label: o.Label, unencrypted: o.KeyFile == ""}
	c.members = newMemberTable(o.Name, o.Wire, o.Now)
	c.members.trustedNow = o.TrustedNow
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
		hint := "the port must be free for both TCP and UDP; check with `ss -tulpn`, or set another port in cluster.bind"
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			hint = "set cluster.bind to an IP address of this host, or remove it so that the address is detected"
		}
		return withHint(networkError{fmt.Errorf("cannot listen on the cluster port: %w", err)}, hint)
	}
	port := udp.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	peers, err := parsePeers(c.opts.Peers, port)
	c.bindAddr = bind.Addr()
	c.rejoiner = &rejoiner{
		interval:        c.tuning.rejoinInterval,
		defaultPort:     port,
		configuredPeers: peers,
		members:         c.members,
		lookupHost:      c.tuning.lookupHost,
		isSelf:          c.isOwnAddr,
		join:            c.joinPeer,
		joinSlots:       make(chan struct{}, maxConcurrentJoins),
		resyncSignal:    make(chan struct{}, 1),
		attempts:        map[netip.AddrPort]*joinAttempt{},
	}
	var ip netip.Addr
	if err == nil {
		ip, err = c.chooseAdvertiseAddr(adv.Addr())
	}
	if err != nil {
		tcp.Close()
		udp.Close()
		return err
	}
	c.restoreMembers(peers)
	adv = netip.AddrPortFrom(ip, cmp.Or(adv.Port(), port))
	var source *net.TCPAddr
	if !bind.Addr().IsUnspecified() {
		source = &net.TCPAddr{IP: bind.Addr().AsSlice(), Zone: bind.Addr().Zone()}
	}
	c.transport = &transport{
		codec:         c.codec,
		counters:      &c.counters,
		panics:        c.panics,
		onPacket:      c.tuning.onPacket,
		onUserMessage: c.receiveDatagram,
		tcp:           tcp,
		udp:           udp,
		sourceAddr:    source,
		advertiseAddr: adv,
	}
	c.transport.onAuthenticated = c.members.recordAuthenticated
	c.udpMonitor = &udpMonitor{
		baseInterval: c.tuning.probeInterval,
		peers:        c.Peers,
		sendProbe:    c.sendProbe,
		sendTCP:      c.Stream,
		paths:        map[string]*udpPath{},
		probes:       map[uint32]pendingProbe{},
	}
	c.transport.onProbeAck = func(seq uint32) { c.udpMonitor.recordAck(seq, time.Now()) }
	c.transport.isKnownAddr = func(a netip.Addr) bool { return c.members.hasAddr(a) || c.rejoiner.hasAddr(a) }
	c.rejoiner.ping = c.transport.ping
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

func (c *Cluster) memberlistConfig() *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	m.Name = c.opts.Name
	m.Label = c.opts.Label
	m.Transport = c.transport
	m.BindAddr, m.BindPort = c.transport.advertiseAddr.Addr().String(), int(c.transport.advertiseAddr.Port())
	m.AdvertiseAddr = m.BindAddr
	m.AdvertisePort = m.BindPort
	m.Keyring = c.keyring
	m.GossipVerifyIncoming = true
	m.GossipVerifyOutgoing = true
	m.RequireNodeNames = true
	m.EnableCompression = false
	m.HandoffQueueDepth = handoffQueueDepth
	// Double the retransmissions of memberlist's broadcasts. memberlist also attaches broadcasts to its
	// acknowledgements of this package's extra UDP pings, and each of those counts as a retransmission.
	m.RetransmitMult *= 2
	if c.tuning.noRetransmits {
		m.RetransmitMult = 0
	}
	m.UDPBufferSize = maxPayloadIPv4
	if c.transport.advertiseAddr.Addr().Is6() {
		m.UDPBufferSize = maxPayloadIPv6
	}
	m.PushPullInterval = c.tuning.pushPullInterval
	m.ProbeInterval = c.tuning.probeInterval
	m.ProbeTimeout = c.tuning.probeInterval / 2
	m.GossipInterval = min(m.GossipInterval, c.tuning.probeInterval/4)
	m.GossipToTheDeadTime = c.tuning.gossipToDeadTime
	// Allow a failed member to return with a different address immediately. conflict.go handles a member that returns
	// before its failure is detected.
	m.DeadNodeReclaimTime = time.Nanosecond
	// Disable memberlist's own DNS lookups, because this package resolves host names itself.
	m.DNSConfigPath = "/dev/null"
	m.LogOutput, m.Logger = nil, newMemberlistLogger(c.log, &c.counters, c.panics)
	d := delegate{c}
	m.Delegate = d
	m.Events = d
	m.Conflict = d
	m.Merge = d
	m.Alive = d
	m.Ping = d
	return m
}
