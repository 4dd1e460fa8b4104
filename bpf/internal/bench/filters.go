package bench

import (
	"context"
	"errors"
	"fmt"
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

	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file sets up the filters that the benchmarks compare mxshield with: a program that drops everything, xdp-filter,
// and nftables.

// Attach attaches a program to an interface with native XDP or tcx, until the benchmark ends.
func Attach(b *testing.B, dev string, prog *ebpf.Program) (err error) {
	index := nettest.Link(b, dev).Attrs().Index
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

// DropAll attaches a program that drops every packet, which is the upper limit for any filter.
func DropAll(b *testing.B, dev string) (*ebpf.Program, error) {
	const xdpDrop = 1
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type:         ebpf.XDP,
		AttachType:   ebpf.AttachXDP,
		License:      "GPL",
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, xdpDrop), asm.Return()},
	})
	nettest.Must(b, err)
	b.Cleanup(func() { prog.Close() })
	return prog, Attach(b, dev, prog)
}

// ToolsRoot returns the private root file system that has the distribution's xdp-filter and nft. The first call
// downloads it, so it needs a namespace with a network.
func ToolsRoot(b *testing.B) (string, error) {
	return lab.Root(b.Context(), lab.CacheDir(), lab.KindFilters, nil)
}

// XDPFilter blocks IPv4 or IPv6 addresses with the variant of xdp-filter that matches addresses and passes by default.
// The tool itself would run it behind libxdp's dispatcher, which costs slightly more, and size its map for 10,000
// entries.
func XDPFilter(b *testing.B, dev string, blocked []netip.Prefix) (*ebpf.Program, error) {
	root, err := ToolsRoot(b)
	nettest.Must(b, err)
	objects, err := filepath.Glob(filepath.Join(root, "usr/lib/*/bpf/xdpfilt_alw_ip.o"))
	if err != nil || len(objects) != 1 {
		return nil, errors.Join(errors.New("there is no xdpfilt_alw_ip.o"), err)
	}
	spec, err := ebpf.LoadCollectionSpec(objects[0])
	nettest.Must(b, err)

	table := "filter_ipv4"
	if blocked[0].Addr().Is6() {
		table = "filter_ipv6"
	}
	for _, m := range spec.Maps {
		m.Pinning = ebpf.PinNone
	}
	spec.Maps[table].MaxEntries = uint32(len(blocked)) + 1
	coll, err := ebpf.NewCollection(spec)
	if err != nil {
		return nil, err
	}
	b.Cleanup(coll.Close)

	const flagSource = 1 // MAP_FLAG_SRC in xdp-filter
	perCPUValue := slices.Repeat([]uint64{flagSource}, ebpf.MustPossibleCPU())
	for _, p := range blocked {
		nettest.Must(b, coll.Maps[table].Put(p.Addr().AsSlice(), perCPUValue))
	}

	// The object has a single program.
	for _, prog := range coll.Programs {
		return prog, Attach(b, dev, prog)
	}
	return nil, errors.New("there is no program in xdpfilt_alw_ip.o")
}

// Nftables blocks IPv4 prefixes on port 25 with a set at the ingress hook, which is the earliest one of nftables.
func Nftables(b *testing.B, dev string, blocked []netip.Prefix) error {
	var elements []string
	flags := ""
	if blocked[0].IsSingleIP() {
		for _, p := range blocked {
			elements = append(elements, p.Addr().String())
		}
	} else {
		flags = "flags interval;"
		for _, r := range PrefixSet(blocked).Ranges() { // the intervals of a set must not overlap
			elements = append(elements, r.String())
		}
	}

	const rules = `table netdev shield {
	chain in { type filter hook ingress device %q priority 0; }
	set blocked { type ipv4_addr; %s elements = { %s } }
}
add rule netdev shield in tcp dport 25 ip saddr @blocked counter drop
`
	return runNft(b, fmt.Sprintf(rules, dev, flags, strings.Join(elements, ", ")))
}

// runNft runs a script with the distribution's nft, in this thread's network namespace.
func runNft(b *testing.B, script string) error {
	root, err := ToolsRoot(b)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(b.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "chroot", root, "/usr/sbin/nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %.300s", err, out)
	}
	return nil
}

// PrefixSet returns the set of the addresses in the prefixes.
func PrefixSet(list []netip.Prefix) *netipx.IPSet {
	var builder netipx.IPSetBuilder
	for _, p := range list {
		builder.AddPrefix(p)
	}
	set, _ := builder.IPSet() // fails only for invalid prefixes
	return set
}
