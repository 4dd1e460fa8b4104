package bpf

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/features"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// testLink connects a mail host and an attacker, in two anonymous network namespaces, with a veth pair. The test's
// goroutine is locked to a thread in the mail host's namespace. The thread and the namespaces end with the test.
type testLink struct {
	host, attacker netns.NsHandle
	dev            netlink.Link // the mail host's end of the veth pair
	peer           netlink.Link // the attacker's end; set only for real NICs
	tx, rx         int          // AF_PACKET socket of the attacker; raw TCP socket of the mail host
	seq            uint32
	tags           []uint16 // VLAN EtherTypes of outgoing frames
}

const hostDev, peerDev = "mx0.25", "attacker0" // the name contains a dot, like that of a VLAN interface

func newNS(t testing.TB) netns.NsHandle {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	ns, err := netns.New() // also switches the thread to the new namespace
	if err != nil {
		t.Fatal("cannot make a network namespace:", err)
	}
	t.Cleanup(func() { ns.Close() })
	return ns
}

// enterNewNS locks the test to its own thread in a new network namespace.
func enterNewNS(t *testing.T) netns.NsHandle {
	t.Helper()
	requireBPF(t)
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	ns := newNS(t)
	must(t, netlink.LinkSetUp(mustLinkByName(t, "lo")))
	return ns
}

func newVethPair(t testing.TB) *testLink {
	t.Helper()
	requireBPF(t)
	runtime.LockOSThread()
	w := &testLink{attacker: newNS(t)}
	w.host = newNS(t)
	w.createVeth(t)

	var err error
	w.rx, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	must(t, err)
	t.Cleanup(func() { unix.Close(w.rx) })
	return w
}

// createVeth creates the veth pair. It can be called again after the pair was deleted.
func (w *testLink) createVeth(t testing.TB) {
	t.Helper()
	must(t, netlink.LinkAdd(&netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: hostDev},
		PeerName:      peerDev,
		PeerNamespace: netlink.NsFd(w.attacker),
	}))
	w.dev = mustLinkByName(t, hostDev)
	addr, err := netlink.ParseAddr("198.18.255.1/16")
	must(t, err)
	must(t, netlink.AddrAdd(w.dev, addr))
	must(t, netlink.LinkSetUp(w.dev))

	must(t, netns.Set(w.attacker))
	defer func() { must(t, netns.Set(w.host)) }()
	peer := mustLinkByName(t, peerDev)
	must(t, netlink.LinkSetUp(peer))
	w.tx, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	tx := w.tx
	t.Cleanup(func() { unix.Close(tx) })
	must(t, unix.Bind(w.tx, &unix.SockaddrLinklayer{Ifindex: peer.Attrs().Index}))
	// Packets are lost until the carrier is up.
	eventually(t, "the carrier is up", func() bool {
		return mustLinkByName(t, peerDev).Attrs().OperState == netlink.OperUp
	})
}

// send sends a SYN from src, with a sequence number that identifies it.
func (w *testLink) send(src string, seq uint32) error {
	pkt := frame{src: src, port: 25, tags: w.tags}.bytes()
	copy(pkt, w.dev.Attrs().HardwareAddr)
	binary.BigEndian.PutUint32(pkt[14+4*len(w.tags)+20+4:], seq)
	for {
		_, err := unix.Write(w.tx, pkt)
		if err == unix.ENOBUFS || err == unix.EAGAIN {
			continue
		}
		return err
	}
}

// receive returns the source and sequence number of the next packet that reached the mail host's stack, or false after
// the timeout.
func (w *testLink) receive(timeout time.Duration) (src netip.Addr, seq uint32, ok bool) {
	tv := unix.NsecToTimeval(int64(max(timeout, time.Microsecond)))
	_ = unix.SetsockoptTimeval(w.rx, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv)
	b := make([]byte, 256)
	n, _, err := unix.Recvfrom(w.rx, b, 0)
	if err != nil || n < 40 {
		return netip.Addr{}, 0, false
	}
	return netip.AddrFrom4([4]byte(b[12:16])), binary.BigEndian.Uint32(b[24:]), true
}

const attackerIP, legitimateIP = "198.18.0.66", "198.18.0.5"

// passes reports whether a packet from src reaches the mail host. It then sends a marker packet from a legitimate
// source and waits for that, because a veth does not reorder packets.
func (w *testLink) passes(t testing.TB, src string) bool {
	t.Helper()
	w.seq += 2
	must(t, w.send(src, w.seq))
	deadline := time.Now().Add(time.Minute)
	passed := false
	for time.Now().Before(deadline) {
		must(t, w.send(legitimateIP, w.seq+1))
		for {
			from, seq, ok := w.receive(200 * time.Millisecond)
			if !ok {
				break // the marker was lost while the carrier came up, so resend it
			}
			if from.String() == src && seq == w.seq {
				passed = true
			}
			if from.String() == legitimateIP && seq == w.seq+1 {
				return passed
			}
		}
	}
	t.Fatal("packets of the legitimate source do not arrive")
	return false
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustLinkByName(t testing.TB, name string) netlink.Link {
	t.Helper()
	l, err := netlink.LinkByName(name)
	must(t, err)
	return l
}

func eventually(t testing.TB, what string, f func() bool) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for !f() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after a minute waiting until %s", what)
		}
		time.Sleep(time.Millisecond)
	}
}

func wantHint(t *testing.T, err error, words ...string) {
	t.Helper()
	if err == nil {
		t.Fatalf("no error; want one with %q", words)
	}
	var h interface{ HintText() string }
	text := err.Error()
	if !errors.As(err, &h) {
		t.Errorf("no hint: %v", err)
	} else {
		text += "\nhint: " + h.HintText()
	}
	for _, word := range words {
		if !strings.Contains(text, word) {
			t.Errorf("%q is not in: %s", word, text)
		}
	}
	t.Log("error:", text)
}

func singleAttachment(t *testing.T, s *Shield) Attachment {
	t.Helper()
	all, err := s.Attachments()
	must(t, err)
	if len(all) != 1 {
		t.Fatalf("attachments: %+v, want exactly one", all)
	}
	return all[0]
}

func blockAttacker(t testing.TB, s *Shield) {
	t.Helper()
	must(t, s.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, time.Time{}))
}

// Every mode drops packets, and each mode change leaves exactly one program. TestModeChangeLeaksNoPackets covers the
// other transitions.
func TestEveryAttachModeDropsPackets(t *testing.T) {
	w := newVethPair(t)
	pins := testPins(t)
	for _, mode := range []Mode{TCX, Native, Generic, TCX, Generic, Native, Clsact, Generic, TCX, Auto, Clsact, Native} {
		if mode == TCX && !haveTCX() {
			continue
		}
		s := openTestShield(t, Options{Pins: pins, Interfaces: []string{hostDev}, Attach: mode})
		must(t, s.Attach())
		blockAttacker(t, s)
		want := mode
		if mode == Auto {
			want = Native
		}
		if at := singleAttachment(t, s); at.Mode != want || at.Interface != hostDev || at.Index != w.dev.Attrs().Index {
			t.Fatalf("%s: %+v", mode, at)
		}
		if w.passes(t, attackerIP) {
			t.Errorf("%s: a packet of the blocked source passed", mode)
		}
		if q, err := link.QueryPrograms(link.QueryOptions{Target: w.dev.Attrs().Index, Attach: ebpf.AttachTCXIngress}); err == nil && mode != TCX && len(q.Programs) > 0 {
			t.Errorf("%s: the tcx program is left", mode)
		}
		if f, err := listFilters(w.dev.Attrs().Index); err != nil || mode != Clsact && len(f) > 0 {
			t.Errorf("%s: a filter is left: %v", mode, err)
		}
		s.Close()
	}
}

// A new process with different ports takes over under traffic. The link is kept, the program is replaced, and no packet
// of the blocked source passes.
func TestRestartLeaksNoPackets(t *testing.T) {
	for _, mode := range []Mode{Native, TCX, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			if mode == TCX {
				requireTCX(t)
			}
			w := newVethPair(t)
			opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: mode}
			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Attach())
			first := singleAttachment(t, s)

			var sent, legitimate, leaked atomic.Uint64
			const window = 32 // limits legitimate packets in flight, so that a slow machine keeps up
			stop := make(chan struct{})
			var wg sync.WaitGroup
			wg.Add(2)
			go func() {
				defer wg.Done()
				lost := uint64(0)
				for i := uint32(0); ; i++ {
					select {
					case <-stop:
						return
					default:
					}
					src := attackerIP
					if i%16 == 0 {
						src = legitimateIP
						full := time.Now().Add(20 * time.Millisecond) // after this, packets count as lost
						for on := uint64(i / 16); on > legitimate.Load()+lost+window; {
							if time.Now().After(full) {
								lost = on - legitimate.Load()
							}
							runtime.Gosched()
						}
					}
					if err := w.send(src, i); err != nil {
						t.Error(err)
						return
					}
					sent.Add(1)
				}
			}()
			go func() {
				defer wg.Done()
				for {
					src, _, ok := w.receive(50 * time.Millisecond)
					switch {
					case ok && src.String() == attackerIP:
						leaked.Add(1)
					case ok:
						legitimate.Add(1)
					default:
						select {
						case <-stop:
							return
						default:
						}
					}
				}
			}()
			flowing := func() {
				n := legitimate.Load()
				eventually(t, "packets flow", func() bool { return legitimate.Load() > n+20 })
			}
			flowing()
			var last Attachment
			restarts := 2
			if testenv.Long.IsMet() {
				restarts = 20
			}
			for i := range restarts {
				s.Close()
				flowing()
				opts.SubmissionPorts = []uint16{uint16(1000 + i)}
				s = openTestShield(t, opts)
				must(t, s.Attach())
				last = singleAttachment(t, s)
				if last.LinkID != first.LinkID {
					t.Errorf("link %d became %d", first.LinkID, last.LinkID)
				}
				flowing()
			}
			close(stop)
			wg.Wait()
			if last.ProgramID == first.ProgramID {
				t.Error("the program was not replaced")
			}
			c, err := s.Counters()
			must(t, err)
			if n := leaked.Load(); n > 0 {
				t.Errorf("%d packets of the blocked source passed", n)
			}
			t.Logf("%d packets sent, %d dropped, %d legitimate ones passed", sent.Load(), c.Drops(), legitimate.Load())
			if c.Drops() < sent.Load()/2 {
				t.Errorf("only %d drops counted", c.Drops())
			}
			// Each restart, and the end of the burst, discards what the CPUs have not yet added to the entry.
			maxMissing := uint64((restarts + 1) * runtime.NumCPU() * (dropStep - 1))
			if r, _, _ := s.Lookup(netip.MustParsePrefix(attackerIP + "/32")); c.Drops()-r.Drops > maxMissing {
				t.Errorf("the entry counts %d drops, want up to %d fewer than the total of %d", r.Drops, maxMissing, c.Drops())
			}
		})
	}
}

func loadForeignXDP(t *testing.T, name string) *ebpf.Program {
	t.Helper()
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name:         name,
		Type:         ebpf.XDP,
		License:      "GPL",
		Instructions: asm.Instructions{asm.LoadImm(asm.R0, 2, asm.DWord), asm.Return()},
	})
	must(t, err)
	t.Cleanup(func() { prog.Close() })
	return prog
}

func TestAttachAlongsideForeignXDPProgram(t *testing.T) {
	w := newVethPair(t)
	other := loadForeignXDP(t, "somebody_else")
	l, err := link.AttachXDP(link.XDPOptions{Program: other, Interface: w.dev.Attrs().Index, Flags: link.XDPDriverMode})
	must(t, err)
	defer l.Close()
	info, err := other.Info()
	must(t, err)
	id, _ := info.ID()
	for _, mode := range []Mode{Native, Generic} {
		s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: mode})
		wantHint(t, s.Attach(), hostDev, "somebody_else", fmt.Sprint(id), "attach: auto")
		s.Close()
	}
	// Auto, which the hint suggests, works alongside the other program. It sets a note and logs no warning.
	var log logBuffer
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Log: log.logger()})
	blockAttacker(t, s)
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Mode != fallbackMode() || !strings.Contains(at.Note, "somebody_else") || len(log.warnings()) > 0 {
		t.Errorf("alongside another program: %+v, %s", at, log.warnings())
	}
	if plans, err := Plans([]string{hostDev}, Auto); err != nil || plans[0].Ways[0] != fallbackMode() || !strings.Contains(plans[0].Why, "somebody_else") {
		t.Errorf("planned: %+v, %v", plans, err)
	}
	if w.passes(t, attackerIP) {
		t.Error("alongside another program: a packet of the blocked source passed")
	}
}

// A second agent with a different pin directory cannot attach to the same interface.
func TestAttachRejectsInterfaceOfAnotherAgent(t *testing.T) {
	newVethPair(t)
	must(t, openTestShield(t, Options{Interfaces: []string{hostDev}}).Attach())
	wantHint(t, openTestShield(t, Options{Interfaces: []string{hostDev}}).Attach(), "different pin directory")
}

func TestOpenRejectsLockedPinDirectory(t *testing.T) {
	pins := testPins(t)
	openTestShield(t, Options{Pins: pins})
	_, err := Open(Options{Pins: pins})
	wantHint(t, err, "another agent", pins)
}

func TestOpenHandlesForeignPins(t *testing.T) {
	pins := testPins(t)
	openTestShield(t, Options{Pins: pins}).Close()
	gen := filepath.Join(pins, generationDirName(1))
	path := filepath.Join(gen, "exact-v4")
	for _, spec := range []ebpf.MapSpec{
		{Type: ebpf.Hash, KeySize: 4, ValueSize: 64, MaxEntries: 8, Flags: unix.BPF_F_NO_PREALLOC},
		{Type: ebpf.Array, KeySize: 4, ValueSize: 24, MaxEntries: 8, Flags: unix.BPF_F_MMAPABLE},
		{Type: ebpf.Array, KeySize: 4, ValueSize: 64, MaxEntries: 8},
	} {
		m, err := ebpf.NewMap(&spec)
		must(t, err)
		must(t, os.Remove(path))
		must(t, m.Pin(path))
		_, err = Open(Options{Pins: pins, MaxExact: 1024})
		wantHint(t, err, path, "mxshieldctl off --purge && mxshieldctl on")
		m.Close()
	}
	prog := loadForeignXDP(t, "somebody_else")
	must(t, os.Remove(path))
	must(t, prog.Pin(path))
	_, err := Open(Options{Pins: pins, MaxExact: 1024})
	wantHint(t, err, path, "mxshieldctl off --purge && mxshieldctl on")
	must(t, prog.Unpin())
	_, err = Off(pins, true) // the purge that the hints recommend
	must(t, err)
	must(t, os.Mkdir(pins, 0o700))

	// A foreign pin is logged and left in place.
	must(t, prog.Pin(filepath.Join(pins, "visitor")))
	var log bytes.Buffer
	s := openTestShield(t, Options{Pins: pins, Log: slog.New(slog.NewTextHandler(&log, nil))})
	if !strings.Contains(log.String(), filepath.Join(pins, "visitor")) {
		t.Errorf("the foreign pin was not logged: %s", log.String())
	}
	s.Close()
	// A pinned map of a different size is kept, with a warning.
	log.Reset()
	s = openTestShield(t, Options{Pins: pins, MaxCIDRs: 7, Log: slog.New(slog.NewTextHandler(&log, nil))})
	if got := s.tables.gen.maps[shieldMapCidrV4].MaxEntries(); got != 1024+1 || !strings.Contains(log.String(), "differs from the configured size") {
		t.Errorf("size %d; %s", got, log.String())
	}
	s.Close()
	if _, err := Off(pins, true); err != nil {
		t.Error(err)
	}
	if names, _ := os.ReadDir(pins); len(names) != 1 || names[0].Name() != "visitor" {
		t.Errorf("after the purge there is %v", names)
	}
}

func TestOpenRequiresBPFFileSystem(t *testing.T) {
	requireBPF(t)
	for _, dir := range []string{t.TempDir(), filepath.Join(t.TempDir(), "not", "yet")} {
		_, err := Open(Options{Pins: dir})
		wantHint(t, err, dir, "mount -t bpf bpf /sys/fs/bpf")
	}
	if _, err := Open(Options{Pins: "relative"}); err == nil {
		t.Error("a relative path did not cause an error")
	}
}

// After an interface is deleted and recreated, the old link is defunct and Attach creates a new one.
func TestAttachAfterInterfaceIsRecreated(t *testing.T) {
	for _, mode := range []Mode{Native, TCX, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			if mode == TCX {
				requireTCX(t)
			}
			w := newVethPair(t)
			s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: mode})
			blockAttacker(t, s)
			must(t, s.Attach())
			first := singleAttachment(t, s)
			must(t, netlink.LinkDel(w.dev))
			if all, err := s.Attachments(); err != nil || len(all) != 0 {
				t.Errorf("with the interface gone: %+v, %v", all, err)
			}
			wantHint(t, s.Attach(), hostDev, "lo")
			w.createVeth(t)
			if !w.passes(t, attackerIP) {
				t.Error("dropped without a program")
			}
			must(t, s.Attach())
			if at := singleAttachment(t, s); mode != Clsact && at.LinkID == first.LinkID || at.Index != w.dev.Attrs().Index {
				t.Errorf("%+v, before %+v", at, first)
			}
			if w.passes(t, attackerIP) {
				t.Error("a packet of the blocked source passed")
			}
		})
	}
}

// Off works while an agent holds the link open, and On works without an agent.
func TestOffDetachesAndOnReattaches(t *testing.T) {
	for _, mode := range []Mode{Native, Generic, TCX, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			if mode == TCX {
				requireTCX(t)
			}
			w := newVethPair(t)
			opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: mode}
			s := openTestShield(t, opts)
			blockAttacker(t, s)
			must(t, s.Attach())
			if mode != Clsact { // a clsact filter has no link to hold open
				held, err := link.LoadPinnedLink(filepath.Join(opts.Pins, linkPinName(hostDev)), nil)
				must(t, err)
				defer held.Close()
			}
			if w.passes(t, attackerIP) {
				t.Fatal("a packet of the blocked source passed")
			}

			detached, err := Off(opts.Pins, false)
			must(t, err)
			if len(detached) != 1 || detached[0].Interface != hostDev || detached[0].Mode != mode {
				t.Errorf("Off: %+v", detached)
			}
			if !w.passes(t, attackerIP) {
				t.Error("still dropping after Off")
			}
			if again, err := Off(opts.Pins, false); err != nil || len(again) != 0 {
				t.Errorf("second Off: %+v, %v", again, err)
			}
			s.Close()
			now, err := On(opts.Pins, detached)
			must(t, err)
			if len(now) != 1 || now[0].Interface != hostDev || now[0].Mode != mode {
				t.Errorf("On: %+v", now)
			}
			if w.passes(t, attackerIP) {
				t.Error("after On, a packet of the blocked source passed")
			}
			if twice, err := On(opts.Pins, detached); err != nil || len(twice) != 1 || twice[0].LinkID != now[0].LinkID {
				t.Errorf("second On: %+v, %v", twice, err)
			}

			// A restarted agent reuses the link that On created.
			s = openTestShield(t, opts)
			must(t, s.Attach())
			if at := singleAttachment(t, s); at.LinkID != now[0].LinkID {
				t.Errorf("the agent made another link: %+v", at)
			}
			must(t, s.Detach())
			if !w.passes(t, attackerIP) {
				t.Error("still dropping after Detach")
			}
			must(t, s.Attach())

			if _, err = Off(opts.Pins, true); err != nil {
				t.Error(err)
			}
			if _, err := os.Lstat(opts.Pins); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("Lstat of the pin directory after a purge: %v", err)
			}
			if !w.passes(t, attackerIP) {
				t.Error("still dropping after a purge")
			}
			_, err = On(opts.Pins, detached)
			wantHint(t, err, "mxshield-agent")

			// A running agent restores the pins and the attachment.
			must(t, s.Attach())
			if w.passes(t, attackerIP) {
				t.Error("after a purge and Attach, a packet of the blocked source passed")
			}
			s.Close()
			s = openTestShield(t, opts)
			if _, ok, err := s.Lookup(netip.MustParsePrefix(attackerIP + "/32")); !ok || err != nil {
				t.Errorf("the block was lost: %v", err)
			}
		})
	}
}

// If the driver has no native XDP, Auto uses tcx or clsact, never generic XDP, and reports the reason.
func TestAutoFallsBackWithoutNativeXDP(t *testing.T) {
	enterNewNS(t)
	// Neither a bridge nor lo supports native XDP.
	must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "plain0"}}))
	must(t, netlink.LinkSetUp(mustLinkByName(t, "plain0")))
	for _, name := range []string{"plain0", "lo"} {
		var log logBuffer
		opts := Options{Pins: testPins(t), Interfaces: []string{name}, Log: log.logger()}
		s := openTestShield(t, opts)
		must(t, s.Attach())
		at := singleAttachment(t, s)
		if at.Mode != fallbackMode() || !strings.Contains(at.Note, "native XDP") || strings.Contains(at.Note, "attach: auto") {
			t.Errorf("%+v", at)
		}
		must(t, s.Attach()) // a second Attach changes neither the mode nor the note
		if again := singleAttachment(t, s); again != at || len(log.warnings()) > 0 {
			t.Errorf("%+v, was %+v; %s", again, at, log.warnings())
		}
		s.Close()

		opts.Attach = Native
		s = openTestShield(t, opts)
		wantHint(t, s.Attach(), name, "attach: auto")
		if at := singleAttachment(t, s); at.Mode != fallbackMode() { // the working attachment is kept
			t.Errorf("%+v", at)
		}
		s.Close()

		opts.Attach = Generic
		s = openTestShield(t, opts)
		must(t, s.Attach())
		if at := singleAttachment(t, s); at.Mode != Generic || !strings.Contains(at.Note, "attach: auto") {
			t.Errorf("%+v", at)
		}
		s.Close()
		// Switching from generic to native XDP needs a gap. If native XDP fails, generic XDP is restored.
		opts.Attach = Native
		s = openTestShield(t, opts)
		wantHint(t, s.Attach(), name)
		if at := singleAttachment(t, s); at.Mode != Generic {
			t.Errorf("%+v", at)
		}
		s.Close()
		// Auto replaces a generic attachment, which version 0.1.0 used as its fallback.
		opts.Attach = Auto
		s = openTestShield(t, opts)
		must(t, s.Attach())
		if at := singleAttachment(t, s); at.Mode != fallbackMode() {
			t.Errorf("%+v", at)
		}
		s.Close()
		_, err := Off(opts.Pins, true)
		must(t, err)
	}
}

func TestResolveInterfaceNamesAndGlobs(t *testing.T) {
	enterNewNS(t)
	if _, err := DefaultInterfaces(); true {
		wantHint(t, err, "bring up the network") // lo must not be selected, as no mail arrives on it
	}
	for _, name := range []string{"eth-a", "eth-b", "other0"} {
		must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name}}))
		must(t, netlink.LinkSetUp(mustLinkByName(t, name)))
	}
	route := func(dev, dst string, metric int) {
		t.Helper()
		_, ip, err := net.ParseCIDR(dst)
		must(t, err)
		must(t, netlink.RouteAdd(&netlink.Route{
			LinkIndex: mustLinkByName(t, dev).Attrs().Index,
			Dst:       ip,
			Priority:  metric,
			Scope:     netlink.SCOPE_LINK,
		}))
	}
	if _, err := DefaultInterfaces(); true {
		wantHint(t, err, "interfaces: [eth-a, eth-b, other0]")
	}
	route("eth-b", "0.0.0.0/0", 1)
	route("eth-a", "0.0.0.0/0", 2)
	route("other0", "10.0.0.0/8", 1)
	if got, err := DefaultInterfaces(); err != nil || fmt.Sprint(got) != "[eth-a eth-b]" {
		t.Errorf("%v, %v", got, err)
	}
	if _, err := os.Stat("/proc/sys/net/ipv6"); err == nil {
		_, ip, _ := net.ParseCIDR("::/0")
		must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: mustLinkByName(t, "other0").Attrs().Index, Dst: ip}))
		if got, err := DefaultInterfaces(); err != nil || fmt.Sprint(got) != "[eth-a eth-b other0]" {
			t.Errorf("with IPv6: %v, %v", got, err)
		}
	}
	for _, c := range []struct{ specs, want string }{
		{"eth-b", "[eth-b]"}, {"eth-*", "[eth-a eth-b]"}, {"eth-* eth-a auto", "[eth-a eth-b other0]"},
		{"*", "[eth-a eth-b other0]"}, {"lo", "[lo]"}, {"eth-?", "[eth-a eth-b]"},
	} {
		if got, err := ResolveInterfaces(strings.Fields(c.specs)); err != nil || fmt.Sprint(got) != c.want {
			t.Errorf("%s: %v, %v; want %s", c.specs, got, err, c.want)
		}
	}
	got, err := ResolveInterfaces([]string{"eth-a", "nowhere0"})
	if fmt.Sprint(got) != "[eth-a]" {
		t.Errorf("%v", got)
	}
	wantHint(t, err, "nowhere0", "eth-a, eth-b")
	if _, err := ResolveInterfaces([]string{"wan*"}); err == nil {
		t.Error("a glob that matches nothing did not cause an error")
	}

	// A missing interface does not prevent the others from being protected, and one that is no longer configured is
	// detached.
	pins := testPins(t)
	s := openTestShield(t, Options{Pins: pins, Interfaces: []string{"eth-a", "nowhere0"}})
	wantHint(t, s.Attach(), "nowhere0")
	if at := singleAttachment(t, s); at.Interface != "eth-a" {
		t.Errorf("%+v", at)
	}
	s.Close()
	s = openTestShield(t, Options{Pins: pins, Interfaces: []string{"eth-b"}})
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Interface != "eth-b" {
		t.Errorf("%+v", at)
	}
}

// Jumbo frames arrive in several buffers. The kernel would reject a native program without xdp.frags here.
func TestNativeXDPDropsJumboFrames(t *testing.T) {
	w := newVethPair(t)
	must(t, netlink.LinkSetMTU(w.dev, 9000))
	must(t, netns.Set(w.attacker))
	must(t, netlink.LinkSetMTU(mustLinkByName(t, peerDev), 9000))
	must(t, netns.Set(w.host))
	s := openTestShield(t, Options{Interfaces: []string{hostDev}, Attach: Native})
	blockAttacker(t, s)
	if v, err := features.LinuxVersionCode(); err == nil && v < 5<<16|18<<8 {
		wantHint(t, s.Attach(), "MTU 9000", "ip link set dev "+hostDev+" mtu 1500")
		return
	}
	must(t, s.Attach())
	if w.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
	big := append(frame{src: attackerIP, port: 25}.bytes(), make([]byte, 8000)...)
	before, err := s.Counters()
	must(t, err)
	_, err = unix.Write(w.tx, big)
	must(t, err)
	eventually(t, "a jumbo frame is dropped", func() bool {
		c, err := s.Counters()
		return err == nil && c[DropExact] == before[DropExact]+1
	})
	s.Close()

	// The error for a program without xdp.frags, as on kernels before 5.18, includes a hint.
	plain := loadForeignXDP(t, shieldProgMxshieldXdp)
	a := s.interfaces.newAttacher()
	a.program = func(string) (*ebpf.Program, error) { return plain, nil }
	must(t, s.Detach())
	_, err = a.attach(hostDev, Native)
	wantHint(t, err, "MTU 9000", "ip link set dev "+hostDev+" mtu 1500")
}

// Attach recovers if a process died between attaching a new link and removing the old one.
func TestAttachRecoversFromInterruptedLinkSwap(t *testing.T) {
	requireTCX(t)
	w := newVethPair(t)
	opts := Options{Pins: testPins(t), Interfaces: []string{hostDev}, Attach: Native}
	s := openTestShield(t, opts)
	blockAttacker(t, s)
	must(t, s.Attach())
	pin := filepath.Join(opts.Pins, linkPinName(hostDev))
	tmp := filepath.Join(opts.Pins, tempPinPrefix+linkPinName(hostDev))
	tc, err := s.program(tcProgramPin)
	must(t, err)
	l, err := s.interfaces.newAttacher().createLink(w.dev, TCX, tc)
	must(t, err)
	must(t, l.Pin(tmp))
	l.Close()
	s.Close()

	// If both links exist, the old one is kept.
	s = openTestShield(t, opts)
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Mode != Native {
		t.Errorf("%+v", at)
	}
	if _, err := os.Lstat(tmp); !errors.Is(err, os.ErrNotExist) {
		t.Error("the temporary link was not removed")
	}

	// If only the new link exists, it is adopted.
	tc, err = s.program(tcProgramPin)
	must(t, err)
	l, err = s.interfaces.newAttacher().createLink(w.dev, TCX, tc)
	must(t, err)
	must(t, l.Pin(tmp))
	l.Close()
	must(t, os.Remove(pin))
	s.Close()
	opts.Attach = TCX
	s = openTestShield(t, opts)
	must(t, s.Attach())
	if at := singleAttachment(t, s); at.Mode != TCX {
		t.Errorf("%+v", at)
	}
	if w.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
}
