package bpf

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/iface"
	"github.com/mxshield/mxshield/bpf/internal/nic"
	"github.com/mxshield/mxshield/bpf/internal/route"
)

// Mode is the mechanism by which a program is attached to an interface.
type Mode string

const (
	Auto    Mode = "auto"    // native XDP if it is known to be safe with the driver, else tcx, else clsact
	Native  Mode = "native"  // XDP in the network driver
	TCX     Mode = "tcx"     // tcx ingress hook, ahead of other programs; needs Linux 6.6
	Clsact  Mode = "clsact"  // traffic control (tc) filter; available on every kernel
	Generic Mode = "generic" // XDP emulated by the kernel; slows down all incoming traffic
)

// Modes lists all attach modes.
var Modes = []Mode{Auto, Native, TCX, Clsact, Generic}

// Attachment describes an mxshield program on an interface, as reported by the kernel.
type Attachment struct {
	Interface string
	Index     int
	Mode      Mode   // mode in use; never Auto
	LinkID    uint32 // ID of the BPF link, or the filter handle for clsact
	ProgramID uint32
	Note      string // why native XDP is not used and how to enable it; set only by [Shield.Attachments]
}

// Attachments returns the interfaces to which the programs of a pin directory are attached. An empty pins means
// [DefaultPins]. It does not need an open Shield.
func Attachments(pins string) ([]Attachment, error) {
	var all []Attachment
	err := forEachHook(pinDir(pins), func(h hook) error {
		if l, isLink := h.(*pinnedLink); isLink && strings.HasPrefix(filepath.Base(l.path), tempPinPrefix) {
			return nil // skip a temporary link that is about to replace another
		}
		if at, ok := h.attachment(); ok {
			all = append(all, at)
		}
		return nil
	})
	return all, err
}

// interfaceManager keeps the BPF programs attached to exactly the configured interfaces. Its methods are called with
// Shield.attachMu held. The notes of its attacher have their own lock.
type interfaceManager struct {
	attacher
	namePatterns []string // names, globs or "auto", from Options.Interfaces
	mode         Mode     // attach mode, from Options.Attach
	routes       route.Finder

	nativeUnsupported map[int]bool // indexes of the VLAN parent devices that lack native XDP
}

func newInterfaceManager(o Options, program func(pin string) (*ebpf.Program, error)) *interfaceManager {
	return &interfaceManager{
		attacher: attacher{
			pinDir:       o.Pins,
			log:          o.Log,
			program:      program,
			linkIDs:      map[int]uint32{},
			drawbacks:    map[int]string{},
			nativeBroken: map[int]bool{},
		},
		namePatterns:      o.Interfaces,
		mode:              o.Attach,
		nativeUnsupported: map[int]bool{},
	}
}

// attachAll attaches the BPF programs to the configured interfaces and detaches them from interfaces that should not be
// protected; see [Shield.Attach].
func (m *interfaceManager) attachAll() error {
	links, err := iface.All()
	if err != nil {
		return err
	}

	errs := []error{m.followRenames()}
	names, auto, selectErrs := links.Select(m.namePatterns, &m.routes)
	errs = append(errs, joinInterfaceErrors(selectErrs))

	for _, link := range links {
		// An XDP program on a member interface of a bond prevents native XDP on the bond itself, so detach from the
		// member. This leaves no gap in protection, because an interface must be down to join a bond.
		if bond := links.BondOf(link); bond != nil && slices.Contains(names, bond.Attrs().Name) {
			errs = append(errs, m.detachBondPort(names, link.Attrs().Name, bond.Attrs().Name))
		}
	}

	for i, name := range names {
		if parent := m.tryVLANParent(links, name, auto[name]); parent != "" {
			names[i] = parent
			continue
		}
		at, err := m.attach(name, m.mode)
		if err == nil {
			m.linkIDs[at.Index] = at.LinkID
		} else if isGone(links.ByName(name), name) {
			continue // the next Attach protects a replacement, or reports a configured interface as missing
		}
		errs = append(errs, err)
	}

	errs = append(errs, m.detachUnwanted(links, names, len(selectErrs) == 0))
	m.pruneRemovedInterfaces(links)
	return errors.Join(errs...)
}

// isGone reports whether an interface has been removed, or replaced by another of the same name, since it was listed.
func isGone(listed netlink.Link, name string) bool {
	current, err := netlink.LinkByName(name)
	if err != nil {
		return errors.As(err, &netlink.LinkNotFoundError{})
	}
	return listed != nil && listed.Attrs().Index != current.Attrs().Index
}

// pruneRemovedInterfaces deletes the state of interfaces that no longer exist, because the kernel eventually reuses
// their indexes.
func (m *interfaceManager) pruneRemovedInterfaces(links iface.List) {
	maps.DeleteFunc(m.linkIDs, func(index int, _ uint32) bool { return links.ByIndex(index) == nil })
	maps.DeleteFunc(m.drawbacks, func(index int, _ string) bool { return links.ByIndex(index) == nil })
	isRemoved := func(index int, _ bool) bool { return links.ByIndex(index) == nil }
	maps.DeleteFunc(m.nativeUnsupported, isRemoved)
	maps.DeleteFunc(m.nativeBroken, isRemoved)
}

// tryVLANParent attaches native XDP to the parent of a VLAN device, if the VLAN device was selected by `interfaces:
// auto` and the rules in package iface allow it. It returns the parent's name, or "" if it did not attach to the
// parent.
func (m *interfaceManager) tryVLANParent(links iface.List, name string, auto bool) string {
	dev := links.ByName(name)
	if dev == nil {
		return ""
	}
	parent := nativeVLANParent(links, dev, auto, m.mode)
	if parent == nil {
		return ""
	}

	index, parentName := parent.Attrs().Index, parent.Attrs().Name
	isAbandoned := m.mode == Auto && m.nativeBroken[index]
	if m.nativeUnsupported[index] || isAbandoned {
		return ""
	}

	at, err := m.attach(parentName, Native)
	if err != nil {
		// Do not try native XDP on this device again, because some drivers take the link down on each attempt.
		m.nativeUnsupported[index] = true
		m.log.Info("native XDP unavailable on the VLAN's parent interface; attaching to the VLAN interface",
			"interface", name, "under", parentName, "err", err)
		return ""
	}

	if m.linkIDs[at.Index] != at.LinkID {
		m.log.Info("attached to the VLAN's parent interface; all of its VLANs are protected",
			"interface", name, "under", at.Interface)
	}
	m.linkIDs[at.Index] = at.LinkID
	return at.Interface
}

// detachUnwanted detaches the programs from interfaces that should not be protected. The names parameter lists the
// interfaces to protect, and the complete parameter is false if an error may have cut that list short.
func (m *interfaceManager) detachUnwanted(links iface.List, names []string, complete bool) error {
	pinned, err := pinnedInterfaces(m.pinDir)
	errs := []error{err}
	for _, name := range pinned {
		if !slices.Contains(names, name) {
			errs = append(errs, m.detachIfUnwanted(links, names, name, complete))
		}
	}

	filters, err := listOwnFilters(m.pinDir)
	errs = append(errs, err)
	for _, f := range filters {
		at, ok := f.attachment()
		if !ok || !complete || slices.Contains(names, at.Interface) || m.staysProtected(links, names, at) {
			continue
		}

		m.log.Info("detaching from interface that is no longer selected", "interface", at.Interface)
		errs = append(errs, f.remove())
		delete(m.linkIDs, at.Index)
	}
	return errors.Join(errs...)
}

// detachIfUnwanted removes the pinned link of one interface if the interface is gone or should not be protected.
func (m *interfaceManager) detachIfUnwanted(links iface.List, names []string, name string, complete bool) error {
	l, err := openLink(linkPinPath(m.pinDir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer l.Close()

	at, live := l.attachment()
	switch {
	case !live && l.isInterfaceRemoved():
		m.log.Info("interface removed", "interface", name)
	case !live || !complete:
		return nil // if in doubt stay attached: protecting an extra interface is harmless
	case m.staysProtected(links, names, at):
		return nil
	default:
		m.log.Info("detaching from interface that is no longer selected", "interface", name)
	}

	if err := l.remove(); err != nil {
		return err
	}
	delete(m.linkIDs, at.Index)
	return nil
}

// staysProtected reports whether an interface keeps its program although the config no longer selects it. That is the
// case if this Shield attached to it, unless it is a VLAN device whose parent is now protected, or native XDP has
// become harmful on it.
func (m *interfaceManager) staysProtected(links iface.List, names []string, at Attachment) bool {
	dev := links.ByIndex(at.Index)
	if dev != nil && m.mode == Auto && at.Mode == Native {
		if why := nic.Read(dev).Drawback(); why != "" && why != nic.UnreadableDriver {
			return false
		}
	}

	id, known := m.linkIDs[at.Index]
	return known && id == at.LinkID && !isParentProtected(links, names, at.Index)
}

// isParentProtected reports whether the parent of a VLAN device is among the named protected interfaces.
func isParentProtected(links iface.List, names []string, index int) bool {
	dev := links.ByIndex(index)
	if dev == nil {
		return false
	}
	parent := links.VLANParent(dev)
	return parent != nil && slices.Contains(names, parent.Attrs().Name)
}

// detachBondPort detaches the programs from a member interface of a protected bond, unless the config names that
// member.
func (m *interfaceManager) detachBondPort(names []string, port, bond string) error {
	if slices.Contains(names, port) {
		return nil
	}

	detached := false
	err := m.detachMatching(func(name string) bool {
		detached = detached || name == port
		return name == port
	})

	if detached {
		m.log.Info("detached from bond member; the bond itself is protected", "interface", port, "bond", bond)
	}
	return err
}

// detachMatching detaches the programs from each interface whose name satisfies isChosen.
func (m *interfaceManager) detachMatching(isChosen func(name string) bool) error {
	return forEachHook(m.pinDir, func(h hook) error {
		at, ok := h.attachment()
		if !ok || !isChosen(at.Interface) {
			return nil
		}
		delete(m.linkIDs, at.Index)
		return h.remove()
	})
}

// followRenames renames the link pins of interfaces that have been renamed.
func (m *interfaceManager) followRenames() error {
	names, err := pinnedInterfaces(m.pinDir)
	if err != nil {
		return err
	}

	type move struct{ from, to string }
	var moves []move
	var errs []error
	for _, name := range names {
		l, err := openLink(linkPinPath(m.pinDir, name))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if at, ok := l.attachment(); ok && at.Interface != name {
			moves = append(moves, move{name, at.Interface})
		}
		l.Close()
	}

	// Two interfaces may have swapped names, so all pins get a temporary name first. If the process dies before the
	// second rename, the next Attach recovers the pins.
	for _, rename := range moves {
		errs = append(errs, os.Rename(linkPinPath(m.pinDir, rename.from), tempLinkPinPath(m.pinDir, rename.to)))
	}
	for _, rename := range moves {
		if err := os.Rename(tempLinkPinPath(m.pinDir, rename.to), linkPinPath(m.pinDir, rename.to)); err != nil {
			errs = append(errs, err)
			continue
		}
		m.log.Info("interface renamed; filter remains attached", "old", rename.from, "interface", rename.to)
	}
	return errors.Join(errs...)
}

// markNativeBroken records that native XDP does not work on the named interfaces; see [Shield.LeaveNative].
func (m *interfaceManager) markNativeBroken(names []string) {
	for _, name := range names {
		if dev, err := netlink.LinkByName(name); err == nil { // an error means that the interface no longer exists
			m.nativeBroken[dev.Attrs().Index] = true
			delete(m.linkIDs, dev.Attrs().Index)
		}
	}
}

// detach removes the BPF programs from all interfaces.
func (m *interfaceManager) detach() error {
	clear(m.nativeUnsupported) // lets the next Attach try native XDP again
	_, err := removeHooks(m.pinDir)
	return err
}
