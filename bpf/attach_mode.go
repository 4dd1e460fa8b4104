package bpf

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/iface"
	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nic"
	"github.com/mxshield/mxshield/bpf/internal/route"
)

// This file selects the attach mode for a device. Native XDP is the fastest, because it runs in the driver, but it is
// harmful with some drivers or settings. Package nic describes each such case as a drawback. Mode Auto then uses tcx or
// clsact, which run later, on socket buffers. It never uses generic XDP, which copies every packet that the host
// receives and costs up to three quarters of the throughput.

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
	devices, err := iface.All()
	if err != nil {
		return nil, err
	}

	names, isAutoSelected, selectErrs := devices.Select(interfaces, new(route.Finder))
	errs := []error{joinInterfaceErrors(selectErrs)}

	var plans []Plan
	for _, name := range names {
		dev := devices.ByName(name)
		if dev == nil {
			continue
		}

		modes, drawback, err := candidateModes(dev, attach)
		if err != nil {
			errs = append(errs, attachError(name, err))
			continue
		}

		// For a VLAN device, the driver of its parent decides.
		settings := nic.Read(dev)
		if parent := devices.VLANParent(dev); parent != nil && isAutoSelected[name] && drawback != "" {
			settings = nic.Read(parent)
			drawback = settings.Drawback()
		}

		// Attach would simply try native XDP. A plan must not attach, so it predicts the result.
		if modes[0] == Native {
			rejection := predictNativeRejection(dev)
			if rejection != "" && attach == Auto {
				modes = modes[1:]
			}
			drawback = cmp.Or(rejection, drawback, settings.ResetWarning())
		}

		plan := Plan{Interface: name, Ways: modes, Why: drawback}
		if parent := nativeVLANParent(devices, dev, isAutoSelected[name], attach); parent != nil {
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

// candidateModes returns the attach modes to try on a device, in order. For Auto that is native XDP, tcx and clsact, or
// only the last two if native XDP has a drawback. The drawback is returned only for Auto and Native. candidateModes
// returns an error if the requested mode is impossible.
func candidateModes(dev netlink.Link, want Mode) (modes []Mode, drawback string, err error) {
	if hasEthernet(dev) {
		drawback = nic.Read(dev).Drawback()
	} else {
		drawback = "the interface has no Ethernet header"
		if isXDP(want) {
			return nil, drawback, withAutoHint(errNoEthernet, "to use "+string(skbModes()[0]))
		}
	}

	switch {
	case want == Native:
		return []Mode{want}, drawback, nil
	case want != Auto:
		return []Mode{want}, "", nil
	case drawback != "":
		return skbModes(), drawback, nil
	}
	return append([]Mode{Native}, skbModes()...), "", nil
}

// reasonToLeaveNative returns why a device that has native XDP should move to another mode, or "".
func reasonToLeaveNative(dev netlink.Link) string {
	if drawback := nic.Read(dev).Drawback(); drawback != nic.UnreadableDriver {
		return drawback
	}
	return ""
}

// nativeVLANParent returns the parent of a VLAN device if native XDP should be tried on it, or nil. A device that the
// config names, instead of leaving the choice to `interfaces: auto`, is never replaced by its parent.
func nativeVLANParent(devices iface.List, dev netlink.Link, isAutoSelected bool, mode Mode) netlink.Link {
	parent := devices.VLANParent(dev)
	if !isAutoSelected || parent == nil {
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
	encapsulation := dev.Attrs().EncapType
	return encapsulation == "ether" || encapsulation == "loopback"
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
