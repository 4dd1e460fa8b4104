//go:build linux

package e2e

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const preAcceptConfig = `dns:
  resolvers: [127.0.0.1]
  lists: [{zone: bl.example.net, codes: {"127.0.0.9": 100, "127.0.0.4": 60}}]
  before_accept: true
`

// stubDNSBL is a DNSBL whose listings can be changed and whose responses can be paused or turned off.
type stubDNSBL struct {
	mu           sync.Mutex
	codes        map[netip.Addr]string
	unresponsive bool
	resume       chan struct{} // if not nil, queries about lab sources block until it is closed
	queried      map[netip.Addr]bool
}

func (s *stubDNSBL) set(a netip.Addr, code string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.codes[a] = code
}

func (s *stubDNSBL) code(_ string, a netip.Addr) string {
	s.mu.Lock()
	resume := s.resume
	if s.queried == nil {
		s.queried = map[netip.Addr]bool{}
	}
	s.queried[a] = true
	s.mu.Unlock()
	if resume != nil && a.Unmap().As16()[12] != 127 {
		<-resume
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unresponsive {
		return noResponse
	}
	return s.codes[a]
}

// pauseResponses delays all responses about lab sources until the returned function is called.
func (s *stubDNSBL) pauseResponses() (answer func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	resume := make(chan struct{})
	s.resume = resume
	return sync.OnceFunc(func() {
		s.mu.Lock()
		s.resume = nil
		s.mu.Unlock()
		close(resume)
	})
}

func (s *stubDNSBL) allQueried(list []netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(list, func(a netip.Addr) bool { return !s.queried[a] })
}

// countSYNRetransmits connects to the MTA and returns the number of retransmitted SYNs. It fails the test if there is
// no SMTP greeting.
func (r *rig) countSYNRetransmits(from netip.Addr, to netip.AddrPort) uint32 {
	r.t.Helper()
	n, err := r.dialAndReadGreeting(r.t.Context(), from, to, waitTimeout)
	if err != nil {
		r.t.Fatal(err)
	}
	return n
}

var errNoGreeting = errors.New("no SMTP greeting")

func (r *rig) dialAndReadGreeting(ctx context.Context, from netip.Addr, to netip.AddrPort, wait time.Duration) (retransmits uint32, err error) {
	c, err := r.topology.Net.Dial(ctx, from, to)
	if err != nil {
		return 0, fmt.Errorf("%s cannot connect: %w", from, err)
	}
	defer c.Close()
	raw, err := c.(*net.TCPConn).SyscallConn()
	var info *unix.TCPInfo
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		})
	}
	if err != nil {
		return 0, err
	}
	b := make([]byte, 3)
	_ = c.SetDeadline(time.Now().Add(wait))
	if n, err := c.Read(b); err != nil || string(b[:n]) != "220" {
		return info.Total_retrans, fmt.Errorf("%s: %w: %q, %v", from, errNoGreeting, b[:n], err)
	}
	return info.Total_retrans, nil
}

// connectAttempt is a connection attempt that runs in the background.
type connectAttempt struct {
	from        netip.Addr
	done        chan struct{}
	retransmits uint32
	err         error
}

// startConnect tries to connect from a in the background for up to d. It reconnects if it gets no greeting, because
// during a SYN flood the mail host uses SYN cookies, and a lost ACK then leaves the connection half-open.
func (r *rig) startConnect(a netip.Addr, d time.Duration) *connectAttempt {
	v := &connectAttempt{from: a, done: make(chan struct{})}
	go func() {
		defer close(v.done)
		ctx, cancel := context.WithTimeout(context.Background(), d)
		defer cancel()
		for range 3 {
			var n uint32
			n, v.err = r.dialAndReadGreeting(ctx, a, mxAddr, waitTimeout/4)
			v.retransmits = max(v.retransmits, n)
			if !errors.Is(v.err, errNoGreeting) {
				return
			}
		}
	}()
	return v
}

// startConnects starts concurrent connection attempts from all listed sources.
func (r *rig) startConnects(list ...netip.Addr) (all []*connectAttempt) {
	for _, a := range list {
		all = append(all, r.startConnect(a, waitTimeout))
	}
	return all
}

// expectAdmitted waits for the attempts and checks that each succeeded with at most maxRetransmits retransmitted SYNs.
func (r *rig) expectAdmitted(when string, maxRetransmits uint32, all []*connectAttempt) {
	r.t.Helper()
	for _, v := range all {
		<-v.done
		if v.err != nil || v.retransmits > maxRetransmits {
			r.t.Errorf("%s: %s needed %d SYN retransmissions, %v", when, v.from, v.retransmits, v.err)
		}
	}
}

// expectAdmittedOnLossyLink is like expectAdmitted with one retransmission. A flood can overflow the link to the mail
// host, and any SYN may be among the lost packets, so each of those allows another retransmission.
func (r *rig) expectAdmittedOnLossyLink(when string, all []*connectAttempt) {
	r.t.Helper()
	for _, v := range all {
		<-v.done
	}
	var link netlink.Link
	err := r.topology.Net.Do(func() (err error) {
		link, err = netlink.LinkByName("eth0")
		return err
	})
	if err != nil {
		r.t.Fatal(err)
	}
	r.expectAdmitted(when, 1+uint32(link.Attrs().Statistics.TxDropped), all)
}

// dropsRepeatedSYNs reports whether the first three SYNs of a connection attempt all get no response.
func (r *rig) dropsRepeatedSYNs(from netip.Addr, to netip.AddrPort) bool {
	return lab.ConnectTimesOut(r.t.Context(), r.topology.Net, from, to, 3500*time.Millisecond)
}

// countConnectLines returns the number of connections from a to port 25 that Postfix has logged.
func (r *rig) countConnectLines(a netip.Addr) (n int) {
	r.t.Helper()
	b, err := os.ReadFile(r.mta.LogPath())
	if err != nil {
		r.t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if strings.Contains(line, " postfix/smtpd[") && strings.Contains(line, fmt.Sprintf("]: connect from unknown[%s]", a)) {
			n++
		}
	}
	return n
}

func (r *rig) awaitPreAcceptActive(want bool) {
	r.t.Helper()
	r.eventually(fmt.Sprintf("the pre-accept check is active: %v", want), func() bool {
		h := r.status().Hold
		return h != nil && h.IPv4 == want
	})
}

// TestPreAcceptCheckDropsListedSources checks that a listed source never reaches Postfix. An unlisted source connects
// with its second SYN the first time, and immediately after that. Known senders, allowlisted sources and the submission
// ports are never delayed. A pre-accept block is local to the node, is not saved in the state file, and expires with
// the listing.
func TestPreAcceptCheckDropsListedSources(t *testing.T) {
	r := newRig(t, lab.Options{ProcessLimit: 200}, preAcceptConfig)
	src := lab.Sources(lab.Attack4, 8)
	clean := src[0]
	listed := src[1]
	grey := src[2]
	allowed := src[3]
	fixed := src[4]
	revoked := src[5]
	six := []netip.Addr{lab.Sources(lab.Attack6, 1)[0], lab.Sources(lab.Attack6, 1)[0]}
	s := &stubDNSBL{codes: map[netip.Addr]string{lab.Sources(lab.Attack6, 2)[1]: "127.0.0.9", listed: "127.0.0.9", grey: "127.0.0.4", allowed: "127.0.0.9", fixed: "127.0.0.9", revoked: "127.0.0.9"}}
	r.serveDNSBLs(s.code)

	// Create a known sender before enabling the pre-accept check.
	r.writeConfig(strings.Replace(preAcceptConfig, "before_accept: true", "before_accept: false", 1))
	r.start()
	if h := lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3}); h.Accepted != 3 {
		t.Fatalf("%+v", h)
	}
	r.awaitLogRead()
	s.set(lab.Legitimate4, "127.0.0.9")
	r.mustCtl("allow", "add", allowed.String())
	if code := r.stop(); code != 0 {
		t.Fatalf("exit %d", code)
	}
	r.writeConfig(preAcceptConfig)
	r.start()
	r.awaitPreAcceptActive(true)

	for i, want := range []uint32{1, 0, 0} {
		if n := r.countSYNRetransmits(clean, mxAddr); n != want {
			t.Errorf("connection %d of an unlisted source needed %d SYN retransmissions", i+1, n)
		}
	}
	if n := r.countSYNRetransmits(grey, mxAddr); n != 1 {
		t.Errorf("a source listed below the threshold needed %d SYN retransmissions", n)
	}
	for i, want := range []uint32{1, 0} { // only the first connection from the /64 is delayed
		if n := r.countSYNRetransmits(six[i], mxAddr6); n != want {
			t.Errorf("connection %d of an IPv6 source needed %d SYN retransmissions", i+1, n)
		}
	}
	if !r.dropsRepeatedSYNs(lab.Sources(lab.Attack6, 2)[1], mxAddr6) {
		t.Error("a listed IPv6 source is not dropped")
	}
	for _, a := range []netip.Addr{lab.Legitimate4, allowed} {
		if n := r.countSYNRetransmits(a, mxAddr); n != 0 {
			t.Errorf("%s needed %d SYN retransmissions", a, n)
		}
	}
	if n := r.countSYNRetransmits(listed, submissionAddr); n != 0 {
		t.Errorf("a submission needed %d SYN retransmissions", n)
	}

	if !r.dropsRepeatedSYNs(listed, mxAddr) {
		t.Error("a listed source is not dropped")
	}
	w := r.why(listed)
	d := w.Decision
	if !d.Drop || d.By == nil || !d.By.Local || d.By.Cause != block.DNSBL || d.Scope != block.ScopeMX || !strings.Contains(w.Before, "bl.example.net") {
		t.Errorf("%+v", w)
	}
	if left := time.Until(d.Until); left > 62*time.Second {
		t.Errorf("the listing has a TTL of 60 s, but the block lasts %s", left)
	}
	if r.connectTimesOut(listed, submissionAddr) {
		t.Error("its submission port is closed")
	}
	if out := r.mustCtl("why", "--long", listed.String()); !strings.Contains(out, "is lifted when the DNSBL listing ends") || !strings.Contains(out, "DNSBLs queried at") {
		t.Errorf("%s", out)
	}
	if w := r.why(grey); w.Decision.Drop || !strings.Contains(w.Before, "below the threshold") {
		t.Errorf("%+v", w)
	}
	h := r.status().Hold
	if !h.IPv6 || h.Listed != 2 || h.Clean < 2 || h.Unanswered != 0 || h.Known < 1 {
		t.Errorf("%+v", h)
	}
	if out := r.mustCtl("status"); !strings.Contains(out, " lookups, 2 blocked") {
		t.Errorf("%s", out)
	}

	// After a manual unblock, the source connects without delay because it is not looked up again.
	if !r.dropsRepeatedSYNs(fixed, mxAddr) {
		t.Error("a listed source is not dropped")
	}
	r.mustCtl("unblock", fixed.String())
	if n := r.countSYNRetransmits(fixed, mxAddr); n != 0 {
		t.Errorf("an unblocked source needed %d SYN retransmissions", n)
	}

	// Pre-accept blocks do not survive a restart: the new agent admits the source, which is no longer listed.
	if r.countConnectLines(listed) != 0 || r.countConnectLines(clean) != 3 {
		t.Errorf("connect lines: listed %d, clean %d", r.countConnectLines(listed), r.countConnectLines(clean))
	}
	s.set(listed, "")
	r.kill()
	r.start()
	r.eventually("the block is forgotten", func() bool { return !r.connectTimesOut(listed, mxAddr) })
	if w := r.why(listed); w.Decision.Drop || len(w.Entries) > 0 {
		t.Errorf("%+v", w)
	}
	for _, a := range []netip.Addr{clean, grey} {
		if n := r.countSYNRetransmits(a, mxAddr); n != 0 {
			t.Errorf("after a restart %s needed %d SYN retransmissions", a, n)
		}
	}

	// Suspending a DNSBL revokes the blocks that it caused.
	r.awaitPreAcceptActive(true)
	if !r.dropsRepeatedSYNs(revoked, mxAddr) {
		t.Error("a listed source is not dropped")
	}
	s.set(revoked, "127.255.255.254")
	s.set(src[6], "127.255.255.254")
	r.countSYNRetransmits(src[6], mxAddr)
	r.awaitPreAcceptActive(false)
	r.eventually("the block from the suspended DNSBL is revoked", func() bool { return !r.why(revoked).Decision.Drop })
	if n := r.countSYNRetransmits(revoked, mxAddr) + r.countSYNRetransmits(src[7], mxAddr); n != 0 {
		t.Errorf("%d SYN retransmissions were needed although no DNSBL is usable", n)
	}
}

// TestPreAcceptCheckFailsOpen checks that legitimate clients can connect if DNS is down, or if the agent is killed or
// restarted with queries pending.
func TestPreAcceptCheckFailsOpen(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRig(t, lab.Options{ProcessLimit: 200}, preAcceptConfig)
	src := lab.Sources(lab.Attack4, 40)
	next := func() (a netip.Addr) {
		a = src[0]
		src = src[1:]
		return a
	}
	s := &stubDNSBL{codes: map[netip.Addr]string{}}
	r.serveDNSBLs(s.code)
	r.start()
	r.awaitPreAcceptActive(true)
	if n := r.countSYNRetransmits(next(), mxAddr); n != 1 {
		t.Fatalf("invalid test setup: %d SYN retransmissions, want 1", n)
	}

	// Kill the agent with queries pending. The eBPF program notices within two seconds. Until then, each new source is
	// delayed by one second.
	answer := s.pauseResponses()
	defer func() { answer() }()
	held := []netip.Addr{next(), next(), next(), next()}
	s.set(held[3], "127.0.0.9") // listed, but the agent is killed before it can block the source
	all := r.startConnects(held...)
	r.eventually("the DNSBL has received the queries", func() bool { return s.allQueried(held) })
	r.kill()
	answer()
	r.expectAdmitted("killed with queries pending", 1, all)
	waited := 0
	for at := 0; at < 3; at++ {
		n := r.countSYNRetransmits(next(), mxAddr)
		if n > 1 || waited > 3 {
			t.Fatalf("%d sources were delayed after the kill; the next needed %d SYN retransmissions", waited, n)
		}
		if n == 1 {
			waited = waited + 1
			at = -1
		}
	}
	r.start()
	r.awaitPreAcceptActive(true)
	came := func(a netip.Addr) { // a listed source that got through gets a regular block
		t.Helper()
		if by := r.awaitBlock(a).Decision.By; by == nil || by.Local {
			t.Errorf("%+v", by)
		}
	}
	came(held[3])

	// Restart the agent with queries pending. No source may be delayed a second time.
	answer = s.pauseResponses()
	held = []netip.Addr{next(), next(), next(), next()}
	s.set(held[3], "127.0.0.9")
	all = r.startConnects(held...)
	r.eventually("the DNSBL has received the queries", func() bool { return s.allQueried(held) })
	if code := r.stop(); code != 0 {
		t.Fatalf("exit %d", code)
	}
	r.start()
	answer()
	r.expectAdmitted("stopped with queries pending", 1, all)
	r.awaitPreAcceptActive(true)
	r.expectAdmitted("after the restart", 0, r.startConnects(held[:3]...))
	came(held[3])

	// When DNS is down, the first source is delayed. The agent then notices and stops delaying others.
	r.kill()
	r.start()
	r.awaitPreAcceptActive(true)
	s.mu.Lock()
	s.unresponsive = true
	s.mu.Unlock()
	if n := r.countSYNRetransmits(next(), mxAddr); n > 1 {
		t.Errorf("%d SYN retransmissions while DNS is down", n)
	}
	r.awaitPreAcceptActive(false)
	for range 3 {
		if n := r.countSYNRetransmits(next(), mxAddr); n > 1 {
			t.Errorf("%d SYN retransmissions while DNS is down", n)
		}
	}
	if b := r.status().Blocks.Blocks; b != 2 {
		t.Errorf("%d are blocked:\n%s", b, r.mustCtl("list"))
	}
}

// TestPreAcceptCheckResistsSpoofedSYNs sends SYNs from 100,000 spoofed sources, including listed and legitimate ones.
// No client may be delayed by more than a second, no unlisted address may be blocked, and no block may outlast its
// listing. The flood may use at most half of the DNSBL's query budget, even across restarts.
func TestPreAcceptCheckResistsSpoofedSYNs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	const daily = 200
	few := strings.Replace(preAcceptConfig, "100, ", fmt.Sprintf("100}, daily: %d, rate: 50}, {zone: other.example.net, codes: {", daily), 1)
	r := newRig(t, lab.Options{ProcessLimit: 200}, few)
	src := lab.Sources(lab.Attack4, 60)
	legitimate := src[:20]
	fresh := src[20:30]
	bad := src[30]
	s := &stubDNSBL{codes: map[netip.Addr]string{bad: "127.0.0.9"}}
	isListed := func(a netip.Addr) bool { return spoofedPrefix.Contains(a) && a.As4()[3]%4 == 0 }
	r.serveDNSBLs(func(zone string, a netip.Addr) string {
		if zone == "bl.example.net" && isListed(a) {
			return "127.0.0.9"
		}
		if zone == "bl.example.net" {
			return s.code(zone, a)
		}
		return ""
	})
	r.start()
	r.awaitPreAcceptActive(true)
	done := make(chan error, 1)
	startTime := time.Now()
	go func() { done <- r.sendSpoofedSYNs(100_000, legitimate...) }()
	for group := range slices.Chunk(legitimate, 4) {
		r.expectAdmittedOnLossyLink("in the flood", r.startConnects(group...))
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	flood := time.Since(startTime)
	r.expectAdmitted("after the flood", 1, r.startConnects(fresh...))
	r.expectAdmitted("after the flood, again", 0, r.startConnects(legitimate...))
	for _, a := range slices.Concat(legitimate, fresh) {
		if w := r.why(a); w.Decision.Drop {
			t.Errorf("%s", w.Words)
		}
	}

	st := r.status()
	h := st.Hold
	// The budget is 50 queries per second, with a burst of 50.
	if maxHeld := 50*(flood.Seconds()+2) + 100; h.Held < 50 || float64(h.Held) > maxHeld || st.Packets["pass_not_blocked"] < 80_000 {
		t.Errorf("of 100,000 spoofed SYNs in %s: %+v, %v", flood, h, st.Packets)
	}
	if h.Listed == 0 || h.Listed > daily/2 {
		t.Errorf("%d spoofed sources were found listed: %+v", h.Listed, h)
	}
	blocks := ctlJSON[control.List](r, "list").Entries
	if uint64(len(blocks)) > h.Listed {
		t.Errorf("%d are blocked, %d were found listed", len(blocks), h.Listed)
	}
	for _, e := range blocks {
		if !isListed(e.Prefix.Addr()) || !e.Local || e.Cause != block.DNSBL || time.Until(e.Until) > 62*time.Second {
			t.Errorf("blocked: %+v", e)
		}
	}
	// The rest of the query budget is reserved for clients that complete a connection, also after a restart.
	r.eventually("the pre-accept share of the query budget is used up", func() bool {
		i := 0
		for ; i < 60 && r.status().Hold.IPv4; i++ {
			if err := r.sendSpoofedSYNs(50); err != nil {
				t.Fatal(err)
			}
			time.Sleep(20 * time.Millisecond)
		}
		return strings.Contains(r.status().Hold.Why, "has used up its query budget for pre-accept lookups")
	})
	left := r.status().DNS.Lists[0].Left
	if left < daily/2-20 { // allow 20 queries for real clients and DNSBL self-tests
		t.Errorf("%d of %d queries are left", left, daily)
	}
	if code := r.stop(); code != 0 {
		t.Fatalf("exit %d", code)
	}
	r.start()
	r.eventually("the DNSBLs are tested", func() bool { return r.status().DNS.Lists[0].IPv4 == "ok" })
	if h := r.status().Hold; h.IPv4 {
		t.Errorf("a restart renewed the pre-accept share of the query budget: %+v", h)
	}
	r.expectAdmitted("with the share spent", 0, r.startConnects(bad))
	if by := r.awaitBlock(bad).Decision.By; by == nil || by.Local {
		t.Errorf("%+v", by)
	}
	t.Logf("flood %s, %+v, %d left", flood, h, left)
}

// TestPreAcceptCheckSurvivesMapResize grows the BPF maps, which also replaces the program, while sources are being
// delayed. Each source must still be admitted or dropped according to the DNSBL. The test also checks that SIGHUP
// changes the number of sources that may be delayed.
func TestPreAcceptCheckSurvivesMapResize(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	if testenv.Long.IsMet() {
		runAlone(t) // filling the map loads all processors
	}
	config := strings.Replace(preAcceptConfig, "before_accept: true", "before_accept: false", 1) + "traps: [honeypot@example.org]\n"
	r := newRig(t, lab.Options{ProcessLimit: 200}, config)
	src := lab.Sources(lab.Attack4, 400)
	s := &stubDNSBL{codes: map[netip.Addr]string{}}
	for i, a := range src {
		if i%2 == 1 {
			s.codes[a] = "127.0.0.9"
		}
	}
	r.serveDNSBLs(s.code)
	const full = 1 << 16 // initial capacity of the BPF map
	if testenv.Long.IsMet() {
		r.start()
		r.logSpamtrapHits(0, full-2000)
		r.eventually("all are blocked", func() bool { return r.status().Blocks.Blocks == full-2000 })
		if code := r.stop(); code != 0 {
			t.Fatalf("exit %d", code)
		}
	}
	config = strings.Replace(config, "before_accept: false", "before_accept: true", 1)
	r.writeConfig(strings.Replace(config, "60}}]", "60}, rate: 20}]", 1))
	r.start()
	r.awaitPreAcceptActive(true)
	if n := r.status().Hold.Budget; n != 20 {
		t.Errorf("%d a second may be held", n)
	}
	r.writeConfig(strings.Replace(config, "60}}]", "60}, rate: 10000}]", 1))
	if err := r.agent.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	at := 0
	r.eventually("the new budget applies", func() bool { return r.status().Hold.Budget == 200 })
	r.eventually("the changed list is tested, and sources are held", func() bool {
		at += 2
		return r.countSYNRetransmits(src[at-2], mxAddr) == 1
	})

	if !testenv.Long.IsMet() {
		t.Log("the maps do not grow here, because 67,000 blocks take too long; MXSHIELD_TEST_LONG=1 makes them, and package bpf tests the growth of empty maps")
		return
	}

	before := r.mapGeneration()
	var all []*connectAttempt
	come := func() {
		all = append(all, r.startConnect(src[at], waitTimeout), r.startConnect(src[at+1], 3500*time.Millisecond))
		at += 2
		time.Sleep(20 * time.Millisecond) // stay below the query budget so that every source is delayed
	}
	for range 20 {
		come()
	}
	r.logSpamtrapHits(full-2000, 4000)
	for end := time.Now().Add(waitTimeout); r.mapGeneration() == before && at < len(src)-40; come() {
		if time.Now().After(end) {
			break
		}
	}
	if r.mapGeneration() == before {
		t.Fatalf("the tables have not grown: %+v", r.status().Blocks)
	}
	for range 20 {
		come()
	}
	refused, waited := 0, 0
	for i, v := range all {
		<-v.done
		var w control.Why
		if err := r.client().Get(t.Context(), "/v1/why", url.Values{"prefix": {v.from.String()}}, &w); err != nil {
			t.Fatal(err)
		}
		switch {
		case i%2 == 0:
			if v.err != nil || v.retransmits > 1 || w.Decision.Drop {
				t.Errorf("an unlisted source needed %d SYN retransmissions, %v; %s", v.retransmits, v.err, w.Before)
			}
			waited += int(v.retransmits)
		case v.err != nil:
			refused++
			if !w.Decision.Drop {
				t.Errorf("dropped: %v, but %s; %s", v.err, w.Words, w.Before)
			}
		case w.Before != "" && !strings.Contains(w.Before, "timed out"): // DNS can be late on a busy machine
			t.Errorf("a listed source was admitted: %s; %s", w.Words, w.Before)
		}
	}
	if refused == 0 || waited == 0 {
		t.Errorf("invalid test setup: %d were delayed, %d were dropped", waited, refused)
	}
	t.Logf("%d connections, %d delayed, %d dropped, generation %s -> %s", len(all), waited, refused, before, r.mapGeneration())
}

// mapGeneration returns the name of the pin directory of the BPF maps in use.
func (r *rig) mapGeneration() string {
	list, err := filepath.Glob(filepath.Join(r.pinDir, "gen-*"))
	if err != nil || len(list) == 0 {
		r.t.Fatalf("%v %v", list, err)
	}
	return filepath.Base(list[len(list)-1])
}

// logSpamtrapHits appends spamtrap hits from n sources to the mail log. Each source is in a different /24.
func (r *rig) logSpamtrapHits(from, n int) {
	r.t.Helper()
	f, err := os.OpenFile(r.mta.LogPath(), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	w := bufio.NewWriter(f)
	stamp := time.Now().Format(time.Stamp)
	for i := from; i < from+n; i++ {
		fmt.Fprintf(w, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%d.%d.%d.7]: 550 5.1.1 <honeypot@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<a@example.net> to=<honeypot@example.org> proto=ESMTP helo=<x>\n",
			stamp, 11+i>>16, i>>8&255, i&255)
	}
	if err := w.Flush(); err != nil {
		r.t.Fatal(err)
	}
}

// spoofedPrefix contains the spoofed source addresses, and spoofedCount is the number generated so far.
var (
	spoofedPrefix = netip.MustParsePrefix("198.19.0.0/16")
	spoofedCount  atomic.Uint32
)

// sendSpoofedSYNs sends n SYNs from nonexistent sources to the MX port. Some of the first SYNs carry the addresses in
// real instead.
func (r *rig) sendSpoofedSYNs(n int, real ...netip.Addr) error {
	return r.topology.Net.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		to := &unix.SockaddrInet4{Addr: mxAddr.Addr().As4()}
		p := make([]byte, 40)
		p[0], p[8], p[9], p[32], p[33] = 0x45, 64, unix.IPPROTO_TCP, 0x50, 2
		binary.BigEndian.PutUint16(p[2:], 40)
		copy(p[16:], to.Addr[:])
		binary.BigEndian.PutUint16(p[22:], mxAddr.Port())
		binary.BigEndian.PutUint16(p[34:], 64240)
		for i := range n {
			// Scatter the addresses so that consecutive floods use different sources.
			binary.BigEndian.PutUint32(p[12:], 198<<24|19<<16|uint32(spoofedCount.Add(1)*40503)&0xffff)
			if k := i / 2; k < len(real) && i%2 == 0 {
				copy(p[12:], real[k].AsSlice()) // sent early, while query budget remains
			}
			binary.BigEndian.PutUint16(p[20:], uint16(1024+i%60000))
			binary.BigEndian.PutUint32(p[24:], uint32(i))
			// Compute the TCP checksum over the pseudo-header and the segment.
			sum := uint32(unix.IPPROTO_TCP + 20)
			p[36], p[37] = 0, 0
			for j := 12; j < 40; j += 2 {
				sum += uint32(binary.BigEndian.Uint16(p[j:]))
			}
			sum = sum>>16 + sum&0xffff
			sum += sum >> 16
			binary.BigEndian.PutUint16(p[36:], ^uint16(sum))
			for {
				if err = unix.Sendto(fd, p, 0, to); !errors.Is(err, unix.ENOBUFS) {
					break
				}
				time.Sleep(time.Millisecond)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}
