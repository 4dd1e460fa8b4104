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

// Why the kernel refuses a program, and what to do about it.

var (
	errOtherProgram = errors.New("another XDP program is attached")
	// errOurOther is final: people must decide which of two agents shields the interface.
	errOurOther   = errors.New("another mxshield-agent shields it")
	errNoEthernet = errors.New("native and generic XDP need packets with an Ethernet header")
)

const (
	elsewhereHint = "it is mxshield's, from another pin directory: `mxshieldctl off` there, or stop that agent"
	autoHint      = "attach: auto takes another way"
)

// explain says why the kernel did not attach a program, and what to do about it.
func explain(dev netlink.Link, mode Mode, err error) error {
	var errno unix.Errno
	if errors.As(err, &errno) {
		err = errno // without the words that libraries put around it
	}
	err = fmt.Errorf("%s: %w", modeWords[mode], err)
	if !isXDP(mode) {
		return err
	}
	if errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EEXIST) {
		return otherProgram(dev, err)
	}
	if mode != Native {
		return err
	}
	d := detailsOf(dev)
	if cause, commands := d.refusal(err); cause != "" {
		return hint(fmt.Errorf("%w: %s", err, cause), commands)
	}
	if !noXDP(err) {
		return err
	}
	if dev.Type() == "vlan" {
		return hint(fmt.Errorf("a VLAN device has no %w", err), autoHint+"; or shield the device under it, which carries its packets with their tags")
	}
	return hint(fmt.Errorf("the driver has no %w", err), autoHint)
}

var modeWords = map[Mode]string{Native: "native XDP", Generic: "generic XDP", TCX: "tcx", Clsact: "clsact"}

// noXDP says whether the driver has no native XDP, or has none in its present setting. Drivers return one number for
// both. 524 is ENOTSUPP, which is internal to the kernel; some drivers return it all the same.
func noXDP(err error) bool { return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.Errno(524)) }

func otherProgram(dev netlink.Link, err error) error {
	now, nowErr := netlink.LinkByIndex(dev.Attrs().Index)
	if nowErr != nil || now.Attrs().Xdp == nil || now.Attrs().Xdp.ProgId == 0 {
		return err
	}
	id := now.Attrs().Xdp.ProgId
	who := programName(ebpf.ProgramID(id))
	if isOurProgram(who) {
		return hint(fmt.Errorf("%w: %q (id %d): %w", errOurOther, who, id, err), elsewhereHint)
	}
	return hint(fmt.Errorf("%w: %q (id %d): %w", errOtherProgram, who, id, err),
		fmt.Sprintf("attach: auto runs beside it; or take it off: `ip link set dev %s xdp off`, or stop the program that attached it", dev.Attrs().Name))
}

// details are the settings that drivers look at before they accept a native program.
type details struct {
	name, driver string
	mtu          int
	lro          bool
	// How many channels are in use, and how many there can be. 0: not known.
	combined, maxCombined int
	rx, tx, maxTX         int
}

// refusal says which setting a driver refuses, and which commands change it; "" if nothing is known. It has a case for
// each driver.
func (d details) refusal(err error) (cause, commands string) {
	var causes, cmds []string
	add := func(cause, command string, args ...any) {
		causes = append(causes, cause)
		cmds = append(cmds, fmt.Sprintf(command, args...))
	}
	mtu := func(most int) {
		if d.mtu > most {
			add(fmt.Sprintf("the MTU is %d, and may be %d at most", d.mtu, most), "ip link set dev %s mtu %d", d.name, most)
		}
	}
	lro := func(feature, words string) {
		add(words, "ethtool -K %s %s off", d.name, feature)
	}
	switch d.driver {
	case "ena": // ena_xdp_allowed in drivers/net/ethernet/amazon/ena/ena_xdp.h
		mtu(3498)
		if d.maxCombined > 1 && 2*d.combined > d.maxCombined {
			add(fmt.Sprintf("%d of %d channels are in use, and half of them must be free for XDP", d.combined, d.maxCombined),
				"ethtool -L %s combined %d", d.name, d.maxCombined/2)
		} else if d.maxCombined == 1 {
			causes = append(causes, "XDP needs a second channel, which this machine type does not have")
		}
	case "hv_netvsc": // netvsc_xdp_set in drivers/net/hyperv/netvsc_bpf.c: all of a frame in one page
		mtu(3500)
		if d.lro {
			lro("lro", "LRO is on, which excludes XDP")
		}
	case "gve": // gve_verify_xdp_configuration in drivers/net/ethernet/google/gve/gve_main.c
		mtu(2032)
		if d.lro {
			lro("lro", "LRO is on, which excludes XDP")
		} else if noXDP(err) && len(causes) == 0 {
			lro("rx-gro-hw", "GRO in the card (rx-gro-hw) may be on, which excludes XDP")
		}
		if half := d.maxTX / 2; half > 0 && (d.rx != d.tx || d.tx > half) {
			add(fmt.Sprintf("%d receive and %d send queues are in use; they must be as many, and at most %d", d.rx, d.tx, half),
				"ethtool -L %s rx %d tx %[2]d", d.name, min(half, max(d.rx, 1)))
		}
	case "virtio_net": // virtnet_xdp_set in drivers/net/virtio_net.c
		switch {
		case noXDP(err):
			return "the host puts packets together and does not let this machine switch that off",
				"on the host, give the network card ctrl_guest_offloads=on, or guest_tso4=off,guest_tso6=off,guest_ecn=off,guest_ufo=off,guest_csum=off"
		case errors.Is(err, unix.ENOMEM): // before 5.13
			if half := d.maxCombined / 2; half > 0 && d.combined > half {
				add(fmt.Sprintf("%d of %d channels are in use, and XDP needs its own", d.combined, d.maxCombined), "ethtool -L %s combined %d", d.name, half)
			} else {
				return "XDP needs a send queue for every processor", "on the host, give the network card more queues (vhost queues=N, twice the number of processors)"
			}
		default:
			mtu(3498)
		}
	}
	if causes == nil && d.mtu > 1500 && refusesMTU(err) {
		add(fmt.Sprintf("the MTU of %d may be too large for it", d.mtu), "ip link set dev %s mtu 1500", d.name)
		if d.driver == "veth" {
			return causes[0], "`" + cmds[0] + "`, and the same for its peer"
		}
	}
	if cmds == nil {
		return strings.Join(causes, "; "), autoHint
	}
	return strings.Join(causes, "; "), "`" + strings.Join(cmds, " && ") + "`"
}

// refusesMTU says whether some driver returns this error for a large MTU.
func refusesMTU(err error) bool {
	for _, e := range []error{unix.ERANGE, unix.EINVAL, unix.EFAULT, unix.E2BIG} {
		if errors.Is(err, e) {
			return true
		}
	}
	return noXDP(err)
}

func detailsOf(dev netlink.Link) details {
	d := details{name: dev.Attrs().Name, driver: driverOf(dev), mtu: dev.Attrs().MTU}
	if dev.Attrs().EncapType == "loopback" {
		d.mtu = 0 // the loopback's is large, and nobody minds
	}
	// struct ethtool_channels and struct ethtool_value of <linux/ethtool.h>
	channels := struct {
		cmd, maxRX, maxTX, maxOther, maxCombined, rx, tx, other, combined uint32
	}{cmd: unix.ETHTOOL_GCHANNELS}
	if ethtool(d.name, unsafe.Pointer(&channels)) == nil {
		d.combined, d.maxCombined = int(channels.combined), int(channels.maxCombined)
		d.rx, d.tx, d.maxTX = int(channels.rx), int(channels.tx), int(channels.maxTX)
	}
	const flagLRO = 1 << 15 // ETH_FLAG_LRO
	flags := struct{ cmd, data uint32 }{cmd: unix.ETHTOOL_GFLAGS}
	if ethtool(d.name, unsafe.Pointer(&flags)) == nil {
		d.lro = flags.data&flagLRO != 0
	}
	return d
}

// ethtool asks a driver. The question is a struct that begins with the number of a command, and gets the answer.
func ethtool(name string, question unsafe.Pointer) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	// struct ifreq of <linux/if.h>: a name, and a union of 24 bytes, or 16 on 32-bit hosts, that begins with the pointer
	request := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		rest [16]byte
	}{data: question}
	copy(request.name[:unix.IFNAMSIZ-1], name)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return errno
	}
	return nil
}

func tcxError(err error) error {
	err = fmt.Errorf("tcx: %w", err)
	if !kernelAtLeast(6, 6) {
		return hint(err, "tcx needs kernel 6.6; attach: clsact does the same on older ones")
	}
	return err
}

// noteOf says why auto did not get its first choice.
func noteOf(refused []error) string {
	if len(refused) == 0 {
		return ""
	}
	text := refused[0].Error()
	var h *HintError
	if errors.As(refused[0], &h) && !strings.HasPrefix(h.Hint, "attach: auto") {
		text += " (" + h.Hint + ")"
	}
	return text
}

// unknownName is returned for programs that this process may not look at.
const unknownName = "?"

func programName(id ebpf.ProgramID) string {
	prog, err := ebpf.NewProgramFromID(id)
	if err != nil {
		return unknownName
	}
	defer prog.Close()
	info, err := prog.Info()
	if err != nil {
		return unknownName
	}
	return info.Name
}
