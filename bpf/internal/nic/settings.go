// Package nic knows how network drivers handle native XDP: where it is harmful, which settings make a driver reject a
// program, and how the operator can change them. It reads the settings and counters of an interface with ethtool.
package nic

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Settings holds the settings that drivers check before they accept a native XDP program.
type Settings struct {
	name    string // of the interface
	Driver  string // empty if it cannot be determined
	version string // of the driver; an in-tree driver reports the kernel release
	mtu     int
	cpus    int  // possible CPUs of the host, including those that are offline
	lro     bool // large receive offload is on

	lacksMergeableBuffers bool // set only for virtio_net
	isNativeAttached      bool // the interface has a native XDP program

	// These are the NIC's current and maximum numbers of channels and queues, as ethtool reports them. Zero means
	// unknown.
	channels, maxChannels           int
	rxQueues, txQueues, maxTXQueues int
}

// Read returns the settings of a device. Those that cannot be read are zero.
func Read(dev netlink.Link) Settings {
	s := Settings{name: dev.Attrs().Name, mtu: dev.Attrs().MTU}
	s.cpus, _ = ebpf.PossibleCPU()
	if dev.Attrs().EncapType == "loopback" {
		// Ignore the large MTU of a loopback interface, which is harmless.
		s.mtu = 0
	}
	if xdp := dev.Attrs().Xdp; xdp != nil {
		s.isNativeAttached = xdp.AttachMode == nl.XDP_ATTACHED_DRV
	}

	// The driver is read with ethtool, because /sys shows the devices of the network namespace in which it was mounted.
	info := unix.EthtoolDrvinfo{Cmd: unix.ETHTOOL_GDRVINFO}
	if ethtool(s.name, unsafe.Pointer(&info)) == nil {
		s.Driver = unix.ByteSliceToString(info.Driver[:])
		s.version = unix.ByteSliceToString(info.Version[:])
	}
	s.lacksMergeableBuffers = s.Driver == "virtio_net" && lacksMergeableBuffers(s.name)

	// The anonymous structs mirror struct ethtool_channels and struct ethtool_value of <linux/ethtool.h>.
	channels := struct {
		cmd, maxRX, maxTX, maxOther, maxCombined, rx, tx, other, combined uint32
	}{cmd: unix.ETHTOOL_GCHANNELS}
	if ethtool(s.name, unsafe.Pointer(&channels)) == nil {
		s.channels = int(channels.combined)
		s.maxChannels = int(channels.maxCombined)
		s.rxQueues = int(channels.rx)
		s.txQueues = int(channels.tx)
		s.maxTXQueues = int(channels.maxTX)
	}

	const flagLRO = 1 << 15 // ETH_FLAG_LRO in <linux/ethtool.h>
	flags := struct{ cmd, data uint32 }{cmd: unix.ETHTOOL_GFLAGS}
	if ethtool(s.name, unsafe.Pointer(&flags)) == nil {
		s.lro = flags.data&flagLRO != 0
	}
	return s
}

// ethtool issues a SIOCETHTOOL ioctl. cmd points to a struct that starts with the command number and receives the
// result.
func ethtool(name string, cmd unsafe.Pointer) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	// This mirrors struct ifreq of <linux/if.h>: a name, and a union that starts with the pointer. The union has 24
	// bytes, or 16 on 32-bit hosts.
	request := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		rest [16]byte
	}{data: cmd}
	copy(request.name[:unix.IFNAMSIZ-1], name)

	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request)))
	if errno != 0 {
		return errno
	}
	return nil
}

// lacksMergeableBuffers reports whether a virtio_net interface is known not to have mergeable buffers, which let a
// packet span several receive buffers. Without them, the driver may not run an XDP program.
func lacksMergeableBuffers(name string) bool {
	queue := filepath.Join("/sys/class/net", name, "queues/rx-0")
	if _, err := os.Stat(queue); err != nil {
		return false // /sys may belong to another network namespace
	}
	_, err := os.Stat(filepath.Join(queue, "virtio_net/mergeable_rx_buffer_size"))
	return errors.Is(err, fs.ErrNotExist)
}
