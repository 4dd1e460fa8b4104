package bpf

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf/internal/kernel"
	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// The kernel rejects a program with a bare error number, such as EINVAL. This file finds the likely cause and adds a
// hint on how to fix it. An example for the driver ena:
//
//	error: native XDP: invalid argument: MTU 9001 exceeds the XDP limit of 3498
//	hint:  run `ip link set dev eth0 mtu 3498`

var (
	errOtherProgram = errors.New("another XDP program is attached")
	// errOtherAgent means that another agent protects the interface. No other attach mode is tried, because the
	// operator must choose between the two agents.
	errOtherAgent = errors.New("another mxshield-agent already protects this interface")
	errNoEthernet = errors.New("native and generic XDP require an interface with Ethernet headers")
)

const otherAgentHint = "the other agent uses a different pin directory, and its filter stays when it stops; " +
	"run `mxshieldctl off` with its --pins or --dir (`sudo mxshieldctl status` shows the latter)"

// withHint attaches a hint to err. Unlike hint.Add, it overrides a hint that err already has.
func withHint(err error, text string) error { return &hint.Error{Err: err, Hint: text} }

// A modeError is an error whose hint recommends `attach: auto`. fallbackNote omits that hint, because it is used when
// the mode is already Auto.
type modeError struct{ error }

func (e modeError) Unwrap() error { return e.error }

// withAutoHint returns a modeError whose hint is "set `attach: auto` in the config", followed by purpose.
func withAutoHint(err error, purpose string) error {
	return withHint(modeError{err}, "set `attach: auto` in the config "+purpose)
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

	if errors.Is(err, unix.EPERM) {
		return err // the caller adds the hint for EPERM
	}
	if !nic.IsUnsupported(err) {
		return withAutoHint(err, useAnotherMode+"; `dmesg` may show why the driver rejected the program")
	}

	// The text of err starts with "native XDP", which completes the sentences below.
	if dev.Type() == "vlan" {
		return withAutoHint(fmt.Errorf("VLAN interfaces do not support %w", err),
			useAnotherMode+", or protect the parent interface, which receives the tagged packets")
	}
	return withAutoHint(fmt.Errorf("the driver does not support %w", err), useAnotherMode)
}

var modeLabels = map[Mode]string{Native: "native XDP", Generic: "generic XDP", TCX: "tcx", Clsact: "clsact"}

// otherProgramError names the XDP program that occupies an interface. It returns err if there is none.
func otherProgramError(dev netlink.Link, err error) error {
	current, lookupErr := netlink.LinkByIndex(dev.Attrs().Index)
	if lookupErr != nil || current.Attrs().Xdp == nil || current.Attrs().Xdp.ProgId == 0 {
		return err
	}

	id := current.Attrs().Xdp.ProgId
	progName := programName(ebpf.ProgramID(id))
	if isOwnProgram(progName) {
		return withHint(fmt.Errorf("%w: %q (id %d): %w", errOtherAgent, progName, id, err), otherAgentHint)
	}

	const advice = "to run alongside the other program, or detach it with `ip link set dev %s xdp off`, " +
		"or stop the software that attached it; `sudo mxshieldctl status` shows if that was an agent with --dir"
	return withAutoHint(fmt.Errorf("%w: %q (id %d): %w", errOtherProgram, progName, id, err),
		fmt.Sprintf(advice, dev.Attrs().Name))
}

// tcxError adds a hint to an error from attaching with tcx, if the kernel is too old for tcx.
func tcxError(err error) error {
	err = fmt.Errorf("tcx: %w", err)
	if !kernel.AtLeast(6, 6) {
		return withHint(err, "tcx requires Linux 6.6 or later; set `attach: clsact` in the config on older kernels")
	}
	return err
}

// fallbackNote returns the text for the status report that explains why mode Auto could not use its first choice. errs
// holds the error of each mode that has failed, in order.
func fallbackNote(errs []error) string {
	if len(errs) == 0 {
		return ""
	}

	text := errs[0].Error()
	_, recommendsAuto := errors.AsType[modeError](errs[0])
	if h, ok := errors.AsType[*hint.Error](errs[0]); ok && !recommendsAuto {
		text += " (" + h.Hint + ")"
	}
	return text
}
