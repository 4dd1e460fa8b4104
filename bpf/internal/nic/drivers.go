package nic

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
)

// This file holds what is known about native XDP in each network driver. Automatic mode selection uses native XDP only
// with a driver that is listed here, keeps the link up and has no other drawback. The facts come from the sources of
// Linux 5.10, 6.1, 6.12 and 7.2, and the MTU limits are those for pages of 4 kB.

// A kernelVersion is a Linux release. The zero value precedes all releases.
type kernelVersion struct{ major, minor uint32 }

func (v kernelVersion) String() string  { return fmt.Sprintf("%d.%d", v.major, v.minor) }
func (v kernelVersion) isReached() bool { return kernel.AtLeast(v.major, v.minor) }

// A Driver describes native XDP in one network driver. The field Requires only appears in the manual.
type Driver struct {
	AddedIn kernelVersion // first kernel in which the driver has native XDP

	// ResetsLink is set if an attach or a detach stops the port or turns off the carrier, however briefly.
	ResetsLink bool

	Drawback string         // why native XDP is harmful; empty if it is not
	FixedIn  *kernelVersion // first kernel that is known not to have the drawback

	MTU     int            // largest MTU at which native XDP loses no packets; 0 if there is no limit
	JumboIn *kernelVersion // first kernel without that limit

	Requires string // other conditions for native XDP
	Effect   string // what attaching and detaching do, and what else changes
}

// resetsAtUpdate is the drawback of a driver that also resets the link when one program replaces another.
const resetsAtUpdate = "with native XDP, the driver takes the link down whenever the agent starts or resizes a table"

// driversWithoutXDP lists common drivers that have no native XDP in any kernel.
var driversWithoutXDP = []string{"e1000", "e1000e", "r8169", "tg3"}

// Drivers is indexed by the name that ethtool reports. The comments name the functions that attach the program. Only
// tests change it.
var Drivers = map[string]Driver{
	// bnxt_xdp_set
	"bnxt_en": {
		ResetsLink: true,
		Drawback:   resetsAtUpdate,
		MTU:        3502,
		JumboIn:    &kernelVersion{5, 19},
		Requires:   "Combined channels, and a free TX ring for each RX ring",
		Effect:     "Turns off LRO and hardware GRO.",
	},
	// bond_xdp_set and bond_enslave
	"bonding": {Drawback: "native XDP on a bond would prevent adding member interfaces that do not support it"},
	// ena_xdp_set; see also Settings.mtuLimit
	"ena": {
		ResetsLink: true,
		MTU:        3498,
		Requires: "At most half of the channels in use. " +
			"Amazon's own driver lifts the MTU limit in 2.14, and this one in 2.17.",
		Effect: "Rejects an MTU above the limit later.",
	},
	// gve_set_xdp and gve_verify_xdp_configuration; the fix may be older than 7.2, but 6.12 lacks it
	"gve": {
		AddedIn:    kernelVersion{6, 4},
		ResetsLink: true,
		Drawback:   resetsAtUpdate,
		FixedIn:    &kernelVersion{7, 2},
		MTU:        2032,
		Requires: "No LRO, hardware GRO or header split, and equal RX and TX queue counts of at most half " +
			"the maximum. Older drivers reject XDP with DQO queues.",
		Effect: "Packets bypass the filter if you enable header split later.",
	},
	// netvsc_bpf; netvsc_register_vf ignores the result of netvsc_vf_setxdp
	"hv_netvsc": {
		Drawback: "hv_netvsc lets packets bypass native XDP if the host adds a virtual function " +
			"that rejects the program",
		MTU:      3506,
		Requires: "No LRO",
	},
	// i40e_xdp_setup
	"i40e": {
		ResetsLink: true,
		MTU:        3046,
		JumboIn:    &kernelVersion{6, 4},
		Effect:     "Resets the NIC and its virtual functions.",
	},
	// ice_xdp_setup_prog
	"ice": {
		ResetsLink: true,
		Drawback:   resetsAtUpdate,
		FixedIn:    &kernelVersion{6, 1},
		MTU:        3046,
		JumboIn:    &kernelVersion{6, 3},
		Requires:   "Free TX queues for half of the CPUs",
	},
	// igb_xdp_setup; igb_change_mtu compares the new MTU with the buffers that were allocated for the old one
	"igb": {ResetsLink: true, MTU: 3046, Effect: "Rejects raising the MTU from 1500 later, even within the limit."},
	// igc_xdp_set_prog; the fix may be older than 7.2, but 6.12 lacks it
	"igc": {
		AddedIn:  kernelVersion{5, 13},
		Drawback: resetsAtUpdate,
		FixedIn:  &kernelVersion{7, 2},
		MTU:      1500,
		Effect:   "Restarts the queues.",
	},
	// ixgbe_xdp_setup
	"ixgbe": {
		ResetsLink: true,
		MTU:        3046,
		Requires:   "No LRO, SR-IOV or DCB. At most 128 CPUs, or 64 before Linux 5.16",
	},
	// ixgbevf_xdp_setup and ixgbevf_change_mtu
	"ixgbevf": {
		ResetsLink: true,
		Drawback:   "ixgbevf rejects every change of the MTU while native XDP is attached",
		MTU:        3050,
	},
	// mlx4_xdp_set
	"mlx4_en": {ResetsLink: true, MTU: 3498},
	// mlx5e_xdp_set; c/packet_copy.h handles the empty first buffer of its jumbo frames
	"mlx5_core": {
		ResetsLink: true,
		MTU:        3498,
		JumboIn:    &kernelVersion{6, 4},
		Requires:   "No LRO or hardware GRO",
		Effect:     "Turns off the carrier only while it replaces the queues.",
	},
	// tun_xdp_set, for tap devices; tun_get_user calls do_xdp_generic for large packets and for blocking writes
	"tun": {Drawback: "a tap device runs generic XDP for large packets, which copies them and can crash some kernels"},
	// veth_xdp_set clears NETIF_F_GSO_SOFTWARE on the peer
	"veth": {Drawback: "native XDP on a veth disables segmentation offload, which halves throughput"},
	// xennet_xdp_set and xennet_get_responses in xen-netfront
	"vif": {Drawback: "with native XDP, xen-netfront drops packets that are larger than a page, on all ports"},
	// virtnet_xdp_set accepts an MTU up to about 4,070, but receive_mergeable drops frames that exceed this limit
	"virtio_net": {
		MTU:      3486,
		JumboIn:  &kernelVersion{6, 3},
		Requires: "Mergeable buffers, and a hypervisor that lets the guest turn off its receive offloads",
		Effect: "Turns off the receive offloads, so that bulk transfers take more CPU time. " +
			"Rejects `ethtool -L` later.",
	},
	// vmxnet3_reset_work and vmxnet3_change_mtu recreate the receive rings without the program
	"vmxnet3": {
		AddedIn:    kernelVersion{6, 6},
		ResetsLink: true,
		Drawback:   "vmxnet3 stops running native XDP after a link reset or an MTU change",
		MTU:        3494,
		Effect:     "QEMU's emulation of this NIC then loses jumbo frames, even after a detach.",
	},
}

// UnreadableDriver is the drawback of a device whose driver cannot be determined. That also happens for a moment when a
// device is renamed, so it is no reason to change an attachment.
const UnreadableDriver = "native XDP is not known to be safe with the driver of this interface"

// Drawback returns why native XDP should not be used even if the kernel accepts it, or "" if there is no reason.
//
// A link reset is no reason while native XDP is attached, because leaving that mode would cause one.
func (s Settings) Drawback() string {
	if s.lacksXDP() {
		return "the driver " + s.Driver + " has no native XDP in this kernel"
	}
	if s.exceedsCPULimit() {
		return cpuLimitCause
	}

	drawback := s.drawbackWhileAttached()
	warning := s.ResetWarning()
	switch {
	case warning == "" || s.isNativeAttached:
		return drawback
	case drawback == "":
		return warning
	}
	return drawback + "; " + warning
}

// ResetWarning returns what native XDP gains and costs if the driver resets the link for it, and otherwise "".
func (s Settings) ResetWarning() string {
	if !Drivers[s.Driver].ResetsLink {
		return ""
	}
	return s.Driver + " takes the link down to attach or detach native XDP, and the host may then lose its addresses " +
		"and routes; `attach: native` drops packets faster, at that cost at each boot, `off` and `on`"
}

// TCNote returns the note for an interface that uses tc: what `attach: native` would cost, or why it is no option.
func (s Settings) TCNote() string {
	s.isNativeAttached = false // the settings may have been read before the move to tc

	driver, isListed := Drivers[s.Driver]
	if !isListed || s.lacksXDP() || driver.ResetsLink { // ResetWarning already names the option
		return s.Drawback()
	}
	return "`attach: native` drops packets faster, at a cost: " + cmp.Or(s.Drawback(), driver.Effect)
}

const cpuLimitCause = "ixgbe has no native XDP with more than 128 possible CPUs, or 64 before Linux 5.16"

// exceedsCPULimit reports whether ixgbe_xdp_setup would return ENOMEM because it lacks TX queues for all CPUs.
func (s Settings) exceedsCPULimit() bool {
	limit := 64
	if kernel.AtLeast(5, 16) {
		limit = 128
	}
	return s.Driver == "ixgbe" && s.cpus > limit && !s.isNativeAttached
}

// lacksXDP reports whether the driver is known to have no native XDP.
func (s Settings) lacksXDP() bool {
	if s.isNativeAttached {
		return false // the distribution may have backported it
	}
	return slices.Contains(driversWithoutXDP, s.Driver) || !Drivers[s.Driver].AddedIn.isReached()
}

// drawbackWhileAttached returns the harm that native XDP does for as long as it is attached, or "".
func (s Settings) drawbackWhileAttached() string {
	driver, isListed := Drivers[s.Driver]
	isFixed := driver.FixedIn != nil && driver.FixedIn.isReached()

	switch {
	case s.Driver == "":
		return UnreadableDriver
	case !isListed:
		return "native XDP is not known to be safe with the driver " + s.Driver +
			", which may not support it or may take the link down"
	case driver.Drawback != "" && !isFixed:
		return driver.Drawback
	case s.lacksMergeableBuffers:
		// receive_big in drivers/net/virtio_net.c does not run the program.
		return "virtio_net may not run native XDP without mergeable buffers " +
			"(on the hypervisor, set mrg_rxbuf=on for the virtual NIC)"
	case s.exceedsMTULimit():
		cause, commands := s.Diagnose(nil)
		return cause + " (" + commands + ")"
	}
	return ""
}

// mtuLimit returns the largest MTU at which native XDP works, or 0 if no limit is known.
func (s Settings) mtuLimit() int {
	driver := Drivers[s.Driver]
	if s.amazonENARelease() >= 14 {
		// Amazon's driver supports jumbo frames if the kernel has XDP for packets with several buffers.
		driver.JumboIn = &kernelVersion{5, 18}
	}
	if driver.JumboIn != nil && driver.JumboIn.isReached() {
		return 0
	}
	return driver.MTU
}

func (s Settings) exceedsMTULimit() bool { return s.mtuLimit() > 0 && s.mtu > s.mtuLimit() }

// amazonENARelease returns N for release 2.N of Amazon's own ena driver (amzn/amzn-drivers), and otherwise 0.
func (s Settings) amazonENARelease() (minor int) {
	if s.Driver == "ena" {
		_, _ = fmt.Sscanf(s.version, "2.%d", &minor) // the driver in Linux reports the kernel release
	}
	return minor
}

// WithDetachableMTU calls detach while the MTU of an interface is within its driver's limit for native XDP.
//
// virtio_net and gve accept a larger MTU while a program is attached, and then reject the detach. The kernel only logs
// that error (bpf_xdp_link_release in net/core/dev.c), so the program would keep running unseen.
func WithDetachableMTU(index int, detach func() error) error {
	dev, err := netlink.LinkByIndex(index)
	if err != nil {
		return detach()
	}

	// If the MTU is too large, lower it for the duration of the detach.
	s := Read(dev)
	if !s.exceedsMTULimit() {
		return detach()
	}
	if err := netlink.LinkSetMTU(dev, s.mtuLimit()); err != nil {
		return detach()
	}

	detachErr := detach()
	if err := netlink.LinkSetMTU(dev, s.mtu); err != nil {
		return errors.Join(detachErr, fmt.Errorf("restore the MTU of %d: %w", s.mtu, err))
	}
	return detachErr
}
