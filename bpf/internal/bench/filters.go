package bench

import (
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file loads the filters that the benchmarks compare mxshield with.

// DropAll loads a program that drops every packet, which is the upper limit for any filter.
func DropAll(b *testing.B) *ebpf.Program {
	const xdpDrop = 1
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type:         ebpf.XDP,
		AttachType:   ebpf.AttachXDP,
		License:      "GPL",
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, xdpDrop), asm.Return()},
	})
	nettest.Must(b, err)
	b.Cleanup(func() { prog.Close() })
	return prog
}

// ToolsRoot returns the private root file system that has the distribution's xdp-filter. The first call
// downloads it.
func ToolsRoot(b *testing.B) (string, error) {
	return lab.Root(b.Context(), lab.CacheDir(), lab.KindFilters, nil)
}

// XDPFilter blocks IPv4 or IPv6 addresses with the variant of xdp-filter that matches addresses and passes by default.
// The tool itself would run it behind libxdp's dispatcher, which costs slightly more, and size its map for 10,000
// entries.
func XDPFilter(b *testing.B, blocked []netip.Prefix) (*ebpf.Program, error) {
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
		return prog, nil
	}
	return nil, errors.New("there is no program in xdpfilt_alw_ip.o")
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
