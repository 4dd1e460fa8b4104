package bpf

import (
	"errors"
	"fmt"
	"strings"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// This file explains why the kernel rejected a program, and how the operator can fix it.

var (
	errOtherProgram = errors.New("another XDP program is attached")
	// errOtherAgent means that another agent protects the interface. No other attach mode is tried, because the
	// operator must choose between the two agents.
	errOtherAgent = errors.New("another mxshield-agent already protects this interface")
	errNoEthernet = errors.New("native and generic XDP require an interface with Ethernet headers")
)

const otherAgentHint = "the other agent uses a different pin directory; " +
	"run `mxshieldctl off` for that agent, or stop it"

// A modeError is an error that automatic mode selection avoids.
type modeError struct{ error }

func (e modeError) Unwrap() error { return e.error }

// withAutoHint returns a modeError with a hint that recommends automatic mode selection. The hint continues with rest.
func withAutoHint(err error, rest string) error {
	return withHint(modeError{err}, "set `attach: auto` in the config "+rest)
}

const useAnotherMode = "to use another attach mode"

// explainAttachError adds the likely cause and a hint to an error from attaching a program.
func explainAttachError(dev netlink.Link, mode Mode, err error) error {
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		// Keep only the errno, without the text that libraries wrap around it.
		err = errno
	}
	err = fmt.Errorf("%s: %w", modeLabels[mode], err)

	if !isXDP(mode) {
		return err
	}
	if errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EEXIST) {
		return otherProgramError(dev, err)
	}
	if mode != Native {
		return err
	}

	d := readNICSettings(dev)
	if cause, commands := d.diagnoseRejection(err); cause != "" {
		err = fmt.Errorf("%w: %s", err, cause)
		if commands == "" {
			return withAutoHint(err, useAnotherMode)
		}
		return withHint(err, commands)
	}

	if !isXDPUnsupported(err) {
		return err
	}
	if dev.Type() == "vlan" {
		return withAutoHint(fmt.Errorf("VLAN interfaces do not support %w", err),
			useAnotherMode+", or protect the parent interface, which receives the tagged packets")
	}
	return withAutoHint(fmt.Errorf("the driver does not support %w", err), useAnotherMode)
}

var modeLabels = map[Mode]string{Native: "native XDP", Generic: "generic XDP", TCX: "tcx", Clsact: "clsact"}

// isXDPUnsupported reports whether err means that the driver has no native XDP, either at all or with its current
// settings. Drivers return the same error for both. 524 is the kernel-internal ENOTSUPP, which some drivers leak.
func isXDPUnsupported(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.Errno(524))
}

// otherProgramError names the XDP program that occupies an interface. It returns err if there is none.
func otherProgramError(dev netlink.Link, err error) error {
	now, nowErr := netlink.LinkByIndex(dev.Attrs().Index)
	if nowErr != nil || now.Attrs().Xdp == nil || now.Attrs().Xdp.ProgId == 0 {
		return err
	}

	id := now.Attrs().Xdp.ProgId
	progName := programName(ebpf.ProgramID(id))
	if isOwnProgram(progName) {
		return withHint(fmt.Errorf("%w: %q (id %d): %w", errOtherAgent, progName, id, err), otherAgentHint)
	}

	const advice = "to run alongside the other program, or detach it with `ip link set dev %s xdp off`, " +
		"or stop the software that attached it"
	return withAutoHint(fmt.Errorf("%w: %q (id %d): %w", errOtherProgram, progName, id, err),
		fmt.Sprintf(advice, dev.Attrs().Name))
}

// nicSettings holds the settings that drivers check before they accept a native XDP program.
type nicSettings struct {
	name, driver string
	version      string // of the driver; an in-tree driver reports the kernel release
	mtu          int
	lro          bool

	lacksMergeableBuffers bool // set only for virtio_net

	// These are the NIC's current and maximum numbers of channels and queues, as ethtool reports them. Zero means
	// unknown.
	channels, maxChannels           int
	rxQueues, txQueues, maxTXQueues int
}

// diagnoseRejection returns the NIC setting that makes the driver reject native XDP, and any commands that fix it. It
// returns an empty cause if it finds no such setting.
func (d nicSettings) diagnoseRejection(err error) (cause, commands string) {
	var causes, cmds []string
	add := func(cause, command string, args ...any) {
		causes = append(causes, cause)
		cmds = append(cmds, fmt.Sprintf(command, args...))
	}
	if d.exceedsMTULimit() {
		add(fmt.Sprintf("MTU %d exceeds the XDP limit of %d", d.mtu, d.mtuLimit()), "ip link set dev %s mtu %d", d.name, d.mtuLimit())
	}
	lro := func(feature, words string) {
		add(words, "ethtool -K %s %s off", d.name, feature)
	}
	switch d.driver {
	case "ena": // limits from ena_xdp_allowed in drivers/net/ethernet/amazon/ena/ena_xdp.h
		if d.amazonENARelease() >= 17 {
			break
		}
		if d.maxChannels > 1 && 2*d.channels > d.maxChannels {
			add(fmt.Sprintf("%d of %d channels are in use, but XDP requires half of them to be free", d.channels, d.maxChannels),
				"ethtool -L %s combined %d", d.name, d.maxChannels/2)
		} else if d.maxChannels == 1 {
			causes = append(causes, "XDP requires a second channel, which this instance type does not have")
		}
	case "hv_netvsc": // netvsc_xdp_set in drivers/net/hyperv/netvsc_bpf.c
		// Up to Linux 7.2, the driver rejects XDP while LRO is on. Later kernels may turn LRO off themselves, so it is
		// reported there only after a rejection.
		if d.lro && (isXDPUnsupported(err) || err == nil && !kernelAtLeast(7, 3)) {
			lro("lro", "LRO is enabled, which is incompatible with XDP")
		}
	case "gve": // limits from gve_verify_xdp_configuration in drivers/net/ethernet/google/gve/gve_main.c
		if d.lro {
			lro("lro", "LRO is enabled, which is incompatible with XDP")
		} else if isXDPUnsupported(err) && len(causes) == 0 {
			lro("rx-gro-hw", "either the NIC has DQO queues, with which older drivers reject XDP, or hardware GRO (rx-gro-hw) is enabled; `dmesg` tells which")
		}
		if half := d.maxTXQueues / 2; half > 0 && (d.rxQueues != d.txQueues || d.txQueues > half) {
			add(fmt.Sprintf("the queue counts (RX %d, TX %d) must be equal and at most %d", d.rxQueues, d.txQueues, half),
				"ethtool -L %s rx %d tx %[2]d", d.name, min(half, max(d.rxQueues, 1)))
		}
	case "virtio_net": // limits from virtnet_xdp_set in drivers/net/virtio_net.c
		switch {
		case isXDPUnsupported(err):
			return "the hypervisor coalesces packets and does not let the guest disable this offload",
				"on the hypervisor, set ctrl_guest_offloads=on or guest_tso4=off,guest_tso6=off,guest_ecn=off,guest_ufo=off,guest_csum=off for the virtual NIC"
		case errors.Is(err, unix.ENOMEM): // kernels before 5.10.61 and 5.13 return ENOMEM if queues are lacking
			if half := d.maxChannels / 2; half > 0 && d.channels > half {
				add(fmt.Sprintf("%d of %d channels are in use, but XDP requires dedicated channels", d.channels, d.maxChannels), "ethtool -L %s combined %d", d.name, half)
			} else {
				return "XDP requires one TX queue per CPU", "on the hypervisor, give the virtual NIC more queues (vhost queues=N, where N is twice the number of CPUs)"
			}
		}
	}
	if causes == nil && d.mtu > 1500 && mayBeMTUError(err) {
		add(fmt.Sprintf("MTU %d may be too large for XDP", d.mtu), "ip link set dev %s mtu 1500", d.name)
		if d.driver == "veth" {
			return causes[0], "run `" + cmds[0] + "`, and also lower the MTU of the veth peer"
		}
	}
	if cmds == nil {
		return strings.Join(causes, "; "), ""
	}
	return strings.Join(causes, "; "), "run `" + strings.Join(cmds, " && ") + "`"
}

// mayBeMTUError reports whether err is one of the errors with which drivers reject XDP because the MTU is too large.
func mayBeMTUError(err error) bool {
	return isXDPUnsupported(err) ||
		errors.Is(err, unix.ERANGE) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EFAULT) || errors.Is(err, unix.E2BIG)
}

func readNICSettings(dev netlink.Link) nicSettings {
	d := nicSettings{name: dev.Attrs().Name, mtu: dev.Attrs().MTU}
	d.driver, d.version = driverInfo(dev)
	d.lacksMergeableBuffers = d.driver == "virtio_net" && lacksMergeableBuffers(d.name)
	if dev.Attrs().EncapType == "loopback" {
		// Ignore the large MTU of a loopback interface, which is harmless.
		d.mtu = 0
	}
	// The anonymous structs mirror struct ethtool_channels and struct ethtool_value of <linux/ethtool.h>.
	channels := struct {
		cmd, maxRX, maxTX, maxOther, maxCombined, rx, tx, other, combined uint32
	}{cmd: unix.ETHTOOL_GCHANNELS}
	if ethtool(d.name, unsafe.Pointer(&channels)) == nil {
		d.channels = int(channels.combined)
		d.maxChannels = int(channels.maxCombined)
		d.rxQueues = int(channels.rx)
		d.txQueues = int(channels.tx)
		d.maxTXQueues = int(channels.maxTX)
	}
	const flagLRO = 1 << 15 // ETH_FLAG_LRO in <linux/ethtool.h>
	flags := struct{ cmd, data uint32 }{cmd: unix.ETHTOOL_GFLAGS}
	if ethtool(d.name, unsafe.Pointer(&flags)) == nil {
		d.lro = flags.data&flagLRO != 0
	}
	return d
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
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return errno
	}
	return nil
}

func tcxError(err error) error {
	err = fmt.Errorf("tcx: %w", err)
	if !kernelAtLeast(6, 6) {
		return withHint(err, "tcx requires Linux 6.6 or later; set `attach: clsact` in the config on older kernels")
	}
	return err
}

// fallbackNote returns the text that explains why automatic selection could not use the preferred attach mode.
func fallbackNote(errs []error) string {
	if len(errs) == 0 {
		return ""
	}

	text := errs[0].Error()
	_, recommendsAuto := errors.AsType[modeError](errs[0])
	if h, ok := errors.AsType[*HintError](errs[0]); ok && !recommendsAuto {
		text += " (" + h.Hint + ")"
	}
	return text
}
