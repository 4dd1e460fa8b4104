package nic

import (
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
)

// A driver rejects native XDP with a bare error number. This file repeats the drivers' checks to find the setting that
// is responsible, and the command that changes it. For example:
//
//	cause:    4 of 4 channels are in use, but XDP requires half of them to be free
//	commands: run `ethtool -L eth0 combined 2`
//
// A channel is an interrupt with its RX and TX queues. LRO, large receive offload, merges received packets in the NIC.

// A diagnosis collects the settings that make a driver reject native XDP, and the commands that change them.
type diagnosis struct{ causes, commands []string }

// add records a cause, and the command that fixes it, as a format and its arguments.
func (d *diagnosis) add(cause, commandFormat string, args ...any) {
	d.causes = append(d.causes, cause)
	d.commands = append(d.commands, fmt.Sprintf(commandFormat, args...))
}

const lroCause = "LRO is enabled, which is incompatible with XDP"

// Diagnose returns the settings that make the driver reject native XDP, and any commands that fix them. err is the
// driver's error, or nil to predict a rejection. The cause is empty if no such setting is found.
func (s Settings) Diagnose(err error) (cause, commands string) {
	if s.lacksXDP() {
		return "", ""
	}
	if s.exceedsCPULimit() {
		return cpuLimitCause, ""
	}

	// The limits of virtio_net are those of virtnet_xdp_set in drivers/net/virtio_net.c. Two of its causes can be fixed
	// only on the hypervisor, and are returned alone.
	isVirtio := s.Driver == "virtio_net"
	if isVirtio && IsUnsupported(err) {
		return "the hypervisor coalesces packets and does not let the guest disable this offload",
			"on the hypervisor, set ctrl_guest_offloads=on or " +
				"guest_tso4=off,guest_tso6=off,guest_ecn=off,guest_ufo=off,guest_csum=off for the virtual NIC"
	}
	lacksQueues := isVirtio && errors.Is(err, unix.ENOMEM) // in kernels before 5.10.61 and 5.13
	half := s.maxChannels / 2
	canFreeChannels := half > 0 && s.channels > half
	if lacksQueues && !canFreeChannels {
		return "XDP requires one TX queue per CPU", "on the hypervisor, give the virtual NIC more queues " +
			"(vhost queues=N, where N is twice the number of CPUs)"
	}

	// Collect the causes that commands on this host can fix.
	var d diagnosis
	if s.exceedsMTULimit() {
		d.add(fmt.Sprintf("MTU %d exceeds the XDP limit of %d", s.mtu, s.mtuLimit()),
			"ip link set dev %s mtu %d", s.name, s.mtuLimit())
	}

	switch s.Driver {
	case "ena":
		s.diagnoseENA(&d)
	case "gve":
		s.diagnoseGVE(&d, err)
	case "hv_netvsc":
		// Up to Linux 7.2, netvsc_xdp_set in drivers/net/hyperv/netvsc_bpf.c rejects XDP while LRO is on. Later kernels
		// may turn LRO off themselves, so it is reported there only after a rejection.
		isPredicted := err == nil && !kernel.AtLeast(7, 3)
		if s.lro && (IsUnsupported(err) || isPredicted) {
			d.add(lroCause, "ethtool -K %s lro off", s.name)
		}
	case "virtio_net":
		if lacksQueues {
			const format = "%d of %d channels are in use, but XDP requires dedicated channels"
			d.add(fmt.Sprintf(format, s.channels, s.maxChannels), "ethtool -L %s combined %d", s.name, half)
		}
	}

	// If no known limit explains the error, an MTU above the standard one is the most likely cause.
	if d.causes == nil && s.mtu > 1500 && mayBeMTUError(err) {
		d.add(fmt.Sprintf("MTU %d may be too large for XDP", s.mtu), "ip link set dev %s mtu 1500", s.name)
		if s.Driver == "veth" {
			return d.causes[0], "run `" + d.commands[0] + "`, and also lower the MTU of the veth peer"
		}
	}

	if d.commands != nil {
		commands = "run `" + strings.Join(d.commands, " && ") + "`"
	}
	return strings.Join(d.causes, "; "), commands
}

// diagnoseENA checks the limits of ena_xdp_allowed in drivers/net/ethernet/amazon/ena/ena_xdp.h.
func (s Settings) diagnoseENA(d *diagnosis) {
	switch {
	case s.amazonENARelease() >= 17: // this release has no limit on the channels
	case s.maxChannels == 1:
		d.causes = append(d.causes, "XDP requires a second channel, which this instance type does not have")
	case s.maxChannels > 1 && 2*s.channels > s.maxChannels:
		const format = "%d of %d channels are in use, but XDP requires half of them to be free"
		d.add(fmt.Sprintf(format, s.channels, s.maxChannels), "ethtool -L %s combined %d", s.name, s.maxChannels/2)
	}
}

// diagnoseGVE checks the limits of gve_verify_xdp_configuration in drivers/net/ethernet/google/gve/gve_main.c.
func (s Settings) diagnoseGVE(d *diagnosis, err error) {
	if s.lro {
		d.add(lroCause, "ethtool -K %s lro off", s.name)
	} else if IsUnsupported(err) && d.causes == nil {
		const cause = "either the NIC has DQO queues, with which older drivers reject XDP, " +
			"or hardware GRO (rx-gro-hw) is enabled; `dmesg` tells which"
		d.add(cause, "ethtool -K %s rx-gro-hw off", s.name)
	}

	half := s.maxTXQueues / 2
	queuesFit := s.rxQueues == s.txQueues && s.txQueues <= half
	if half > 0 && !queuesFit {
		d.add(fmt.Sprintf("the queue counts (RX %d, TX %d) must be equal and at most %d", s.rxQueues, s.txQueues, half),
			"ethtool -L %s rx %d tx %[2]d", s.name, min(half, max(s.rxQueues, 1)))
	}
}

// IsUnsupported reports whether err means that the driver has no native XDP, either at all or with its current
// settings. Drivers return the same error for both. 524 is the kernel-internal ENOTSUPP, which some drivers leak.
func IsUnsupported(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.Errno(524))
}

// mayBeMTUError reports whether err is one of the errors with which drivers reject XDP because the MTU is too large.
// It excludes EOPNOTSUPP, which far more often means that the driver has no XDP.
func mayBeMTUError(err error) bool {
	return errors.Is(err, unix.ERANGE) || errors.Is(err, unix.EINVAL) ||
		errors.Is(err, unix.EFAULT) || errors.Is(err, unix.E2BIG)
}
