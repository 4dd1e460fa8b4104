package bpf

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// Off and On let an operator stop and resume filtering when the agent is dead or hung. They work directly on the pin
// directory, in which the agent has pinned its BPF links, programs and maps.

// Off detaches all programs of a pin directory and returns their former attachments. It works with or without a running
// agent, and succeeds if nothing is attached.
//
// If purge is set, it also removes the pins, and the kernel frees the blocks and counters once no process uses them.
// Objects that do not belong to mxshield are left in place. The file system of an agent with --dir is unmounted.
func Off(pins string, purge bool) ([]Attachment, error) {
	pins = pinDir(pins)

	// On looks only in the visible directory. An error must not prevent the detach, which also reaches covered pins.
	_ = Uncover(pins)
	dirs := findPinDirs(pins)
	defer dirs.close()

	var detached []Attachment
	var errs []error
	for _, dir := range dirs {
		attached, err := detachAll(dir)
		detached = append(detached, attached...)
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil || !purge {
		return detached, err
	}

	for _, covered := range dirs[1:] {
		if _, err := removePins(covered.path()); err != nil {
			return detached, err
		}
	}
	if !isMissing(pins) {
		if err := purgePins(pins); err != nil {
			return detached, err
		}
	}
	return detached, unmountDirPins(pins)
}

// detachAll is Off for one directory, without a purge. It needs no privileges if there are neither pins nor filters.
func detachAll(pins pinDirectory) ([]Attachment, error) {
	if isMissing(pins.path()) {
		// Even without a pin directory there may be clsact filters, which need no pins.
		if filters, err := listOwnFilters(pins.name); len(filters) == 0 {
			return nil, err
		}
	}

	if err := checkCapabilities(); err != nil {
		return nil, err
	}
	detached, err := removeHooks(pins)
	return detached, explainEPERM(err)
}

// purgePins removes mxshield's pins, and the directory if it has no others.
func purgePins(pins string) error {
	foreignPins, err := removePins(pins)
	if err != nil || foreignPins > 0 {
		return err
	}
	if err := os.Remove(pins); err != nil {
		return fmt.Errorf("remove pin directory: %w", err)
	}
	return nil
}

// removePins removes mxshield's pins from a directory, and returns the number of entries that remain.
func removePins(pins string) (foreignPins int, err error) {
	entries, err := readPinDir(pins)
	if err != nil {
		return 0, err
	}

	for _, entry := range entries {
		if !IsPin(entry.Name()) {
			foreignPins++
			continue
		}

		path := filepath.Join(pins, entry.Name())
		if !entry.IsDir() {
			if err := os.Remove(path); err != nil {
				return 0, fmt.Errorf("remove pin: %w", err)
			}
			continue
		}
		if err := removeGeneration(path); err != nil {
			return 0, err
		}
		if _, err := os.Lstat(path); err == nil {
			foreignPins++ // the directory remains because it has pins of other software
		}
	}
	return foreignPins, nil
}

// On reattaches the pinned programs without an agent. The second argument is the result of Off, or any list with
// Interface and Mode set; an empty Mode means [Auto]. The programs protect the ports with which the agent loaded them.
// Existing attachments are kept. If the agent had the mode Auto, On does not reset a link to restore native XDP.
func On(pins string, want []Attachment) ([]Attachment, error) {
	pins = pinDir(pins)
	if err := checkCapabilities(); err != nil {
		return nil, err
	}

	current, err := currentGeneration(pinDirectory{name: pins})
	if err != nil {
		return nil, err
	}

	// If nothing is pinned, use the directory gen-1 anyway, so that openProgram fails with a helpful hint.
	dir := filepath.Join(pins, generationDirName(max(current, 1)))

	// program opens each pinned program on first use.
	loaded := programs{}
	defer loaded.close()
	program := func(pin string) (*ebpf.Program, error) {
		if prog := loaded[pin]; prog != nil {
			return prog, nil
		}

		kind := ebpf.SchedCLS
		if pin == xdpProgramPin {
			kind = ebpf.XDP
		}
		prog, err := openProgram(filepath.Join(dir, pin), kind)
		loaded[pin] = prog
		return prog, err
	}
	if _, err := program(xdpProgramPin); err != nil {
		return nil, err // the XDP program is not pinned or cannot be opened
	}

	// Discard the attacher's log, because the caller can see the outcome in the returned attachments.
	a := &attacher{
		pins:    pinDirectory{name: pins},
		log:     slog.New(slog.DiscardHandler),
		program: program,
		states:  map[int]*interfaceState{},
	}

	defer publishDirState(pins)

	var attached []Attachment
	var errs []error
	for _, wanted := range want {
		mode := cmp.Or(wanted.Mode, Auto)
		if mode == Native && mustKeepLinkUp(dir, wanted.Interface) {
			mode = Auto
		}

		at, err := a.attach(wanted.Interface, mode)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		attached = append(attached, at)
	}
	return attached, errors.Join(errs...)
}

// mustKeepLinkUp reports whether native XDP would reset the link of an interface, although the agent that has pinned
// the generation in dir had the mode Auto.
func mustKeepLinkUp(dir, name string) bool {
	dev, err := netlink.LinkByName(name)
	if err != nil || nic.Read(dev).ResetWarning() == "" {
		return false
	}

	m, err := ebpf.LoadPinnedMap(filepath.Join(dir, pinName(stateMap)), nil)
	if err != nil {
		return false
	}
	defer m.Close()

	var state shieldStateValue
	return m.Lookup(uint32(0), &state) == nil && state.Strangers.IsAttachAuto != 0
}

// openProgram opens a pinned program and checks its type.
func openProgram(path string, want ebpf.ProgramType) (*ebpf.Program, error) {
	prog, err := ebpf.LoadPinnedProgram(path, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, withHint(fmt.Errorf("pinned BPF program %s not found", path),
			"start mxshield-agent to load and pin the program")
	}
	if err != nil {
		return nil, explainEPERM(withHint(fmt.Errorf("open pinned program %s: %w", path, err), resetPinsHint))
	}

	if prog.Type() != want {
		prog.Close()
		err := fmt.Errorf("open pinned program %s: type is %s, want %s", path, prog.Type(), want)
		return nil, withHint(err, resetPinsHint)
	}
	return prog, nil
}
