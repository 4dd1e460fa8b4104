//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The tap delivers only half a million frames per second, at which a large table leaves the CPU's cache. The generator
// supplies the rest of a flood, which is not timed. It is a program that BPF_PROG_TEST_RUN repeats, and that gives a
// SYN a random source. It then calls the XDP filter or, if there is none, puts a copy into the receive path.
type generator struct {
	program  *ebpf.Program
	filter   *ebpf.Map    // holds the XDP filter; nil if there is none
	received atomic.Int64 // packets that it has put into the receive path
}

const xdpDrop, xdpPass = 1, 2

// countOffset is the position in the generator's packet that holds the number of sources: the TCP sequence number.
const countOffset = 38

// xdpSpec returns a program that can call the agent's filter, or be called like it.
func xdpSpec(code asm.Instructions) *ebpf.ProgramSpec {
	return &ebpf.ProgramSpec{
		Type:         ebpf.XDP,
		AttachType:   ebpf.AttachXDP,
		Flags:        unix.BPF_F_XDP_HAS_FRAGS,
		Instructions: code,
	}
}

// chooseSource returns code that saves the context in R6 and writes a random floodSource into the packet, whose
// pointers are at the given offset of the context. For a short packet it jumps to "fail".
func chooseSource(dataOffset int16) asm.Instructions {
	const idOffset, sourceOffset = 18, 26
	return asm.Instructions{
		asm.Mov.Reg(asm.R6, asm.R1),
		asm.FnGetPrandomU32.Call(),
		asm.LoadMem(asm.R2, asm.R6, dataOffset, asm.Word),
		asm.LoadMem(asm.R3, asm.R6, dataOffset+4, asm.Word),
		asm.Mov.Reg(asm.R1, asm.R2),
		asm.Add.Imm(asm.R1, countOffset+4),
		asm.JGT.Reg(asm.R1, asm.R3, "fail"),

		asm.LoadMem(asm.R1, asm.R2, countOffset, asm.Word),
		asm.Mul.Reg(asm.R0, asm.R1),
		asm.RSh.Imm(asm.R0, 32),
		asm.Add.Imm(asm.R0, 1),

		asm.Mul.Imm32(asm.R0, scatterFactor),
		asm.And.Imm32(asm.R0, sourceMask),
		asm.Mov.Reg(asm.R1, asm.R0),
		asm.RSh.Imm(asm.R1, scatterShift),
		asm.Xor.Reg(asm.R0, asm.R1),
		asm.Mul.Imm32(asm.R0, scatterFactor),
		asm.And.Imm32(asm.R0, sourceMask),
		asm.Add.Imm32(asm.R0, firstSource),
		asm.HostTo(asm.BE, asm.R0, asm.Word),
		asm.StoreMem(asm.R2, sourceOffset, asm.R0, asm.Word),

		// The IP checksum is that for the source 0.0.0.0. It stays right if the ID cancels the source, modulo 0xffff.
		asm.Mod.Imm32(asm.R0, 0xffff),
		asm.Xor.Imm32(asm.R0, 0xffff),
		asm.StoreMem(asm.R2, idOffset, asm.R0, asm.Half),
	}
}

// loadGenerator loads the generator for the installed filter. Either kind returns 0 if it fails.
func (s *site) loadGenerator() error {
	filter, err := s.xdpFilter()
	if err != nil {
		return err
	}
	if filter == nil {
		return s.loadSKBGenerator()
	}
	filter.Close()

	array, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.ProgramArray, KeySize: 4, ValueSize: 4, MaxEntries: 1})
	if err != nil {
		return err
	}
	program, err := ebpf.NewProgram(xdpSpec(append(chooseSource(0),
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.LoadMapPtr(asm.R2, array.FD()),
		asm.Mov.Imm(asm.R3, 0),
		asm.FnTailCall.Call(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("fail"),
		asm.Return(),
	)))
	s.generator.program = program
	s.generator.filter = array
	s.cleanups = append(s.cleanups, array.Close, program.Close)
	if err != nil {
		return err
	}

	// Each test run would update the kernel's XDP dispatcher, which takes milliseconds, unless the program is attached.
	unused := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "unused0"}, PeerName: "unused1"}
	if err := s.router.Do(func() error { return netlink.LinkAdd(unused) }); err != nil {
		return err
	}
	return s.attachXDP(s.router, &net.Interface{Index: unused.Index}, program)
}

func (s *site) loadSKBGenerator() (err error) {
	const dataOffset = 76 // in struct __sk_buff
	code := append(chooseSource(dataOffset),
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.Mov.Imm(asm.R2, int32(s.nic.Index)),
		asm.Mov.Imm(asm.R3, unix.BPF_F_INGRESS),
		asm.FnCloneRedirect.Call(),
		asm.JNE.Imm(asm.R0, 0, "fail"),
		asm.Mov.Imm(asm.R0, xdpDrop),
		asm.Return(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("fail"),
		asm.Return(),
	)
	s.generator.program, err = ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: code})
	s.cleanups = append(s.cleanups, s.generator.program.Close)
	return err
}

// xdpFilter opens the mail host's XDP program. It returns nil if there is none.
func (s *site) xdpFilter() (program *ebpf.Program, err error) {
	err = s.mx.Do(func() error {
		nic, err := netlink.LinkByIndex(s.nic.Index)
		if err == nil && nic.Attrs().Xdp != nil && nic.Attrs().Xdp.Attached {
			program, err = ebpf.NewProgramFromID(ebpf.ProgramID(nic.Attrs().Xdp.ProgId))
		}
		return err
	})
	return program, err
}

// updateGenerator makes the generator call the current XDP program, which an agent replaces when a table grows.
func (s *site) updateGenerator() error {
	filter, err := s.xdpFilter()
	if err != nil || filter == nil {
		return err
	}
	defer filter.Close()
	return s.generator.filter.Put(uint32(0), filter)
}

// generate runs the generator for the given time, or until ctx is done. It must be called in the mail host's namespace.
func (s *site) generate(ctx context.Context, t traffic, d time.Duration) error {
	const repeat = 500
	frame := traffics[synColumn].frame(s.nic.HardwareAddr, netip.IPv4Unspecified())
	binary.NativeEndian.PutUint32(frame[countOffset:], uint32(t.generatedSources(s.sources)))

	for start := time.Now(); time.Since(start) < d && ctx.Err() == nil; {
		result, err := s.generator.program.Run(&ebpf.RunOptions{Data: frame[:], Repeat: repeat})
		if err != nil {
			return fmt.Errorf("run the generator: %w", err)
		}
		if result != xdpDrop && result != xdpPass {
			return errors.New("a packet of the generator did not reach the filter")
		}
		if s.generator.filter == nil {
			s.generator.received.Add(repeat)
		}
	}
	return nil
}
