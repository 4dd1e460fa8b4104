package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file turns Options into a node that is ready to start. Open calls applyOptions, then listen, and then passes
// memberlistConfig to memberlist. The exported functions let the agent check its config without opening a cluster.

const (
	// These are the sizes in bytes of the largest UDP payloads that a node sends.
	maxPayloadIPv4 = 1400
	maxPayloadIPv6 = 1232 // every IPv6 path carries packets of 1280 bytes (RFC 8200, section 5), headers included

	// packetOverhead is the fixed overhead of a UDP packet in bytes: memberlist's message type and checksum, the
	// encryption overhead, and the header of the cluster label. It excludes the label's text and the message envelope.
	packetOverhead = 1 + crcHeaderSize + encryptionOverhead + labelHeaderSize

	defaultLabel = "mxshield"
	maxLabelLen  = 32

	handoffQueueDepth = 4096 // number of membership messages that may wait inside memberlist
)

// CheckName returns an error if s is not a valid node name.
func CheckName(s string) error {
	if !validName(s) {
		return hint.Add(fmt.Errorf("invalid node name %.80q", s),
			"use 1 to 64 letters, digits, dots, hyphens and underscores, for example the host name")
	}
	return nil
}

// CheckLabel returns an error if s is not a valid cluster label.
func CheckLabel(s string) error {
	if len(s) > maxLabelLen || !validName(s) {
		return hint.Add(fmt.Errorf("invalid cluster label %.80q", s),
			fmt.Sprintf("use 1 to %d letters, digits, dots, hyphens and underscores, and the same label on every node",
				maxLabelLen))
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
		return a, hint.Add(fmt.Errorf("invalid listen address %.80q", s),
			"use an IP address and port, such as 0.0.0.0:7946 or [::]:7946; host names are allowed only in peers")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// ParseAdvertise parses the address at which peers reach this node. The port is 0 if s has none.
func ParseAdvertise(s string) (netip.AddrPort, error) {
	a, err := parseAddrWithPort(s, 0)
	if err != nil || a.Addr().Unmap().IsUnspecified() || a.Addr().IsMulticast() {
		return a, hint.Add(fmt.Errorf("invalid advertise address %.80q", s),
			"use the IP address at which peers reach this node, such as 192.0.2.25 or 192.0.2.25:7946")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// applyOptions validates the options, sets the defaults and reads the keys. It creates the parts of the cluster that
// need no socket.
func (c *Cluster) applyOptions() error {
	opts := &c.opts
	opts.setDefaults()
	if err := errors.Join(CheckName(opts.Name), CheckLabel(opts.Label)); err != nil {
		return err
	}
	if opts.Wire.Min == 0 || opts.Wire.Min > opts.Wire.Max {
		return fmt.Errorf("invalid protocol version range %d to %d", opts.Wire.Min, opts.Wire.Max)
	}

	c.tuning = opts.tuning
	c.log = opts.Log
	c.panics = &panicHandler{log: opts.Log, count: &c.counters.panics, limit: newLogLimiter(panicLogInterval, 1)}
	c.codec = &frameCodec{label: opts.Label, unencrypted: opts.KeyFile == ""}
	c.members = newMemberTable(opts.Name, opts.Wire, opts.Now)
	c.members.trustedNow = opts.TrustedNow
	if opts.KeyFile == "" {
		return nil
	}

	keys, err := readKeys(opts.KeyFile)
	if err != nil {
		return err
	}
	c.keyring, err = memberlist.NewKeyring(keys, keys[activeKey])
	if err != nil {
		return fmt.Errorf("%s: %w", opts.KeyFile, err)
	}
	c.keys = keys
	return c.codec.setKeys(keys)
}

// setDefaults fills in the unset options, except Bind.
func (o *Options) setDefaults() {
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	o.Label = cmp.Or(o.Label, defaultLabel)
	o.Wire = cmp.Or(o.Wire, Wire{Min: 1, Max: 1})

	if o.Now == nil {
		o.Now = time.Now
	}
	if o.TrustedNow == nil {
		o.TrustedNow = time.Now
	}
	if o.ClearedAt == nil {
		o.ClearedAt = func() map[string]time.Time { return nil }
	}
	if o.ListenTCP == nil {
		o.ListenTCP = net.ListenTCP
	}
	if o.ListenUDP == nil {
		o.ListenUDP = net.ListenUDP
	}

	t := &o.tuning
	t.rejoinInterval = cmp.Or(t.rejoinInterval, 10*time.Second)
	t.keyRemovalDelay = cmp.Or(t.keyRemovalDelay, keyRemovalDelay)
	t.probeInterval = cmp.Or(t.probeInterval, time.Second)
	t.pushPullInterval = cmp.Or(t.pushPullInterval, time.Minute)
	t.gossipToDeadTime = cmp.Or(t.gossipToDeadTime, 30*time.Second)
	if t.lookupHost == nil {
		t.lookupHost = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}
	}
}

// listen opens the sockets, determines the address to advertise, and creates the components that validate traffic
// (transport), reconnect to peers (rejoiner) and test the UDP paths (udpMonitor).
func (c *Cluster) listen() (err error) {
	bind, advertise, err := c.parseAddresses()
	if err != nil {
		return err
	}
	c.bindAddr = bind.Addr()

	tcp, udp, err := c.opts.listen(bind)
	if err != nil {
		advice := "the port must be free for both TCP and UDP; " +
			"check with `ss -tulpn`, or set another port in cluster.bind"
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			advice = "set cluster.bind to an IP address of this host, or remove it so that the address is detected"
		}
		return hint.Add(networkError{fmt.Errorf("cannot listen on the cluster port: %w", err)}, advice)
	}
	defer func() {
		if err != nil {
			tcp.Close()
			udp.Close()
		}
	}()
	port := udp.LocalAddr().(*net.UDPAddr).AddrPort().Port() // differs from bind's if that is 0

	peers, err := parsePeers(c.opts.Peers, port)
	if err != nil {
		return err
	}
	c.rejoiner = c.newRejoiner(peers, port)

	// CheckAddr later verifies that the host still has the configured addresses. That is impossible for one that is not
	// on an interface now, such as that of a NAT gateway.
	c.configuredAddrs = filterInterfaceAddrs(c.bindAddr, advertise.Addr())

	// Advertise the configured address, or else the listen address. If that is a wildcard, detect the address.
	ip := cmp.Or(advertise.Addr(), c.bindAddr)
	c.addrDetected = !advertise.IsValid() && c.bindAddr.IsUnspecified()
	if c.addrDetected {
		ip, err = c.detectAddr() // needs c.rejoiner
		if err != nil {
			return err
		}
		c.rejoiner.resolvedAtOpen = true
	}
	advertise = netip.AddrPortFrom(ip, cmp.Or(advertise.Port(), port))

	c.configHash = configHash(c.opts.Name, peers)
	c.restoreMembers(peers)

	c.transport = c.newTransport(tcp, udp, advertise)
	c.rejoiner.ping = c.transport.ping
	c.rejoiner.identify = c.transport.identify
	if c.opts.Advertise != "" {
		c.rejoiner.advertised = advertise
	}
	c.udpMonitor = &udpMonitor{
		baseInterval: c.tuning.probeInterval,
		peers:        c.Peers,
		sendProbe:    c.sendProbe,
		sendTCP:      c.Stream,
		paths:        map[string]*udpPath{},
		probes:       map[uint32]pendingProbe{},
	}

	headers := packetOverhead + len(c.opts.Label) + envelopeHeaderSize + len(c.opts.Name)
	c.safePacketSize = min(MaxPacket, maxPayload(ip)-headers)
	return nil
}

// parseAddresses returns the listen address and the address to advertise. The latter is the zero value if it is not
// configured.
func (c *Cluster) parseAddresses() (bind, advertise netip.AddrPort, err error) {
	opts := &c.opts
	if opts.Bind == "" {
		opts.Bind = "0.0.0.0" // ParseBind adds DefaultPort
		if c.codec.unencrypted {
			opts.Bind = "127.0.0.1"
		}
	}

	bind, err = ParseBind(opts.Bind)
	if err != nil {
		return bind, advertise, err
	}
	if opts.Advertise != "" {
		advertise, err = ParseAdvertise(opts.Advertise)
		if err != nil {
			return bind, advertise, err
		}
	}

	advertisesRemote := advertise.IsValid() && !advertise.Addr().IsLoopback()
	loopbackOnly := bind.Addr().IsLoopback() && !advertisesRemote
	if c.codec.unencrypted && !loopbackOnly {
		err := fmt.Errorf("a cluster key is required unless the cluster is limited to loopback (listen address %s)",
			bind)
		return bind, advertise, hint.Add(err, "run `mxshieldctl cluster key new /etc/mxshield/cluster.key`, "+
			"copy the file to every node, and set cluster.key_file in the config")
	}
	return bind, advertise, nil
}

func (c *Cluster) newRejoiner(peers []*configuredPeer, defaultPort uint16) *rejoiner {
	return &rejoiner{
		interval:        c.tuning.rejoinInterval,
		defaultPort:     defaultPort,
		configuredPeers: peers,
		members:         c.members,
		session:         c.session,
		lookupHost:      c.tuning.lookupHost,
		isSelf:          c.isOwnAddr,
		join:            c.joinPeer,
		joinSlots:       make(chan struct{}, maxConcurrentJoins),
		resyncSignal:    make(chan struct{}, 1),
		peersSignal:     make(chan struct{}, 1),
		firstRoundDone:  make(chan struct{}),
		clearedAt:       c.opts.ClearedAt,
		listedBy:        map[string]string{},
		attempts:        map[netip.AddrPort]joinAttempt{},
	}
}

func (c *Cluster) newTransport(tcp *net.TCPListener, udp *net.UDPConn, advertise netip.AddrPort) *transport {
	var source net.Addr
	if !c.bindAddr.IsUnspecified() {
		source = &net.TCPAddr{IP: c.bindAddr.AsSlice(), Zone: c.bindAddr.Zone()}
	}

	return &transport{
		codec:           c.codec,
		counters:        &c.counters,
		panics:          c.panics,
		isKnownAddr:     func(a netip.Addr) bool { return c.members.hasAddr(a) || c.rejoiner.hasAddr(a) },
		onAuthenticated: c.members.recordAuthenticated,
		onUserMessage:   func(msg []byte) { c.receiveEnvelope(msg, failIfFull) },
		onProbeAck:      func(seq uint32) { c.udpMonitor.recordAck(seq, time.Now()) },
		onPacket:        c.tuning.onPacket,
		tcp:             tcp,
		udp:             udp,
		sourceAddr:      source,
		advertiseAddr:   advertise,
	}
}

// maxPayload returns the size of the largest UDP payload that a node with the address a sends.
func maxPayload(a netip.Addr) int {
	if a.Is6() {
		return maxPayloadIPv6
	}
	return maxPayloadIPv4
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
	oneLine := strings.Join(strings.Fields(text), " ")
	return errors.New(oneLine)
}

func (c *Cluster) memberlistConfig() *memberlist.Config {
	addr := c.Addr()
	logWriter := &memberlistLogWriter{
		log:      c.log,
		counters: &c.counters,
		panics:   c.panics,
		limit:    newLogLimiter(logRefillInterval, logBurst),
	}

	config := memberlist.DefaultLANConfig()
	config.Name = c.opts.Name
	config.Label = c.opts.Label
	config.Logger = log.New(logWriter, "", 0)

	config.Transport = c.transport // also determines the advertised address
	config.BindPort = int(addr.Port())
	config.UDPBufferSize = maxPayload(addr.Addr())
	config.DNSConfigPath = "/dev/null" // disables memberlist's DNS lookups; this package resolves host names itself

	config.Keyring = c.keyring
	config.GossipVerifyIncoming = true
	config.GossipVerifyOutgoing = true
	config.RequireNodeNames = true
	config.EnableCompression = false
	config.HandoffQueueDepth = handoffQueueDepth

	// Double the retransmissions of memberlist's broadcasts. memberlist also attaches broadcasts to its
	// acknowledgements of this package's extra UDP pings, and each of those counts as a retransmission.
	config.RetransmitMult *= 2
	if c.tuning.noRetransmits {
		config.RetransmitMult = 0
	}

	config.PushPullInterval = c.tuning.pushPullInterval
	config.ProbeInterval = c.tuning.probeInterval
	config.ProbeTimeout = c.tuning.probeInterval / 2
	config.SuspicionMult = cmp.Or(c.tuning.suspicionMult, config.SuspicionMult)
	config.GossipInterval = min(config.GossipInterval, c.tuning.probeInterval/4)
	config.GossipToTheDeadTime = c.tuning.gossipToDeadTime

	// Allow a failed member to return with a different address immediately. conflict.go handles a member that returns
	// before its failure is detected.
	config.DeadNodeReclaimTime = time.Nanosecond

	d := delegate{c}
	config.Delegate = d
	config.Events = d
	config.Conflict = d
	config.Merge = d
	config.Alive = d
	config.Ping = d
	return config
}
