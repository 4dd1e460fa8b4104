package bpf

import (
	"maps"
	"slices"

	"github.com/cilium/ebpf"
)

// The filter is compiled into three programs, one for each kind of packet that a hook can pass to it. The code
// identifies a program by the name of its pin.

// These are the pin names of the programs.
const (
	xdpProgramPin   = "prog-xdp" // program for native and generic XDP
	tcProgramPin    = "prog-tc"  // program for tcx and clsact
	rawIPProgramPin = "prog-ip"  // program for tcx and clsact on interfaces without an Ethernet header
)

// flagXDPFrags marks a program that can read packets with several buffers; BPF_F_XDP_HAS_FRAGS in <linux/bpf.h>.
const flagXDPFrags = 1 << 5

// programNames maps the pin name of each program to its name in the ELF object and in the kernel.
var programNames = map[string]string{
	xdpProgramPin:   shieldProgMxshieldXdp,
	tcProgramPin:    shieldProgMxshieldTc,
	rawIPProgramPin: shieldProgMxshieldIp,
}

// unknownProgramName replaces the name of a BPF program that this process is not permitted to inspect.
const unknownProgramName = "?"

// programName returns the name of a loaded program, or unknownProgramName.
func programName(id ebpf.ProgramID) string {
	prog, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return unknownProgramName
	}
	defer prog.Close()

	info, err := prog.Info()
	if err != nil {
		return unknownProgramName
	}
	return info.Name
}

// isOwnProgram reports whether a program name from the kernel is that of an mxshield program.
func isOwnProgram(name string) bool {
	return slices.Contains(slices.Collect(maps.Values(programNames)), name)
}

// isForeignProgram reports whether a program is known to belong to other software. A program whose name cannot be read
// for lack of privileges may be mxshield's own.
func isForeignProgram(name string) bool { return name != unknownProgramName && !isOwnProgram(name) }

// programs maps pin names to loaded programs.
type programs map[string]*ebpf.Program

func (p programs) close() {
	for _, prog := range p {
		prog.Close()
	}
}
