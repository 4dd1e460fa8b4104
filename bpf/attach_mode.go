package bpf

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Which way to attach is right for which device. Native XDP is the fastest, but with some drivers it does harm. Generic
// XDP is never the best: it copies every packet that the host receives, and costs up to three quarters of the
// throughput. So auto does not use it.

// Plan says how an interface would be shielded, as far as that is known without trying.
type Plan struct {
	Interface string
	Under     string // with auto: the device under this VLAN device, on which native XDP is tried first
	Ways      []Mode // in the order in which they are tried
	Why       string // why native XDP is not among them, or should not be; may be empty
}

// Plans says how Attach would shield interfaces, which are given as in [Options]. It changes nothing and needs no
// rights. If some interfaces cannot be shielded, the error names them, and the plans are for the others.
func Plans(interfaces []string, attach Mode) ([]Plan, error) {
	links, err := listLinks()
	if err != nil {
		return nil, err
	}
	names, auto, err := new(uplinks).resolve(interfaces, links)
	errs := []error{err}
	var plans []Plan
	for _, name := range names {
		dev := byLinkName(links, name)
		if dev == nil {
			continue
		}
		ways, why, err := waysOf(dev, attach)
		if err != nil {
			errs = append(errs, notAttached(name, err))
			continue
		}
		if why == "" && ways[0] == Native {
			if why = refusalAhead(dev); why != "" && attach == Auto {
				ways = ways[1:]
			}
		}
		p := Plan{Interface: name, Ways: ways, Why: why}
		if under := nativeUnder(links, dev, auto[name], attach); under != nil {
			p.Under = under.Attrs().Name
		}
		plans = append(plans, p)
	}
	return plans, errors.Join(errs...)
}

// refusalAhead says why the kernel would refuse a native program now, as far as that can be known without trying.
func refusalAhead(dev netlink.Link) string {
	if x := dev.Attrs().Xdp; x != nil && x.ProgId != 0 {
		// Without the right to look at programs this may be ours.
		if who := programName(ebpf.ProgramID(x.ProgId)); who != unknownName && !isOurProgram(who) {
			return fmt.Sprintf("another XDP program is attached: %q", who)
		}
	}
	cause, commands := detailsOf(dev).refusal(nil)
	if cause == "" {
		return ""
	}
	return "native XDP would be refused: " + cause + ": " + commands
}

// waysOf returns the ways to try on a device, in order, and what speaks against native XDP there. It is an error if the
// way that the config names is impossible.
func waysOf(dev netlink.Link, want Mode) (ways []Mode, why string, err error) {
	if !hasEthernet(dev) {
		why = "its packets have no Ethernet header"
		if want == Native || want == Generic {
			return nil, why, hint(errNoEthernet, "attach: auto shields it by "+string(bySKB()[0]))
		}
	} else {
		why = againstNative(dev)
	}
	switch {
	case want != Auto:
		if want != Native {
			why = ""
		}
		return []Mode{want}, why, nil
	case why != "":
		return bySKB(), why, nil
	}
	return append([]Mode{Native}, bySKB()...), "", nil
}

// bySKB returns the ways that work on every device.
func bySKB() []Mode {
	if kernelAtLeast(6, 6) {
		return []Mode{TCX, Clsact} // some kernels are built without tcx
	}
	return []Mode{Clsact}
}

func kernelAtLeast(major, minor uint32) bool {
	v, err := features.LinuxVersionCode()
	return err != nil || v >= major<<16|minor<<8
}

// hasEthernet says whether the packets of a device have an Ethernet header. Those of WireGuard, PPP, tun, GRE and 6in4
// have none.
func hasEthernet(dev netlink.Link) bool {
	t := dev.Attrs().EncapType
	return t == "ether" || t == "loopback"
}

// againstNative says why native XDP does harm on a device, although the kernel may accept it; "" if it does none.
func againstNative(dev netlink.Link) string {
	if t := dev.Type(); t == "bond" || t == "team" {
		// bond_enslave in drivers/net/bonding/bond_main.c.
		return "with native XDP on a " + t + ", a card that has none is refused as a port"
	}
	return againstDriver[driverOf(dev)]
}

// againstDriver says the same of drivers.
var againstDriver = map[string]string{
	// vmxnet3_reset_work and vmxnet3_change_mtu set up the rings anew, without the program.
	"vmxnet3": "vmxnet3 forgets native XDP when the link goes down or its MTU changes",
	// veth_xdp_set in drivers/net/veth.c takes NETIF_F_GSO_SOFTWARE from the peer. Native XDP would save little,
	// because the skb exists already.
	"veth": "with native XDP on a veth, all that comes over it is cut into single packets first, which halves its throughput",
}

// driverOf returns the name of a device's driver, "" if it is not known. It asks as ethtool does. /sys would not do: it
// shows the devices of the network namespace in which it was mounted.
func driverOf(dev netlink.Link) string {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	info, err := unix.IoctlGetEthtoolDrvinfo(fd, dev.Attrs().Name)
	if err != nil {
		return ""
	}
	return unix.ByteSliceToString(info.Driver[:])
}

// pinFor returns the pin of the program for a device and a way to attach.
func pinFor(dev netlink.Link, way Mode) string {
	switch {
	case way == Native || way == Generic:
		return pinXDP
	case hasEthernet(dev):
		return pinTC
	}
	return pinIP
}
