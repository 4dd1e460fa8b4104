package bpf

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/scripts/lab"
)

// A benchFilter is one of the filters that BenchmarkPacketRate compares.
type benchFilter struct {
	name    string
	install installFunc
}

// An installFunc blocks the prefixes on hostDev, in the thread's namespace.
type installFunc func(b *testing.B, traffic benchTraffic, blocked []netip.Prefix) (installedFilter, error)

type installedFilter struct {
	prog     *ebpf.Program // nil for nftables
	flags    uint32        // with which prog is loaded
	dropsAll bool
	renew    func() // optional; renews the settings that expire
}

// verdict returns the code that the program must return for the traffic.
func (f installedFilter) verdict(traffic benchTraffic) int32 {
	drop := int32(xdpDrop)
	pass := int32(xdpPass)
	if f.prog.Type() != ebpf.XDP {
		drop = tcxDrop
		pass = tcxNext
	}

	if f.dropsAll || traffic.isDropped() {
		return drop
	}
	return pass
}

func benchFilters() []benchFilter {
	filters := []benchFilter{
		{"drop_all", installDropAll},
		{"mxshield", shieldInstaller(xdpProgramPin, "")},
		{"mxshield_tc", shieldInstaller(tcProgramPin, "")},
		{"xdp_filter", installXDPFilter},
		{"nftables", installNftables},
	}
	if before := os.Getenv("MXSHIELD_BENCH_BEFORE"); before != "" {
		filters = append(filters,
			benchFilter{"before", shieldInstaller(xdpProgramPin, before)},
			benchFilter{"before_tc", shieldInstaller(tcProgramPin, before)})
	}
	return filters
}

// openAgentShield opens a shield as the agent does with an empty config; TestEmptyConfigGivesBenchmarkedOptions in
// package datapath checks that. Trials are inactive, as they are above 20,000 drops per second.
func openAgentShield(b *testing.B, blocked []netip.Prefix) *Shield {
	opts := Options{Flood: true, Trials: true}.withDefaults()
	opts.Pins = ""
	opts.MaxCIDRs = max(opts.MaxCIDRs, 2*len(blocked)) // a million networks exceed the agent's limit
	s := openTestShield(b, opts)

	until := time.Now().Add(72 * time.Hour)
	s.SetMany(len(blocked), func(yield func(netip.Prefix, uint8, time.Time) bool) {
		for _, p := range blocked {
			yield(p, ScopeMX, until)
		}
	}, func(_ netip.Prefix, err error) { b.Fatal(err) })
	return s
}

// floodExemptions returns the 300 allowlisted networks and the 10,000 known senders of a host in flood mode.
func floodExemptions(b *testing.B) (allowed, known []netip.Prefix) {
	for i := range uint32(10_000) {
		known = append(known, sourcePrefix(^i))
	}
	return benchNetworks(b, "adjacent", 300), known
}

// enterFloodMode makes s drop the SYNs of all unknown clients. It returns a function that renews the setting.
func enterFloodMode(b *testing.B, s *Shield) (renew func()) {
	allowed, known := floodExemptions(b)
	var senders []netip.Addr
	for _, p := range known {
		senders = append(senders, p.Addr())
	}
	must(b, s.SetAllowed(allowed))
	must(b, s.SetKnownSenders(senders))

	return func() { must(b, s.Admit(ScopeMX, 0, 0, time.Now().Add(time.Minute))) }
}

// shieldInstaller installs one of mxshield's programs, from the given object file or else from the embedded one.
func shieldInstaller(pin, objectPath string) installFunc {
	return func(b *testing.B, traffic benchTraffic, blocked []netip.Prefix) (installedFilter, error) {
		s := openAgentShield(b, blocked)
		name := programNames[pin]
		spec, err := s.builder.programSpec(name, s.tables.gen)
		must(b, err)
		if objectPath != "" {
			spec = configureEarlierObject(b, objectPath, name, spec)
		}

		tables := map[string]*ebpf.Map{}
		for name, m := range s.tables.gen.maps {
			if spec.Maps[name] == nil { // release 0.5.0 declares its variables as maps
				name = strings.TrimPrefix(name, variableMapPrefix)
			}
			if table := spec.Maps[name]; table != nil && table.ValueSize == m.ValueSize() {
				table.MaxEntries = m.MaxEntries()
				table.Flags = m.Flags()
				table.Contents = nil
				tables[name] = m
			}
		}
		coll, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{MapReplacements: tables})
		must(b, err)
		b.Cleanup(coll.Close)

		f := installedFilter{prog: coll.Programs[name], flags: spec.Programs[name].Flags}
		if traffic.isFloodMode {
			f.renew = enterFloodMode(b, s)
		}
		return f, attachToHostDev(b, f.prog)
	}
}

// configureEarlierObject returns the object at path with only the named program, and with the constants of the
// current object.
func configureEarlierObject(b *testing.B, path, name string, current *ebpf.CollectionSpec) *ebpf.CollectionSpec {
	spec, err := ebpf.LoadCollectionSpec(path)
	must(b, err)
	spec.Programs = map[string]*ebpf.ProgramSpec{name: spec.Programs[name]}

	for name, v := range spec.Variables {
		if now := current.Variables[name]; now != nil && v.Constant() && now.Size() == v.Size() {
			value := make([]byte, v.Size())
			must(b, now.Get(value))
			must(b, v.Set(value))
		}
	}
	return spec
}

// attachToHostDev attaches a program with native XDP or tcx.
func attachToHostDev(b *testing.B, prog *ebpf.Program) (err error) {
	index := nettest.Link(b, hostDev).Attrs().Index
	var l link.Link
	if prog.Type() == ebpf.XDP {
		l, err = link.AttachXDP(link.XDPOptions{Program: prog, Interface: index, Flags: link.XDPDriverMode})
	} else {
		l, err = link.AttachTCX(link.TCXOptions{Program: prog, Interface: index, Attach: ebpf.AttachTCXIngress})
	}

	if err == nil {
		b.Cleanup(func() { l.Close() })
	}
	return err
}

func installDropAll(b *testing.B, _ benchTraffic, _ []netip.Prefix) (installedFilter, error) {
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type:         ebpf.XDP,
		AttachType:   ebpf.AttachXDP,
		License:      "GPL",
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 1), asm.Return()},
	})
	must(b, err)
	b.Cleanup(func() { prog.Close() })
	return installedFilter{prog: prog, dropsAll: true}, attachToHostDev(b, prog)
}

func filterToolsRoot(b *testing.B) (string, error) {
	return lab.Root(b.Context(), lab.CacheDir(), lab.KindFilters, nil)
}

// installXDPFilter uses the variant of the distribution's xdp-filter that matches addresses and passes by default. The
// tool itself would run it behind libxdp's dispatcher, which costs slightly more, and size its map for 10,000 entries.
func installXDPFilter(b *testing.B, traffic benchTraffic, blocked []netip.Prefix) (f installedFilter, err error) {
	if !isExactSize(blocked[0]) || traffic.isFloodMode {
		return f, errors.New("it can only block addresses")
	}

	root, err := filterToolsRoot(b)
	must(b, err)
	objects, err := filepath.Glob(filepath.Join(root, "usr/lib/*/bpf/xdpfilt_alw_ip.o"))
	if err != nil || len(objects) != 1 {
		return f, errors.Join(errors.New("there is no xdpfilt_alw_ip.o"), err)
	}
	spec, err := ebpf.LoadCollectionSpec(objects[0])
	must(b, err)

	table := "filter_ipv4"
	if traffic.isV6() {
		table = "filter_ipv6"
	}
	for _, m := range spec.Maps {
		m.Pinning = ebpf.PinNone
	}
	spec.Maps[table].MaxEntries = uint32(len(blocked)) + 1
	coll, err := ebpf.NewCollection(spec)
	if err != nil {
		return f, err
	}
	b.Cleanup(coll.Close)

	const flagSource = 1 // MAP_FLAG_SRC in xdp-filter
	cpus := slices.Repeat([]uint64{flagSource}, ebpf.MustPossibleCPU())
	for _, p := range blocked {
		must(b, coll.Maps[table].Put(p.Addr().AsSlice(), cpus))
	}

	for _, prog := range coll.Programs {
		return installedFilter{prog: prog}, attachToHostDev(b, prog)
	}
	return f, errors.New("there is no program in xdpfilt_alw_ip.o")
}

// installNftables uses a set at the ingress hook, which is the earliest one of nftables.
func installNftables(b *testing.B, traffic benchTraffic, blocked []netip.Prefix) (f installedFilter, err error) {
	if !traffic.isMain() {
		return f, errors.New("it is measured only on a veth")
	}

	var elements []string
	flags := ""
	if blocked[0].IsSingleIP() {
		for _, p := range blocked {
			elements = append(elements, p.Addr().String())
		}
	} else {
		flags = "flags interval;"
		for _, r := range prefixSet(blocked).Ranges() { // the intervals of a set must not overlap
			elements = append(elements, r.String())
		}
	}

	return f, runTool(b, func(w io.Writer) {
		fmt.Fprintf(w, "table netdev shield {\n chain in { type filter hook ingress device %q priority 0; }\n", hostDev)
		fmt.Fprintf(w, " set blocked { type ipv4_addr; %s elements = { %s } }\n}\n",
			flags, strings.Join(elements, ", "))
		fmt.Fprintln(w, "add rule netdev shield in tcp dport 25 ip saddr @blocked counter drop")
	}, "nft", "-f", "-")
}

func prefixSet(list []netip.Prefix) *netipx.IPSet {
	var builder netipx.IPSetBuilder
	for _, p := range list {
		builder.AddPrefix(p)
	}
	set, _ := builder.IPSet() // fails only for invalid prefixes
	return set
}

// runTool runs one of the distribution's tools from its private root, in this thread's network namespace.
func runTool(b *testing.B, input func(w io.Writer), name string, args ...string) error {
	root, err := filterToolsRoot(b)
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
