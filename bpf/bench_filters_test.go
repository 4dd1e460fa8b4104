package bpf

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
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

	distribution "github.com/mxshield/mxshield/scripts/lab"
)

// A benchFilter is one of the filters that BenchmarkPacketRate compares.
type benchFilter struct {
	name  string
	flags uint32 // with which its XDP program is loaded
	// install blocks the prefixes on hostDev, in the thread's namespace. It returns the XDP program, if there is one.
	install func(b *testing.B, blocked []netip.Prefix) (*ebpf.Program, error)
}

var benchFilters = []benchFilter{
	{"drop_all", 0, installDropAll},
	{"mxshield", flagXDPFrags, installShield},
	{"xdp_filter", 0, installXDPFilter},
	{"nftables", 0, installNftables},
}

func installShield(b *testing.B, blocked []netip.Prefix) (*ebpf.Program, error) {
	n := len(blocked)
	s := openTestShield(b, Options{MaxExact: n, MaxCIDRs: 2 * n, Interfaces: []string{hostDev}, Attach: Native, Log: slog.New(slog.DiscardHandler)})
	blockSources(b, s, n, func(i uint32) netip.Prefix { return blocked[i] })
	return xdpProgram(s), s.Attach()
}

func attachXDP(b *testing.B, prog *ebpf.Program) error {
	l, err := link.AttachXDP(link.XDPOptions{Program: prog, Interface: mustLinkByName(b, hostDev).Attrs().Index, Flags: link.XDPDriverMode})
	if err == nil {
		b.Cleanup(func() { l.Close() })
	}
	return err
}

func installDropAll(b *testing.B, _ []netip.Prefix) (*ebpf.Program, error) {
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.XDP, AttachType: ebpf.AttachXDP, License: "GPL",
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 1), asm.Return()}})
	must(b, err)
	b.Cleanup(func() { prog.Close() })
	return prog, attachXDP(b, prog)
}

func filterToolsRoot(b *testing.B) (string, error) {
	return distribution.Root(b.Context(), distribution.CacheDir(), distribution.KindFilters, nil)
}

// installXDPFilter uses the variant of the distribution's xdp-filter that matches addresses and passes by default. The
// tool itself would run it behind libxdp's dispatcher, which costs slightly more, and size its map for 10,000 entries.
func installXDPFilter(b *testing.B, blocked []netip.Prefix) (*ebpf.Program, error) {
	if !blocked[0].IsSingleIP() {
		return nil, errors.New("it cannot block networks")
	}
	root, err := filterToolsRoot(b)
	must(b, err)
	objects, err := filepath.Glob(filepath.Join(root, "usr/lib/*/bpf/xdpfilt_alw_ip.o"))
	if err != nil || len(objects) != 1 {
		return nil, errors.Join(errors.New("there is no xdpfilt_alw_ip.o"), err)
	}
	spec, err := ebpf.LoadCollectionSpec(objects[0])
	must(b, err)
	for _, m := range spec.Maps {
		m.Pinning = ebpf.PinNone
	}
	spec.Maps["filter_ipv4"].MaxEntries = uint32(len(blocked)) + 1
	coll, err := ebpf.NewCollection(spec)
	if err != nil {
		return nil, err
	}
	b.Cleanup(coll.Close)
	const flagSource = 1 // MAP_FLAG_SRC in xdp-filter
	cpus := slices.Repeat([]uint64{flagSource}, ebpf.MustPossibleCPU())
	for _, p := range blocked {
		must(b, coll.Maps["filter_ipv4"].Put(p.Addr().As4(), cpus))
	}
	for _, prog := range coll.Programs {
		return prog, attachXDP(b, prog)
	}
	return nil, errors.New("there is no program in xdpfilt_alw_ip.o")
}

// installNftables uses a set at the ingress hook, which is the earliest one of nftables.
func installNftables(b *testing.B, blocked []netip.Prefix) (*ebpf.Program, error) {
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
	return nil, runTool(b, func(w io.Writer) {
		fmt.Fprintf(w, "table netdev shield {\n chain in { type filter hook ingress device %q priority 0; }\n", hostDev)
		fmt.Fprintf(w, " set blocked { type ipv4_addr; %s elements = { %s } }\n}\n", flags, strings.Join(elements, ", "))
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
