package bpf

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/iface"
	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nic"
	"github.com/mxshield/mxshield/bpf/internal/route"
)

// This file selects the attach mode for a device. Native XDP is the fastest, but is harmful with some drivers; see
// package nic. Auto never uses generic XDP, which copies every packet that the host receives and costs up to three
// quarters of the throughput.

// Plan describes how an interface would be protected, as far as that can be determined without attaching.
type Plan struct {
	Interface string
	Under     string // name of the VLAN parent device on which native XDP is tried first
	Ways      []Mode // attach modes, in the order in which they are tried
	Why       string // why native XDP is excluded or not advisable; may be empty
}

// Plans returns how [Shield.Attach] would protect the interfaces, which are specified as in [Options]. It changes
// nothing and needs no privileges. If some interfaces cannot be protected, the error names them, and plans are returned
// for the rest.
func Plans(interfaces []string, attach Mode) ([]Plan, error) {
	links, err := iface.All()
	if err != nil {
		return nil, err
	}

	names, auto, selectErrs := links.Select(interfaces, new(route.Finder))
	errs := []error{joinInterfaceErrors(selectErrs)}

	var plans []Plan
	for _, name := range names {
		dev := links.ByName(name)
		if dev == nil {
			continue
		}

		modes, why, err := candidateModes(dev, attach)
		if err != nil {
			errs = append(errs, attachError(name, err))
			continue
		}

		if why == "" && modes[0] == Native {
			why = predictNativeRejection(dev)
			if why != "" && attach == Auto {
				modes = modes[1:]
			}
		}

		plan := Plan{Interface: name, Ways: modes, Why: why}
		if parent := nativeVLANParent(links, dev, auto[name], attach); parent != nil {
			plan.Under = parent.Attrs().Name
		}
		plans = append(plans, plan)
	}
	return plans, errors.Join(errs...)
}

// predictNativeRejection returns why the kernel would reject a native program, as far as that can be determined without
// attaching, or "".
func predictNativeRejection(dev netlink.Link) string {
	if xdp := dev.Attrs().Xdp; xdp != nil && xdp.ProgId != 0 {
		if progName := programName(ebpf.ProgramID(xdp.ProgId)); isForeignProgram(progName) {
			return fmt.Sprintf("another XDP program is attached: %q", progName)
		}
	}

	cause, commands := nic.Read(dev).Diagnose(nil)
	if cause == "" {
		return ""
	}
	if commands != "" {
		cause += " (" + commands + ")"
	}
	return "the driver would reject native XDP: " + cause
}

// candidateModes returns the attach modes to try on a device, in order, and any reason to avoid native XDP on it. It
// returns an error if the requested mode is impossible.
func candidateModes(dev netlink.Link, want Mode) (modes []Mode, why string, err error) {
	if hasEthernet(dev) {
		why = nic.Read(dev).Drawback()
	} else {
		why = "the interface has no Ethernet header"
		if isXDP(want) {
			return nil, why, withAutoHint(errNoEthernet, "to use "+string(skbModes()[0]))
		}
	}

	switch {
	case want == Native:
		return []Mode{want}, why, nil
	case want != Auto:
		return []Mode{want}, "", nil
	case why != "":
		return skbModes(), why, nil
	}
	return append([]Mode{Native}, skbModes()...), "", nil
}

// nativeVLANParent returns the parent of a VLAN device if native XDP should be tried on it, or nil.
func nativeVLANParent(links iface.List, dev netlink.Link, auto bool, mode Mode) netlink.Link {
	parent := links.VLANParent(dev)
	if !auto || parent == nil {
		return nil
	}

	isAdvisable := mode == Auto && nic.Read(parent).Drawback() == ""
	if mode == Native || isAdvisable {
		return parent
	}
	return nil
}

// skbModes returns the attach modes that run on socket buffers (tcx and clsact), which work on every device.
func skbModes() []Mode {
	if kernel.AtLeast(6, 6) {
		return []Mode{TCX, Clsact} // some kernels are built without tcx, so clsact remains a fallback
	}
	return []Mode{Clsact}
}

// hasEthernet reports whether a device's packets have an Ethernet header. WireGuard, PPP, tun, GRE and 6in4 have none.
func hasEthernet(dev netlink.Link) bool {
	t := dev.Attrs().EncapType
	return t == "ether" || t == "loopback"
}

// programPin returns the pin name of the program to use for a device and an attach mode.
func programPin(dev netlink.Link, mode Mode) string {
	switch {
	case isXDP(mode):
		return xdpProgramPin
	case hasEthernet(dev):
		return tcProgramPin
	}
	return rawIPProgramPin
}

// DriverDrops returns the number of packets that the driver of an interface has dropped in its XDP path, according to
// `ethtool -S`. Besides the packets that the filter has dropped, they include those on which the driver could not run
// it. The result is 0 if the driver has no such counter.
func DriverDrops(name string) (uint64, error) { return nic.XDPDrops(name) }
