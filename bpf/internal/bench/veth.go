package bench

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
	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// A Veth measures the CPU time of the kernel thread that receives packets on a veth (threaded NAPI). The packets
// come from a packet socket, so each already has an skb, which the veth copies before it runs an XDP program. A NIC's
// driver runs the program without either step, so this understates the advantage of XDP.
type Veth struct {
	Dev, PeerDev string         // names of the receiving and the sending end
	Host, Peer   netns.NsHandle // their namespaces
	Socket       int            // packet socket on PeerDev
	Packet       []byte         // IPv4 frame without VLAN tags, whose source is replaced
	NextSource   func() netip.Addr

	napiPID int // PID of the receiving kernel thread
}

// Prepare moves the receiving to a kernel thread. The calling thread must be in the namespace Host.
func (v *Veth) Prepare(b *testing.B) error {
	dev := nettest.Link(b, v.Dev).Attrs()
	copy(v.Packet, dev.HardwareAddr)
	before := napiThreads(v.Dev)

	// With GRO, a veth receives through NAPI even without XDP, as a NIC does, provided that its peer has no TSO.
	const setTSO, setGRO = 0x1f, 0x2c // ETHTOOL_STSO and ETHTOOL_SGRO in <linux/ethtool.h>
	nettest.Must(b, errors.Join(netns.Set(v.Peer), setOffload(v.PeerDev, setTSO, 0), netns.Set(v.Host)))
	if err := errors.Join(setOffload(v.Dev, setGRO, 1), enableThreadedNAPI(v.Host, v.Dev)); err != nil {
		return err
	}

	threads := slices.DeleteFunc(napiThreads(v.Dev), func(pid int) bool { return slices.Contains(before, pid) })
	if len(threads) != 1 {
		return fmt.Errorf("found %d new receiving threads, want 1", len(threads))
	}
	v.napiPID = threads[0]

	// The receiver shares a CPU with the sender and does not preempt it, so it handles packets in batches, as in a
	// flood.
	var cpu unix.CPUSet
	cpu.Set(0)
	if err := errors.Join(unix.SchedSetaffinity(0, &cpu), unix.SchedSetaffinity(v.napiPID, &cpu),
		unix.SchedSetAttr(v.napiPID, &unix.SchedAttr{Policy: unix.SCHED_BATCH}, 0)); err != nil {
		return fmt.Errorf("schedule the receiving thread: %w", err)
	}

	// Add a default route, so that packets from any source are accepted on this interface.
	nettest.Must(b, netlink.RouteAdd(&netlink.Route{
		Dst:       &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
		LinkIndex: dev.Index,
		Scope:     netlink.SCOPE_LINK,
	}))
	return nil
}

// Rate sends packets and returns how many the receiver handles per microsecond of its CPU time.
func (v *Veth) Rate(b *testing.B) float64 {
	const batches, batchSize = 100, 200 // the ring of a veth holds 256 packets
	nettest.Must(b, netns.Set(v.Host))
	received := func() uint64 { return nettest.Link(b, v.Dev).Attrs().Statistics.RxPackets }
	header := v.Packet[14:34] // the IPv4 header, after the Ethernet header

	send := func(count int) {
		for range count {
			for range batchSize {
				copy(header[12:], v.NextSource().AsSlice()) // the source address
				nettest.SetIPv4Checksum(header)
				if _, err := unix.Write(v.Socket, v.Packet); err != nil && err != unix.ENOBUFS {
					b.Fatal(err)
				}
			}
			time.Sleep(200 * time.Microsecond)
		}
	}
	send(batches / 5) // warms the cache

	packetsBefore := received()
	nanosBefore := v.receiverCPUTime(b)
	send(batches)
	packets := received() - packetsBefore
	nanos := v.receiverCPUTime(b) - nanosBefore
	return 1000 * float64(packets) / float64(nanos)
}

// receiverCPUTime returns the CPU time of the receiving thread, in nanoseconds.
func (v *Veth) receiverCPUTime(b *testing.B) uint64 {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", v.napiPID))
	nettest.Must(b, err)
	field, _, _ := strings.Cut(string(text), " ")
	ns, err := strconv.ParseUint(field, 10, 64)
	nettest.Must(b, err)
	return ns
}

// napiThreads returns the receiving threads of all interfaces with the given name, in any namespace.
func napiThreads(dev string) []int {
	var all []int
	names, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, name := range names {
		if comm, _ := os.ReadFile(name); strings.HasPrefix(string(comm), "napi/"+dev) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(name)))
			all = append(all, pid)
		}
	}
	return all
}

// setOffload turns an offload feature on or off, as `ethtool -K` does.
func setOffload(dev string, command, on uint32) error {
	value := struct{ cmd, data uint32 }{command, on}
	if err := nic.Ethtool(dev, unsafe.Pointer(&value)); err != nil {
		return fmt.Errorf("set an offload of %s: %w", dev, err)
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
