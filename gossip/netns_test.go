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
)

// TestMain runs the test binary as a cluster node if MXSHIELD_TEST_NODE is set. Each such node is a separate process in
// its own network namespace. It reads one command per line and responds with one line of JSON.
func TestMain(m *testing.M) {
	if o := os.Getenv("MXSHIELD_TEST_NODE"); o != "" {
		if err := serveNode(o); err != nil {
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

type nodeResponse struct {
	OK             bool
	Members        []gossip.Member
	Peers          []string
	Got            map[string]int
	Counters       gossip.Counters
	Addr           string
	SafePacketSize int
}

func serveNode(options string) error {
	var no nodeOptions
	if err := json.Unmarshal([]byte(options), &no); err != nil {
		return err
	}
	var mu sync.Mutex
	got := map[string]int{}
	o := gossip.Options{
		Name:    no.Name,
		Bind:    no.Bind,
		KeyFile: no.KeyFile,
		Peers:   no.Peers,
		Handler: func(p string, m []byte) {
			mu.Lock()
			defer mu.Unlock()
			got[p+": "+string(m)]++
		},
	}
	gossip.UseFastTuning(&o)
	c, err := gossip.Open(o)
	if err != nil {
		return err
	}
	defer c.Close()
	in := bufio.NewScanner(os.Stdin)
	out := json.NewEncoder(os.Stdout)
	for in.Scan() {
		a := nodeResponse{OK: true}
		switch f := strings.SplitN(in.Text(), " ", 3); {
		case f[0] == "leave":
			a.OK = c.Leave(10*time.Second) == nil
		case f[0] == "join" && len(f) == 2:
			a.OK = gossip.JoinOnce(c, netip.MustParseAddrPort(f[1])) == nil
		case f[0] == "send" && len(f) == 3:
			a.OK = c.Send(f[1], []byte(f[2]))
		case f[0] == "stream" && len(f) == 3:
			a.OK = c.Stream(f[1], []byte(f[2]))
		}
		mu.Lock()
		a.Members, a.Peers, a.Got, a.Counters, a.Addr, a.SafePacketSize = c.Members(), c.Peers(), got, c.Counters(), c.Addr().String(), c.SafePacketSize()
		err := out.Encode(a)
		mu.Unlock()
		if err != nil {
			return err
		}
	}
	return in.Err()
}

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
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdin = r
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	r.Close()
	p := &nodeProcess{t, o.Name, cmd, w, json.NewDecoder(out)}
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

func (p *nodeProcess) command(format string, args ...any) (a nodeResponse) {
	p.t.Helper()
	if _, err := fmt.Fprintf(p.in, format+"\n", args...); err != nil {
		p.t.Fatalf("%s: %v", p.name, err)
	}
	if err := p.out.Decode(&a); err != nil {
		p.t.Fatalf("%s: %v", p.name, err)
	}
	return a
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

// Nodes run in separate network namespaces and listen on all addresses. The test covers a host with the wrong key, a
// partition, kill -9 and a graceful leave.
func TestClusterRecoversFromPartitionAndCrashes(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	t.Parallel()
	l, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	top, err := l.Cluster(6)
	if err != nil {
		t.Fatal(err)
	}
	keys := make([]string, 2)
	for i := range keys {
		keys[i] = filepath.Join(l.Dir(), fmt.Sprintf("key%d", i))
		if err := os.WriteFile(keys[i], []byte(gossip.FixedKey(byte(1+100*i))+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	seeds := []string{lab.MXAddr4(0).String(), lab.MXAddr4(1).String()}
	open := func(i int, peers []string) *nodeProcess {
		return startNodeProcess(t, top.MX[i], nodeOptions{
			Name:    fmt.Sprintf("mx%d", i+1),
			Bind:    "0.0.0.0:7946",
			KeyFile: keys[0],
			Peers:   peers,
		})
	}
	var nodes []*nodeProcess
	for i := range 5 {
		nodes = append(nodes, open(i, seeds))
	}
	waitForMembership(t, nodes...)
	for i, n := range nodes {
		if got := n.command("status").Addr; got != lab.MXAddr4(i).String()+":7946" {
			t.Errorf("%s advertises the address %s", n.name, got)
		}
	}
	round := 0
	exchangeMessages := func(nodes ...*nodeProcess) {
		t.Helper()
		round++
		for _, from := range nodes {
			for _, to := range nodes {
				if from == to {
					continue
				}
				s := fmt.Sprintf("stream %d", round)
				p := fmt.Sprintf("packet %d", round)
				waitFor(t, from.name+" streams to "+to.name, func() bool {
					return from.command("stream %s %s", to.name, s).OK
				})
				waitFor(t, to.name+" receives the stream from "+from.name, func() bool {
					return to.command("status").Got[from.name+": "+s] > 0
				})
				waitFor(t, to.name+" gets a packet of "+from.name, func() bool { // datagrams may be lost, so retry
					from.command("send %s %s", to.name, p)
					return to.command("status").Got[from.name+": "+p] > 0
				})
			}
		}
	}
	exchangeMessages(nodes...)

	// A sixth host with a different key tries to join all members.
	var all []string
	for i := range 6 {
		all = append(all, lab.MXAddr4(i).String())
	}
	wrong := startNodeProcess(t, top.MX[5], nodeOptions{Name: "mx6", Bind: "0.0.0.0:7946", KeyFile: keys[1], Peers: all})
	waitFor(t, "all members reject the host with the wrong key", func() bool {
		return !slices.ContainsFunc(nodes, func(n *nodeProcess) bool {
			return n.command("status").Counters.Refused == 0
		})
	})
	if a := wrong.command("status"); len(a.Peers) != 0 || len(a.Got) != 0 || a.Counters.Packets+a.Counters.Streams+a.Counters.Refused > 0 {
		t.Errorf("the host with the wrong key received data: %+v", a)
	}
	for _, n := range nodes {
		if s := n.memberState("mx6"); s != "" {
			t.Errorf("%s lists the host with the wrong key as %s", n.name, s)
		}
	}
	wrong.kill()

	// Partition the cluster into two and three nodes until each side has forgotten the other. Packets to the other side
	// go to an unused MAC address, so they are dropped silently.
	cut := func(f func(*netlink.Neigh) error) {
		for i := range 5 {
			for j := range 5 {
				if (i < 2) == (j < 2) {
					continue
				}
				err := top.MX[i].Do(func() error {
					l, err := netlink.LinkByName("eth0")
					if err != nil {
						return err
					}
					return f(&netlink.Neigh{
						LinkIndex:    l.Attrs().Index,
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
	cut(netlink.NeighSet)
	for i, n := range nodes {
		for j, o := range nodes {
			if (i < 2) != (j < 2) {
				waitFor(t, n.name+" detects the failure of "+o.name, func() bool {
					return n.memberState(o.name) == gossip.Failed
				})
			}
		}
	}
	waitForMembership(t, nodes[:2]...)
	waitForMembership(t, nodes[2:]...)
	exchangeMessages(nodes[:2]...)
	exchangeMessages(nodes[2:]...)
	// memberlist gossips to dead members for a while, and would heal a short partition by itself.
	partitionedAt := time.Now()
	waitFor(t, "memberlist has forgotten the dead members", func() bool {
		return time.Since(partitionedAt) > 2*gossip.FastTuning.Dead
	})
	cut(netlink.NeighDel)
	waitForMembership(t, nodes...)
	exchangeMessages(nodes...)

	// Kill two nodes. They restart without configured peers, so the other members must contact them.
	for _, i := range []int{0, 3} {
		nodes[i].kill()
	}
	waitFor(t, "both killed nodes are marked as failed", func() bool {
		return nodes[1].memberState("mx1") == gossip.Failed && nodes[1].memberState("mx4") == gossip.Failed
	})
	nodes[0], nodes[3] = open(0, nil), open(3, nil)
	waitForMembership(t, nodes...)
	exchangeMessages(nodes...)

	if !nodes[4].command("leave").OK {
		t.Error("Leave failed")
	}
	nodes[4].kill()
	for _, n := range nodes[:4] {
		waitFor(t, n.name+" knows that mx5 left", func() bool { return n.memberState("mx5") == gossip.Left })
	}
	for _, n := range nodes[:4] { // by now these nodes have received every kind of message
		if c := n.command("status").Counters; c.Malformed+c.Crashed > 0 {
			t.Errorf("%s rejected messages from members: %+v", n.name, c)
		}
		n.kill()
	}

	// Repeat the join and message exchange over IPv6.
	six := []*nodeProcess{}
	for i := range 2 {
		six = append(six, startNodeProcess(t, top.MX[i], nodeOptions{
			Name:    fmt.Sprintf("mx%d", i+1),
			Bind:    "[::]:7946",
			KeyFile: keys[0],
			Peers:   []string{lab.MXAddr6(0).String(), lab.MXAddr6(1).String()},
		}))
	}
	waitForMembership(t, six...)
	exchangeMessages(six...)
	a := six[0].command("status")
	if at, err := netip.ParseAddrPort(a.Addr); err != nil || at.Addr() != lab.MXAddr6(0) || a.SafePacketSize >= gossip.MaxPacket {
		t.Errorf("the node advertises %s and a safe packet size of %d bytes", a.Addr, a.SafePacketSize)
	}
}

// An attacker with a /64, or with all /64s of a /48, cannot prevent a new member from joining.
func TestConnectionFloodFromOnePrefixDoesNotBlockJoin(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	l, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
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
	key := filepath.Join(l.Dir(), "key")
	if err := os.WriteFile(key, []byte(gossip.FixedKey(1)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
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
			b := startNodeProcess(t, host, nodeOptions{Name: name, Bind: fmt.Sprintf("[2001:db8:2::%d]:7946", members), KeyFile: key})
			if !b.command("join %s", at).OK {
				t.Fatal("the join during the flood failed, want success at the first attempt")
			}
			waitFor(t, "a receives a message from the new member", func() bool {
				return b.command("stream a hello").OK && a.command("status").Got[name+": hello"] > 0
			})
		})
	}
}
