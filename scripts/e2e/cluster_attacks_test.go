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
	garbagePackets := 20_000
	bogusBlocks := 20_000
	if testenv.Long.IsMet() {
		garbagePackets = 1_000_000
		bogusBlocks = 300_000
	}

	const config = "traps: [" + spamtrapAddr + "]\n"
	c := startCluster(t, clusterOptions{nodes: 3, withPostfix: 2, unusedHosts: 1, config: config})

	// The traffic that the first subtest captures is the source of the garbage that the second sends.
	var recorded wireCapture
	c.runSubtest("no personal data is sent", func() { recorded = c.testNoPersonalDataOnWire() })
	c.runSubtest("garbage", func() { c.testGarbageTraffic(garbagePackets, recorded) })
	c.runSubtest("flood", func() { c.testBogusBlockFlood(bogusBlocks) })
	if testenv.Long.IsMet() {
		c.runSubtest("idle", c.testIdleCost)
	}
}

// testIdleCost measures the traffic and CPU time of each node during one minute without new entries.
func (c *cluster) testIdleCost() {
	const idlePeriod, maxBytesPerSecond = time.Minute, 3000
	t := c.t

	capture, err := c.topology.Net.Capture(gossipPort)
	if err != nil {
		t.Fatal(err)
	}

	cpuBefore := map[*rig]time.Duration{}
	for _, r := range c.nodes {
		cpuBefore[r] = r.agentCPUTime()
	}
	time.Sleep(idlePeriod)
	cpuUsed := map[*rig]time.Duration{}
	for _, r := range c.nodes {
		cpuUsed[r] = r.agentCPUTime() - cpuBefore[r]
	}
	segments, err := capture.Stop()
	if err != nil {
		t.Fatal(err)
	}

	sent := map[netip.Addr]int{}
	for _, s := range segments {
		headers := 14 + 20 + 8 // Ethernet, IPv4 and UDP
		if s.Proto == unix.IPPROTO_TCP {
			headers += 20 - 8 // TCP instead of UDP
		}
		sent[s.From.Addr()] += headers + len(s.Payload)
	}

	for _, r := range c.nodes {
		addr := r.smtpAddr(lab.Legitimate4).Addr()
		rate := sent[addr] / int(idlePeriod.Seconds())
		cpuPercent := 100 * cpuUsed[r].Seconds() / idlePeriod.Seconds()
		t.Logf("%s, idle with %d entries: it sends %d bytes/s, headers included, and takes %.2f%% of a core",
			r.host.Name(), r.tryStatus().Blocks.Entries, rate, cpuPercent)
		if rate > maxBytesPerSecond {
			t.Errorf("%s sends %d bytes/s when idle, want at most %d", r.host.Name(), rate, maxBytesPerSecond)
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

	// Of the fields after the command name, the 12th and 13th are utime and stime, in clock ticks.
	const clockTick = 10 * time.Millisecond
	nameEnd := bytes.LastIndexByte(b, ')')
	fields := strings.Fields(string(b[nameEnd+1:]))
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * clockTick
}

// fetchPeers queries the agent's peers over the control socket, without starting mxshieldctl.
func (r *rig) fetchPeers() (p control.Peers) {
	r.t.Helper()
	if err := r.client().Get(r.t.Context(), "/v1/peers", nil, &p); err != nil {
		r.t.Fatalf("fetch the peers of %s: %v", r.host.Name(), err)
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
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		kilobytes, _ := strconv.Atoi(fields[1])
		switch fields[0] {
		case "VmRSS:":
			now = kilobytes * 1024
		case "VmHWM:":
			peak = kilobytes * 1024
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
	const resetPeak = "5" // see proc(5)
	path := fmt.Sprintf("/proc/%d/clear_refs", r.agent.Process.Pid)
	mustSucceed(r.t, os.WriteFile(path, []byte(resetPeak), 0))
}

// gossipPacketsSeen returns the number of packets that the node has processed on its gossip port, valid or not.
func (r *rig) gossipPacketsSeen() uint64 {
	counters := r.fetchPeers().Counters
	return counters["packets"] + counters["refused"] + counters["malformed"]
}

// nodeSnapshot is the state of a node before it receives garbage.
type nodeSnapshot struct {
	members       string
	memory, files int
	packetsSeen   uint64
}

// testGarbageTraffic sends spoofed UDP packets and TCP streams to the gossip port of every node. They contain random
// bytes or captured cluster traffic that is truncated, altered, spliced or replayed. The nodes must keep replicating
// meanwhile.
func (c *cluster) testGarbageTraffic(total int, recorded wireCapture) {
	t := c.t
	if len(recorded.packets) < 50 || len(recorded.requests) < 2 {
		t.Fatalf("the capture has %d datagrams and %d requests, want at least 50 and 2",
			len(recorded.packets), len(recorded.requests))
	}

	before := c.awaitConvergence(c.nodes...)
	snapshots := map[*rig]nodeSnapshot{}
	for _, r := range c.nodes {
		r.resetPeakMemory()
		memory, _, files := r.resourceUsage()
		snapshots[r] = nodeSnapshot{
			members:     fmt.Sprint(r.membershipSnapshot()),
			memory:      memory,
			files:       files,
			packetsSeen: r.gossipPacketsSeen(),
		}
	}

	// Make blocks and unblocks for as long as the garbage arrives.
	random := rand.New(rand.NewPCG(seeds.ForTest(t), 2))
	var sent, streams int
	done := make(chan struct{})
	go func() {
		defer close(done)
		sent, streams = c.sendGarbage(random, total, recorded)
	}()
	rounds := c.replicateUntil(done)

	// The nodes have the earlier entries and the new ones, and no others.
	after := c.awaitConvergence(c.nodes...)
	const entriesPerRound = 3 // two blocks and one unblock
	if want := len(before) + entriesPerRound*rounds; len(after) != want {
		t.Errorf("the nodes have %d entries after %d rounds, want %d", len(after), rounds, want)
	}
	for _, e := range before {
		if !slices.Contains(after, e) {
			t.Errorf("an entry was lost or changed: %+v", e)
		}
	}

	// The nodes have processed most of the garbage, without any effect on them.
	var processed uint64
	for _, r := range c.nodes {
		processed += r.gossipPacketsSeen() - snapshots[r].packetsSeen
		r.expectUnchangedSince(snapshots[r])
	}
	t.Logf("%d packets and %d streams; %d were seen; meanwhile %d blocks and %d unblocks spread",
		sent, streams, processed, 2*rounds, rounds)
	if processed < uint64(sent)*9/10 {
		t.Errorf("the nodes processed %d of %d packets, want at least 90%%", processed, sent)
	}
}

// replicateUntil replicates two blocks and one unblock in each round until done is closed, and returns the number of
// rounds. The nodes take turns in making the entries.
func (c *cluster) replicateUntil(done <-chan struct{}) (rounds int) {
	for {
		src := c.nextSources(2)
		kept, unblocked := src[0], src[1]
		blocker := c.nodes[rounds%len(c.nodes)]
		blocker.mustCtl("block", kept.String())
		blocker.mustCtl("block", unblocked.String())
		c.awaitDropped(c.nodes, kept, unblocked)

		unblocker := c.nodes[(rounds+1)%len(c.nodes)]
		unblocker.mustCtl("unblock", unblocked.String())
		c.awaitNotDropped(c.nodes, unblocked)
		c.awaitDropped(c.nodes, kept)
		rounds++

		for _, r := range c.nodes {
			if err := r.agent.Process.Signal(nullSignal); err != nil {
				c.t.Fatalf("the agent of %s has exited: %v", r.host.Name(), err)
			}
		}
		select {
		case <-done:
			return rounds
		default:
		}
	}
}

// expectUnchangedSince checks that the node has the same members as before, no warnings, and about the same resources.
func (r *rig) expectUnchangedSince(before nodeSnapshot) {
	const megabyte = 1 << 20
	const maxExtraFiles, maxExtraMB = 5, 64
	t := r.t
	name := r.host.Name()

	if members := fmt.Sprint(r.membershipSnapshot()); members != before.members {
		t.Errorf("%s has the members\n%s\nwant them unchanged:\n%s", name, members, before.members)
	}
	peers := r.fetchPeers()
	if peers.Muted != "" {
		t.Errorf("%s is muted (%s), want it to keep replicating", name, peers.Muted)
	}
	if len(peers.Warnings) > 0 {
		t.Errorf("%s has the warnings %q, want none", name, peers.Warnings)
	}

	r.eventually("the agent has closed the streams", func() bool {
		_, _, files := r.resourceUsage()
		return files <= before.files+maxExtraFiles
	})
	_, peak, _ := r.resourceUsage()
	t.Logf("%s: %d MB before, %d MB at most; %d packets rejected, %d malformed, %d streams over the limit",
		name, before.memory/megabyte, peak/megabyte,
		peers.Counters["refused"], peers.Counters["malformed"], peers.Counters["busy"])
	if peak > before.memory+maxExtraMB*megabyte {
		t.Errorf("the memory of %s grew from %d to %d MB, want at most %d MB more",
			name, before.memory/megabyte, peak/megabyte, maxExtraMB)
	}
}

// corruptMessage picks one of the captured messages and usually damages it. If broken is true, no node may accept or
// answer the result.
func corruptMessage(random *rand.Rand, messages [][]byte) (b []byte, broken bool) {
	const longest = 1400 // bytes, so that the result fits into one datagram
	const labelSize = len(gossipLabelHeader)
	noise := func(n int) []byte {
		b := make([]byte, n)
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		return b
	}

	original := messages[random.IntN(len(messages))]
	b = bytes.Clone(original)
	at := random.IntN(len(b))

	switch random.IntN(8) {
	case 0: // only random bytes
		return noise(1 + random.IntN(longest)), true
	case 1: // random bytes after a valid label
		label := b[:min(len(b), labelSize)]
		rest := noise(1 + random.IntN(longest-labelSize))
		return append(label, rest...), true
	case 2: // a truncated message
		return b[:at], true
	case 3: // one flipped bit
		b[at] ^= 1 << random.IntN(8)
		return b, true
	case 4: // the start of one message spliced to the end of another
		other := messages[random.IntN(len(messages))]
		b = append(b[:at], other[min(at, len(other)):]...)
		b = b[:min(len(b), longest)]
		return b, !bytes.HasPrefix(b, original) && !bytes.HasPrefix(b, other)
	case 5: // one extra byte
		b = append(b[:min(len(b), longest-1)], byte(random.Uint32()))
		return b, !bytes.HasPrefix(b, original) // receivers ignore bytes after a complete frame
	}
	return b, false // unmodified replay
}

// sendGossipRequest sends request to the node's gossip port over TCP, and checks that a broken one gets no answer.
func (r *rig) sendGossipRequest(request []byte, broken bool) {
	to := netip.AddrPortFrom(r.smtpAddr(lab.Legitimate4).Addr(), gossipPort)
	conn, err := r.topology.Net.Dial(r.t.Context(), lab.Sources(lab.Attack4, 1)[0], to)
	if err != nil {
		return // this test has filled the node's listen backlog
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(waitTimeout))
	_, _ = conn.Write(request) // the node may close the connection after the first bytes
	_ = conn.(*net.TCPConn).CloseWrite()

	answer, _ := io.ReadAll(conn)
	if broken && len(answer) > 0 {
		r.t.Errorf("%s answered a corrupt request with %d bytes, want no answer", r.host.Name(), len(answer))
	}
}

// sendGarbage sends total garbage packets and some streams. It throttles itself so that the nodes process most of them,
// because a packet that overflows a socket buffer tests nothing.
func (c *cluster) sendGarbage(random *rand.Rand, total int, recorded wireCapture) (sent, streams int) {
	const packetsPerRound, streamsPerRound = 400, 4 // the packets are for each node
	t := c.t
	spoofer, err := c.topology.Net.NewSpoofer()
	if err != nil {
		t.Errorf("open a raw socket: %v", err)
		return 0, 0
	}
	defer spoofer.Close()

	// The spoofed senders are current and potential cluster nodes, and some other hosts.
	var addrs []netip.AddrPort
	for i := range c.topology.MX {
		addrs = append(addrs, netip.AddrPortFrom(lab.MXAddr4(i), gossipPort))
	}
	addrs = append(addrs, netip.AddrPortFrom(lab.Legitimate4, gossipPort),
		netip.MustParseAddrPort("198.18.66.6:6666"), netip.MustParseAddrPort("10.1.2.3:53"))

	var requests sync.WaitGroup
	defer requests.Wait()
	slots := make(chan struct{}, 8) // limits the concurrent streams
	seenBefore := map[*rig]uint64{}
	for _, node := range c.nodes {
		seenBefore[node] = node.gossipPacketsSeen()
	}

	for sent < total {
		for range packetsPerRound {
			for i := range c.nodes {
				b, _ := corruptMessage(random, recorded.packets)
				// Never spoof the target's own address, because the kernel would drop the packet.
				offset := 1 + random.IntN(len(addrs)-1)
				from := addrs[(i+offset)%len(addrs)]
				if err := spoofer.Send(from, addrs[i], b); err != nil {
					t.Errorf("send %d bytes from %s to %s: %v", len(b), from, addrs[i], err)
					return sent, streams
				}
				sent++
			}
		}

		for range streamsPerRound {
			b, broken := corruptMessage(random, recorded.requests)
			slots <- struct{}{}
			node := c.nodes[random.IntN(len(c.nodes))]
			requests.Go(func() {
				defer func() { <-slots }()
				node.sendGossipRequest(b, broken)
			})
			streams++
		}

		// Give each node time to process half of its packets.
		for _, node := range c.nodes {
			end := time.Now().Add(2 * time.Second)
			for node.gossipPacketsSeen()-seenBefore[node] < packetsPerRound/2 && time.Now().Before(end) {
				time.Sleep(2 * time.Millisecond)
			}
			seenBefore[node] = node.gossipPacketsSeen()
		}
	}
	return sent, streams
}

// testBogusBlockFlood has a malicious node block up to hundreds of thousands of addresses, including known senders. The
// nodes that receive mail from those senders must suspend it without losing any mail, and one command must remove its
// blocks from all nodes.
func (c *cluster) testBogusBlockFlood(total int) {
	t := c.t
	mailNodes := c.nodes[:2]
	all := slices.Clone(c.nodes)
	var senders []netip.Addr
	for i := range 15 {
		senders = append(senders, netip.AddrFrom4([4]byte{203, 0, 113, byte(50 + i)}))
	}

	deliver := func(r *rig, a netip.Addr) {
		t.Helper()
		if got := r.sendMail(a, r.smtpAddr(a), lab.LegitimateOptions{Messages: 3}); got.Accepted != 3 {
			t.Errorf("%s accepted %d messages from %s, want 3: %+v", r.host.Name(), got.Accepted, a, got.Result)
		}
	}
	deliverAll := func(r *rig) {
		var deliveries sync.WaitGroup
		for _, a := range senders {
			deliveries.Go(func() { deliver(r, a) })
		}
		deliveries.Wait()
	}

	// The senders become known on the nodes that receive mail.
	for _, r := range mailNodes {
		deliverAll(r)
		r.awaitLogRead()
	}

	blocks := func(r *rig) int { return r.tryStatus().Blocks.Blocks }
	before := map[*rig]int{}
	for _, r := range all {
		before[r] = blocks(r)
	}
	entriesBefore := len(c.awaitConvergence(all...))

	// Those nodes suspend the malicious node when it blocks their known senders.
	start := time.Now()
	malicious := c.startMaliciousNode(total, senders)
	c.awaitMaliciousPeer(all...)
	malicious.sendLine("flood")
	for _, r := range mailNodes {
		c.eventually(r.host.Name()+" suspends the malicious node", func() bool {
			return findPeer(r, malicious.name).Suspended
		})
	}

	// Keep delivering mail until all bogus blocks are replicated. None of them takes effect on those nodes.
	isBehind := func(r *rig) bool {
		peer := findPeer(r, malicious.name)
		return peer.Entries < total || peer.Lag > 0
	}
	rounds := 0
	for replicated := false; !replicated; rounds++ {
		replicated = !slices.ContainsFunc(all, isBehind)
		for _, r := range mailNodes {
			deliver(r, senders[rounds%len(senders)])
		}
	}
	malicious.expectLine("flooded")

	for _, r := range mailNodes {
		deliverAll(r)
		if n := blocks(r); n != before[r] {
			t.Errorf("%s enforces %d blocks, want %d as before the flood", r.host.Name(), n, before[r])
		}
	}

	// The node without mail traffic has no reason to suspend the malicious node, but it limits the number of its
	// blocks.
	idle := all[2]
	c.awaitDropped([]*rig{idle}, bogusAddr(0))
	enforced := blocks(idle) - before[idle]
	const budgetPerMinute = 100_000            // for each peer; it is also the size of the initial burst
	elapsed := time.Since(start) + time.Second // the table rounds the time up
	limit := int(budgetPerMinute * (1 + elapsed.Minutes()))
	least := min(total, 50_000) / 2
	if enforced < least || enforced > limit {
		t.Errorf("%s enforces %d of the malicious node's %d blocks, want %d to %d",
			idle.host.Name(), enforced, total, least, limit)
	}
	t.Logf("%d bogus blocks: %d enforced where no mail goes, none where it does; %d rounds of mail meanwhile",
		total, blocks(idle)-before[idle], rounds)

	// Blocks from the other nodes still replicate.
	attacker := c.nextSource()
	mailNodes[0].blockByDictionaryAttack(attacker)
	c.awaitDropped(all, attacker)

	// One command removes the bogus blocks from all nodes.
	idle.mustCtl("origin", "clear", malicious.name)
	for _, r := range all {
		c.eventually(r.host.Name()+" enforces no block of the malicious node, resumed or not", func() bool {
			r.mustCtl("origin", "resume", malicious.name)
			return blocks(r) == before[r]+1 // the attacker's block remains
		})
	}

	c.awaitNotDropped(all, append(senders, bogusAddr(0), bogusAddr(100))...)
	for _, r := range mailNodes {
		deliver(r, senders[0])
	}

	malicious.stop()
	c.eventually("the earlier entries are still present", func() bool {
		return len(all[0].replicatedEntries()) >= entriesBefore
	})
}

// findPeer returns the named member in r's list of peers, or the zero value.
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
			status := r.tryStatus().Cluster
			return status != nil && status.Alive == len(nodes)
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

// startMaliciousNode starts a node that joins the cluster. In each flood, it blocks blockCount bogus addresses and the
// victims.
func (c *cluster) startMaliciousNode(blockCount int, victims []netip.Addr) *maliciousProcess {
	c.t.Helper()
	i := len(c.nodes)
	keyFile := filepath.Join(c.dir, "malicious.key")
	if err := os.WriteFile(keyFile, []byte(c.key), 0o600); err != nil {
		c.t.Fatal(err)
	}

	p := &maliciousProcess{c: c, name: c.topology.MX[i].Name()}
	config := maliciousConfig{
		Name:       p.name,
		Bind:       netip.AddrPortFrom(lab.MXAddr4(i), gossipPort).String(),
		Peer:       lab.MXAddr4(0).String(),
		KeyFile:    keyFile,
		PeerCount:  len(c.nodes),
		BlockCount: blockCount,
		Victims:    victims,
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

// sendLine writes a line to the node's standard input.
func (p *maliciousProcess) sendLine(word string) {
	p.c.t.Helper()
	if _, err := fmt.Fprintln(p.in, word); err != nil {
		p.c.t.Fatal(err)
	}
}

// expectLine waits for the node's next line of output, which must be word.
func (p *maliciousProcess) expectLine(word string) {
	p.c.t.Helper()
	if !p.out.Scan() || p.out.Text() != word {
		p.c.t.Fatalf("the malicious node printed %q, want %q: %v", p.out.Text(), word, p.out.Err())
	}
}
