package agenttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// ClusterKey is the default gossip encryption key of a test Cluster, in base64.
const ClusterKey = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA="

// A ServeFunc runs an agent until ctx ends. It is daemon.Serve, which this package cannot import, because the tests of
// package daemon import this package.
type ServeFunc func(ctx context.Context, cfg *config.Config, log *slog.Logger) error

// A Cluster is a group of complete agents in this process. They run in dry-run mode, with logs, state files, control
// sockets and gossip. Each Cluster has its own loopback network and DNS server, so tests can run in parallel.
//
//	c := agenttest.NewCluster(t, daemon.Serve)
//	mx1, mx2 := c.Add(""), c.Add("")
//	mx1.Block("198.51.100.7")
//	mx2.Await("the block has arrived", func() bool { return mx2.Why("198.51.100.7").Decision.Drop })
type Cluster struct {
	Nodes   []*Node
	Key     string       // gossip encryption key for the nodes added from now on; empty disables encryption
	Network netip.Prefix // a /24 that contains the addresses of all nodes

	t        *testing.T
	serve    ServeFunc
	dir      string
	resolver string    // address of the DNS server
	panics   io.Writer // gets a copy of the nodes' logs
}

// A Node is an agent in a Cluster.
type Node struct {
	Name string
	Bind string // host:port for gossip; the port is assigned on the first start

	ShareBlocks *bool // cluster.share_blocks at the next start; true unless a test changes it

	t           *testing.T
	cluster     *Cluster
	extraConfig string             // additional config lines
	key         string             // gossip encryption key; empty disables encryption
	stop        context.CancelFunc // nil while the agent is not running
	done        chan error         // receives the result of the agent
	log         LogBuffer
}

// Each test cluster gets its own loopback /24. The networks are numbered from a random start, so that concurrent test
// processes rarely use the same one.
var (
	firstNetwork = rand.Uint32()
	networkCount atomic.Uint32
)

// NewCluster returns a cluster without nodes. Its nodes stop when the test ends.
func NewCluster(t *testing.T, serve ServeFunc) *Cluster {
	t.Helper()
	dir, err := os.MkdirTemp("", "mxs") // a short path, because a Unix socket path is limited to 107 bytes
	must(t, err)

	i := firstNetwork + networkCount.Add(1)
	network := netip.PrefixFrom(netip.AddrFrom4([4]byte{127, 64 + byte(i>>8)%128, byte(i), 0}), 24)
	c := &Cluster{Key: ClusterKey, Network: network, t: t, serve: serve, dir: dir, resolver: EmptyDNS(t)}
	c.panics = healthtest.WatchPanics(t)

	t.Cleanup(func() {
		for _, n := range c.Nodes {
			n.Stop()
			if t.Failed() {
				t.Logf("%s:\n%s", n.Name, n.log.String())
			}
		}
		os.RemoveAll(dir)
	})
	return c
}

// EmptyDNS starts a DNS server without records and returns its address, for dns.resolvers in a config.
func EmptyDNS(t *testing.T) string {
	t.Helper()
	_, r, _ := resolvetest.Serve(t)
	return resolvetest.Addr(r).String()
}

// Addr returns the address in c.Network whose last byte is host.
func (c *Cluster) Addr(host int) string {
	a := c.Network.Addr().As4()
	a[3] = byte(host)
	return netip.AddrFrom4(a).String()
}

// NewNode adds a node without starting it. extraConfig is appended to its config.
func (c *Cluster) NewNode(extraConfig string) *Node {
	c.t.Helper()
	i := len(c.Nodes) + 1
	n := &Node{
		Name:        fmt.Sprintf("mx%d", i),
		Bind:        c.Addr(10+i) + ":0",
		ShareBlocks: new(true),
		t:           c.t,
		cluster:     c,
		extraConfig: extraConfig,
		key:         c.Key,
	}

	must(c.t, os.MkdirAll(n.Path(""), 0o755))
	n.AppendLog("") // creates the log
	c.Nodes = append(c.Nodes, n)
	return n
}

// Add adds a node that has the earlier nodes as peers, and starts it. extraConfig is appended to its config.
func (c *Cluster) Add(extraConfig string) *Node {
	c.t.Helper()
	n := c.NewNode(extraConfig)
	n.Start()
	return n
}

// Standalone starts an agent that is not part of a cluster. extraConfig is appended to its config.
func Standalone(t *testing.T, serve ServeFunc, extraConfig string) *Node {
	t.Helper()
	n := NewCluster(t, serve).NewNode(extraConfig)
	cfg := n.Config()
	cfg.Cluster = nil
	n.Serve(cfg)
	n.Await("the agent is running", func() bool {
		_, err := n.TryStatus()
		return err == nil
	})
	return n
}

// Path returns the path of a file in the directory of the node.
func (n *Node) Path(name string) string { return filepath.Join(n.cluster.dir, n.Name, name) }

// Serve starts the agent with cfg, and does not wait for it.
func (n *Node) Serve(cfg *config.Config) {
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	n.stop = stop
	n.done = done

	output := io.MultiWriter(&n.log, n.cluster.panics)
	log := slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: slog.LevelDebug}))
	go func() { done <- n.cluster.serve(ctx, cfg, log) }()
}

// Start starts the agent and waits until it is listening for gossip.
func (n *Node) Start() {
	n.t.Helper()
	n.Serve(n.Config())
	n.Await("in the cluster", func() bool {
		s, err := n.TryStatus()
		if err != nil || s.Cluster == nil || s.Cluster.Addr == "" {
			return false
		}
		n.Bind = s.Cluster.Addr
		return true
	})
}

// A LogBuffer collects an agent's log output. It is safe for concurrent use.
type LogBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *LogBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

// AppendLog appends lines to the node's mail log.
func (n *Node) AppendLog(lines string) {
	n.t.Helper()
	f, err := os.OpenFile(n.Path("mail.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(n.t, err)
	_, err = f.WriteString(lines)
	must(n.t, errors.Join(err, f.Close()))
}

// LogDictionaryAttack appends a dictionary attack from source, with count unknown recipients, to the node's mail log.
// Each node has its own recipients.
func (n *Node) LogDictionaryAttack(source string, count int) {
	n.t.Helper()
	now := time.Now().UTC().Format(timestampLayout)
	var b strings.Builder
	for i := range count {
		recipient := fmt.Sprintf("secret%d.%s@example.org", i, n.Name)
		fmt.Fprintf(&b, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: "+
			"550 5.1.1 <%s>: Recipient address rejected: User unknown in virtual mailbox table; "+
			"from=<s@example.net> to=<%[3]s> proto=ESMTP helo=<h>\n", now, source, recipient)
	}
	n.AppendLog(b.String())
}

// Deliver appends count accepted messages from source to the node's mail log.
func (n *Node) Deliver(source string, count int) {
	n.t.Helper()
	now := time.Now().UTC().Format(timestampLayout)
	var b strings.Builder
	for i := range count {
		id := fmt.Sprintf("4%09X", i+1)
		fmt.Fprintf(&b, "%s mx postfix/smtpd[7]: %s: client=unknown[%s]\n", now, id, source)
		fmt.Fprintf(&b, "%s mx postfix/qmgr[8]: %s: from=<s@example.net>, size=300, nrcpt=1 (queue active)\n", now, id)
	}
	n.AppendLog(b.String())
}

// Config returns the node's config and creates its gossip key file. The config lists as peers all other nodes that
// already have a gossip port.
func (n *Node) Config() *config.Config {
	t := n.t
	t.Helper()
	const format = `logs: [{file: %[1]s/mail.log}]
dry_run: true
big_senders: false
state: %[1]s/state.db
socket: %[1]s/sock
pins: %[1]s/pins
dns: {resolvers: [%[2]q]}
%[3]s
`
	text := fmt.Sprintf(format, n.Path(""), n.cluster.resolver, n.extraConfig)
	cfg, err := config.Parse("test", []byte(text))
	must(t, err)

	cfg.Cluster = &config.Cluster{Name: n.Name, Bind: n.Bind, ShareBlocks: n.ShareBlocks}
	if n.key != "" {
		cfg.Cluster.KeyFile = n.Path("cluster.key")
		if _, err := os.Stat(cfg.Cluster.KeyFile); err != nil { // the agent may have changed the keys in it
			must(t, os.WriteFile(cfg.Cluster.KeyFile, []byte(n.key+"\n"), 0o600))
		}
	}

	for _, other := range n.cluster.Nodes {
		hasStarted := !strings.HasSuffix(other.Bind, ":0")
		if other != n && hasStarted {
			cfg.Cluster.Peers = append(cfg.Cluster.Peers, other.Bind)
		}
	}
	return cfg
}

// Stop stops the agent as a signal would.
func (n *Node) Stop() {
	n.t.Helper()
	if n.stop == nil {
		return
	}

	n.stop()
	n.stop = nil
	if err := <-n.done; err != nil {
		n.t.Errorf("%s: the agent stopped with the error %v, want none", n.Name, err)
	}
}

// Client returns a client for the control socket.
func (n *Node) Client() *control.Client {
	return control.NewClient(n.Path("sock"), 30*time.Second)
}

// TryStatus returns the node's status, or an error if the agent does not respond.
func (n *Node) TryStatus() (s control.Status, err error) {
	err = n.Client().Get(context.Background(), "/v1/status", nil, &s)
	return s, err
}

// Status returns the node's status, and fails the test on error.
func (n *Node) Status() (s control.Status) {
	n.t.Helper()
	n.Get("/v1/status", nil, &s)
	return s
}

// Get sends a GET request to the control socket, and fails the test on error.
func (n *Node) Get(path string, q url.Values, v any) {
	n.t.Helper()
	if err := n.Client().Get(context.Background(), path, q, v); err != nil {
		n.t.Fatalf("%s: GET %s: %v", n.Name, path, err)
	}
}

// Post sends a POST request to the control socket, and fails the test on error.
func (n *Node) Post(path string, req, v any) {
	n.t.Helper()
	if err := n.Client().Post(context.Background(), path, req, v); err != nil {
		n.t.Fatalf("%s: POST %s: %v", n.Name, path, err)
	}
}

// Why returns the node's explanation of its decision for the prefix p.
func (n *Node) Why(p string) (w control.Why) {
	n.t.Helper()
	n.Get("/v1/why", url.Values{"prefix": {p}}, &w)
	return w
}

// Block blocks the prefix p.
func (n *Node) Block(p string) (d control.Done) {
	n.t.Helper()
	n.Post("/v1/block", control.BlockRequest{Prefix: p}, &d)
	return d
}

// Unblock unblocks the prefix p.
func (n *Node) Unblock(p string) (d control.Done) {
	n.t.Helper()
	n.Post("/v1/unblock", control.UnblockRequest{Prefixes: []string{p}}, &d)
	return d
}

// Peers returns the node's view of the cluster.
func (n *Node) Peers() (p control.Peers) {
	n.t.Helper()
	n.Get("/v1/peers", nil, &p)
	return p
}

// Peer returns the node's view of the named cluster member, or the zero Peer if the node does not know that member.
func (n *Node) Peer(name string) control.Peer {
	n.t.Helper()
	for _, m := range n.Peers().Members {
		if m.Name == name {
			return m
		}
	}
	return control.Peer{}
}

// Await polls until ok returns true. The timeout is long because the machine may be busy; it does not test speed.
func (n *Node) Await(what string, ok func() bool) {
	n.t.Helper()
	end := time.Now().Add(60 * time.Second)
	for !ok() {
		select {
		case err := <-n.done: // a nil channel, before the first start, is never ready
			n.stop = nil
			n.t.Fatalf("%s exited while waiting for %s: %v", n.Name, what, err)
		default:
		}

		if time.Now().After(end) {
			n.t.Fatalf("%s: timed out waiting for: %s", n.Name, what)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// AwaitRule waits until the node's decision for the prefix p is based on rule.
func (n *Node) AwaitRule(p string, rule block.Rule) {
	n.t.Helper()
	n.Await(fmt.Sprintf("%s for %s", rule, p), func() bool { return n.Why(p).Decision.Rule == rule })
}

// AwaitMembers waits until every node sees all other nodes as alive. Before that, a node may miss what its peers report
// about a client address.
func (c *Cluster) AwaitMembers() {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.Await("all peers are alive", func() bool { return n.Status().Cluster.Alive == len(c.Nodes)-1 })
	}
}

// AwaitRule waits until every node's decision for the prefix p is based on rule.
func (c *Cluster) AwaitRule(p string, rule block.Rule) {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.AwaitRule(p, rule)
	}
}

// HasWarning reports whether a warning in the node's status contains text.
func (n *Node) HasWarning(text string) bool {
	s, err := n.TryStatus()
	return err == nil && slices.ContainsFunc(s.Warnings, func(w string) bool { return strings.Contains(w, text) })
}

// AwaitLog waits until the agent has logged text.
func (n *Node) AwaitLog(text string) {
	n.t.Helper()
	n.Await("logs "+text, func() bool { return strings.Contains(n.log.String(), text) })
}

// Log returns what the agent has logged so far.
func (n *Node) Log() string { return n.log.String() }
