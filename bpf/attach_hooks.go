package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// hook is what holds a program of ours on an interface: a pinned link (attach_links.go), or a filter at clsact (attach_clsact.go).
type hook interface {
	// attachment asks the kernel where the program is attached; false if nowhere in this network namespace.
	attachment() (Attachment, bool)
	programID() (ebpf.ProgramID, error)
	// Update replaces the program without a gap.
	Update(*ebpf.Program) error
	// remove detaches the program, and removes the pin if there is one.
	remove() error
	Close() error
}

// eachHook calls f with all hooks of a pin directory. Links that are about to replace another one are among them.
func eachHook(pins string, f func(h hook) error) error {
	entries, err := os.ReadDir(pins)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read pin directory: %w", err)
	}
	for _, e := range entries {
		if !strings.HasPrefix(strings.TrimPrefix(e.Name(), newPrefix), linkPrefix) {
			continue
		}
		l, err := openLink(filepath.Join(pins, e.Name()))
		if errors.Is(err, fs.ErrNotExist) {
			continue // gone since
		}
		if err == nil {
			err = f(l)
			l.Close()
		}
		if err != nil {
			return err
		}
	}
	filters, err := ourFilters(pins)
	if err != nil {
		return err
	}
	for _, flt := range filters {
		if err := f(flt); err != nil {
			return err
		}
	}
	return nil
}

// linksByState returns how many hooks run on each generation. Every generation has its own state map, whose id is the
// key.
func linksByState(pins string) (map[ebpf.MapID]int, error) {
	n := map[ebpf.MapID]int{}
	err := eachHook(pins, func(h hook) error {
		ids, err := mapIDs(h, pins)
		for _, id := range ids {
			n[id]++
		}
		return err
	})
	return n, err
}

// mapIDs returns the maps that the program of a hook uses, none if that cannot be known.
func mapIDs(h hook, pins string) ([]ebpf.MapID, error) {
	id, err := h.programID()
	if err != nil {
		return nil, err
	}
	prog, err := ebpf.NewProgramFromID(id)
	if errors.Is(err, unix.EPERM) {
		// Opening a program by its id needs CAP_SYS_ADMIN, which the agent does not have. But it is a program of ours,
		// so it should be pinned. If a crash left it without its pin, the link gets a new program.
		return pinnedMapIDs(pins, id), nil
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // the interface has just gone, and its filter with it
	}
	if err != nil {
		return nil, fmt.Errorf("open the program of a link: %w", err)
	}
	defer prog.Close()
	info, err := prog.Info()
	if err != nil {
		return nil, fmt.Errorf("read the program of a link: %w", err)
	}
	ids, _ := info.MapIDs()
	return ids, nil
}

// pinnedMapIDs returns the maps that a program uses, if it is pinned in a generation.
func pinnedMapIDs(pins string, id ebpf.ProgramID) []ebpf.MapID {
	var found []ebpf.MapID
	_ = filepath.WalkDir(pins, func(path string, e fs.DirEntry, err error) error {
		// A pin that cannot be opened is none of our programs, or has just gone.
		if err != nil || e.IsDir() || !strings.HasPrefix(strings.TrimPrefix(e.Name(), newPrefix), "prog-") {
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
		return 0, fmt.Errorf("read map: %w", err)
	}
	id, _ := info.ID()
	return id, nil
}

// moveHooks gives the programs of a generation to all hooks that run another one. It stops at the first hook that fails.
func (b *builder) moveHooks(g *generation) error {
	id, err := mapID(g.maps[shieldMapState])
	if err != nil {
		return err
	}
	return eachHook(b.opts.Pins, func(h hook) error {
		ids, err := mapIDs(h, b.opts.Pins)
		if err != nil || slices.Contains(ids, id) {
			return err
		}
		at, ok := h.attachment()
		if !ok {
			b.log.Debug("a link is attached to nothing any more")
			return nil
		}
		dev, err := netlink.LinkByIndex(at.Index)
		if errors.As(err, &netlink.LinkNotFoundError{}) {
			return nil
		}
		if err != nil {
			return err
		}
		prog, err := b.program(g, pinFor(dev, at.Mode))
		if err != nil {
			return err
		}
		err = h.Update(prog)
		if errors.Is(err, unix.ENOLINK) {
			return nil // the interface has just gone
		}
		if err != nil {
			return fmt.Errorf("give %s the program of the new generation: %w", at.Interface, err)
		}
		step()
		return nil
	})
}

// removeHooks detaches all programs of a pin directory, and returns where they were.
func removeHooks(pins string) ([]Attachment, error) {
	var were []Attachment
	var errs []error
	err := eachHook(pins, func(h hook) error {
		if at, ok := h.attachment(); ok {
			were = append(were, at)
		}
		errs = append(errs, h.remove())
		return nil
	})
	return were, errors.Join(append(errs, err)...)
}
