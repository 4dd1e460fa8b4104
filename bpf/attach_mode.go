package bpf

import (
	"errors"
	"fmt"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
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
	links, err := listLinks()
	if err != nil {
		return nil, err
	}

	names, auto, err := new(uplinkFinder).resolve(interfaces, links)
	errs := []error{err}

	var plans []Plan
	for _, name := range names {
		dev := linkByName(links, name)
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

	cause, commands := readNICSettings(dev).diagnoseRejection(nil)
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
		why = nativeDrawback(dev)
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

// skbModes returns the attach modes that run on socket buffers (tcx and clsact), which work on every device.
func skbModes() []Mode {
	if kernelAtLeast(6, 6) {
		return []Mode{TCX, Clsact} // some kernels are built without tcx, so clsact remains a fallback
	}
	return []Mode{Clsact}
}

func kernelAtLeast(major, minor uint32) bool {
	v, err := features.LinuxVersionCode()
	return err != nil || v >= major<<16|minor<<8
}

// hasEthernet reports whether a device's packets have an Ethernet header. WireGuard, PPP, tun, GRE and 6in4 have none.
func hasEthernet(dev netlink.Link) bool {
	t := dev.Attrs().EncapType
	return t == "ether" || t == "loopback"
}

// driverInfo returns the name and version of a device's driver. It uses the ethtool ioctl, because /sys shows the
// devices of the network namespace in which it was mounted.
func driverInfo(dev netlink.Link) (name, version string) {
	info := unix.EthtoolDrvinfo{Cmd: unix.ETHTOOL_GDRVINFO}
	if ethtool(dev.Attrs().Name, unsafe.Pointer(&info)) != nil {
		return "", ""
	}
	return unix.ByteSliceToString(info.Driver[:]), unix.ByteSliceToString(info.Version[:])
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
