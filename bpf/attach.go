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

// Mode is the way in which a program is attached to an interface.
type Mode string

const (
	Auto    Mode = "auto"    // native where that does no harm, else tcx, else clsact
	Native  Mode = "native"  // XDP in the driver
	TCX     Mode = "tcx"     // on the kernel's packet buffer (skb), before all other programs; since kernel 6.6
	Clsact  Mode = "clsact"  // the same by a filter of traffic control; on every kernel
	Generic Mode = "generic" // XDP on the skb; slows down everything that the host receives
)

// Modes are all modes.
var Modes = []Mode{Auto, Native, TCX, Clsact, Generic}

// Attachment is a program of ours on an interface, as the kernel reports it.
type Attachment struct {
	Interface string
	Index     int
	Mode      Mode   // never Auto
	LinkID    uint32 // at clsact the number of the filter
	ProgramID uint32
	Note      string // why it is not native XDP, and what would change that; only from [Shield.Attachments]
}

// Attachments returns where the kernel has programs of a pin directory; "" is [DefaultPins]. It needs no Shield.
func Attachments(pins string) ([]Attachment, error) {
	var all []Attachment
	err := eachHook(pinDir(pins), func(h hook) error {
		if l, ok := h.(*pinnedLink); ok && strings.HasPrefix(filepath.Base(l.path), newPrefix) {
			return nil // it is about to replace another one
		}
		if at, ok := h.attachment(); ok {
			all = append(all, at)
		}
		return nil
	})
	return all, err
}

// interfaces keeps the programs on the interfaces that the options name, and nowhere else. Its methods are called with
// attachMu of the Shield held; notes have their own lock.
type interfaces struct {
	pins    string
	specs   []string // Options.Interfaces
	mode    Mode     // Options.Attach
	log     *slog.Logger
	program func(pin string) (*ebpf.Program, error)
	uplinks uplinks

	// By index of an interface:
	settled   map[int]uint32 // the link that this Shield made or found there
	notNative map[int]bool   // devices under VLAN devices that have no native XDP
	forgetful map[int]bool   // drivers that take a native program and do not run it, see Shield.LeaveNative
	notes     notes
}

func newInterfaces(o Options, program func(pin string) (*ebpf.Program, error)) *interfaces {
	return &interfaces{
		pins: o.Pins, specs: o.Interfaces, mode: o.Attach, log: o.Log, program: program,
		settled: map[int]uint32{}, notNative: map[int]bool{}, forgetful: map[int]bool{},
	}
}

func (s *interfaces) attacher() *attacher {
	return &attacher{pins: s.pins, log: s.log, program: s.program, notes: &s.notes, settled: s.settled, forgetful: s.forgetful}
}

// attach is Shield.Attach.
func (s *interfaces) attach() error {
	links, err := listLinks()
	if err != nil {
		return err
	}
	errs := []error{s.followRenames()}
	names, auto, resolveErr := s.uplinks.resolve(s.specs, links)
	errs = append(errs, resolveErr)
	for _, link := range links {
		// A program on a port keeps a native one off the bond. The port is without one only while its link is down: it
		// had to go down to become a port.
		if bond := bondOf(links, link); bond != nil && slices.Contains(names, bond.Attrs().Name) {
			errs = append(errs, s.leavePort(names, link.Attrs().Name, bond.Attrs().Name))
		}
	}
	a := s.attacher()
	for i, name := range names {
		if under := s.tryUnderVLAN(a, links, name, auto[name]); under != "" {
			names[i] = under
			continue
		}
		at, err := a.attach(name, s.mode)
		if err == nil {
			s.settled[at.Index] = at.LinkID
		} else if _, err := netlink.LinkByName(name); errors.As(err, &netlink.LinkNotFoundError{}) {
			continue // it went in this moment; if the config names it, the next call says so
		}
		errs = append(errs, err)
	}
	errs = append(errs, s.letGoOthers(links, names, resolveErr == nil))
	s.forgetGone(links)
	return errors.Join(errs...)
}

// forgetGone forgets interfaces that are gone: the kernel uses their indexes again after a long time.
func (s *interfaces) forgetGone(links []netlink.Link) {
	maps.DeleteFunc(s.settled, func(index int, _ uint32) bool { return byIndex(links, index) == nil })
	gone := func(index int, _ bool) bool { return byIndex(links, index) == nil }
	maps.DeleteFunc(s.notNative, gone)
	maps.DeleteFunc(s.forgetful, gone)
}

// tryUnderVLAN attaches to the device under a VLAN device that auto chose, if that is the better place. It returns the
// name of that device, "" if it did not attach there. See attach_devices.go.
func (s *interfaces) tryUnderVLAN(a *attacher, links []netlink.Link, name string, auto bool) string {
	dev := byLinkName(links, name)
	if dev == nil {
		return ""
	}
	under := nativeUnder(links, dev, auto, s.mode)
	if under == nil || s.notNative[under.Attrs().Index] || s.mode == Auto && s.forgetful[under.Attrs().Index] {
		return ""
	}
	at, err := a.attach(under.Attrs().Name, Native)
	if err != nil {
		// It is not tried again: drivers may take the link down to find out.
		s.notNative[under.Attrs().Index] = true
		s.log.Info("no native XDP on the device under a VLAN device; attaching to the VLAN device itself",
			"interface", name, "under", under.Attrs().Name, "err", err)
		return ""
	}
	if s.settled[at.Index] != at.LinkID {
		s.log.Info("shielding the device under a VLAN device, and with it all its VLANs", "interface", name, "under", at.Interface)
	}
	s.settled[at.Index] = at.LinkID
	return at.Interface
}

// letGoOthers takes the programs off interfaces that are not to be shielded, or not any more. isAll says that names has
// all that are to be shielded.
func (s *interfaces) letGoOthers(links []netlink.Link, names []string, isAll bool) error {
	pinned, err := linkPins(s.pins)
	errs := []error{err}
	for _, name := range pinned {
		if !slices.Contains(names, name) {
			errs = append(errs, s.letGo(links, names, name, isAll))
		}
	}
	filters, err := ourFilters(s.pins)
	errs = append(errs, err)
	for _, f := range filters {
		if at, ok := f.attachment(); ok && isAll && !slices.Contains(names, at.Interface) && !s.keeps(links, names, at) {
			s.log.Info("detaching from an interface that is not to be shielded any more", "interface", at.Interface)
			errs = append(errs, f.remove())
			delete(s.settled, at.Index)
		}
	}
	return errors.Join(errs...)
}

// letGo does so with one pinned link.
func (s *interfaces) letGo(links []netlink.Link, names []string, name string, isAll bool) error {
	l, err := openLink(filepath.Join(s.pins, linkPin(name)))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer l.Close()
	at, live := l.attachment()
	switch {
	case !live && l.gone():
		s.log.Info("an interface is gone", "interface", name)
	case !live || !isAll:
		return nil // not everything is known, and one shielded interface too many does no harm
	case s.keeps(links, names, at):
		return nil
	default:
		s.log.Info("detaching from an interface that is not to be shielded any more", "interface", name)
	}
	if err := l.remove(); err != nil {
		return err
	}
	delete(s.settled, at.Index)
	return nil
}

// keeps says whether an interface stays shielded although it is not among names. It does if this Shield has attached to
// it, unless the device under it is shielded now.
func (s *interfaces) keeps(links []netlink.Link, names []string, at Attachment) bool {
	id, known := s.settled[at.Index]
	return known && id == at.LinkID && !isShieldedUnder(links, names, at.Index)
}

// isShieldedUnder says whether the device under a VLAN device is among names.
func isShieldedUnder(links []netlink.Link, names []string, index int) bool {
	dev := byIndex(links, index)
	if dev == nil {
		return false
	}
	under := underVLAN(links, dev)
	return under != nil && slices.Contains(names, under.Attrs().Name)
}

// leavePort takes the programs off the port of a bond that is to be shielded itself, unless the config names the port.
func (s *interfaces) leavePort(names []string, port, bond string) error {
	if slices.Contains(names, port) {
		return nil
	}
	left := false
	err := s.removeFrom(func(name string) bool {
		left = left || name == port
		return name == port
	})
	if left {
		s.log.Info("detached from a port of a bond that is shielded itself", "interface", port, "bond", bond)
	}
	return err
}

// removeFrom takes the programs off the interfaces that are chosen by name.
func (s *interfaces) removeFrom(isChosen func(name string) bool) error {
	return eachHook(s.pins, func(h hook) error {
		at, ok := h.attachment()
		if !ok || !isChosen(at.Interface) {
			return nil
		}
		delete(s.settled, at.Index)
		return h.remove()
	})
}

// followRenames renames the pins of interfaces that have another name now.
func (s *interfaces) followRenames() error {
	names, err := linkPins(s.pins)
	if err != nil {
		return err
	}
	type move struct{ from, to string }
	var moves []move
	var errs []error
	for _, name := range names {
		l, err := openLink(filepath.Join(s.pins, linkPin(name)))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if at, ok := l.attachment(); ok && at.Interface != name {
			moves = append(moves, move{name, at.Interface})
		}
		l.Close()
	}
	// Two interfaces may have exchanged their names. So all pins get a name of their own first. If the process dies in
	// between, the next Attach knows what to do with them.
	for _, m := range moves {
		errs = append(errs, os.Rename(filepath.Join(s.pins, linkPin(m.from)), filepath.Join(s.pins, newPrefix+linkPin(m.to))))
	}
	for _, m := range moves {
		if err := os.Rename(filepath.Join(s.pins, newPrefix+linkPin(m.to)), filepath.Join(s.pins, linkPin(m.to))); err != nil {
			errs = append(errs, err)
			continue
		}
		s.log.Info("an interface was renamed; it stays shielded", "old", m.from, "interface", m.to)
	}
	return errors.Join(errs...)
}

// leaveNative is Shield.LeaveNative.
func (s *interfaces) leaveNative(names []string) {
	for _, name := range names {
		if dev, err := netlink.LinkByName(name); err == nil { // else it is gone
			s.forgetful[dev.Attrs().Index] = true
			delete(s.settled, dev.Attrs().Index)
		}
	}
}

// detach is Shield.Detach.
func (s *interfaces) detach() error {
	clear(s.notNative) // the next Attach may try again
	_, err := removeHooks(s.pins)
	return err
}

// detachFrom is Shield.DetachFrom.
func (s *interfaces) detachFrom(names []string) error {
	return s.removeFrom(func(name string) bool { return slices.Contains(names, name) })
}
