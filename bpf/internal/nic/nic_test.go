package nic

import (
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nettest"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestAutoUsesNativeXDPOnlyWhereItIsKnownToBeSafe(t *testing.T) {
	for _, tt := range []struct {
		settings   Settings
		wantNative bool
		wantReason string // part of the drawback, if native XDP is not used
	}{
		{Settings{Driver: "virtio_net", mtu: 1500}, true, ""},
		{Settings{Driver: "virtio_net", mtu: 3487}, kernel.AtLeast(6, 3), "ip link set dev eth0 mtu 3486"},
		{Settings{Driver: "virtio_net", mtu: 1500, lacksMergeableBuffers: true}, false, "mrg_rxbuf=on"},
		{Settings{Driver: "mlx5_core", mtu: 1500}, false, "link down"},
		{Settings{Driver: "igb", mtu: 1500}, false, "`attach: native`"},
		{Settings{Driver: "igb", mtu: 1500, isNativeAttached: true}, true, ""},
		{Settings{Driver: "bnxt_en", mtu: 1500, isNativeAttached: true}, false, "resizes a table"},
		{Settings{Driver: "tg3", mtu: 1500}, false, "has no native XDP"},
		{Settings{Driver: "igc", mtu: 1500, isNativeAttached: true}, kernel.AtLeast(7, 2), "link down"},
		{
			Settings{Driver: "ena", mtu: 9001, channels: 2, maxChannels: 2},
			false, "mtu 3498 && ethtool -L eth0 combined 1",
		},
		{Settings{Driver: "vif", mtu: 1500}, false, "xen-netfront"},
		{Settings{Driver: "sfc", mtu: 1500}, false, "not known to be safe with the driver sfc"},
		{Settings{mtu: 1500}, false, "not known to be safe"},
	} {
		tt.settings.name = "eth0"
		got := tt.settings.Drawback()

		if tt.wantNative && got != "" {
			t.Errorf("%+v: Drawback() = %q, want none", tt.settings, got)
		}
		if !tt.wantNative && !strings.Contains(got, tt.wantReason) {
			t.Errorf("%+v: Drawback() = %q, want it to contain %q", tt.settings, got, tt.wantReason)
		}
	}
}

// These drivers cannot run here, so the cases use the limits and errors from their source code.
func TestDriverRejectionIsDiagnosed(t *testing.T) {
	for _, tt := range []struct {
		settings        Settings
		err             error
		cause, commands string // parts of the wanted results; without a cause, there must be none
	}{
		{
			settings: Settings{Driver: "ena", mtu: 9001, channels: 8, maxChannels: 8},
			err:      unix.EINVAL,
			cause:    "MTU 9001",
			commands: "`ip link set dev eth0 mtu 3498 && ethtool -L eth0 combined 4`",
		},
		{
			settings: Settings{Driver: "ena", mtu: 1500, channels: 8, maxChannels: 8},
			err:      unix.EINVAL,
			cause:    "8 of 8 channels",
			commands: "`ethtool -L eth0 combined 4`",
		},
		{
			settings: Settings{Driver: "ena", mtu: 1500, channels: 1, maxChannels: 1},
			err:      unix.EINVAL,
			cause:    "instance type",
		},
		{
			settings: Settings{Driver: "hv_netvsc", mtu: 1500, lro: true},
			err:      unix.EOPNOTSUPP,
			cause:    "LRO",
			commands: "`ethtool -K eth0 lro off`",
		},
		{
			settings: Settings{Driver: "gve", mtu: 8896, lro: true, rxQueues: 8, txQueues: 8, maxTXQueues: 8},
			err:      unix.EOPNOTSUPP,
			cause:    "LRO",
			commands: "`ip link set dev eth0 mtu 2032 && ethtool -K eth0 lro off && ethtool -L eth0 rx 4 tx 4`",
		},
		{
			settings: Settings{Driver: "gve", mtu: 1460, rxQueues: 8, txQueues: 8, maxTXQueues: 16},
			err:      unix.EOPNOTSUPP,
			cause:    "rx-gro-hw",
			commands: "`ethtool -K eth0 rx-gro-hw off`",
		},
		{
			settings: Settings{Driver: "gve", mtu: 1460, rxQueues: 2, txQueues: 4, maxTXQueues: 16},
			err:      unix.EINVAL,
			cause:    "RX 2, TX 4",
			commands: "`ethtool -L eth0 rx 2 tx 2`",
		},
		{
			settings: Settings{Driver: "virtio_net", mtu: 1500},
			err:      unix.EOPNOTSUPP,
			cause:    "the hypervisor",
			commands: "ctrl_guest_offloads=on",
		},
		{
			settings: Settings{Driver: "sfc", mtu: 9000},
			err:      unix.EINVAL,
			cause:    "MTU 9000",
			commands: "`ip link set dev eth0 mtu 1500`",
		},
		{
			settings: Settings{Driver: "virtio_net", mtu: 1500, channels: 4, maxChannels: 4},
			err:      unix.ENOMEM,
			cause:    "4 of 4",
			commands: "`ethtool -L eth0 combined 2`",
		},
		{
			settings: Settings{Driver: "ixgbe", mtu: 9000},
			err:      unix.EINVAL,
			cause:    "MTU 9000",
			commands: "`ip link set dev eth0 mtu 3046`",
		},

		// No setting explains these errors.
		{settings: Settings{Driver: "r8169", mtu: 9000}, err: unix.EOPNOTSUPP},
		{settings: Settings{Driver: "sky2", mtu: 9000}, err: unix.EOPNOTSUPP},
		{settings: Settings{Driver: "hv_netvsc", mtu: 1500, lro: true}, err: unix.ENODEV},
		{settings: Settings{Driver: "bridge", mtu: 1500}, err: unix.EOPNOTSUPP},

		// These cases predict a rejection before any attempt to attach.
		{
			settings: Settings{Driver: "ena", mtu: 1500, channels: 2, maxChannels: 2},
			cause:    "2 of 2 channels",
			commands: "`ethtool -L eth0 combined 1`",
		},
		{settings: Settings{Driver: "virtio_net", mtu: 1500, channels: 2, maxChannels: 2}},
		{settings: Settings{Driver: "gve", mtu: 1460, rxQueues: 2, txQueues: 2, maxTXQueues: 4}},
		{settings: Settings{Driver: "sfc", mtu: 9000}},
	} {
		tt.settings.name = "eth0"
		if tt.settings.Driver == "gve" && !kernel.AtLeast(6, 4) {
			tt.cause, tt.commands = "", "" // no setting helps, because the driver has no XDP
		}
		cause, commands := tt.settings.Diagnose(tt.err)

		if !strings.Contains(cause, tt.cause) || (cause == "") != (tt.cause == "") {
			t.Errorf("%+v: Diagnose(%v) returns the cause %q, want %q", tt.settings, tt.err, cause, tt.cause)
		}
		if !strings.Contains(commands, tt.commands) {
			t.Errorf("%+v: Diagnose(%v) returns the commands %q, want %q", tt.settings, tt.err, commands, tt.commands)
		}
	}
}

// Which settings make a driver reject XDP depends on the versions of the driver and of the kernel.
func TestPredictedRejectionDependsOnVersions(t *testing.T) {
	for _, tt := range []struct {
		settings           Settings
		mtu, channels, lro bool // whether the predicted cause names the setting
	}{
		{settings: Settings{Driver: "ena", version: "6.17.0-1-aws", mtu: 9001}, mtu: true, channels: true},
		{settings: Settings{Driver: "ena", version: "2.13.3g", mtu: 9001}, mtu: true, channels: true},
		{settings: Settings{Driver: "ena", version: "2.14.0g", mtu: 9001}, mtu: !kernel.AtLeast(5, 18), channels: true},
		{settings: Settings{Driver: "ena", version: "2.17.0g", mtu: 9001}, mtu: !kernel.AtLeast(5, 18)},
		{settings: Settings{Driver: "hv_netvsc", mtu: 3506, lro: true}, lro: !kernel.AtLeast(7, 3)},
		{settings: Settings{Driver: "hv_netvsc", mtu: 3507}, mtu: true},
	} {
		tt.settings.channels, tt.settings.maxChannels = 8, 8 // leaves no channel for XDP
		cause, _ := tt.settings.Diagnose(nil)

		for word, want := range map[string]bool{"MTU": tt.mtu, "channels": tt.channels, "LRO": tt.lro} {
			if strings.Contains(cause, word) != want {
				t.Errorf("%+v: got %q; mention of %s: want %v", tt.settings, cause, word, want)
			}
		}
	}
}

func TestReadNICSettings(t *testing.T) {
	nettest.Enter(t)
	nettest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a0", MTU: 1400}, PeerName: "a1"}))

	got := Read(nettest.Link(t, "a0"))
	if got.name != "a0" || got.Driver != "veth" || got.version == "" {
		t.Errorf("Read(a0) = %+v, want the name a0 and the driver veth with a version", got)
	}
	if got.mtu != 1400 || got.lro {
		t.Errorf("Read(a0) = %+v, want MTU 1400 and no LRO", got)
	}
}

// Drivers count XDP drops for each queue, in total, or both. In every case here, there were seven.
func TestXDPDropsAreCountedOnce(t *testing.T) {
	for name, stats := range map[string]map[string]uint64{
		"queues":           {"rx_queue_0_xdp_drops": 3, "rx_queue_1_xdp_drops": 4, "rx_queue_0_drops": 9},
		"total":            {"rx_xdp_drop": 7, "tx_xdp_tx_drops": 9},
		"queues and total": {"rx_xdp_drops": 7, "rx0_xdp_drops": 3, "rx1_xdp_drops": 4},
	} {
		if got := sumXDPDrops(stats); got != 7 {
			t.Errorf("%s: sumXDPDrops = %d, want 7", name, got)
		}
	}
}

func TestTCNoteNamesNativeXDPOnlyIfDriverHasIt(t *testing.T) {
	for _, tt := range []struct {
		settings   Settings
		wantOption bool
		want       string
	}{
		{Settings{Driver: "igb"}, true, "takes the link down"},
		{Settings{Driver: "igb", isNativeAttached: true}, true, "takes the link down"},
		{Settings{Driver: "veth"}, true, "halves throughput"},
		{Settings{Driver: "virtio_net"}, true, "receive offloads"},
		{Settings{Driver: "ixgbe", cpus: 64}, true, "takes the link down"},
		{Settings{Driver: "ixgbe", cpus: 129}, false, "CPUs"},
		{Settings{Driver: "e1000"}, false, "no native XDP"},
		{Settings{Driver: "bridge"}, false, "not known to be safe"},
	} {
		note := tt.settings.TCNote()

		if got := strings.Contains(note, "`attach: native`"); got != tt.wantOption {
			t.Errorf("%+v: %q names the option = %t, want %t", tt.settings, note, got, tt.wantOption)
		}
		if !strings.Contains(note, tt.want) {
			t.Errorf("%+v: the note is %q, want it to contain %q", tt.settings, note, tt.want)
		}
	}
}

func TestDiagnoseFindsCPULimitOfIxgbe(t *testing.T) {
	for settings, want := range map[Settings]bool{
		{Driver: "ixgbe", cpus: 64}:                          false,
		{Driver: "ixgbe", cpus: 128}:                         !kernel.AtLeast(5, 16),
		{Driver: "ixgbe", cpus: 129}:                         true,
		{Driver: "ixgbe", cpus: 129, isNativeAttached: true}: false,
		{Driver: "i40e", cpus: 129}:                          false,
	} {
		for _, err := range []error{nil, unix.ENOMEM} {
			if cause, _ := settings.Diagnose(err); strings.Contains(cause, "CPUs") != want {
				t.Errorf("%+v: Diagnose(%v) = %q; mention of CPUs: want %t", settings, err, cause, want)
			}
		}
	}
}
