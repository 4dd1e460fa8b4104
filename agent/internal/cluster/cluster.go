// Package cluster connects the block table to the other nodes. Entries of this node go from the table to the other nodes, and theirs come into
// the table and so into the kernel. Package gossip knows the members and transports bytes. Package replica decides which entries go
// to which node.
//
// The shield does not depend on the cluster. It works with its own state file before the cluster's port is open, and also if the
// port cannot be opened.
//
// The replica calls Accepted while it holds its lock, and that takes the lock of the scores. So do not call the replica from a function of Score.
// Share, Answer and Elsewhere are the exceptions: they take neither lock.
package cluster

import (
	"context"
	cryptorand "crypto/rand"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
)

const (
	// ReplicaKey is where the state file has what the replica knows.
	ReplicaKey = "replica"

	clusterBeat  = 250 * time.Millisecond // how often Tick is called
	clusterPack  = 25 * time.Millisecond  // new entries within this time are sent together
	clusterRetry = 5 * time.Second        // how long to wait before trying to open the port again
	clusterBye   = time.Second            // how long to wait for the other nodes when this one leaves

	// clusterRoom is how large datagrams are, in bytes. With all headers, and with the longest names, they fit the smallest MTU
	// of IPv6 and tunnels.
	clusterRoom = 1080

	// MaxLearned and maxLearnedLines bound the audit records and log lines, per second, about what people did on other nodes.
	MaxLearned, MaxLearnedLines = 200, 20
)

// Cluster connects this node to the others. replica and net are nil if the config has no cluster.
type Cluster struct {
	o          Options
	cfg        *config.Cluster
	log        *slog.Logger
	alarms     *health.Warnings
	keeper     *store.Writer
	evidence   *evidence
	sockets    *fdstore.Sockets
	replica    *replica.Node
	net        *Net
	alive      atomic.Int32 // how many other nodes were alive at the last beat
	newEntries wake.Bell    // this node has new entries
	saved      []byte       // the replica's state when it was last passed to the state file; only Keeper.Early calls state
}

// Net connects the replica to the other nodes. It has no peers until the port is open.
type Net struct {
	To atomic.Pointer[gossip.Cluster]
}

func (n *Net) Peers() []string {
	if c := n.To.Load(); c != nil {
		return c.Peers()
	}
	return nil
}

func (n *Net) Send(peer string, msg []byte) bool {
	c := n.To.Load()
	return c != nil && c.Send(peer, msg)
}

func (n *Net) Stream(peer string, msg []byte) bool {
	c := n.To.Load()
	return c != nil && c.Stream(peer, msg)
}

func (n *Net) Behind() time.Duration {
	if c := n.To.Load(); c != nil {
		return c.Behind()
	}
	return 0
}

func (n *Net) WireVersion(peer string) uint32 {
	if c := n.To.Load(); c != nil {
		return c.WireVersion(peer)
	}
	return 0
}

// Options of New.
type Options struct {
	Config   *config.Config
	Node     string
	Sockets  *fdstore.Sockets
	Table    *block.Table
	State    *store.Writer
	Known    *known.Sources
	Warnings *health.Warnings
	Log      *slog.Logger
	Accepted func(netip.Prefix) replica.Standing // how much mail of a source this host has accepted lately
	Senders  func() int                          // how many sources have sent accepted mail
	Score    func(func(s *score.Scorer))         // calls a function with the scores, which nobody changes meanwhile
	Judge    func(source netip.Prefix)           // judges a source anew: other members have told about it
	Learned  func([]block.Entry)                 // is told of entries of others that have just come into the table
	Reset    func()                              // forgets what speaks against all sources
	Blocked  func()                              // is told that many sources may be blocked now
	NewRules func()                              // is told that the members have other addresses
	// Guessed and HeardGuessed exchange which logins are tried from many addresses.
	Guessed      func() []replica.Guessed
	HeardGuessed func(member string, list []replica.Guessed)
}

// New makes the replica, which starts to number the entries of this node. It does not open a port yet.
func New(o Options) (*Cluster, error) {
	c := &Cluster{o: o, sockets: o.Sockets, cfg: o.Config.Cluster, log: o.Log, alarms: o.Warnings, keeper: o.State}
	c.evidence = newEvidence(c)
	if c.cfg == nil {
		c.keeper.Forget(ReplicaKey) // it will be outdated when there is a cluster again
		return c, nil
	}
	saved := c.keeper.Saved(ReplicaKey)
	var seed [16]byte
	_, _ = cryptorand.Read(seed[:]) // never fails
	c.net, c.newEntries = &Net{}, wake.New()
	r := replica.Options{
		Node: o.Node, Clock: time.Now, Net: c.net, Table: o.Table, State: saved, Datagram: clusterRoom,
		Rand:     rand.New(rand.NewPCG(binary.BigEndian.Uint64(seed[:]), binary.BigEndian.Uint64(seed[8:]))),
		Accepted: o.Accepted, Senders: o.Senders, News: o.Learned, Heard: c.evidence.merge, Evidence: c.evidence.options(),
		Known: c.knownPart, HeardKnown: c.heardKnown, Guessed: o.Guessed, HeardGuessed: o.HeardGuessed,
	}
	var err error
	if c.replica, err = replica.New(r); err != nil && saved != nil {
		c.alarms.Warn("replica", "the state file's record of the other hosts cannot be read: their entries are fetched again, and suspended hosts are trusted again", err)
		r.State = nil
		c.replica, err = replica.New(r)
	}
	if err != nil {
		return nil, err
	}
	c.keeper.RegisterUnlocked(ReplicaKey, c.state)
	return c, nil
}

// state returns the state of the replica for the next commit, and whether it has changed. Call it before the table is drained
// for that commit.
func (c *Cluster) state() ([]byte, bool) {
	state := c.replica.State()
	if slices.Equal(state, c.saved) {
		return nil, false
	}
	c.saved = state
	return state, true
}

// PublishSoon sends the new entries to the other nodes within clusterPack.
func (c *Cluster) PublishSoon() { c.newEntries.Ring() }

// Beat sends the entries of this node to the others, and fetches what this node lacks.
func (c *Cluster) Beat(ctx context.Context) {
	if c.replica == nil {
		return
	}
	beat := time.NewTicker(clusterBeat)
	defer beat.Stop()
	var pack <-chan time.Time
	var last time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-beat.C:
			c.alive.Store(int32(len(c.net.Peers())))
			c.replica.Tick(time.Now())
		case <-c.newEntries:
			// The first block of an attack is sent at once, and those after it in groups.
			if pack == nil {
				pack = time.After(max(0, clusterPack-time.Since(last)))
			}
		case <-pack:
			pack, last = nil, time.Now()
			c.replica.Flush(last)
		}
	}
}

// Query sends a request to a peer and waits for its response until ctx ends.
func (c *Cluster) Query(ctx context.Context, peer string, request []byte) ([]byte, error) {
	g := c.net.To.Load()
	if g == nil {
		return nil, errors.New("this host is not connected to the cluster")
	}
	return g.Query(ctx, peer, request)
}

// A Responder answers the Query of a peer.
type Responder = func(ctx context.Context, peer string, request []byte) []byte

// KeepMember joins the cluster as soon as the key and the port can be used, and leaves it when ctx ends.
func (c *Cluster) KeepMember(ctx context.Context, respond Responder) error {
	if c.replica == nil {
		return nil
	}
	cfg := c.cfg
	o := gossip.Options{
		Name: cfg.Name, Bind: cfg.Bind, Advertise: cfg.Advertise, Peers: cfg.Peers, KeyFile: cfg.KeyFile, Label: cfg.Label,
		Version: control.Version(), Log: c.log, Wire: gossip.Wire{Min: replica.WireMin, Max: replica.WireVersion},
		Handler: c.replica.Receive, Digest: c.replica.Digest, Merge: c.replica.Receive,
		Join: func(string) { c.o.NewRules() }, Leave: func(string, bool) { c.o.NewRules() },
		Query: respond, SaveKeys: func(text []byte) error { return privsep.SaveClusterKeys(ctx, text) },
		ListenTCP: c.sockets.ListenTCP, ListenUDP: c.sockets.ListenUDP,
	}
	g, err := gossip.Open(o)
	for err != nil {
		c.alarms.Warn("cluster", "this host cannot join the cluster; it works alone and keeps trying", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(clusterRetry):
		}
		g, err = gossip.Open(o)
	}
	c.alarms.Clear("cluster")
	c.net.To.Store(g)
	c.log.Info("in the cluster", "node", cfg.Name, "address", g.Addr(), "peers", len(cfg.Peers))
	c.o.NewRules()
	<-ctx.Done()
	c.replica.Flush(time.Now())
	if err := g.Leave(clusterBye); err != nil {
		c.log.Debug("say good-bye to the cluster", "error", err)
	}
	return g.Close()
}

// PeerRules returns the never-block rules for the other nodes.
func (c *Cluster) PeerRules() (list []block.Never) {
	if c.replica == nil {
		return nil
	}
	if g := c.net.To.Load(); g != nil {
		for a, name := range g.Addrs() {
			list = append(list, allowlist.PeerRule(a, name))
		}
		return list
	}
	return allowlist.RulesOfPeers(c.cfg)
}

// knownPart and heardKnown exchange with the other nodes who is known.
func (c *Cluster) knownPart(n int) ([]netip.Addr, int) {
	return c.o.Known.Part(n, c.o.Table.Steady(time.Now()))
}
func (c *Cluster) heardKnown(list []netip.Addr) { c.o.Known.Heard(list, c.o.Table.Steady(time.Now())) }
