package bpf

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// vethBench measures the CPU time of the kernel thread that receives packets on a veth (threaded NAPI). The packets
// come from a packet socket, so each already has an skb, which the veth copies before it runs an XDP program. A NIC's
// driver runs the program without either step, so this understates the advantage of XDP.
type vethBench struct {
	*linkPair
	napiPID    int // PID of the receiving kernel thread
	nextSource func() netip.Addr
}

// newVethBench creates a veth pair and leaves the thread in the namespace of its receiving end.
func newVethBench(b *testing.B, nextSource func() netip.Addr) (*vethBench, error) {
	l := &vethBench{linkPair: newVethPair(b), nextSource: nextSource}
	before := napiThreads()
	// With GRO, a veth receives through NAPI even without XDP, as a NIC does, provided that its peer has no TSO.
	const setTSO, setGRO = 0x1f, 0x2c // ETHTOOL_STSO and ETHTOOL_SGRO in <linux/ethtool.h>
	must(b, errors.Join(netns.Set(l.attacker), setOffload(peerDev, setTSO, 0), netns.Set(l.host)))
	if err := errors.Join(setOffload(hostDev, setGRO, 1), enableThreadedNAPI(l.host, hostDev)); err != nil {
		return nil, err
	}
	threads := slices.DeleteFunc(napiThreads(), func(pid int) bool { return slices.Contains(before, pid) })
	if len(threads) != 1 {
		return nil, fmt.Errorf("found %d new receiving threads, want 1", len(threads))
	}
	l.napiPID = threads[0]
	// The receiver shares a CPU with the sender and does not preempt it, so it handles packets in batches, as in a
	// flood.
	var cpu unix.CPUSet
	cpu.Set(0)
	if err := errors.Join(unix.SchedSetaffinity(0, &cpu), unix.SchedSetaffinity(l.napiPID, &cpu),
		unix.SchedSetAttr(l.napiPID, &unix.SchedAttr{Policy: unix.SCHED_BATCH}, 0)); err != nil {
		return nil, fmt.Errorf("schedule the receiving thread: %w", err)
	}
	// Add a default route, so that packets from any source are accepted on this interface.
	must(b, netlink.RouteAdd(&netlink.Route{
		Dst:       &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
		LinkIndex: l.dev.Attrs().Index,
		Scope:     netlink.SCOPE_LINK,
	}))
	return l, nil
}

// checkFilter fails the benchmark unless the installed filter drops a blocked source and passes another.
func (l *vethBench) checkFilter(b *testing.B, blocked []netip.Prefix) {
	for want, next := range map[bool]func() netip.Addr{false: randomAddrIn(blocked), true: randomAddrOutside(blocked)} {
		a := next()
		for first := a.As4()[0]; first == 0 || first == 127 || first >= 224; first = a.As4()[0] {
			a = next()
		}
		if l.passes(b, a.String()) != want {
			b.Fatalf("a packet from %s passes: %v", a, !want)
		}
	}
}

// rate sends packets and returns how many the receiver handles per microsecond of its CPU time.
func (l *vethBench) rate(b *testing.B) float64 {
	const batches, batchSize = 250, 200 // the ring of a veth holds 256 packets
	must(b, netns.Set(l.host))
	received := func() uint64 { return nettest.Link(b, hostDev).Attrs().Statistics.RxPackets }
	pkt := frame{src: "0.0.0.0", port: 25}.bytes()
	copy(pkt, l.dev.Attrs().HardwareAddr)
	header := pkt[14:34]
	var before, cpu uint64
	for batch := -batches / 5; batch < batches; batch++ { // the first batches warm the cache
		if batch == 0 {
			before, cpu = received(), l.receiverCPUTime(b)
		}
		for range batchSize {
			copy(header[12:], l.nextSource().AsSlice())
			nettest.SetIPv4Checksum(header)
			if _, err := unix.Write(l.tx, pkt); err != nil && err != unix.ENOBUFS {
				b.Fatal(err)
			}
		}
		time.Sleep(200 * time.Microsecond)
	}
	return 1000 * float64(received()-before) / float64(l.receiverCPUTime(b)-cpu)
}

// receiverCPUTime returns the CPU time of the receiving thread, in nanoseconds.
func (l *vethBench) receiverCPUTime(b *testing.B) uint64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", l.napiPID))
	must(b, err)
	field, _, _ := strings.Cut(string(text), " ")
	ns, err := strconv.ParseUint(field, 10, 64)
	must(b, err)
	return ns
}

func napiThreads() []int {
	var all []int
	names, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, name := range names {
		if comm, _ := os.ReadFile(name); strings.HasPrefix(string(comm), "napi/"+hostDev) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(name)))
			all = append(all, pid)
		}
	}
	return all
}

// setOffload turns an offload feature on or off, as `ethtool -K` does.
func setOffload(dev string, command, on uint32) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	value := struct{ cmd, data uint32 }{command, on}
	var ifr struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		pad  [16]byte
	}
	copy(ifr.name[:], dev)
	ifr.data = unsafe.Pointer(&value)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifr))); errno != 0 {
		return fmt.Errorf("set an offload of %s: %w", dev, errno)
	}
	return nil
}

// enableThreadedNAPI moves an interface's receive processing to a kernel thread. Sysfs shows the interfaces of the
// namespace in which it was mounted, so a temporary thread mounts it in a private mount namespace.
func enableThreadedNAPI(ns netns.NsHandle, dev string) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		done <- func() error {
			if err := errors.Join(unix.Unshare(unix.CLONE_FS|unix.CLONE_NEWNS), netns.Set(ns)); err != nil {
				return err
			}
			if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
				return err
			}
			if err := unix.Mount("sysfs", "/sys", "sysfs", 0, ""); err != nil {
				return err
			}
			return os.WriteFile("/sys/class/net/"+dev+"/threaded", []byte("1"), 0)
		}()
	}()
	if err := <-done; err != nil {
		return fmt.Errorf("put receiving into a thread (kernel 5.12): %w", err)
	}
	return nil
}
