package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// This file finds the hooks of a pin directory, also those that an earlier process created, and switches them from one
// generation to the next. A generation is a set of BPF maps with the programs that use them; the agent builds a new one
// at each start and whenever it resizes a table.
//
// A hook does not record its generation. The code therefore asks the kernel which maps the hook's program uses, and
// looks for the map "state", of which each generation has its own.

// hook attaches a program to an interface. It is a pinned link (attach_links.go) or a clsact filter (attach_clsact.go).
type hook interface {
	// attachment queries the kernel for the interface to which the hook is attached. It returns false if the program is
	// not attached in this network namespace.
	attachment() (Attachment, bool)
	programID() (ebpf.ProgramID, error)
	// Update replaces the program atomically.
	Update(*ebpf.Program) error
	// remove detaches the program and removes its pin, if any.
	remove() error
	Close() error
}

// forEachHook calls f for each BPF link and clsact filter that belongs to a pin directory, including temporary links
// that are about to replace existing ones.
func forEachHook(pins pinDirectory, f func(h hook) error) error {
	path := pins.path()
	entries, err := readPinDir(path)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		finalName := strings.TrimPrefix(entry.Name(), tempPinPrefix)
		if !strings.HasPrefix(finalName, linkPinPrefix) {
			continue
		}

		l, err := openLink(filepath.Join(path, entry.Name()))
		if errors.Is(err, fs.ErrNotExist) {
			continue // the pin was removed after the directory was read
		}
		if err != nil {
			return err
		}

		err = f(l)
		l.Close()
		if err != nil {
			return err
		}
	}

	filters, err := listOwnFilters(pins.name)
	if err != nil {
		return err
	}
	for _, filter := range filters {
		if err := f(filter); err != nil {
			return err
		}
	}
	return nil
}

// switchHooks installs the programs of g on all hooks that still run a program of another generation. It stops at the
// first error.
func (b *generationBuilder) switchHooks(g *generation) error {
	stateID, err := mapID(g.maps[stateMap])
	if err != nil {
		return err
	}

	a := &attacher{
		pins:    b.pins,
		log:     b.log,
		program: func(pin string) (*ebpf.Program, error) { return b.program(g, pin) },
		states:  map[int]*interfaceState{},
	}
	return forEachHook(b.pins, func(h hook) error {
		ids, err := mapIDs(h, b.pins.path())
		if err != nil {
			return err
		}
		if slices.Contains(ids, stateID) {
			return nil // the hook already belongs to g
		}

		at, ok := h.attachment()
		if !ok {
			b.log.Debug("BPF link is no longer attached")
			return nil
		}
		dev, err := netlink.LinkByIndex(at.Index)
		if isLinkNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}

		err = a.switchProgram(dev, b.opts.Attach, existingHook{h, at})
		if errors.Is(err, unix.ENOLINK) || errors.Is(err, errInterfaceRemoved) {
			return nil // the interface has just been removed
		}
		if err != nil {
			return fmt.Errorf("replace the BPF program on %s: %w", at.Interface, err)
		}
		testHookStep()
		return nil
	})
}

// switchProgram replaces the program of a hook. Unless the config requests native XDP, it moves a native hook to tc if
// the driver rejects the program or has a drawback. The next Attach reviews that choice.
func (a *attacher) switchProgram(dev netlink.Link, want Mode, old existingHook) error {
	if old.Mode != Native || want == Native {
		_, err := a.updateProgram(dev, old)
		return err
	}

	// After Off, such an interface gets the tc program, which On cannot load without the agent.
	if nic.Read(dev).ResetWarning() != "" {
		if _, err := a.program(tcProgramPin); err != nil {
			return err
		}
	}

	// Check for a drawback first, because some drivers would reset the link for the update and again for the move.
	reason := reasonToLeaveNative(dev)
	if reason == "" {
		_, err := a.updateProgram(dev, old)
		if _, isAttached := old.attachment(); err == nil || !isAttached {
			return err // a hook that Off has just detached must not be replaced
		}
		reason = fallbackNote([]error{err})
	}

	_, err := a.attachAuto(dev, skbModes(), reason, old)
	return err
}

// removeHooks detaches all programs of a pin directory and returns their former attachments.
func removeHooks(pins pinDirectory) ([]Attachment, error) {
	defer publishDirState(pins.name)

	var detached []Attachment
	var errs []error
	err := forEachHook(pins, func(h hook) error {
		if at, ok := h.attachment(); ok {
			detached = append(detached, at)
		}
		errs = append(errs, h.remove())
		return nil
	})
	return detached, errors.Join(append(errs, err)...)
}

// countHooksByMap returns, for each BPF map, the number of hooks whose program uses it.
func countHooksByMap(pins pinDirectory) (map[ebpf.MapID]int, error) {
	counts := map[ebpf.MapID]int{}
	err := forEachHook(pins, func(h hook) error {
		ids, err := mapIDs(h, pins.path())
		for _, id := range ids {
			counts[id]++
		}
		return err
	})
	return counts, err
}

// mapIDs returns the IDs of the maps that a hook's program uses, or nil if they cannot be determined.
func mapIDs(h hook, pins string) ([]ebpf.MapID, error) {
	id, err := h.programID()
	if err != nil {
		return nil, err
	}

	prog, err := ebpf.NewProgramFromID(id)
	if errors.Is(err, unix.EPERM) {
		// Opening a program by ID requires CAP_SYS_ADMIN, which the agent lacks, so search the pinned programs instead.
		// If a crash left the program without a pin, no maps are found, and switchHooks replaces the program.
		return pinnedMapIDs(pins, id), nil
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // the interface and its filter have just been removed
	}
	if err != nil {
		return nil, fmt.Errorf("open attached BPF program: %w", err)
	}
	defer prog.Close()

	info, err := prog.Info()
	if err != nil {
		return nil, fmt.Errorf("get info of attached BPF program: %w", err)
	}
	ids, _ := info.MapIDs()
	return ids, nil
}

// pinnedMapIDs returns the IDs of the maps that a program uses, or nil if the program is not pinned in the pin
// directory.
func pinnedMapIDs(pins string, id ebpf.ProgramID) []ebpf.MapID {
	var found []ebpf.MapID
	root := pins + "/" // with the slash, WalkDir follows a symbolic link, such as the path of a covered directory
	_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		// A pin that cannot be opened is not an mxshield program, or has just been removed.
		name := strings.TrimPrefix(filepath.Base(path), tempPinPrefix)
		if err != nil || entry.IsDir() || !strings.HasPrefix(name, "prog-") {
			return nil
		}

		prog, err := ebpf.LoadPinnedProgram(path, nil)
		if err != nil {
			return nil
		}
		defer prog.Close()

		info, err := prog.Info()
		if err != nil {
			return nil
		}
		if got, ok := info.ID(); ok && got == id {
			found, _ = info.MapIDs()
			return fs.SkipAll
		}
		return nil
	})
	return found
}

func mapID(m *ebpf.Map) (ebpf.MapID, error) {
	info, err := m.Info()
	if err != nil {
		return 0, fmt.Errorf("get BPF map info: %w", err)
	}
	id, _ := info.ID()
	return id, nil
}
