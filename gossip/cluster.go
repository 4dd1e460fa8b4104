// Package gossip connects the nodes of a cluster. It knows which nodes are members and which of them are alive, and it
// carries messages between them. Package replica decides what the messages say.
//
//	c, err := gossip.Open(gossip.Options{
//		Name: "mx1", Bind: "0.0.0.0:7946", Peers: []string{"mx2.example.org"}, KeyFile: "/etc/mxshield/cluster.key",
//		Handler: func(peer string, msg []byte) { ... },
//	})
//	c.Send("mx2", msg)      // by UDP: fast, but the message may be lost; by TCP if UDP does not work
//	c.Stream("mx2", msg)    // by TCP: queued, and sent again if that fails
//
// The library github.com/hashicorp/memberlist does membership, failure detection and encryption. Our messages do not use
// its broadcast queue. Its periodic exchange between two members (push/pull) carries a digest of ours, of at most 8 KB.
//
// A guard (transport.go) decrypts and checks everything before memberlist sees it. Whoever does not have the cluster's key
// gets no answer.
//
// Nobody tells whether a datagram arrived. Messages may arrive out of order or twice. A member can send messages in another member's
// name, and anybody can send a recorded packet again. The receiver must cope with both.
package gossip

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Options configure a node. Only Name is required.
type Options struct {
	Name      string   // unique in the cluster: 1 to 64 letters, digits, dots, dashes, underscores
	Bind      string   // host:port to listen at, TCP and UDP; default 0.0.0.0:7946 with a key, 127.0.0.1:7946 without
	Advertise string   // address or address:port at which others reach this node; default: found by itself
	Peers     []string // addresses and names, with :port if it differs from Bind's; this node may be among them
	KeyFile   string   // one base64 key per line, the one in use first; without a key only loopback is allowed
	Label     string   // nodes with different labels ignore each other; default "mxshield"
	Wire      Wire     // versions of the replication protocol that this node speaks; default 1 to 1
	Version   string   // of the agent, for `mxshieldctl peers`
	Log       *slog.Logger

	// Handler gets each message and the name of the member that sent it. It may keep msg.
	//
	// One goroutine calls Handler, Merge, Join and Leave, one after the other. The first call may come before Open returns.
	// While one of them blocks, up to 16 MiB of messages wait; after that, datagrams are dropped and streams are held up.
	// None of them may call Close. A panic in one of them is logged and counted (Counters.Crashed), and the next message is
	// handled: so they must unlock by defer what they lock.
	Handler func(peer string, msg []byte)
	// Digest returns at most 8 KB that another member's Merge gets. Each member exchanges digests with one other member
	// every minute, and when it joins. Digest may be called from several goroutines.
	Digest func() []byte
	Merge  func(peer string, digest []byte)
	// Join is called when a member is alive again or for the first time, and Leave when it is gone. left is true if the
	// member said good-bye, and false if it failed.
	Join  func(peer string)
	Leave func(peer string, left bool)

	// Query, if set, answers the Query of another member with at most MaxQuery bytes. Up to two calls run at the same time, each in a
	// goroutine of its own. It must return when ctx ends.
	Query func(ctx context.Context, peer string, request []byte) (response []byte)

	// SaveKeys, if set, gets the new content of KeyFile when this process may not write the file. See ReplaceKeyFile.
	SaveKeys func(text []byte) error

	// Now is the wall clock. Members compare their clocks. Default time.Now.
	Now func() time.Time

	// ListenTCP and ListenUDP open the sockets, for example those that systemd holds. Default: those of package net.
	ListenTCP func(network string, at *net.TCPAddr) (*net.TCPListener, error)
	ListenUDP func(network string, at *net.UDPAddr) (*net.UDPConn, error)

	tune tuning
}

// tuning has the intervals that tests shorten.
type tuning struct {
	rejoin, settle, probe, pushPull, dead time.Duration
	lookup                                func(ctx context.Context, host string) ([]netip.Addr, error)
	tap                                   func(packet []byte)
}

// Cluster is this node's membership in the cluster. It is safe for concurrent use.
type Cluster struct {
	opt   Options
	tune  tuning
	log   *slog.Logger
	count counters
	crash *crashes
	seal  *seal
	ring  *memberlist.Keyring // nil: not encrypted
	trans *transport
	list  *memberlist.Memberlist
	table *table
	in    *inbox
	out   *outbox
	seek  *seeker
	udp   *udpPaths
	room  int

	queries *queries

	session session

	keyMu sync.Mutex
	told  []uint32 // guarded by keyMu: both are in what the others know of us
	keys  [][]byte

	tell  chan struct{} // this node's meta changed
	stop  context.CancelFunc
	wg    sync.WaitGroup
	state sync.Mutex // held by Leave and Close
	shut  bool
}

// HintError is an error that also says what to do about it. It does the same as hint.Error, and stays because release 0.1.0
// exported it. hint.Of finds the hints of both.
type HintError struct {
	Err  error
	Hint string
}

func (e *HintError) Error() string { return e.Err.Error() }
func (e *HintError) Unwrap() error { return e.Err }

// HintText returns the hint.
func (e *HintError) HintText() string { return e.Hint }

func hint(err error, text string) error { return &HintError{err, text} }

// ErrNetwork marks errors of Open that may pass, so that it is worth trying again. While a host boots, its address or its
// route may be missing.
var ErrNetwork = errors.New("the network is not ready for the cluster")

// networkError marks an error with ErrNetwork and keeps its text.
type networkError struct{ error }

func (n networkError) Unwrap() error        { return n.error }
func (n networkError) Is(target error) bool { return target == ErrNetwork }

// Open listens and begins to call the peers. It does not wait for them: a node whose peers do not answer is a cluster of
// one. The caller must call Close.
func Open(o Options) (*Cluster, error) {
	c := &Cluster{opt: o, tell: make(chan struct{}, 1), queries: newQueries()}
	_, _ = rand.Read(c.session[:]) // never fails
	if err := c.settings(); err != nil {
		return nil, err
	}
	if err := c.listen(); err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	c.stop = stop
	c.in = newInbox()
	c.out = &outbox{
		send: c.sendBatch, alive: func(p string) bool { return c.table.wireOf(p) != 0 }, delay: c.udp.batchDelay,
		start: appendEnvelope(nil, kindBatch, o.Name), count: &c.count, ctx: ctx, peers: map[string]*lane{},
	}
	c.trans.start()
	list, err := memberlist.Create(c.memberlistConfig())
	if err != nil {
		stop()
		_ = c.trans.Shutdown()
		return nil, fmt.Errorf("start the cluster: %w", err)
	}
	c.list = list
	c.run(func() { c.in.run(c.deliver) })
	c.run(func() { c.seek.run(ctx) })
	c.run(func() { c.announcer(ctx) })
	c.run(func() { c.udp.run(ctx) })
	return c, nil
}

func (c *Cluster) run(f func()) {
	c.wg.Add(1)
	go func() {
		defer c.wg.Done()
		f()
	}()
}

// Leave tells the others that this node leaves, so that they do not take it for failed. It waits until one of them knows, at
// most for timeout. The caller must still call Close.
func (c *Cluster) Leave(timeout time.Duration) error {
	c.state.Lock()
	defer c.state.Unlock()
	if c.shut {
		return nil
	}
	// memberlist spreads that this node is gone, but does not say whether it left or failed. Our good-bye says so. It is a
	// datagram and may be lost, so it is sent twice.
	c.goodBye()
	defer c.goodBye()
	if err := c.list.Leave(max(timeout, time.Millisecond)); err != nil {
		return fmt.Errorf("leave the cluster: %w", err)
	}
	return nil
}

func (c *Cluster) goodBye() {
	for _, p := range c.Peers() {
		if n, ok := c.table.node(p); ok {
			_ = c.list.SendBestEffort(&n, append(appendEnvelope(nil, kindBye, c.opt.Name), c.session[:]...))
		}
	}
}

// Close ends the membership. Without a Leave before it, the others take this node for failed and go on calling it.
func (c *Cluster) Close() error {
	c.state.Lock()
	defer c.state.Unlock()
	if c.shut {
		return nil
	}
	c.shut = true
	c.stop()
	c.in.close()
	err := c.list.Shutdown() // also ends the connections that the workers wait for
	c.out.wait()
	c.queries.wait()
	c.wg.Wait()
	return err
}

// Addr is the address at which others reach this node.
func (c *Cluster) Addr() netip.AddrPort { return c.trans.advertise }

// Name is the name of this node.
func (c *Cluster) Name() string { return c.opt.Name }

// Peers lists the other members that are alive and share a protocol version with this node, sorted by name.
func (c *Cluster) Peers() []string { return c.table.peers() }

// WireVersion is the version of the replication protocol to use with a peer. It is 0 if the peer is not one of Peers.
func (c *Cluster) WireVersion(peer string) uint32 { return c.table.wireOf(peer) }

// PacketRoom is the size in bytes up to which a message surely fits into one packet. Send takes larger messages too, up to
// MaxPacket, but a tunnel on the way may drop them. The limits are 1,400 bytes of UDP payload on IPv4 and 1,232 on IPv6,
// headers included.
func (c *Cluster) PacketRoom() int { return c.room }

// Send sends a message of at most MaxPacket bytes by UDP, or like Stream if UDP to the peer does not work. It returns false
// if the message was not sent. The caller may reuse msg.
func (c *Cluster) Send(peer string, msg []byte) bool {
	if len(msg) == 0 || len(msg) > MaxPacket {
		return false
	}
	n, ok := c.table.node(peer)
	if !ok {
		return false
	}
	b := append(appendEnvelope(make([]byte, 0, maxEnvelope+len(msg)), kindOne, c.opt.Name), msg...)
	msg = b[len(b)-len(msg):]
	if c.udp.usesTCP(peer) {
		return c.Stream(peer, msg)
	}
	c.udp.sent(peer, msg, packetOverhead+len(c.opt.Label)+len(b)) // also after an error, which a local firewall rule causes
	if err := c.list.SendBestEffort(&n, b); err != nil {
		c.count.sendErrors.Add(1)
		return false
	}
	c.count.sentPackets.Add(1)
	return true
}

// Stream queues a message for sending by TCP. With its envelope it may have MaxStream bytes. Stream returns false if the peer
// is not one of Peers, or if its queue is full. The caller must not change msg afterwards. A queued message is lost only if the peer
// leaves, or takes none for half a minute (Counters.Unsent). It may arrive twice.
func (c *Cluster) Stream(peer string, msg []byte) bool {
	if len(msg) == 0 || len(msg) > MaxStream-binaryMax || c.table.wireOf(peer) == 0 {
		return false
	}
	return c.out.push(peer, msg)
}

// binaryMax is the largest overhead of a batch with one message: the envelope and a length.
const binaryMax = maxEnvelope + 5

func (c *Cluster) sendBatch(peer string, batch []byte) error {
	n, ok := c.table.node(peer)
	if !ok {
		return errors.New("gone")
	}
	return c.trans.deliver(addrOf(&n), batch)
}

// Behind is the age of the oldest message that was received and is not handled yet. The one that Handler works on counts.
// It is 0 if there is none.
func (c *Cluster) Behind() time.Duration { return c.in.behind(time.Now()) }

// Members lists all present and former members, this node included, and the configured peers that were never reached.
func (c *Cluster) Members() []Member {
	list := c.table.snapshot()
	for i := range list {
		list[i].Queued = c.out.queued(list[i].Name)
		if list[i].State == Alive {
			list[i].UDP = c.udp.fault(list[i].Name, time.Now())
		}
	}
	return append(list, c.seek.unreached(list)...)
}

// Addrs returns the known addresses of the other members and of the configured peers, with their names.
func (c *Cluster) Addrs() map[netip.Addr]string {
	list := map[netip.Addr]string{}
	c.seek.addrs(list)
	c.table.hosts(list)
	return list
}

// ClockOffset is how far this node's clock is ahead of the median of its peers' clocks. It is negative if it is behind.
// peers is the number of clocks that were compared.
func (c *Cluster) ClockOffset() (ahead time.Duration, peers int) {
	d, n := c.table.medianOffset()
	return -d, n
}

// Counters returns the totals since Open.
func (c *Cluster) Counters() Counters { return c.count.read() }

// fromPacket gets user messages from the guard.
func (c *Cluster) fromPacket(b []byte) { c.accept(b, false) }

// accept opens an envelope and queues its messages for the callbacks. If the inbox is full, it waits or drops them. It does
// not keep b.
func (c *Cluster) accept(b []byte, wait bool) {
	e, err := openEnvelope(b)
	if err != nil {
		c.count.malformed.Add(1)
		return
	}
	if !c.table.speaks(e.from) {
		c.count.stranger.Add(1)
		return
	}
	if len(e.payload) == 0 {
		return
	}
	payload := slices.Clone(e.payload)
	list := [][]byte{payload}
	switch e.kind {
	case kindBatch:
		if list, err = openBatch(payload); err != nil {
			c.count.malformed.Add(1)
			return
		}
		e.kind = kindOne
	case kindBye:
		if len(payload) == len(session{}) {
			c.table.goodBye(e.from, session(payload))
		}
		return
	case kindQuery:
		c.onQuery(e.from, payload)
		return
	case kindResponse:
		c.onResponse(e.from, payload)
		return
	case kindDigest:
		if len(payload) > maxDigest {
			c.count.malformed.Add(1)
			return
		}
	}
	for _, m := range list {
		if !c.in.push(delivery{kind: e.kind, peer: e.from, msg: m}, wait) {
			c.count.inboxFull.Add(1)
		}
	}
}

// deliver calls the callback for a message. If the callback panics, the message is not delivered again.
func (c *Cluster) deliver(d delivery) {
	defer c.crash.catch()
	o := &c.opt
	switch d.kind {
	case kindOne:
		if o.Handler != nil {
			o.Handler(d.peer, d.msg)
		}
	case kindDigest:
		if o.Merge != nil {
			o.Merge(d.peer, d.msg)
		}
	case kindJoin:
		if o.Join != nil {
			o.Join(d.peer)
		}
	case kindLeave:
		if o.Leave != nil {
			o.Leave(d.peer, len(d.msg) > 0)
		}
	}
}

// Tell lets the other members know that this node sends messages to people, and what they were told: see [Member.Told]. At most 16 marks
// are passed on.
func (c *Cluster) Tell(marks []uint32) {
	marks = append([]uint32{}, marks[:min(len(marks), maxTold)]...)
	c.keyMu.Lock()
	same := c.told != nil && slices.Equal(c.told, marks)
	c.told = marks
	c.keyMu.Unlock()
	if !same {
		c.announce()
	}
}

// announce asks the announcer to send this node's meta to the others.
func (c *Cluster) announce() {
	select {
	case c.tell <- struct{}{}:
	default:
	}
}

func (c *Cluster) announcer(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.tell:
		}
		// UpdateNode changes our own state at once, and then waits until a packet has carried it.
		if err := c.list.UpdateNode(2 * time.Second); err != nil {
			c.log.Debug("tell the cluster about us", "error", err)
		}
	}
}
