package bpf

import "github.com/cilium/ebpf"

// The pins of the programs.
const (
	pinXDP = "prog-xdp"
	pinTC  = "prog-tc" // at tcx and clsact
	pinIP  = "prog-ip" // at tcx and clsact, on interfaces whose packets have no Ethernet header
)

const flagXDPFrags = 1 << 5 // BPF_F_XDP_HAS_FRAGS in <linux/bpf.h>

// objectNames are the names that the programs have in the object, and in the kernel, by their pins.
var objectNames = map[string]string{pinXDP: shieldProgMxshieldXdp, pinTC: shieldProgMxshieldTc, pinIP: shieldProgMxshieldIp}

// isOurProgram says whether the kernel's name of a program is one of ours.
func isOurProgram(name string) bool {
	for _, ours := range objectNames {
		if name == ours {
			return true
		}
	}
	return false
}

// programs are loaded programs by their pins.
type programs map[string]*ebpf.Program

func (p programs) close() {
	for _, prog := range p {
		if prog != nil {
			prog.Close()
		}
	}
}
