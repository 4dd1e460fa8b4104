package bpf

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nic"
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

	if cause, commands := nic.Read(dev).Diagnose(err); cause != "" {
		err = fmt.Errorf("%w: %s", err, cause)
		if commands == "" {
			return withAutoHint(err, useAnotherMode)
		}
		return withHint(err, commands)
	}

	if !nic.IsUnsupported(err) {
		return err
	}
	if dev.Type() == "vlan" {
		return withAutoHint(fmt.Errorf("VLAN interfaces do not support %w", err),
			useAnotherMode+", or protect the parent interface, which receives the tagged packets")
	}
	return withAutoHint(fmt.Errorf("the driver does not support %w", err), useAnotherMode)
}

var modeLabels = map[Mode]string{Native: "native XDP", Generic: "generic XDP", TCX: "tcx", Clsact: "clsact"}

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

func tcxError(err error) error {
	err = fmt.Errorf("tcx: %w", err)
	if !kernel.AtLeast(6, 6) {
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
