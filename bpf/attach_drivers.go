package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
)

// This file holds what is known about native XDP in each network driver. Automatic mode selection uses native XDP only
// with a driver that is listed here without a drawback. The facts come from the sources of Linux 5.10, 6.1, 6.12 and
// 7.2, and the MTU limits are those for pages of 4 kB.

// A kernelVersion is a Linux release. The zero value precedes all releases.
type kernelVersion struct{ major, minor uint32 }

func (v kernelVersion) String() string  { return fmt.Sprintf("%d.%d", v.major, v.minor) }
func (v kernelVersion) isReached() bool { return kernelAtLeast(v.major, v.minor) }

// A driver describes native XDP in one network driver. The fields requires and effect only appear in the manual.
type driver struct {
	drawback string         // why native XDP is harmful; empty if it is not
	fixedIn  *kernelVersion // first kernel that is known not to have the drawback

	mtu     int            // largest MTU at which native XDP loses no packets; 0 if there is no limit
	jumboIn *kernelVersion // first kernel without that limit

	requires string // other conditions for native XDP
	effect   string // what attaching and detaching do, and what else changes
}

// drivers is indexed by the name that ethtool reports. The comments name the functions that attach the program.
var drivers = map[string]driver{
	// bnxt_xdp_set
	"bnxt_en": {
		mtu:      3502,
		jumboIn:  &kernelVersion{5, 19},
		requires: "Combined channels, and a free TX ring for each RX ring",
		effect: "Restarts the queues, also when the agent starts or enlarges its tables. " +
			"Turns off LRO and hardware GRO.",
	},
	// bond_xdp_set and bond_enslave
	"bonding": {drawback: "native XDP on a bond would prevent adding member interfaces that do not support it"},
	// ena_xdp_set; see also nicSettings.mtuLimit
	"ena": {
		mtu: 3498,
		requires: "At most half of the channels in use. " +
			"Amazon's own driver lifts the MTU limit in 2.14, and this one in 2.17.",
		effect: "Restarts the queues. Rejects an MTU above the limit later.",
	},
	// gve_verify_xdp_configuration
	"gve": {
		mtu: 2032,
		requires: "No LRO, hardware GRO or header split, and equal RX and TX queue counts of at most half " +
			"the maximum. Older drivers reject XDP with DQO queues.",
		effect: "Restarts the queues. Packets bypass the filter if you enable header split later.",
	},
	// netvsc_bpf; netvsc_register_vf ignores the result of netvsc_vf_setxdp
	"hv_netvsc": {
		drawback: "hv_netvsc lets packets bypass native XDP if the host adds a virtual function " +
			"that rejects the program",
		mtu:      3506,
		requires: "No LRO",
	},
	// i40e_xdp_setup
	"i40e": {
		mtu:     3046,
		jumboIn: &kernelVersion{6, 4},
		effect:  "Resets the NIC and its virtual functions.",
	},
	// ice_xdp_setup_prog
	"ice": {
		mtu:      3046,
		jumboIn:  &kernelVersion{6, 3},
		requires: "Free TX queues for half of the CPUs",
		effect:   "Restarts the queues.",
	},
	// igb_xdp_setup
	"igb": {mtu: 3046, effect: "Resets the NIC, which takes the link down. Rejects a larger MTU later."},
	// igc_xdp_set_prog; the fix may be older than 7.2, but 6.12 lacks it
	"igc": {
		drawback: "igc takes the link down whenever a native XDP program is updated",
		fixedIn:  &kernelVersion{7, 2},
		mtu:      1500,
		effect:   "Restarts the queues.",
	},
	// ixgbe_xdp_setup
	"ixgbe": {
		mtu:      3046,
		requires: "No LRO, SR-IOV or DCB",
		effect:   "Resets the NIC, which takes the link down.",
	},
	// ixgbevf_xdp_setup and ixgbevf_change_mtu
	"ixgbevf": {drawback: "ixgbevf rejects every change of the MTU while native XDP is attached", mtu: 3050},
	// mlx4_xdp_set
	"mlx4_en": {mtu: 3498, effect: "Restarts the port."},
	// mlx5e_xdp_set; c/packet_copy.h handles the empty first buffer of its jumbo frames
	"mlx5_core": {
		mtu:      3498,
		jumboIn:  &kernelVersion{6, 4},
		requires: "No LRO or hardware GRO",
		effect:   "Replaces the queues.",
	},
	// tun_xdp_set, for tap devices
	"tun": {effect: "Copies large packets, as generic XDP does."},
	// veth_xdp_set clears NETIF_F_GSO_SOFTWARE on the peer
	"veth": {drawback: "native XDP on a veth disables segmentation offload, which halves throughput"},
	// xennet_xdp_set and xennet_get_responses in xen-netfront
	"vif": {drawback: "with native XDP, xen-netfront drops packets that are larger than a page, on all ports"},
	// virtnet_xdp_set accepts an MTU up to about 4,070, but receive_mergeable drops frames that exceed this limit
	"virtio_net": {
		mtu:      3486,
		jumboIn:  &kernelVersion{6, 3},
		requires: "Mergeable buffers, and a hypervisor that lets the guest turn off its receive offloads",
		effect: "Turns off the receive offloads, so that bulk transfers take more CPU time. " +
			"Rejects `ethtool -L` later.",
	},
	// vmxnet3_reset_work and vmxnet3_change_mtu recreate the receive rings without the program
	"vmxnet3": {
		drawback: "vmxnet3 stops running native XDP after a link reset or an MTU change",
		mtu:      3494,
		effect:   "QEMU's emulation of this NIC then loses jumbo frames, even after a detach.",
	},
}

// nativeDrawback returns why Auto does not use native XDP on a device even if the kernel accepts it, or "" if it does.
func nativeDrawback(dev netlink.Link) string { return readNICSettings(dev).nativeDrawback() }

// unreadableDriver is the drawback of a device whose driver cannot be determined. That also happens for a moment when a
// device is renamed, so it is no reason to change an attachment.
const unreadableDriver = "native XDP is not known to be safe with the driver of this interface"

func (d nicSettings) nativeDrawback() string {
	known, ok := drivers[d.driver]
	isFixed := known.fixedIn != nil && known.fixedIn.isReached()

	switch {
	case d.driver == "":
		return unreadableDriver
	case !ok:
		return "native XDP is not known to be safe with the driver " + d.driver
	case known.drawback != "" && !isFixed:
		return known.drawback
	case d.lacksMergeableBuffers:
		// receive_big in drivers/net/virtio_net.c does not run the program.
		return "virtio_net may not run native XDP without mergeable buffers " +
			"(on the hypervisor, set mrg_rxbuf=on for the virtual NIC)"
	case d.exceedsMTULimit():
		cause, commands := d.diagnoseRejection(nil)
		return cause + " (" + commands + ")"
	}
	return ""
}

// mtuLimit returns the largest MTU at which native XDP works, or 0 if no limit is known.
func (d nicSettings) mtuLimit() int {
	known := drivers[d.driver]
	if d.amazonENARelease() >= 14 {
		known.jumboIn = &kernelVersion{5, 18}
	}
	if known.jumboIn != nil && known.jumboIn.isReached() {
		return 0
	}
	return known.mtu
}

func (d nicSettings) exceedsMTULimit() bool { return d.mtuLimit() > 0 && d.mtu > d.mtuLimit() }

// amazonENARelease returns N for release 2.N of Amazon's own ena driver (amzn/amzn-drivers), and otherwise 0.
func (d nicSettings) amazonENARelease() (minor int) {
	if d.driver == "ena" {
		_, _ = fmt.Sscanf(d.version, "2.%d", &minor) // the driver in Linux reports the kernel release
	}
	return minor
}

// lacksMergeableBuffers reports whether a virtio_net interface is known not to have mergeable buffers.
func lacksMergeableBuffers(name string) bool {
	queue := filepath.Join("/sys/class/net", name, "queues/rx-0")
	if _, err := os.Stat(queue); err != nil {
		return false // /sys may belong to another network namespace
	}
	_, err := os.Stat(filepath.Join(queue, "virtio_net/mergeable_rx_buffer_size"))
	return errors.Is(err, fs.ErrNotExist)
}

// withDetachableMTU calls detach while the MTU of an interface is within its driver's limit for native XDP.
//
// virtio_net and gve accept a larger MTU while a program is attached, and then reject the detach. The kernel only logs
// that error (bpf_xdp_link_release in net/core/dev.c), so the program would keep running unseen.
func withDetachableMTU(index int, detach func() error) error {
	dev, err := netlink.LinkByIndex(index)
	if err != nil {
		return detach()
	}

	d := readNICSettings(dev)
	if !d.exceedsMTULimit() {
		return detach()
	}
	if err := netlink.LinkSetMTU(dev, d.mtuLimit()); err != nil {
		return detach()
	}

	detachErr := detach()
	if err := netlink.LinkSetMTU(dev, d.mtu); err != nil {
		return errors.Join(detachErr, fmt.Errorf("restore the MTU of %d: %w", d.mtu, err))
	}
	return detachErr
}
