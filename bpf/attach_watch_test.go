package bpf

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// logBuffer collects log output from several goroutines.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// warnings returns the lines logged at level WARN or ERROR.
func (l *logBuffer) warnings() (lines []string) {
	for line := range strings.Lines(l.String()) {
		if strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR") {
			lines = append(lines, line)
		}
	}
	return lines
}

func (l *logBuffer) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// runInNamespace runs f on a thread in the namespace until the test ends.
func runInNamespace(t *testing.T, ns netns.NsHandle, f func(ctx context.Context)) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		if err := netns.Set(ns); err != nil {
			t.Error(err)
			return
		}
		f(ctx)
	}()

	t.Cleanup(func() {
		cancel()
		<-done
	})
}

// attachOnChange calls Attach after every interface change, as the agent does, and returns the call counter.
func attachOnChange(t *testing.T, ns netns.NsHandle, s *Shield, log *logBuffer) *atomic.Int64 {
	t.Helper()
	var calls atomic.Int64
	runInNamespace(t, ns, func(ctx context.Context) {
		Watch(ctx, log.logger(), func() {
			calls.Add(1)
			if err := s.Attach(); err != nil {
				log.logger().Warn("attach", "err", err)
			}
		})
	})
	return &calls
}

// attachedTo returns the sorted names of the protected interfaces.
func attachedTo(t *testing.T, s *Shield) (names []string) {
	t.Helper()
	all, err := s.Attachments()
	must(t, err)
	for _, a := range all {
		names = append(names, a.Interface)
	}
	slices.Sort(names)
	return names
}

// linkIDs returns the ID of the BPF link on each protected interface.
func linkIDs(t *testing.T, s *Shield) map[string]uint32 {
	t.Helper()
	all, err := s.Attachments()
	must(t, err)

	ids := map[string]uint32{}
	for _, a := range all {
		ids[a.Interface] = a.LinkID
	}
	return ids
}

// pinNames returns the names of the link pins in dir.
func pinNames(t *testing.T, dir string) (names []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	must(t, err)
	for _, e := range entries {
		if strings.Contains(e.Name(), linkPinPrefix) {
			names = append(names, e.Name())
		}
	}
	return names
}

// A new interface is protected, a deleted one is dropped without a warning, and a renamed one stays protected while its
// pin is renamed.
func TestWatchFollowsAddedRemovedAndRenamedInterfaces(t *testing.T) {
	t.Parallel()
	for _, mode := range []Mode{Auto, TCX, Clsact} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			if mode == TCX {
				requireTCX(t)
				testenv.Require(t, testenv.Long)
			}
			pinned := mode != Clsact && kernel.AtLeast(6, 6) // without tcx, Auto uses clsact, which has no pins

			pair := newVethPair(t)
			must(t, netlink.LinkDel(pair.dev))
			// Add a permanent interface, so that Attach never warns that there is nothing to protect.
			must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}))

			var log logBuffer
			s := openTestShield(t, Options{Interfaces: []string{"br0", "mx*"}, Attach: mode, Log: log.logger()})
			blockAttacker(t, s)
			must(t, s.Attach())
			calls := attachOnChange(t, pair.host, s, &log)
			eventually(t, "Watch has started", func() bool { return calls.Load() > 0 })
			before := len(log.warnings()) // ignores any warnings about the bridge's lack of native XDP

			// Add and delete an interface.
			for range 2 {
				pair.createVeth(t)
				eventually(t, "the new interface is protected", func() bool {
					return slices.Contains(attachedTo(t, s), hostDev)
				})
				if pair.passes(t, attackerIP) {
					t.Error("a packet of the blocked source passed")
				}
				must(t, netlink.LinkDel(pair.dev))
				eventually(t, "the deleted interface is no longer tracked", func() bool {
					hasOnePin := !pinned || len(pinNames(t, s.builder.opts.Pins)) == 1
					return hasOnePin && fmt.Sprint(attachedTo(t, s)) == "[br0]"
				})
			}

			// Rename an interface several times.
			pair.createVeth(t)
			eventually(t, "the new interface is protected", func() bool {
				return slices.Contains(attachedTo(t, s), hostDev)
			})

			wantID := linkIDs(t, s)[hostDev]
			for _, name := range []string{"wan0", "wan.1", hostDev, "uplink"} {
				must(t, netlink.LinkSetDown(pair.dev)) // kernels before 6.2 rename only interfaces that are down
				must(t, netlink.LinkSetName(pair.dev, name))
				must(t, netlink.LinkSetUp(pair.dev))

				if pair.passes(t, attackerIP) {
					t.Errorf("renamed to %s: a packet of the blocked source passed", name)
				}
				eventually(t, "the pin is renamed to "+name, func() bool {
					if !pinned {
						return slices.Contains(attachedTo(t, s), name)
					}
					_, err := os.Lstat(filepath.Join(s.builder.opts.Pins, linkPinName(name)))
					return err == nil && len(pinNames(t, s.builder.opts.Pins)) == 2
				})
				ids := linkIDs(t, s)
				if id, ok := ids[name]; !ok || id != wantID {
					t.Errorf("link IDs after renaming to %s = %v, want %d on it", name, ids, wantID)
				}
			}

			// A new interface that reuses the old name gets its own attachment.
			must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: hostDev}, PeerName: "mx-peer"}))
			eventually(t, "the interface with the old name is protected", func() bool {
				return fmt.Sprint(attachedTo(t, s)) == "[br0 mx-peer "+hostDev+" uplink]"
			})
			if pair.passes(t, attackerIP) {
				t.Error("a packet of the blocked source passed")
			}

			if warnings := log.warnings()[before:]; len(warnings) > 0 {
				t.Errorf("unexpected warnings: %s", warnings)
			}

			// On some devices, attaching causes a link notification. That must not result in an endless loop.
			eventually(t, "the notifications stop", func() bool {
				n := calls.Load()
				time.Sleep(500 * time.Millisecond)
				return calls.Load() == n
			})
		})
	}
}

// An interface can be deleted and recreated after Attach has looked it up. The next Attach then protects the new one.
func TestInterfaceReplacedDuringAttachIsNoError(t *testing.T) {
	t.Parallel()
	pair := newVethPair(t)
	s := openTestShield(t, Options{Interfaces: []string{hostDev}})
	blockAttacker(t, s)

	// Replace the interface when Attach loads its first program.
	load := s.interfaces.program
	replaced := false
	s.interfaces.program = func(pin string) (*ebpf.Program, error) {
		s.interfaces.program = load
		if pin == xdpProgramPin {
			must(t, netlink.LinkDel(pair.dev))
			pair.createVeth(t)
			replaced = true
		}
		return load(pin)
	}

	must(t, s.Attach())
	if !replaced {
		t.Fatal("Attach did not load the XDP program first")
	}

	must(t, s.Attach())
	if pair.passes(t, attackerIP) {
		t.Error("a packet of the blocked source passed")
	}
}

// Two interfaces swap their names between two calls of Attach.
func TestAttachFollowsSwappedInterfaceNames(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	for _, name := range []string{"a0", "b0"} {
		must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: "peer-" + name}))
	}
	s := openTestShield(t, Options{Interfaces: []string{"a0", "b0"}})
	must(t, s.Attach())

	was := linkIDs(t, s)
	a := nettest.Link(t, "a0")
	b := nettest.Link(t, "b0")
	must(t, netlink.LinkSetName(a, "tmp"))
	must(t, netlink.LinkSetName(b, "a0"))
	must(t, netlink.LinkSetName(a, "b0"))

	must(t, s.Attach())
	now := linkIDs(t, s)
	if len(now) != 2 || now["a0"] != was["b0"] || now["b0"] != was["a0"] {
		t.Errorf("link IDs after the swap = %v, want those of %v exchanged", now, was)
	}
	if got := pinNames(t, s.builder.opts.Pins); len(got) != 2 {
		t.Errorf("link pins = %v, want two", got)
	}
}

// addDefaultRoute adds an IPv4 default route through dev.
func addDefaultRoute(t *testing.T, dev string, metric int) *netlink.Route {
	t.Helper()
	_, all, _ := net.ParseCIDR("0.0.0.0/0")
	r := &netlink.Route{
		LinkIndex: nettest.Link(t, dev).Attrs().Index,
		Dst:       all,
		Priority:  metric,
		Scope:     netlink.SCOPE_LINK,
	}
	must(t, netlink.RouteAdd(r))
	return r
}

// An interface stays protected if it loses its default route, and an interface that gains one is added.
func TestInterfaceStaysProtectedWithoutDefaultRoute(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	host, err := netns.Get()
	must(t, err)
	defer host.Close()

	for _, name := range []string{"eth0", "eth1"} {
		must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: "peer-" + name}))
		must(t, netlink.LinkSetUp(nettest.Link(t, name)))
		must(t, netlink.LinkSetUp(nettest.Link(t, "peer-"+name)))
	}
	route := addDefaultRoute(t, "eth0", 1)

	var log logBuffer
	pins := testPins(t)
	s := openTestShield(t, Options{Pins: pins, Interfaces: []string{"auto"}, Log: log.logger()})
	must(t, s.Attach())
	first := singleAttachment(t, s)

	must(t, netlink.RouteDel(route))
	wantHint(t, s.Attach(), "no default route")
	if at := singleAttachment(t, s); at != first {
		t.Errorf("attachment without a default route = %+v, want %+v as before", at, first)
	}
	s.Close()

	// An agent that starts while the route is missing also keeps the attachment.
	s = openTestShield(t, Options{Pins: pins, Interfaces: []string{"auto"}, Log: log.logger()})
	wantHint(t, s.Attach(), "no default route")
	if at := singleAttachment(t, s); at.LinkID != first.LinkID {
		t.Errorf("attachment after a start without a default route = %+v, want link %d", at, first.LinkID)
	}

	// The route returns, and a second interface gets one.
	addDefaultRoute(t, "eth0", 1)
	calls := attachOnChange(t, host, s, &log)
	eventually(t, "Watch has started", func() bool { return calls.Load() > 0 })
	addDefaultRoute(t, "eth1", 2)
	eventually(t, "the second interface is protected", func() bool {
		return fmt.Sprint(attachedTo(t, s)) == "[eth0 eth1]"
	})

	// The first interface loses its route while another has one.
	must(t, netlink.RouteDel(route))
	n := calls.Load()
	eventually(t, "the change is seen", func() bool { return calls.Load() > n })
	if got := fmt.Sprint(attachedTo(t, s)); got != "[eth0 eth1]" {
		t.Errorf("attached to %s after the first route was removed, want [eth0 eth1]", got)
	}
	if warnings := log.warnings(); len(warnings) > 0 {
		t.Errorf("unexpected warnings: %s", warnings)
	}
}

func TestRestartDetachesUnconfiguredInterface(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	for _, name := range []string{"eth0", "eth1"} {
		must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: "peer-" + name}))
		must(t, netlink.LinkSetUp(nettest.Link(t, name)))
	}
	pins := testPins(t)
	s := openTestShield(t, Options{Pins: pins, Interfaces: []string{"eth0"}})
	must(t, s.Attach())
	s.Close()

	addDefaultRoute(t, "eth1", 1)
	s = openTestShield(t, Options{Pins: pins, Interfaces: []string{"auto"}})
	must(t, s.Attach())
	wantInterface(t, s, "eth1")
}

// After Auto has chosen a fallback mode, later calls of Attach neither retry nor log it again.
func TestFallbackModeIsLoggedOnce(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "plain0"}}))
	var log logBuffer
	s := openTestShield(t, Options{Interfaces: []string{"plain0"}, Log: log.logger()})

	for range 4 {
		must(t, s.Attach())
	}
	if n := strings.Count(log.String(), "msg=attached"); n != 1 {
		t.Errorf("logged %d times, want once: %s", n, log.String())
	}
}

// After the socket fails to open, overflows or is closed, the watcher opens a new one and reports a change.
func TestWatcherResubscribes(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	host, err := netns.Get()
	must(t, err)
	defer host.Close()

	var log logBuffer
	var sockets flakySockets
	var calls atomic.Int64
	var isPaused atomic.Bool // makes onChange block until resumed is closed
	resumed := make(chan struct{})
	watcher := linkWatcher{
		openSocket: sockets.open,
		onChange: func() {
			mustBlock := isPaused.Load()
			calls.Add(1)
			if mustBlock {
				<-resumed
			}
		},
		log:           log.logger(),
		debounce:      20 * time.Millisecond,
		maxDelay:      100 * time.Millisecond,
		retryInterval: time.Millisecond,
	}

	// The first attempts to open a socket fail.
	runInNamespace(t, host, watcher.run)
	eventually(t, "the watcher has subscribed", func() bool { return calls.Load() == 1 })
	if n := len(log.warnings()); n != 1 {
		t.Errorf("%d warnings for consecutive failures, want 1:\n%s", n, log.String())
	}

	// Overflow the socket buffer while onChange is blocked.
	isPaused.Store(true)
	resume := sync.OnceFunc(func() { close(resumed) })
	t.Cleanup(resume) // keeps a failing test from deadlocking
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a0"}, PeerName: "a1"}))
	eventually(t, "onChange is blocked", func() bool { return calls.Load() == 2 })
	for i := range 200 { // each change of the MTU causes a notification
		must(t, netlink.LinkSetMTU(nettest.Link(t, "a0"), 1400+i%2))
	}

	opensBefore := sockets.opens.Load()
	resume()
	eventually(t, "a new socket is opened after the overflow", func() bool {
		return sockets.opens.Load() > opensBefore && calls.Load() > 2
	})

	// Close the socket while the watcher is using it.
	opensBefore = sockets.opens.Load()
	sockets.last.Load().Close()
	eventually(t, "a new socket is opened after the close", func() bool { return sockets.opens.Load() > opensBefore })

	// The new socket causes one call by itself, so only a second call shows that it receives notifications.
	callsBefore := calls.Load()
	eventually(t, "changes are reported", func() bool {
		changingMTU := 1300 + int(time.Now().UnixMilli()%100)
		_ = netlink.LinkSetMTU(nettest.Link(t, "a0"), changingMTU)
		return calls.Load() > callsBefore+1
	})
}

// flakySockets opens the sockets of a linkWatcher. The first two attempts fail, and the sockets overflow easily.
type flakySockets struct {
	opens atomic.Int64 // number of attempts
	last  atomic.Pointer[os.File]
}

func (f *flakySockets) open() (*os.File, error) {
	if f.opens.Add(1) <= 2 {
		return nil, errors.New("simulated failure")
	}

	socket, err := subscribeToLinkChanges()
	if err != nil {
		return nil, err
	}
	f.last.Store(socket)
	return socket, shrinkReceiveBuffer(socket)
}

// shrinkReceiveBuffer makes a socket overflow after a few messages.
func shrinkReceiveBuffer(socket *os.File) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var errSet error
	err = raw.Control(func(fd uintptr) { errSet = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 4096) })
	return errors.Join(err, errSet)
}

func TestWatcherIgnoresNonDefaultRoutes(t *testing.T) {
	t.Parallel()
	nettest.Enter(t)
	socket, err := subscribeToLinkChanges()
	must(t, err)
	defer socket.Close()
	isNextRelevant := func() bool {
		t.Helper()
		buf := make([]byte, 64<<10)
		must(t, socket.SetReadDeadline(time.Now().Add(10*time.Second)))
		n, err := socket.Read(buf)
		must(t, err)
		return isRelevantChange(buf[:n])
	}

	must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}))
	if !isNextRelevant() {
		t.Error("a new link was ignored")
	}

	must(t, netlink.LinkSetUp(nettest.Link(t, "br0")))
	discardNotifications(t, socket)

	nettest.AddRoute(t, netlink.Route{}, "br0", "10.0.0.0/8")
	if isNextRelevant() {
		t.Error("a non-default route was not ignored")
	}

	route := addDefaultRoute(t, "br0", 1)
	if !isNextRelevant() {
		t.Error("a new default route was ignored")
	}
	must(t, netlink.RouteDel(route))
	if !isNextRelevant() {
		t.Error("a deleted default route was ignored")
	}
}

// discardNotifications reads from the socket until there is a pause.
func discardNotifications(t *testing.T, socket *os.File) {
	t.Helper()
	buf := make([]byte, 64<<10)
	for {
		must(t, socket.SetReadDeadline(time.Now().Add(300*time.Millisecond)))
		_, err := socket.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		must(t, err)
	}
}

func TestWatcherTreatsUnparsableDatagramAsChange(t *testing.T) {
	t.Parallel()
	if !isRelevantChange(bytes.Repeat([]byte{0xff}, 40)) {
		t.Error("an unparsable datagram was ignored")
	}
	if isRelevantChange(nil) {
		t.Error("an empty datagram was not ignored")
	}
}
