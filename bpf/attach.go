package bpf

import (
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
)

// Mode is the mechanism by which a program is attached to an interface.
type Mode string

const (
	Auto    Mode = "auto"    // native XDP where it is harmless, otherwise tcx, otherwise clsact
	Native  Mode = "native"  // XDP in the network driver
	TCX     Mode = "tcx"     // tcx hook, on the skb, before all other programs; since Linux 6.6
	Clsact  Mode = "clsact"  // traffic control filter, on the skb; available on every kernel
	Generic Mode = "generic" // XDP on the skb; slows down all traffic that the host receives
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
		if l, ok := h.(*pinnedLink); ok && strings.HasPrefix(filepath.Base(l.path), tempPinPrefix) {
			return nil // skip a temporary link that is about to replace another
		}
		if at, ok := h.attachment(); ok {
			all = append(all, at)
		}
		return nil
	})
	return all, err
}

// interfaceManager keeps the programs attached to exactly the configured interfaces. Its methods are called with
// Shield.attachMu held. The notes have their own lock.
type interfaceManager struct {
	pins    string
	specs   []string // names, globs or "auto", from Options.Interfaces
	mode    Mode     // attach mode, from Options.Attach
	log     *slog.Logger
	program func(pin string) (*ebpf.Program, error)
	uplinks uplinkFinder

	// The following maps are keyed by interface index.
	linkIDs           map[int]uint32 // ID of the link that this Shield created or found
	nativeUnsupported map[int]bool   // parents of VLAN devices that lack native XDP
	nativeBroken      map[int]bool   // drivers that accept a native program but do not run it; see Shield.LeaveNative
	notes             attachNotes
}

func newInterfaceManager(o Options, program func(pin string) (*ebpf.Program, error)) *interfaceManager {
	return &interfaceManager{
		pins: o.Pins, specs: o.Interfaces, mode: o.Attach, log: o.Log, program: program,
		linkIDs: map[int]uint32{}, nativeUnsupported: map[int]bool{}, nativeBroken: map[int]bool{},
	}
}

func (s *interfaceManager) newAttacher() *attacher {
	return &attacher{pins: s.pins, log: s.log, program: s.program, notes: &s.notes, linkIDs: s.linkIDs, nativeBroken: s.nativeBroken}
}

// attach implements [Shield.Attach].
func (s *interfaceManager) attach() error {
	links, err := listLinks()
	if err != nil {
		return err
	}
	errs := []error{s.followRenames()}
	names, auto, resolveErr := s.uplinks.resolve(s.specs, links)
	errs = append(errs, resolveErr)
	for _, link := range links {
		// A program on a bond port prevents a native program on the bond. Detaching leaves the port unprotected only
		// while its link is down, because it had to go down to join the bond.
		if bond := bondOf(links, link); bond != nil && slices.Contains(names, bond.Attrs().Name) {
			errs = append(errs, s.detachBondPort(names, link.Attrs().Name, bond.Attrs().Name))
		}
	}
	a := s.newAttacher()
	for i, name := range names {
		if parent := s.tryVLANParent(a, links, name, auto[name]); parent != "" {
			names[i] = parent
			continue
		}
		at, err := a.attach(name, s.mode)
		if err == nil {
			s.linkIDs[at.Index] = at.LinkID
		} else if _, err := netlink.LinkByName(name); errors.As(err, &netlink.LinkNotFoundError{}) {
			continue // the interface just disappeared; the next call reports it if it is configured
		}
		errs = append(errs, err)
	}
	errs = append(errs, s.detachUnwanted(links, names, resolveErr == nil))
	s.pruneRemovedInterfaces(links)
	return errors.Join(errs...)
}

// pruneRemovedInterfaces deletes the state of interfaces that no longer exist, because the kernel eventually reuses
// their indexes.
func (s *interfaceManager) pruneRemovedInterfaces(links []netlink.Link) {
	maps.DeleteFunc(s.linkIDs, func(index int, _ uint32) bool { return linkByIndex(links, index) == nil })
	isRemoved := func(index int, _ bool) bool { return linkByIndex(links, index) == nil }
	maps.DeleteFunc(s.nativeUnsupported, isRemoved)
	maps.DeleteFunc(s.nativeBroken, isRemoved)
}

// tryVLANParent attaches to the parent of a VLAN device that "auto" selected, if the parent is the better choice. It
// returns the parent's name, or "" if it did not attach there. See attach_devices.go.
func (s *interfaceManager) tryVLANParent(a *attacher, links []netlink.Link, name string, auto bool) string {
	dev := linkByName(links, name)
	if dev == nil {
		return ""
	}
	parent := nativeVLANParent(links, dev, auto, s.mode)
	if parent == nil || s.nativeUnsupported[parent.Attrs().Index] || s.mode == Auto && s.nativeBroken[parent.Attrs().Index] {
		return ""
	}
	at, err := a.attach(parent.Attrs().Name, Native)
	if err != nil {
		// Do not retry, because some drivers take the link down on each attempt.
		s.nativeUnsupported[parent.Attrs().Index] = true
		s.log.Info("no native XDP on the device under a VLAN device; attaching to the VLAN device itself",
			"interface", name, "under", parent.Attrs().Name, "err", err)
		return ""
	}
	if s.linkIDs[at.Index] != at.LinkID {
		s.log.Info("shielding the device under a VLAN device, and with it all its VLANs", "interface", name, "under", at.Interface)
	}
	s.linkIDs[at.Index] = at.LinkID
	return at.Interface
}

// detachUnwanted detaches the programs from interfaces that should not be protected. complete reports whether names
// lists all interfaces that should be.
func (s *interfaceManager) detachUnwanted(links []netlink.Link, names []string, complete bool) error {
	pinned, err := pinnedInterfaces(s.pins)
	errs := []error{err}
	for _, name := range pinned {
		if !slices.Contains(names, name) {
			errs = append(errs, s.detachIfUnwanted(links, names, name, complete))
		}
	}
	filters, err := listOwnFilters(s.pins)
	errs = append(errs, err)
	for _, f := range filters {
		if at, ok := f.attachment(); ok && complete && !slices.Contains(names, at.Interface) && !s.staysProtected(links, names, at) {
			s.log.Info("detaching from an interface that is not to be shielded any more", "interface", at.Interface)
			errs = append(errs, f.remove())
			delete(s.linkIDs, at.Index)
		}
	}
	return errors.Join(errs...)
}

// detachIfUnwanted removes the pinned link of one interface if the interface is gone or should not be protected.
func (s *interfaceManager) detachIfUnwanted(links []netlink.Link, names []string, name string, complete bool) error {
	l, err := openLink(filepath.Join(s.pins, linkPinName(name)))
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
		s.log.Info("an interface is gone", "interface", name)
	case !live || !complete:
		return nil // the information is incomplete, and an extra protected interface is harmless
	case s.staysProtected(links, names, at):
		return nil
	default:
		s.log.Info("detaching from an interface that is not to be shielded any more", "interface", name)
	}
	if err := l.remove(); err != nil {
		return err
	}
	delete(s.linkIDs, at.Index)
	return nil
}

// staysProtected reports whether an interface stays protected although it is not in names. That is the case if this
// Shield attached to it, unless its parent device is now protected.
func (s *interfaceManager) staysProtected(links []netlink.Link, names []string, at Attachment) bool {
	id, known := s.linkIDs[at.Index]
	return known && id == at.LinkID && !isParentProtected(links, names, at.Index)
}

// isParentProtected reports whether the parent of a VLAN device is in names.
func isParentProtected(links []netlink.Link, names []string, index int) bool {
	dev := linkByIndex(links, index)
	if dev == nil {
		return false
	}
	parent := vlanParent(links, dev)
	return parent != nil && slices.Contains(names, parent.Attrs().Name)
}

// detachBondPort detaches the programs from a port of a protected bond, unless the config names the port.
func (s *interfaceManager) detachBondPort(names []string, port, bond string) error {
	if slices.Contains(names, port) {
		return nil
	}
	left := false
	err := s.detachMatching(func(name string) bool {
		left = left || name == port
		return name == port
	})
	if left {
		s.log.Info("detached from a port of a bond that is shielded itself", "interface", port, "bond", bond)
	}
	return err
}

// detachMatching detaches the programs from the interfaces for whose name isChosen returns true.
func (s *interfaceManager) detachMatching(isChosen func(name string) bool) error {
	return forEachHook(s.pins, func(h hook) error {
		at, ok := h.attachment()
		if !ok || !isChosen(at.Interface) {
			return nil
		}
		delete(s.linkIDs, at.Index)
		return h.remove()
	})
}

// followRenames renames the link pins of interfaces that have been renamed.
func (s *interfaceManager) followRenames() error {
	names, err := pinnedInterfaces(s.pins)
	if err != nil {
		return err
	}
	type move struct{ from, to string }
	var moves []move
	var errs []error
	for _, name := range names {
		l, err := openLink(filepath.Join(s.pins, linkPinName(name)))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if at, ok := l.attachment(); ok && at.Interface != name {
			moves = append(moves, move{name, at.Interface})
		}
		l.Close()
	}
	// Two interfaces may have swapped names, so all pins get a temporary name first. If the process dies in between,
	// the next Attach recovers them.
	for _, m := range moves {
		errs = append(errs, os.Rename(filepath.Join(s.pins, linkPinName(m.from)), filepath.Join(s.pins, tempPinPrefix+linkPinName(m.to))))
	}
	for _, m := range moves {
		if err := os.Rename(filepath.Join(s.pins, tempPinPrefix+linkPinName(m.to)), filepath.Join(s.pins, linkPinName(m.to))); err != nil {
			errs = append(errs, err)
			continue
		}
		s.log.Info("an interface was renamed; it stays shielded", "old", m.from, "interface", m.to)
	}
	return errors.Join(errs...)
}

// leaveNative implements [Shield.LeaveNative].
func (s *interfaceManager) leaveNative(names []string) {
	for _, name := range names {
		if dev, err := netlink.LinkByName(name); err == nil { // an error means that the interface no longer exists
			s.nativeBroken[dev.Attrs().Index] = true
			delete(s.linkIDs, dev.Attrs().Index)
		}
	}
}

// detach implements [Shield.Detach].
func (s *interfaceManager) detach() error {
	clear(s.nativeUnsupported) // lets the next Attach try native XDP again
	_, err := removeHooks(s.pins)
	return err
}

// detachFrom implements [Shield.DetachFrom].
func (s *interfaceManager) detachFrom(names []string) error {
	return s.detachMatching(func(name string) bool { return slices.Contains(names, name) })
}
