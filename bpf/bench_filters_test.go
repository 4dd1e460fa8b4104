package bpf

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	distribution "github.com/mxshield/mxshield/scripts/lab"
)

// BenchmarkWire is an end-to-end benchmark. It sends packets with random sources over a veth and measures the receiving
// thread's CPU time per packet, interleaved for these filters:
//
//	filter=cacheline      the agent's Shield, with native XDP
//	filter=hash, lpm      the programs of the first version, and an LPM trie alone
//	filter=xdp_drop       a program that drops everything; xdp_pass drops nothing, and none has no program
//	filter=xdp_filter     the distribution's xdp-filter, with an enlarged map
//	filter=nft_ingress    an nftables set at the netdev hook; nft_raw is at prerouting, before connection tracking
//	filter=ipset_raw      an ipset that iptables matches in the raw table
//
// case=drop uses blocked sources. case=pass uses unblocked sources, whose packets end in a blackhole route, so that the
// cost after the filter is the same for all. An XDP test run generates the frames, which reach the veth as if from a
// NIC's ring, without the skb that a packet socket would allocate. The receiver runs in a dedicated kernel thread
// (threaded NAPI). The generator is faster than every filter, and packets that overflow the ring are not counted.
// Filters that are unavailable on this machine are skipped with the reason.
func BenchmarkWire(b *testing.B) {
	requireBPF(b)
	const size = 1_000_000
	var measured map[filterCell]float64
	var missing map[string]error
	for _, f := range benchFilters {
		for _, kind := range f.kinds() {
			b.Run(fmt.Sprintf("filter=%s/size=1M/case=%s", f.name, kind), func(b *testing.B) {
				if measured == nil {
					measured, missing = measureFilters(b, size)
				}
				if err := missing[f.name]; err != nil {
					b.Skip("skipped:", err)
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(measured[filterCell{f.name, kind}], "cpu-ns/pkt")
			})
		}
	}
}

type filterCell struct{ filter, kind string }

// benchFilter installs a filter that blocks the first size sources on hostDev, in the thread's current namespace.
type benchFilter struct {
	name     string
	onlyCase string // the only supported case, or empty for both
	install  func(b *testing.B, size int) error
}

func (f benchFilter) kinds() []string {
	if f.onlyCase != "" {
		return []string{f.onlyCase}
	}
	return []string{"drop", "pass"}
}

var benchFilters = []benchFilter{
	{"none", "pass", func(*testing.B, int) error { return nil }},
	{"xdp_pass", "pass", func(b *testing.B, _ int) error { return attachConstant(b, 2) }},
	{"xdp_drop", "drop", func(b *testing.B, _ int) error { return attachConstant(b, 1) }},
	{"cacheline", "", func(b *testing.B, size int) error {
		s := openTestShield(b, Options{MaxExact: size, Interfaces: []string{hostDev}, Attach: Native, Log: slog.New(slog.DiscardHandler)})
		blockSources(b, s, size, sourcePrefix)
		return s.Attach()
	}},
	{"hash", "", func(b *testing.B, size int) error {
		old := newLegacyMaps(b, size)
		fillHash(b, old["exact_v4"], size, benchSource)
		return attachHash(b, "mxshield_xdp", old)
	}},
	{"lpm", "", func(b *testing.B, size int) error {
		old := newLegacyMaps(b, size)
		fillTrie(b, old["cidr_v4"], size, 32, 0xffffffff)
		return attachHash(b, "mxshield_lpm", old)
	}},
	{"xdp_filter", "", installXDPFilter},
	{"nft_ingress", "", func(b *testing.B, size int) error {
		return installNftables(b, size, "netdev", `type filter hook ingress device "`+hostDev+`" priority 0`)
	}},
	{"nft_raw", "", func(b *testing.B, size int) error {
		return installNftables(b, size, "ip", "type filter hook prerouting priority raw")
	}},
	{"ipset_raw", "", func(b *testing.B, size int) error {
		err := runTool(b, func(w io.Writer) {
			fmt.Fprintf(w, "create blocked hash:ip hashsize %d maxelem %d\n", size/2, size)
			for i := 1; i < size; i++ { // skips the first source, 0.0.0.0, which ipset rejects
				fmt.Fprintf(w, "add blocked %s\n", sourcePrefix(uint32(i)).Addr())
			}
		}, "ipset", "restore")
		if err != nil {
			return err
		}
		return runTool(b, nil, "iptables-nft", "-t", "raw", "-A", "PREROUTING", "-p", "tcp", "--dport", "25",
			"-m", "set", "--match-set", "blocked", "src", "-j", "DROP")
	}},
}

func attachXDP(b *testing.B, prog *ebpf.Program) error {
	l, err := link.AttachXDP(link.XDPOptions{Program: prog, Interface: mustLinkByName(b, hostDev).Attrs().Index, Flags: link.XDPDriverMode})
	if err == nil {
		b.Cleanup(func() { l.Close() })
	}
	return err
}

func attachConstant(b *testing.B, verdict int32) error {
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.XDP, License: "GPL",
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, verdict), asm.Return()}})
	if err != nil {
		return err
	}
	b.Cleanup(func() { prog.Close() })
	return attachXDP(b, prog)
}

func attachHash(b *testing.B, program string, tables legacyMaps) error {
	spec, err := loadHash()
	if err != nil {
		return err
	}
	for name := range spec.Programs {
		if name != program {
			delete(spec.Programs, name)
		}
	}
	for name, m := range tables {
		spec.Maps[name].MaxEntries = m.MaxEntries()
	}
	if err := setPortConstants(spec, Options{MXPorts: []uint16{25}, SubmissionPorts: []uint16{465, 587}}); err != nil {
		return err
	}
	coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: tables})
	if err != nil {
		return err
	}
	b.Cleanup(coll.Close)
	return attachXDP(b, coll.Programs[program])
}

func installXDPFilter(b *testing.B, size int) error {
	root, err := distribution.Root(b.Context(), distribution.CacheDir(), distribution.KindFilters, nil)
	if err != nil {
		return err
	}
	// Use the variant that matches addresses and passes by default. The xdp-filter tool would run it behind libxdp's
	// dispatcher, which costs slightly more, and would size its map for 10,000 entries.
	objects, err := filepath.Glob(filepath.Join(root, "usr/lib/*/bpf/xdpfilt_alw_ip.o"))
	if err != nil || len(objects) != 1 {
		return errors.Join(errors.New("there is no xdpfilt_alw_ip.o"), err)
	}
	spec, err := ebpf.LoadCollectionSpec(objects[0])
	if err != nil {
		return err
	}
	for _, m := range spec.Maps {
		m.Pinning = ebpf.PinNone
	}
	spec.Maps["filter_ipv4"].MaxEntries = uint32(size) + 1
	coll, err := ebpf.NewCollection(spec)
	if err != nil {
		return err
	}
	b.Cleanup(coll.Close)
	const flagSource = 1 // MAP_FLAG_SRC in xdp-filter
	cpus := make([]uint64, ebpf.MustPossibleCPU())
	for i := range cpus {
		cpus[i] = flagSource
	}
	for i := range size {
		if err := coll.Maps["filter_ipv4"].Put(benchSource(uint32(i)), cpus); err != nil {
			return err
		}
	}
	for _, prog := range coll.Programs {
		return attachXDP(b, prog)
	}
	return errors.New("there is no program in xdpfilt_alw_ip.o")
}

func installNftables(b *testing.B, size int, family, hook string) error {
	return runTool(b, func(w io.Writer) {
		fmt.Fprintf(w, "table %s shield {\n set blocked { type ipv4_addr; }\n"+
			" chain in { %s; policy accept; tcp dport 25 ip saddr @blocked counter drop; }\n}\n", family, hook)
		for i := 0; i < size; i += 1000 {
			fmt.Fprintf(w, "add element %s shield blocked {", family)
			for j := i; j < min(i+1000, size); j++ {
				fmt.Fprintf(w, "%s,", sourcePrefix(uint32(j)).Addr())
			}
			fmt.Fprintln(w, "}")
		}
	}, "nft", "-f", "-")
}

// runTool runs one of the distribution's tools from its private root, in this thread's network namespace.
func runTool(b *testing.B, input func(w io.Writer), name string, args ...string) error {
	root, err := distribution.Root(b.Context(), distribution.CacheDir(), distribution.KindFilters, nil)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(b.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "chroot", append([]string{root, "/usr/sbin/" + name}, args...)...)
	if input != nil {
		r, w := io.Pipe()
		go func() {
			input(w)
			w.Close()
		}()
		defer r.Close()
		cmd.Stdin = r
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %.300s", name, err, out)
	}
	return nil
}

// filterBench is a veth pair with one filter under test.
type filterBench struct {
	*testLink
	napiPID    int // PID of the receiving kernel thread
	generators map[string]*ebpf.Program
	frame      []byte
}

// measureFilters measures all filters, interleaved, and returns the receiver's CPU nanoseconds per packet. missing
// holds the errors of the filters that could not be set up.
func measureFilters(b *testing.B, size int) (medians map[filterCell]float64, missing map[string]error) {
	missing = map[string]error{}
	// Download the tools now, because the namespaces of the filters have no network.
	if _, err := distribution.Root(b.Context(), distribution.CacheDir(), distribution.KindFilters, nil); err != nil {
		b.Skip("skipped:", err)
	}
	runtime.LockOSThread()
	// The sender runs on the first CPU, and the receivers on the last.
	var first, last unix.CPUSet
	first.Set(0)
	last.Set(runtime.NumCPU() - 1)
	must(b, unix.SchedSetaffinity(0, &first))
	benches := map[string]*filterBench{}
	for _, f := range benchFilters {
		l, err := newFilterBench(b, size, &last)
		if err != nil {
			b.Skip("skipped:", err)
		}
		if err := f.install(b, size); err != nil {
			missing[f.name] = err
			b.Logf("%s: %v", f.name, err)
			continue
		}
		// Check that the filter works. The check needs a marker packet to pass, so skip it for the filter that drops
		// everything.
		if f.onlyCase != "drop" {
			if got := l.passes(b, usableSource(0)); got != (f.onlyCase == "pass") {
				b.Fatalf("%s: a blocked source passes: %v", f.name, got)
			}
			if !l.passes(b, usableSource(uint32(size))) {
				b.Fatalf("%s: an unblocked source is dropped", f.name)
			}
		}
		benches[f.name] = l
	}
	const rounds, packets = 21, 50_000
	samples := map[filterCell][]float64{}
	for range rounds {
		for _, f := range benchFilters {
			for _, kind := range f.kinds() {
				if l := benches[f.name]; l != nil {
					// The first run warms the cache with this filter's tables.
					if _, err := l.run(b, kind, packets/5); err != nil {
						for _, f := range benchFilters {
							missing[f.name] = err
						}
						return map[filterCell]float64{}, missing
					}
					cost, err := l.run(b, kind, packets)
					must(b, err)
					c := filterCell{f.name, kind}
					samples[c] = append(samples[c], cost)
				}
			}
		}
	}
	medians = map[filterCell]float64{}
	for c, all := range samples {
		medians[c] = median(all)
	}
	return medians, missing
}

// usableSource returns the first generated source, from index i on, that is a public unicast address.
func usableSource(i uint32) string {
	for ; ; i++ {
		if a := sourcePrefix(i).Addr(); a.IsGlobalUnicast() && !a.IsPrivate() && a.As4()[0] > 0 && a.As4()[0] < 224 {
			return a.String()
		}
	}
}

var blackHole = netip.MustParseAddr("203.0.113.9")

func newFilterBench(b *testing.B, size int, cpus *unix.CPUSet) (*filterBench, error) {
	l := &filterBench{testLink: newVethPair(b), generators: map[string]*ebpf.Program{}}
	before := napiThreads()
	// With GRO, a veth receives through NAPI even without XDP, as a NIC does. NAPI is then moved to its own thread.
	if err := errors.Join(enableGRO(hostDev), enableThreadedNAPI(l.host, hostDev)); err != nil {
		return nil, err
	}
	for _, pid := range napiThreads() {
		if !slices.Contains(before, pid) {
			if l.napiPID != 0 {
				return nil, errors.New("one interface has two receiving threads; does something else start some?")
			}
			l.napiPID = pid
		}
	}
	if l.napiPID == 0 {
		return nil, errors.New("the kernel made no receiving thread (threaded NAPI)")
	}
	if err := unix.SchedSetaffinity(l.napiPID, cpus); err != nil {
		return nil, fmt.Errorf("give the receiving thread its processor: %w", err)
	}
	hole := &net.IPNet{IP: blackHole.AsSlice(), Mask: net.CIDRMask(32, 32)}
	must(b, netlink.RouteAdd(&netlink.Route{Dst: hole, Type: unix.RTN_BLACKHOLE}))
	// Add a default route, so that packets from any source are accepted on this interface.
	must(b, netlink.RouteAdd(&netlink.Route{Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
		LinkIndex: l.dev.Attrs().Index, Scope: netlink.SCOPE_LINK}))

	l.frame = frame{src: "0.0.0.0", dst: blackHole.String(), port: 25}.bytes()
	copy(l.frame, l.dev.Attrs().HardwareAddr)
	var sum uint32
	for i := 14; i < 34; i += 2 {
		if i != 24 { // skips the checksum field
			sum += uint32(binary.LittleEndian.Uint16(l.frame[i:]))
		}
	}
	must(b, netns.Set(l.attacker))
	to := uint32(mustLinkByName(b, peerDev).Attrs().Index)
	must(b, netns.Set(l.host))
	for kind, r := range map[string]struct {
		first uint32
		many  uint64
	}{"drop": {0, uint64(size)}, "pass": {uint32(size), 1<<32 - uint64(size)}} {
		spec, err := loadFlood()
		must(b, err)
		must(b, errors.Join(
			spec.Variables["flood_to"].Set(to), spec.Variables["flood_sum"].Set(sum),
			spec.Variables["flood_first"].Set(r.first), spec.Variables["flood_many"].Set(r.many)))
		coll, err := ebpf.NewCollection(spec)
		must(b, err)
		b.Cleanup(coll.Close)
		l.generators[kind] = coll.Programs["mxshield_flood"]
	}
	return l, nil
}

// run sends packets until n have been received, and returns the CPU nanoseconds per packet.
func (l *filterBench) run(b *testing.B, kind string, n int) (float64, error) {
	must(b, netns.Set(l.host))
	received := func() int { return int(mustLinkByName(b, hostDev).Attrs().Statistics.RxPackets) }
	before, cpu := received(), l.receiverCPUTime(b)
	const liveFrames = 1 << 1 // BPF_F_TEST_XDP_LIVE_FRAMES
	const turn = 20_000
	for sent := 0; received()-before < n; sent += turn {
		if sent > 1000*n {
			b.Fatalf("of %d packets %d were received", sent, received()-before)
		}
		must(b, netns.Set(l.attacker))
		_, err := l.generators[kind].Run(&ebpf.RunOptions{Data: l.frame, Repeat: turn, Flags: liveFrames})
		if errors.Is(err, unix.EPERM) {
			return 0, fmt.Errorf("this kernel does not permit test runs with live frames: %w", err)
		}
		must(b, err)
		must(b, netns.Set(l.host))
	}
	// Wait until the packets that remain in the ring have been processed.
	for last := -1; last != received(); time.Sleep(time.Millisecond) {
		last = received()
	}
	return float64(l.receiverCPUTime(b)-cpu) / float64(received()-before), nil
}

// receiverCPUTime returns the CPU time of the receiving thread, in nanoseconds.
func (l *filterBench) receiverCPUTime(b *testing.B) uint64 {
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

// enableGRO is equivalent to `ethtool -K DEV gro on`.
func enableGRO(dev string) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	const setGRO = 0x2c // ETHTOOL_SGRO in <linux/ethtool.h>
	value := struct{ cmd, data uint32 }{setGRO, 1}
	var ifr struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		pad  [16]byte
	}
	copy(ifr.name[:], dev)
	ifr.data = unsafe.Pointer(&value)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifr))); errno != 0 {
		return fmt.Errorf("turn GRO on: %w", errno)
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
