//go:build linux

package gossip_test

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// TestMain runs the test binary as a cluster node if MXSHIELD_TEST_NODE is set. Each such node is a separate process in
// its own network namespace. It reads one command per line and responds with one line of JSON.
func TestMain(m *testing.M) {
	if options := os.Getenv("MXSHIELD_TEST_NODE"); options != "" {
		if err := serveNode(options); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

	_ = flag.Set("test.parallel", "8") // the tests mostly wait for timers, so run more of them than there are CPUs
	os.Exit(m.Run())
}

type nodeOptions struct {
	Name, Bind, KeyFile string
	Peers               []string
}

// nodeResponse holds the result of a command, and the status of the node after it.
type nodeResponse struct {
	OK             bool
	Members        []gossip.Member
	Peers          []string
	Got            map[string]int // delivery counts, keyed by "sender: message"
	Counters       gossip.Counters
	Addr           string
	SafePacketSize int
}

// serveNode runs a node until its standard input is closed. The commands are "leave", "join ADDRESS", "send PEER TEXT"
// and "stream PEER TEXT". Any other line only reports the status.
func serveNode(options string) error {
	var node nodeOptions
	if err := json.Unmarshal([]byte(options), &node); err != nil {
		return err
	}

	var mu sync.Mutex
	got := map[string]int{}
	opts := gossip.Options{
		Name:    node.Name,
		Bind:    node.Bind,
		KeyFile: node.KeyFile,
		Peers:   node.Peers,
		Handler: func(p string, m []byte) {
			mu.Lock()
			defer mu.Unlock()
			got[p+": "+string(m)]++
		},
	}
	gossip.UseFastTuning(&opts)
	c, err := gossip.Open(opts)
	if err != nil {
		return err
	}
	defer c.Close()

	in := bufio.NewScanner(os.Stdin)
	out := json.NewEncoder(os.Stdout)
	for in.Scan() {
		response := nodeResponse{OK: true}
		switch words := strings.SplitN(in.Text(), " ", 3); {
		case words[0] == "leave":
			response.OK = c.Leave(10*time.Second) == nil
		case words[0] == "join" && len(words) == 2:
			response.OK = gossip.JoinOnce(c, netip.MustParseAddrPort(words[1])) == nil
		case words[0] == "send" && len(words) == 3:
			response.OK = c.Send(words[1], []byte(words[2]))
		case words[0] == "stream" && len(words) == 3:
			response.OK = c.Stream(words[1], []byte(words[2]))
		}

		mu.Lock()
		response.Members = c.Members()
		response.Peers = c.Peers()
		response.Got = got
		response.Counters = c.Counters()
		response.Addr = c.Addr().String()
		response.SafePacketSize = c.SafePacketSize()
		err := out.Encode(response)
		mu.Unlock()
		if err != nil {
			return err
		}
	}
	return in.Err()
}

// nodeProcess controls a node that runs serveNode in a child process.
type nodeProcess struct {
	t    *testing.T
	name string
	cmd  *exec.Cmd
	in   *os.File
	out  *json.Decoder
}

func startNodeProcess(t *testing.T, h *lab.Host, o nodeOptions) *nodeProcess {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	options, _ := json.Marshal(o)
	cmd := h.Command(self, "-test.run", "^$")
	cmd.Env = append(os.Environ(), "MXSHIELD_TEST_NODE="+string(options))
	cmd.Stderr = os.Stderr

	stdin, commands, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdin = stdin
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stdin.Close()

	p := &nodeProcess{t: t, name: o.Name, cmd: cmd, in: commands, out: json.NewDecoder(out)}
	t.Cleanup(p.kill)
	return p
}

// kill sends SIGKILL to the process. It is safe to call it more than once.
func (p *nodeProcess) kill() {
	p.in.Close()
	if p.cmd.ProcessState == nil {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
	}
}

// command sends a line to the node and returns its response.
func (p *nodeProcess) command(format string, args ...any) (response nodeResponse) {
	p.t.Helper()
	if _, err := fmt.Fprintf(p.in, format+"\n", args...); err != nil {
		p.t.Fatalf("%s: send the command: %v", p.name, err)
	}
	if err := p.out.Decode(&response); err != nil {
		p.t.Fatalf("%s: read the response: %v", p.name, err)
	}
	return response
}

func (p *nodeProcess) memberState(of string) gossip.State {
	for _, m := range p.command("status").Members {
		if m.Name == of {
			return m.State
		}
	}
	return ""
}

func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(60 * time.Second)
	for !ok() {
		if time.Now().After(end) {
			t.Fatalf("timed out after 60 s waiting until %s", what)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func waitForMembership(t *testing.T, nodes ...*nodeProcess) {
	t.Helper()
	var names []string
	for _, n := range nodes {
		names = append(names, n.name)
	}
	slices.Sort(names)

	for _, n := range nodes {
		want := slices.DeleteFunc(slices.Clone(names), func(s string) bool { return s == n.name })
		waitFor(t, fmt.Sprintf("%s sees %v", n.name, want), func() bool {
			return slices.Equal(n.command("status").Peers, want)
		})
	}
}

func newLab(t *testing.T) *lab.Lab {
	t.Helper()
	l, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Errorf("close the lab: %v", err)
		}
	})
	return l
}

// newKeyFile writes the n-th test key to a file in the lab, and returns its path.
func newKeyFile(t *testing.T, l *lab.Lab, n byte) string {
	t.Helper()
	path := filepath.Join(l.Dir(), fmt.Sprintf("key%d", n))
	if err := os.WriteFile(path, []byte(gossip.FixedKey(n)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// exchangeMessages checks that each node reaches every other by TCP and by UDP. The messages contain phase, which must
// be unique, so that those of an earlier call do not count.
func exchangeMessages(t *testing.T, phase string, nodes ...*nodeProcess) {
	t.Helper()
	stream := "stream " + phase
	packet := "packet " + phase
	for _, from := range nodes {
		for _, to := range nodes {
			if from == to {
				continue
			}

			waitFor(t, phase+": "+from.name+" streams to "+to.name, func() bool {
				return from.command("stream %s %s", to.name, stream).OK
			})
			waitFor(t, phase+": "+to.name+" receives the stream from "+from.name, func() bool {
				return to.command("status").Got[from.name+": "+stream] > 0
			})

			// Datagrams may be lost, so retry.
			waitFor(t, phase+": "+to.name+" receives a packet from "+from.name, func() bool {
				from.command("send %s %s", to.name, packet)
				return to.command("status").Got[from.name+": "+packet] > 0
			})
		}
	}
}

// changePartition applies change to a neighbor entry for each pair of hosts on different sides of the partition. The
// first two hosts form one side. The entries have an unused MAC address, so packets are dropped silently.
func changePartition(t *testing.T, hosts []*lab.Host, change func(*netlink.Neigh) error) {
	t.Helper()
	for i, host := range hosts {
		for j := range hosts {
			if onSameSide(i, j) {
				continue
			}
			err := host.Do(func() error {
				link, err := netlink.LinkByName("eth0")
				if err != nil {
					return err
				}
				return change(&netlink.Neigh{
					LinkIndex:    link.Attrs().Index,
					State:        netlink.NUD_PERMANENT,
					IP:           lab.MXAddr4(j).AsSlice(),
					HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 0x99},
				})
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
}

// onSameSide reports whether the hosts with the indexes i and j are on the same side of the partition.
func onSameSide(i, j int) bool { return (i < 2) == (j < 2) }

// Nodes run in separate network namespaces and listen on all addresses. The test covers a host with the wrong key, a
// partition, kill -9 and a graceful leave.
func TestClusterRecoversFromPartitionAndCrashes(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	t.Parallel()
	l := newLab(t)
	topology, err := l.Cluster(6)
	if err != nil {
		t.Fatal(err)
	}
	const rightKey, wrongKey = 1, 101
	key := newKeyFile(t, l, rightKey)

	// Five nodes form a cluster.
	seeds := []string{lab.MXAddr4(0).String(), lab.MXAddr4(1).String()}
	open := func(i int, peers []string) *nodeProcess {
		return startNodeProcess(t, topology.MX[i], nodeOptions{
			Name:    fmt.Sprintf("mx%d", i+1),
			Bind:    "0.0.0.0:7946",
			KeyFile: key,
			Peers:   peers,
		})
	}
	var nodes []*nodeProcess
	for i := range 5 {
		nodes = append(nodes, open(i, seeds))
	}
	waitForMembership(t, nodes...)
	for i, n := range nodes {
		want := lab.MXAddr4(i).String() + ":7946"
		if got := n.command("status").Addr; got != want {
			t.Errorf("%s advertises the address %s, want %s", n.name, got, want)
		}
	}
	exchangeMessages(t, "start", nodes...)

	// A sixth host with a different key tries to join all members.
	var all []string
	for i := range 6 {
		all = append(all, lab.MXAddr4(i).String())
	}

	wrong := startNodeProcess(t, topology.MX[5], nodeOptions{
		Name:    "mx6",
		Bind:    "0.0.0.0:7946",
		KeyFile: newKeyFile(t, l, wrongKey),
		Peers:   all,
	})
	waitFor(t, "all members reject the host with the wrong key", func() bool {
		return !slices.ContainsFunc(nodes, func(n *nodeProcess) bool {
			return n.command("status").Counters.Refused == 0
		})
	})

	status := wrong.command("status")
	if len(status.Peers) != 0 || len(status.Got) != 0 {
		t.Errorf("the host with the wrong key has the peers %v and messages %v, want none", status.Peers, status.Got)
	}
	if c := status.Counters; c.Packets+c.Streams+c.Refused > 0 {
		t.Errorf("the host with the wrong key has the counters %+v, want no input", c)
	}

	for _, n := range nodes {
		if s := n.memberState("mx6"); s != "" {
			t.Errorf("%s lists the host with the wrong key as %s, want it unlisted", n.name, s)
		}
	}
	wrong.kill()

	// Partition the cluster into two and three nodes until each side has forgotten the other.
	changePartition(t, topology.MX[:5], netlink.NeighSet)

	for i, n := range nodes {
		for j, other := range nodes {
			if !onSameSide(i, j) {
				waitFor(t, n.name+" detects the failure of "+other.name, func() bool {
					return n.memberState(other.name) == gossip.Failed
				})
			}
		}
	}
	waitForMembership(t, nodes[:2]...)
	waitForMembership(t, nodes[2:]...)
	exchangeMessages(t, "partition", nodes[:2]...)
	exchangeMessages(t, "partition", nodes[2:]...)

	// memberlist gossips to dead members for a while, and would heal a short partition by itself.
	partitionedAt := time.Now()
	waitFor(t, "memberlist has forgotten the dead members", func() bool {
		return time.Since(partitionedAt) > 2*gossip.FastGossipToDeadTime
	})

	changePartition(t, topology.MX[:5], netlink.NeighDel)
	waitForMembership(t, nodes...)
	exchangeMessages(t, "reconnected", nodes...)

	// Kill two nodes. They restart without configured peers, so the other members must contact them.
	nodes[0].kill()
	nodes[3].kill()
	waitFor(t, "both killed nodes are marked as failed", func() bool {
		return nodes[1].memberState("mx1") == gossip.Failed && nodes[1].memberState("mx4") == gossip.Failed
	})

	nodes[0] = open(0, nil)
	nodes[3] = open(3, nil)
	waitForMembership(t, nodes...)
	exchangeMessages(t, "restarted", nodes...)

	// One node leaves gracefully.
	if response := nodes[4].command("leave"); !response.OK {
		t.Error("Leave on mx5 failed, want success")
	}

	nodes[4].kill()
	for _, n := range nodes[:4] {
		waitFor(t, n.name+" knows that mx5 left", func() bool { return n.memberState("mx5") == gossip.Left })
	}

	for _, n := range nodes[:4] { // by now these nodes have received every kind of message
		if c := n.command("status").Counters; c.Malformed+c.Crashed > 0 {
			t.Errorf("%s: Counters() = %+v, want no malformed messages and no panics", n.name, c)
		}
		n.kill()
	}

	checkClusterOverIPv6(t, topology.MX[:2], key)
}

// checkClusterOverIPv6 repeats the join and the message exchange over IPv6, with the first two hosts of a lab.
func checkClusterOverIPv6(t *testing.T, hosts []*lab.Host, key string) {
	var nodes6 []*nodeProcess
	for i, host := range hosts {
		nodes6 = append(nodes6, startNodeProcess(t, host, nodeOptions{
			Name:    fmt.Sprintf("mx%d", i+1),
			Bind:    "[::]:7946",
			KeyFile: key,
			Peers:   []string{lab.MXAddr6(0).String(), lab.MXAddr6(1).String()},
		}))
	}

	waitForMembership(t, nodes6...)
	exchangeMessages(t, "IPv6", nodes6...)

	status := nodes6[0].command("status")
	if at, err := netip.ParseAddrPort(status.Addr); err != nil || at.Addr() != lab.MXAddr6(0) {
		t.Errorf("over IPv6, the node advertises %s, want %s", status.Addr, lab.MXAddr6(0))
	}
	if status.SafePacketSize >= gossip.MaxPacket {
		t.Errorf("over IPv6, SafePacketSize() = %d, want less than %d", status.SafePacketSize, gossip.MaxPacket)
	}
}

// An attacker with a /64, or with all /64s of a /48, cannot prevent a new member from joining.
func TestConnectionFloodFromOnePrefixDoesNotBlockJoin(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	l := newLab(t)

	host, err := l.NewHost("mx")
	if err != nil {
		t.Fatal(err)
	}
	// Unlike in IPv4, a local route is not enough to bind to an IPv6 address.
	if err := host.Sysctl("net/ipv6/ip_nonlocal_bind", "1"); err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{"2001:db8:1::/64", "2001:db8:2::/64", "2001:db8:bad::/48"} {
		if err := host.AddLocalRoute(netip.MustParsePrefix(p)); err != nil {
			t.Fatal(err)
		}
	}

	key := newKeyFile(t, l, 1)
	at := netip.MustParseAddrPort("[2001:db8:1::25]:7946")
	a := startNodeProcess(t, host, nodeOptions{Name: "a", Bind: at.String(), KeyFile: key})
	a.command("status") // wait until the node is listening

	members := 0
	for what, addr := range map[string]func(i int) string{
		"a /64":  func(i int) string { return fmt.Sprintf("2001:db8:bad::%x", 1+i) },
		"a /48":  func(i int) string { return fmt.Sprintf("2001:db8:bad:%x::1", 1+i) },
		"a host": func(int) string { return "2001:db8:bad::1" },
	} {
		t.Run(what, func(t *testing.T) {
			gossip.FloodConnections(t, 300, func(i int) (net.Conn, error) {
				return host.Dial(context.Background(), netip.MustParseAddr(addr(i)), at)
			})

			members++
			name := fmt.Sprintf("b%d", members)
			bind := fmt.Sprintf("[2001:db8:2::%d]:7946", members)
			b := startNodeProcess(t, host, nodeOptions{Name: name, Bind: bind, KeyFile: key})
			if response := b.command("join %s", at); !response.OK {
				t.Fatal("the join during the flood failed, want success at the first attempt")
			}
			waitFor(t, "a receives a message from the new member", func() bool {
				return b.command("stream a hello").OK && a.command("status").Got[name+": hello"] > 0
			})
		})
	}
}
