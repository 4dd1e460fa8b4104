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
	"github.com/mxshield/mxshield/bpf/internal/route"
)

// This file decides which interfaces run the filter. Each Attach compares the config with what the kernel reports,
// attaches to the interfaces that lack the current program, and detaches from those that are no longer wanted.
// attach_interface.go does the work for one interface.
//
// A program is attached either by a BPF link, which is pinned under the name of its interface, or by a clsact filter.
// Both outlive the agent, and the code calls either one a hook. Package netlink and the kernel also use the word "link"
// for an interface.

// Mode is the mechanism by which a program is attached to an interface.
type Mode string

const (
	Auto    Mode = "auto"    // native XDP if it is known to be safe and to keep the link up, else tcx, else clsact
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
	dirs := findPinDirs(pinDir(pins))
	defer dirs.close()

	var all []Attachment
	var errs []error
	for _, dir := range dirs {
		attached, err := listAttachments(dir)
		errs = append(errs, err)
		for _, at := range attached {
			if !slices.Contains(all, at) { // each directory reports the same clsact filters
				all = append(all, at)
			}
		}
	}
	return all, errors.Join(errs...)
}

// listAttachments returns the attachments of one directory.
func listAttachments(pins pinDirectory) ([]Attachment, error) {
	var all []Attachment
	err := forEachHook(pins, func(h hook) error {
		l, isLink := h.(*pinnedLink)
		if isLink && strings.HasPrefix(filepath.Base(l.path), tempPinPrefix) {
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
}

func newInterfaceManager(
	o Options, pins pinDirectory, program func(pin string) (*ebpf.Program, error),
) *interfaceManager {
	return &interfaceManager{
		attacher:     attacher{pins: pins, log: o.Log, program: program, states: map[int]*interfaceState{}},
		namePatterns: o.Interfaces,
		mode:         o.Attach,
	}
}

// A selection is the set of interfaces that one call of attachAll protects.
type selection struct {
	devices    iface.List // all interfaces, whether they are selected or not
	names      []string   // the selected interfaces
	isComplete bool       // false if an error may have left an interface out of names
}

func (s selection) has(name string) bool { return slices.Contains(s.names, name) }

// attachAll attaches the BPF programs to the configured interfaces and detaches them from interfaces that should not be
// protected; see [Shield.Attach].
func (m *interfaceManager) attachAll() error {
	defer publishDirState(m.pins.name)

	devices, err := iface.All()
	if err != nil {
		return err
	}

	errs := []error{m.followRenames()}
	names, isAutoSelected, selectErrs := devices.Select(m.namePatterns, &m.routes)
	errs = append(errs, joinInterfaceErrors(selectErrs))
	selected := selection{devices, names, len(selectErrs) == 0}

	// An XDP program on a member interface of a bond prevents native XDP on the bond itself, so detach from the member
	// unless it is selected too. This leaves no gap in protection, because an interface must be down to join a bond.
	for _, dev := range devices {
		name := dev.Attrs().Name
		bond := devices.BondOf(dev)
		if bond != nil && selected.has(bond.Attrs().Name) && !selected.has(name) {
			errs = append(errs, m.detachBondMember(name, bond.Attrs().Name))
		}
	}

	for i, name := range names {
		protectedParent := m.attachToVLANParent(devices, name, isAutoSelected[name])
		if protectedParent != "" {
			selected.names[i] = protectedParent // the parent is protected instead of the VLAN device
			continue
		}

		at, err := m.attach(name, m.mode)
		if err == nil {
			m.state(at.Index).linkID = at.LinkID
			continue
		}
		// If the interface has just disappeared, the next Attach protects its replacement or reports it as missing.
		if !isGone(devices.ByName(name), name) {
			errs = append(errs, err)
		}
	}

	errs = append(errs, m.detachUnwanted(selected))

	// Forget the interfaces that no longer exist, because the kernel eventually reuses their indexes.
	maps.DeleteFunc(m.states, func(index int, _ *interfaceState) bool { return devices.ByIndex(index) == nil })
	return errors.Join(errs...)
}

// followRenames renames the link pins of interfaces that have been renamed. If eth0 has become wan0, the pin link-eth0
// becomes link-wan0.
func (m *interfaceManager) followRenames() error {
	pins := m.pins.path()
	names, err := pinnedInterfaces(pins)
	if err != nil {
		return err
	}

	type move struct{ from, to string }
	var moves []move
	var errs []error
	for _, name := range names {
		l, err := openLink(linkPinPath(pins, name))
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
		errs = append(errs, os.Rename(linkPinPath(pins, rename.from), tempLinkPinPath(pins, rename.to)))
	}
	for _, rename := range moves {
		if err := os.Rename(tempLinkPinPath(pins, rename.to), linkPinPath(pins, rename.to)); err != nil {
			errs = append(errs, err)
			continue
		}
		m.log.Info("interface renamed; filter remains attached", "old", rename.from, "interface", rename.to)
	}
	return errors.Join(errs...)
}

// detachBondMember detaches the programs from a member interface of a protected bond.
func (m *interfaceManager) detachBondMember(member, bond string) error {
	wasAttached, err := m.detachFrom(member)
	if wasAttached {
		m.log.Info("detached from bond member; the bond itself is protected", "interface", member, "bond", bond)
	}
	return err
}

// attachToVLANParent attaches native XDP to the parent of a VLAN device, such as eth0 for eth0.100, because a VLAN
// device has no native XDP itself. It does so only if `interfaces: auto` has selected the device and the rules in
// package iface allow it. It returns the parent's name, or "" if it did not attach to the parent.
func (m *interfaceManager) attachToVLANParent(devices iface.List, name string, isAutoSelected bool) string {
	dev := devices.ByName(name)
	if dev == nil {
		return ""
	}
	parent := nativeVLANParent(devices, dev, isAutoSelected, m.mode)
	if parent == nil {
		return ""
	}

	state := m.state(parent.Attrs().Index)
	isAbandoned := m.mode == Auto && state.isNativeBroken
	if state.isNativeRejected || isAbandoned {
		return ""
	}

	parentName := parent.Attrs().Name
	at, err := m.attach(parentName, Native)
	if err != nil {
		// Do not try native XDP on this device again, because some drivers take the link down on each attempt.
		state.isNativeRejected = true
		m.log.Info("native XDP unavailable on the VLAN's parent interface; attaching to the VLAN interface",
			"interface", name, "under", parentName, "err", err)
		return ""
	}

	attached := m.state(at.Index)
	if attached.linkID != at.LinkID {
		m.log.Info("attached to the VLAN's parent interface; all of its VLANs are protected",
			"interface", name, "under", at.Interface)
	}
	attached.linkID = at.LinkID
	return at.Interface
}

// isGone reports whether an interface has been removed, or replaced by another of the same name, since it was listed.
func isGone(listed netlink.Link, name string) bool {
	current, err := netlink.LinkByName(name)
	if err != nil {
		return isLinkNotFound(err)
	}
	return listed != nil && listed.Attrs().Index != current.Attrs().Index
}

func isLinkNotFound(err error) bool { return errors.As(err, &netlink.LinkNotFoundError{}) }

// detachUnwanted removes the BPF links and clsact filters from the interfaces that should not be protected.
func (m *interfaceManager) detachUnwanted(selected selection) error {
	pinned, err := pinnedInterfaces(m.pins.path())
	errs := []error{err}
	for _, name := range pinned {
		if !selected.has(name) {
			errs = append(errs, m.detachIfUnwanted(selected, name))
		}
	}

	filters, err := listOwnFilters(m.pins.name)
	errs = append(errs, err)
	for _, f := range filters {
		at, ok := f.attachment()
		if !ok || selected.has(at.Interface) || m.staysProtected(selected, at) {
			continue
		}

		m.log.Info("detaching from interface that is no longer selected", "interface", at.Interface)
		errs = append(errs, f.remove())
		m.state(at.Index).linkID = 0
	}
	return errors.Join(errs...)
}

// detachIfUnwanted removes the pinned link of one interface if the interface is gone or should not be protected.
func (m *interfaceManager) detachIfUnwanted(selected selection, name string) error {
	pinned, err := openLink(linkPinPath(m.pins.path(), name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer pinned.Close()

	at, isAttached := pinned.attachment()
	switch {
	case !isAttached && pinned.isInterfaceRemoved():
		m.log.Info("interface removed", "interface", name)
	case isAttached && !m.staysProtected(selected, at):
		m.log.Info("detaching from interface that is no longer selected", "interface", name)
	default:
		return nil // keep a link that is still needed, or whose state is unknown
	}

	if err := pinned.remove(); err != nil {
		return err
	}
	m.state(at.Index).linkID = 0
	return nil
}

// staysProtected reports whether an interface keeps its program although the config no longer selects it, for example
// because it has lost its default route. It keeps the program if this Shield has attached it, with two exceptions:
// native XDP has become harmful on the interface, or it is a VLAN device whose parent is now protected.
func (m *interfaceManager) staysProtected(selected selection, at Attachment) bool {
	if !selected.isComplete {
		return true // the interface may be missing only because of an error, and protecting an extra one is harmless
	}

	if dev := selected.devices.ByIndex(at.Index); dev != nil {
		if m.mode == Auto && at.Mode == Native && reasonToLeaveNative(dev) != "" {
			return false
		}
		if parent := selected.devices.VLANParent(dev); parent != nil && selected.has(parent.Attrs().Name) {
			return false
		}
	}
	return m.state(at.Index).linkID == at.LinkID
}

// detachFrom detaches the programs from the named interfaces. It reports whether any of them had a program.
func (m *interfaceManager) detachFrom(names ...string) (wasAttached bool, err error) {
	err = forEachHook(m.pins, func(h hook) error {
		at, ok := h.attachment()
		if !ok || !slices.Contains(names, at.Interface) {
			return nil
		}
		wasAttached = true
		m.state(at.Index).linkID = 0
		return h.remove()
	})
	return wasAttached, err
}

// markNativeBroken records that native XDP does not work on the named interfaces; see [Shield.LeaveNative].
func (m *interfaceManager) markNativeBroken(names []string) {
	for _, name := range names {
		if dev, err := netlink.LinkByName(name); err == nil { // an error means that the interface no longer exists
			state := m.state(dev.Attrs().Index)
			state.isNativeBroken = true
			state.linkID = 0 // makes the next Attach choose a mode again
		}
	}
}

// detach removes the BPF programs from all interfaces.
func (m *interfaceManager) detach() error {
	for _, state := range m.states {
		state.isNativeRejected = false // lets the next Attach try native XDP again
	}
	_, err := removeHooks(m.pins)
	return err
}
