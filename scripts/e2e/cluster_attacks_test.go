//go:build linux

package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// spamtrapAddr is the spamtrap recipient of the cluster attack tests.
const spamtrapAddr = "apotheker@example.org"

// TestClusterResistsAttacks checks that an eavesdropper learns no email address, that random and replayed packets
// change nothing, and that one command undoes the blocks of a malicious node.
func TestClusterResistsAttacks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	noise, flood := 20_000, 20_000
	if testenv.Long.IsMet() {
		noise = 1_000_000
		flood = 300_000
	}
	c := newCluster(t, 3, 2, 1, "traps: ["+spamtrapAddr+"]\n")
	var w wireCapture
	c.runSubtest("no personal data is sent", func() { w = c.testNoPersonalDataOnWire() })
	c.runSubtest("garbage", func() { c.testGarbageTraffic(noise, w) })
	c.runSubtest("flood", func() { c.testBogusBlockFlood(flood) })
	if testenv.Long.IsMet() {
		c.runSubtest("idle", c.testIdleCost)
	}
}

// testIdleCost measures the traffic and CPU time of each node during one minute without new entries.
func (c *cluster) testIdleCost() {
	const minute = time.Minute
	t := c.t
	capture, err := c.topology.Net.Capture(gossipPort)
	if err != nil {
		t.Fatal(err)
	}
	cpu := map[*rig]time.Duration{}
	for _, r := range c.nodes {
		cpu[r] = -r.agentCPUTime()
	}
	time.Sleep(minute)
	for _, r := range c.nodes {
		cpu[r] += r.agentCPUTime()
	}
	all, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}
	sent := map[netip.Addr]int{}
	for _, s := range all {
		head := 14 + 20 + 8
		if s.Proto == unix.IPPROTO_TCP {
			head += 12
		}
		sent[s.From.Addr()] += head + len(s.Payload)
	}
	for _, r := range c.nodes {
		rate := sent[r.smtpAddr(lab.Legitimate4).Addr()] / int(minute.Seconds())
		t.Logf("%s, idle with %d entries: it sends %d bytes/s, headers included, and takes %.2f%% of a core", r.host.Name(), r.tryStatus().Blocks.Entries, rate, 100*cpu[r].Seconds()/minute.Seconds())
		if rate > 3000 {
			t.Errorf("%d bytes/s, want at most 3000", rate)
		}
	}
}

// agentCPUTime returns the user and system CPU time that the agent has used.
func (r *rig) agentCPUTime() time.Duration {
	r.t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", r.agent.Process.Pid))
	if err != nil {
		r.t.Fatal(err)
	}
	f := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:]))
	user, _ := strconv.Atoi(f[11])
	system, _ := strconv.Atoi(f[12])
	return time.Duration(user+system) * 10 * time.Millisecond
}

// fetchPeers queries the agent's peers over the control socket, without starting mxshieldctl.
func (r *rig) fetchPeers() (p control.Peers) {
	r.t.Helper()
	if err := r.client().Get(r.t.Context(), "/v1/peers", nil, &p); err != nil {
		r.t.Fatalf("%s: %v", r.host.Name(), err)
	}
	return p
}

// membershipSnapshot returns those fields of the node's member list that no unauthenticated packet may change.
func (r *rig) membershipSnapshot() (list []control.Peer) {
	for _, m := range r.fetchPeers().Members {
		list = append(list, control.Peer{
			Name:      m.Name,
			Self:      m.Self,
			State:     m.State,
			Since:     m.Since,
			Addr:      m.Addr,
			Version:   m.Version,
			Key:       m.Key,
			Suspended: m.Suspended,
			Problem:   m.Problem,
		})
	}
	return list
}

// resourceUsage returns the agent's resident memory in bytes, its peak since the last resetPeakMemory, and the number
// of its open files.
func (r *rig) resourceUsage() (now, peak, files int) {
	r.t.Helper()
	proc := fmt.Sprintf("/proc/%d", r.agent.Process.Pid)
	b, err := os.ReadFile(proc + "/status")
	if err != nil {
		r.t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		n, _ := strconv.Atoi(f[1])
		switch f[0] {
		case "VmRSS:":
			now = n << 10
		case "VmHWM:":
			peak = n << 10
		}
	}
	open, err := os.ReadDir(proc + "/fd")
	if err != nil {
		r.t.Fatal(err)
	}
	return now, peak, len(open)
}

// resetPeakMemory resets the peak resident memory (VmHWM) of the agent's process.
func (r *rig) resetPeakMemory() {
	r.t.Helper()
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", r.agent.Process.Pid), []byte("5"), 0); err != nil {
		r.t.Fatal(err)
	}
}

// testGarbageTraffic sends spoofed UDP packets and TCP streams to the gossip port of every node. They contain random
// bytes or captured cluster traffic that is truncated, altered, spliced or replayed. The nodes must keep replicating
// meanwhile.
func (c *cluster) testGarbageTraffic(total int, recorded wireCapture) {
	t := c.t
	if len(recorded.packets) < 50 || len(recorded.requests) < 2 {
		t.Fatalf("the capture is too small: %d datagrams and %d requests", len(recorded.packets), len(recorded.requests))
	}
	before := c.awaitConvergence(c.nodes...)
	type state struct {
		members       any
		memory, files int
		seen          uint64
	}
	was := map[*rig]state{}
	seen := func(r *rig) (n uint64) {
		p := r.fetchPeers()
		for _, k := range []string{"packets", "refused", "malformed"} {
			n += p.Counters[k]
		}
		return n
	}
	for _, r := range c.nodes {
		r.resetPeakMemory()
		memory, _, files := r.resourceUsage()
		was[r] = state{fmt.Sprint(r.membershipSnapshot()), memory, files, seen(r)}
	}

	seed := seeds.ForTest(t)
	var sent, streams int
	done := make(chan struct{})
	go func() {
		defer close(done)
		sent, streams = c.sendGarbage(rand.New(rand.NewPCG(seed, 2)), total, recorded, seen)
	}()
	made := 0
	for over := false; !over; {
		a := c.nextSources(2)
		r := c.nodes[made%len(c.nodes)]
		r.mustCtl("block", a[0].String())
		r.mustCtl("block", a[1].String())
		c.awaitDropping(c.nodes, true, a...)
		c.nodes[(made+1)%len(c.nodes)].mustCtl("unblock", a[1].String())
		c.awaitDropping(c.nodes, false, a[1])
		c.awaitDropping(c.nodes, true, a[0])
		made++
		for _, r := range c.nodes {
			if err := r.agent.Process.Signal(nullSignal); err != nil {
				t.Fatalf("the agent of %s has exited: %v", r.host.Name(), err)
			}
		}
		select {
		case <-done:
			over = true
		default:
		}
	}
	after := c.awaitConvergence(c.nodes...)
	if len(after) != len(before)+3*made {
		t.Errorf("%d entries before, %d after, of which %d were made", len(before), len(after), 3*made)
	}
	for _, e := range before {
		if !slices.Contains(after, e) {
			t.Errorf("lost or changed: %+v", e)
		}
	}
	got := uint64(0)
	for _, r := range c.nodes {
		got += seen(r) - was[r].seen
		if now := fmt.Sprint(r.membershipSnapshot()); now != was[r].members {
			t.Errorf("%s: the members were\n%s\nand are\n%s", r.host.Name(), was[r].members, now)
		}
		p := r.fetchPeers()
		if p.Muted != "" || len(p.Warnings) > 0 {
			t.Errorf("%s: %s %q", r.host.Name(), p.Muted, p.Warnings)
		}
		r.eventually("the agent has closed the streams", func() bool {
			_, _, files := r.resourceUsage()
			return files <= was[r].files+5
		})
		_, peak, _ := r.resourceUsage()
		t.Logf("%s: %d MB before, %d MB at most; %d packets rejected, %d malformed, %d streams over the limit", r.host.Name(), was[r].memory>>20, peak>>20,
			p.Counters["refused"], p.Counters["malformed"], p.Counters["busy"])
		if peak > was[r].memory+64<<20 {
			t.Errorf("%s had %d MB in memory, before %d", r.host.Name(), peak>>20, was[r].memory>>20)
		}
	}
	t.Logf("%d packets and %d streams; %d were seen; meanwhile %d blocks and %d unblocks spread", sent, streams, got, 2*made, made)
	if got < uint64(sent)*9/10 {
		t.Errorf("of %d packets only %d were processed", sent, got)
	}
}

// sendGarbage sends total garbage packets and some streams. It throttles itself so that the nodes process most of them,
// because a packet that overflows a socket buffer tests nothing.
func (c *cluster) sendGarbage(r *rand.Rand, total int, recorded wireCapture, seen func(*rig) uint64) (sent, streams int) {
	t, ctx := c.t, c.t.Context()
	forger, err := c.topology.Net.NewSpoofer()
	if err != nil {
		t.Error(err)
		return 0, 0
	}
	defer forger.Close()
	var addrs []netip.AddrPort
	for i := range c.topology.MX { // spoofed senders: current and potential cluster nodes
		addrs = append(addrs, netip.AddrPortFrom(lab.MXAddr4(i), gossipPort))
	}
	addrs = append(addrs, netip.AddrPortFrom(lab.Legitimate4, gossipPort), netip.MustParseAddrPort("198.18.66.6:6666"), netip.MustParseAddrPort("10.1.2.3:53"))
	noise := func(n int) []byte {
		b := make([]byte, n)
		for i := range b {
			b[i] = byte(r.Uint32())
		}
		return b
	}
	// corrupt picks a captured message and usually damages it. If broken is true, no node may accept or answer the
	// result.
	corrupt := func(list [][]byte) (b []byte, broken bool) {
		const longest = 1400
		p := list[r.IntN(len(list))]
		b = bytes.Clone(p)
		at := r.IntN(len(b))
		switch r.IntN(8) {
		case 0:
			return noise(1 + r.IntN(longest)), true
		case 1: // random bytes after a valid label
			return append(b[:min(len(b), 10)], noise(1+r.IntN(longest-10))...), true
		case 2:
			return b[:at], true
		case 3:
			b[at] ^= 1 << r.IntN(8)
			return b, true
		case 4: // the start of one message spliced to the end of another
			o := list[r.IntN(len(list))]
			b = append(b[:at], o[min(at, len(o)):]...)
			b = b[:min(len(b), longest)]
			return b, !bytes.HasPrefix(b, p) && !bytes.HasPrefix(b, o)
		case 5:
			b = append(b[:min(len(b), longest-1)], byte(r.Uint32()))
			return b, !bytes.HasPrefix(b, p) // receivers ignore bytes after a complete frame
		}
		return b, false // unmodified replay
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	slots := make(chan struct{}, 8)
	call := func(n *rig, b []byte, broken bool) {
		defer func() { <-slots }()
		conn, err := c.topology.Net.Dial(ctx, lab.Sources(lab.Attack4, 1)[0], netip.AddrPortFrom(n.smtpAddr(lab.Legitimate4).Addr(), gossipPort))
		if err != nil {
			return // this test has filled the node's listen backlog
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(waitTimeout))
		_, _ = conn.Write(b) // the node may close the connection after the first bytes
		_ = conn.(*net.TCPConn).CloseWrite()
		if answer, _ := io.ReadAll(conn); broken && len(answer) > 0 {
			t.Errorf("%s answered a corrupt request with %d bytes", n.host.Name(), len(answer))
		}
	}
	base := map[*rig]uint64{}
	to := map[*rig]uint64{}
	for _, n := range c.nodes {
		base[n] = seen(n)
	}
	for sent < total {
		for range 400 {
			for i, n := range c.nodes {
				b, _ := corrupt(recorded.packets)
				// Never spoof the target's own address, because the kernel would drop the packet.
				from := addrs[(i+1+r.IntN(len(addrs)-1))%len(addrs)]
				if err := forger.Send(from, addrs[i], b); err != nil {
					t.Errorf("send %d bytes from %s to %s: %v", len(b), from, addrs[i], err)
					return sent, streams
				}
				to[n]++
				sent++
			}
		}
		for range 4 {
			b, broken := corrupt(recorded.requests)
			slots <- struct{}{}
			n := c.nodes[r.IntN(len(c.nodes))]
			calls.Go(func() { call(n, b, broken) })
			streams++
		}
		for _, n := range c.nodes {
			for end := time.Now().Add(2 * time.Second); seen(n)-base[n]+200 < to[n] && time.Now().Before(end); {
				time.Sleep(2 * time.Millisecond)
			}
			base[n] = seen(n)
			to[n] = 0
		}
	}
	return sent, streams
}

// testBogusBlockFlood has a malicious node block up to hundreds of thousands of addresses, including known senders. The
// nodes that receive mail from those senders must suspend it without losing any mail, and one command must remove its
// blocks from all nodes.
func (c *cluster) testBogusBlockFlood(total int) {
	t, ctx := c.t, c.t.Context()
	mail := c.nodes[:2]
	all := slices.Clone(c.nodes)
	var hosts []netip.Addr
	for i := range 15 {
		hosts = append(hosts, netip.AddrFrom4([4]byte{203, 0, 113, byte(50 + i)}))
	}
	deliver := func(r *rig, a netip.Addr) {
		t.Helper()
		if h := lab.SendLegitimateMail(ctx, c.topology.Net, a, r.smtpAddr(a), lab.LegitimateOptions{Messages: 3}); h.Accepted != 3 {
			t.Errorf("the mail of %s to %s: %+v", a, r.host.Name(), h.Result)
		}
	}
	deliverAll := func(r *rig) {
		var senders sync.WaitGroup
		for _, a := range hosts {
			senders.Go(func() { deliver(r, a) })
		}
		senders.Wait()
	}
	for _, r := range mail {
		deliverAll(r)
		r.awaitLogRead()
	}
	blocks := func(r *rig) int { return r.tryStatus().Blocks.Blocks }
	before := map[*rig]int{}
	for _, r := range all {
		before[r] = blocks(r)
	}
	entriesBefore := len(c.awaitConvergence(all...))

	start := time.Now()
	malicious := c.startMaliciousNode(total, hosts)
	c.awaitMaliciousPeer(all...)
	malicious.sendLine("flood")
	for _, r := range mail {
		c.eventually(r.host.Name()+" suspends the malicious node", func() bool {
			return findPeer(r, malicious.name).Suspended
		})
	}
	rounds := 0
	for replicated := false; !replicated; rounds++ { // keep delivering mail until all bogus blocks are replicated
		replicated = !slices.ContainsFunc(all, func(r *rig) bool {
			p := findPeer(r, malicious.name)
			return p.Entries < total || p.Lag > 0
		})
		for _, r := range mail {
			deliver(r, hosts[rounds%len(hosts)])
		}
	}
	malicious.expectLine("flooded")
	for _, r := range mail {
		deliverAll(r)
		if n := blocks(r); n != before[r] {
			t.Errorf("%s enforces %d blocks, before %d", r.host.Name(), n, before[r])
		}
	}
	// The node without mail traffic has no reason to suspend the malicious node, but it limits the number of its
	// blocks.
	idle := all[2]
	c.awaitDropping([]*rig{idle}, true, bogusAddr(0))
	enforced := blocks(idle) - before[idle]
	elapsed := time.Since(start) + time.Second      // the table rounds the time up
	limit := int(100_000 * (1 + elapsed.Minutes())) // the initial burst, and the rate since
	if enforced < min(total, 50_000)/2 || enforced > limit {
		t.Errorf("%s enforces %d of the malicious node's %d blocks, want at most %d", idle.host.Name(), enforced, total, limit)
	}
	t.Logf("%d bogus blocks: %d enforced where no mail goes, none where it does; %d rounds of mail went through meanwhile", total, blocks(idle)-before[idle], rounds)
	// Blocks from the other nodes still replicate.
	a := c.nextSources(1)[0]
	lab.RunDictionaryAttack(ctx, c.topology.Net, a, mail[0].smtpAddr(a), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
	c.awaitDropping(all, true, a)

	idle.mustCtl("origin", "clear", malicious.name)
	for _, r := range all {
		c.eventually(r.host.Name()+" enforces no block of the malicious node, resumed or not", func() bool {
			r.mustCtl("origin", "resume", malicious.name)
			return blocks(r) == before[r]+1
		})
	}
	c.awaitDropping(all, false, append(hosts, bogusAddr(0), bogusAddr(100))...)
	for _, r := range mail {
		deliver(r, hosts[0])
	}
	malicious.stop()
	c.eventually("the earlier entries are still present", func() bool {
		return len(all[0].replicatedEntries()) >= entriesBefore
	})
}

func findPeer(r *rig, name string) control.Peer {
	p := r.fetchPeers()
	if i := slices.IndexFunc(p.Members, func(m control.Peer) bool { return m.Name == name }); i >= 0 {
		return p.Members[i]
	}
	return control.Peer{}
}

// awaitMaliciousPeer waits until each node counts all its peers as alive, including the malicious node.
func (c *cluster) awaitMaliciousPeer(nodes ...*rig) {
	c.t.Helper()
	for _, r := range nodes {
		c.eventually(r.host.Name()+" sees the malicious node", func() bool {
			k := r.tryStatus().Cluster
			return k != nil && k.Alive == len(nodes)
		})
	}
}

// maliciousProcess controls the malicious node. The node is a child process of the test binary and runs in the network
// namespace of the first unused mail host.
type maliciousProcess struct {
	c    *cluster
	name string
	in   io.WriteCloser
	out  *bufio.Scanner
	stop func()
}

func (c *cluster) startMaliciousNode(flood int, hosts []netip.Addr) *maliciousProcess {
	c.t.Helper()
	i := len(c.nodes)
	key := filepath.Join(c.dir, "liar.key")
	if err := os.WriteFile(key, []byte(c.key), 0o600); err != nil {
		c.t.Fatal(err)
	}
	p := &maliciousProcess{c: c, name: c.topology.MX[i].Name()}
	config := maliciousConfig{
		Name:       p.name,
		Bind:       netip.AddrPortFrom(lab.MXAddr4(i), gossipPort).String(),
		Peer:       lab.MXAddr4(0).String(),
		KeyFile:    key,
		PeerCount:  len(c.nodes),
		BlockCount: flood,
		Victims:    hosts,
	}
	cmd := c.topology.MX[i].Command(os.Args[0])
	cmd.Env = append(os.Environ(), maliciousNodeEnv+"="+config.String())
	cmd.Stderr = os.Stderr
	var err error
	if p.in, err = cmd.StdinPipe(); err != nil {
		c.t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		c.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	p.out = bufio.NewScanner(out)
	p.stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	c.t.Cleanup(p.stop)
	p.expectLine("met")
	return p
}

func (p *maliciousProcess) sendLine(word string) {
	p.c.t.Helper()
	if _, err := fmt.Fprintln(p.in, word); err != nil {
		p.c.t.Fatal(err)
	}
}

func (p *maliciousProcess) expectLine(word string) {
	p.c.t.Helper()
	if !p.out.Scan() || p.out.Text() != word {
		p.c.t.Fatalf("the malicious node printed %q, want %q: %v", p.out.Text(), word, p.out.Err())
	}
}
