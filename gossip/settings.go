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
	packet4 = 1400
	packet6 = 1232 // every IPv6 path carries packets of 1280 bytes (RFC 8200, section 5), headers included

	// packetOverhead is what a packet holds besides the envelope and the label's text: memberlist's message type, its
	// checksum, the encryption and the label's header.
	packetOverhead = 1 + 5 + sealed + 2

	defaultLabel = "mxshield"
	maxLabel     = 32

	handoffDepth = 4096
)

// CheckName returns an error if s cannot be the name of a node.
func CheckName(s string) error {
	if !validName(s) {
		return hint(fmt.Errorf("%.80q is no name of a node", s), "1 to 64 letters, digits, dots, dashes and underscores, for example the host's name")
	}
	return nil
}

// CheckLabel returns an error if s cannot be the label of a cluster.
func CheckLabel(s string) error {
	if len(s) > maxLabel || !validName(s) {
		return hint(fmt.Errorf("%.80q is no label", s), fmt.Sprintf("1 to %d letters, digits, dots, dashes and underscores, the same on every node", maxLabel))
	}
	return nil
}

// ParseBind parses the address to listen at. Without a port it is DefaultPort.
func ParseBind(s string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil {
		var ip netip.Addr
		if ip, err = netip.ParseAddr(s); err == nil {
			a = netip.AddrPortFrom(ip, DefaultPort)
		}
	}
	if err != nil || a.Addr().IsMulticast() {
		return a, hint(fmt.Errorf("%.80q is no address to listen at", s), "for example 0.0.0.0:7946 or [::]:7946; names are for peers")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// ParseAdvertise parses the address at which others reach this node. Without a port, the port is 0.
func ParseAdvertise(s string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil {
		var ip netip.Addr
		if ip, err = netip.ParseAddr(s); err == nil {
			a = netip.AddrPortFrom(ip, 0)
		}
	}
	if err != nil || a.Addr().IsUnspecified() || a.Addr().IsMulticast() {
		return a, hint(fmt.Errorf("%.80q is no address of a host", s), "the address under which the peers reach this node, for example 192.0.2.25 or 192.0.2.25:7946")
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), nil
}

// settings checks the options, sets the defaults and reads the keys.
func (c *Cluster) settings() error {
	o := &c.opt
	c.tune = o.tune
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	c.log = o.Log
	c.crash = &crashes{log: o.Log, count: &c.count.crashed, now: time.Now}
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
		return fmt.Errorf("wire versions %d to %d", o.Wire.Min, o.Wire.Max)
	}
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&c.tune.rejoin, 10*time.Second)
	def(&c.tune.settle, settle)
	def(&c.tune.probe, time.Second)
	def(&c.tune.pushPull, time.Minute)
	def(&c.tune.dead, 30*time.Second)
	if c.tune.lookup == nil {
		c.tune.lookup = func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}
	}
	c.seal = &seal{label: o.Label, plain: o.KeyFile == ""}
	c.table = newTable(o.Name, o.Wire, o.Now)
	if o.KeyFile == "" {
		return nil
	}
	keys, err := readKeys(o.KeyFile)
	if err != nil {
		return err
	}
	if c.ring, err = memberlist.NewKeyring(keys, keys[0]); err != nil {
		return fmt.Errorf("%s: %w", o.KeyFile, err)
	}
	c.keys = keys
	return c.seal.setKeys(keys)
}

// listen opens the sockets, finds the address at which others reach this node, and makes the transport and the seeker.
func (c *Cluster) listen() error {
	bind, adv, err := c.addresses()
	if err != nil {
		return err
	}
	tcp, udp, err := c.opt.listen(bind)
	if err != nil {
		return hint(networkError{fmt.Errorf("listen for the cluster: %w", err)}, "the cluster needs this port for TCP and UDP: see `ss -tulpn`, or choose another with bind")
	}
	port := udp.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	peers, err := parsePeers(c.opt.Peers, port)
	if err == nil && !adv.IsValid() {
		adv = netip.AddrPortFrom(bind.Addr(), 0)
		if bind.Addr().IsUnspecified() {
			adv, err = c.reachedAt(bind.Addr(), peers)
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
	c.trans = &transport{seal: c.seal, count: &c.count, crash: c.crash, tap: c.tune.tap, user: c.fromPacket, tcp: tcp, udp: udp, source: source, advertise: adv}
	c.trans.prove = c.table.prove
	c.udp = &udpPaths{
		unit: c.tune.probe, peers: c.Peers, probe: c.sendProbe, stream: c.Stream, paths: map[string]*udpPath{}, probes: map[uint32]probe{},
	}
	c.trans.acked = func(seq uint32) { c.udp.acknowledged(seq, time.Now()) }
	c.trans.known = func(a netip.Addr) bool { return c.table.knows(a) || c.seek.knows(a) }
	c.seek = &seeker{
		every: c.tune.rejoin, port: port, static: peers, table: c.table, lookup: c.tune.lookup, call: c.call,
		self:  func(a netip.AddrPort) bool { return a == adv || a.Port() == port && c.ours(bind.Addr(), a.Addr()) },
		slots: make(chan struct{}, maxCalls), again: make(chan struct{}, 1), calls: map[netip.AddrPort]*attempt{},
	}
	size := packet4
	if adv.Addr().Is6() {
		size = packet6
	}
	c.room = min(MaxPacket, size-packetOverhead-len(c.opt.Label)-3-len(c.opt.Name))
	return nil
}

// addresses reads where to listen, and at which address others reach this node. The latter is not valid if the config has none.
func (c *Cluster) addresses() (bind, advertise netip.AddrPort, err error) {
	o := &c.opt
	if o.Bind == "" {
		o.Bind = fmt.Sprintf("0.0.0.0:%d", DefaultPort)
		if c.seal.plain {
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
	if c.seal.plain && (!bind.Addr().IsLoopback() || advertise.IsValid() && !advertise.Addr().IsLoopback()) {
		err = hint(fmt.Errorf("the cluster has no key, and %s is not loopback", bind), "make a key with `mxshieldctl cluster key new /etc/mxshield/cluster.key`, copy that file to every node, and name it as key_file in the config's cluster section")
	}
	return bind, advertise, err
}

// call makes memberlist exchange members with a node. It returns memberlist's reason if that fails.
func (c *Cluster) call(name string, at netip.AddrPort) (err error) {
	err = errCrashed // returned if memberlist panics while it reads the answer
	defer c.crash.catch()
	// memberlist wants a name because of RequireNodeNames. Our transport ignores it.
	_, err = c.list.Join([]string{name + "/" + at.String()})
	if err == nil {
		return nil
	}
	// "1 error occurred:\n\t* failed to join 192.0.2.7:7946: ..."
	text := err.Error()
	if _, why, ok := strings.Cut(text, "failed to join "+at.String()+": "); ok {
		text = why
	}
	return errors.New(strings.Join(strings.Fields(text), " "))
}

// ours reports whether a socket that listens at bind can be reached at a.
func (c *Cluster) ours(bind, a netip.Addr) bool {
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

// reachedAt returns this host's address on the way to the peers, or else on the default route. memberlist would look for a
// private address, which many mail hosts do not have. The port is 0.
func (c *Cluster) reachedAt(bind netip.Addr, peers []*static) (netip.AddrPort, error) {
	network := "udp4"
	to := []netip.AddrPort{}
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	for _, p := range peers {
		if p.fixed {
			to = append(to, p.addrs...)
		} else if addrs, err := c.tune.lookup(ctx, p.host); err == nil {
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
		// To connect a UDP socket sends no packet. It only makes the kernel choose the source address.
		s, err := net.Dial(network, a.String())
		if err != nil {
			continue
		}
		from := s.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		s.Close()
		// If the peer is this host itself, the source is the peer's address, which is also right.
		if !from.IsUnspecified() && !from.IsLoopback() {
			return netip.AddrPortFrom(from.WithZone(""), 0), nil
		}
	}
	return netip.AddrPort{}, hint(networkError{errors.New("this host's address is not known: it has no route to its peers, nor a default route")}, "name it as advertise in the config's cluster section")
}

func (c *Cluster) memberlistConfig() *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	m.Name = c.opt.Name
	m.Label = c.opt.Label
	m.Transport = c.trans
	m.BindAddr, m.BindPort = c.trans.advertise.Addr().String(), int(c.trans.advertise.Port())
	m.AdvertiseAddr, m.AdvertisePort = m.BindAddr, m.BindPort
	m.Keyring = c.ring
	m.GossipVerifyIncoming, m.GossipVerifyOutgoing = true, true
	m.RequireNodeNames = true
	m.EnableCompression = false
	m.HandoffQueueDepth = handoffDepth
	m.RetransmitMult *= 2 // acknowledgements of our probes carry broadcasts too, and use up their transmissions
	m.UDPBufferSize = packet4
	if c.trans.advertise.Addr().Is6() {
		m.UDPBufferSize = packet6
	}
	m.PushPullInterval = c.tune.pushPull
	m.ProbeInterval = c.tune.probe
	m.ProbeTimeout = c.tune.probe / 2
	m.GossipInterval = min(m.GossipInterval, c.tune.probe/4)
	m.GossipToTheDeadTime = c.tune.dead
	// A failed member may come back with another address at once. If the others have not noticed its failure yet, they refuse
	// it, and its next push/pull brings it in within a minute or two.
	m.DeadNodeReclaimTime = time.Nanosecond
	m.DNSConfigPath = "/dev/null" // the seeker resolves names, not memberlist
	m.LogOutput, m.Logger = nil, newLineLogger(c.log, &c.count, c.crash)
	d := delegate{c}
	m.Delegate, m.Events, m.Conflict, m.Alive, m.Ping = d, d, d, d, d
	return m
}
