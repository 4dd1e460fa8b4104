package bpf

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/bpf/internal/iface"
	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// This file attaches the filter to one interface. The program runs on a hook, which is a pinned BPF link for XDP and
// tcx, or a clsact filter. The interface may already have a hook, from this process or an earlier one:
//
//   - If that hook has the right attach mode, only its program is replaced, which is atomic.
//   - Otherwise a new hook is created before the old one is removed, so that the interface stays protected.
//
// Mode Auto tries native XDP, tcx and clsact, in this order. It skips native XDP if that has a drawback, which is a
// known reason to avoid it with the interface's driver or settings.

// attacher attaches the BPF programs to a single interface. It is used by Shield and by the function On.
type attacher struct {
	pins    pinDirectory
	log     *slog.Logger
	program func(pin string) (*ebpf.Program, error) // returns the current program with the given pin name
	states  map[int]*interfaceState                 // by interface index

	// notes maps an interface index to the text in the status report that explains why native XDP is not used or not
	// advisable. Unlike the other fields, it may be read while an attach is in progress.
	notes sync.Map
}

// interfaceState is what an attacher remembers about an interface. Some drivers take the link down on each attempt to
// attach, so an attacher avoids repeating an attempt.
type interfaceState struct {
	linkID uint32 // Attachment.LinkID from the last attach by this process, or 0
	// drawback is the reason against native XDP that applied when mode Auto chose the attach mode. Auto keeps its
	// choice until the reason changes.
	drawback string

	isNativeBroken   bool // the driver accepts native XDP but does not run it; see Shield.LeaveNative
	isNativeRejected bool // the interface is the parent of a VLAN device, and attaching native XDP to it has failed
}

// An existingHook is mxshield's hook on an interface, with its attachment at the time when it was found. If the
// interface has none, hook is nil and Mode is empty.
type existingHook struct {
	hook
	Attachment
}

// errNativeBroken explains in the status report that native XDP was abandoned because the driver did not run the
// program; see Shield.LeaveNative.
var errNativeBroken = errors.New(
	"native XDP was disabled because the driver did not pass received packets to the filter")

// attach ensures that the current program is attached to the interface in the requested mode.
func (a *attacher) attach(name string, want Mode) (Attachment, error) {
	at, err := a.attachByName(name, want)
	if err != nil {
		return at, attachError(name, err)
	}
	at.Note = a.note(at.Index)
	return at, nil
}

// attachByName does the work of attach, which adds the name of the interface to its errors.
func (a *attacher) attachByName(name string, want Mode) (Attachment, error) {
	dev, err := netlink.LinkByName(name)
	if isLinkNotFound(err) {
		return Attachment{}, explainInterfaceError(iface.NotFoundError(name))
	}
	if err != nil {
		return Attachment{}, err
	}

	modes, drawback, err := candidateModes(dev, want)
	if err != nil {
		return Attachment{}, err
	}

	old, err := a.findAndRepairHook(dev)
	if err != nil {
		return Attachment{}, err
	}
	if old.hook != nil {
		defer old.Close()
	}

	if want != Auto {
		return a.attachInMode(dev, want, drawback, old)
	}

	// Keep the mode that this process has chosen before, unless the drawback of native XDP has changed since.
	state := a.state(dev.Attrs().Index)
	isOwnChoice := old.hook != nil && state.linkID == old.LinkID
	isUnchanged := state.drawback == drawback || drawback == nic.UnreadableDriver
	if isOwnChoice && isUnchanged {
		return a.updateProgram(dev, old)
	}

	at, err := a.attachAuto(dev, modes, drawback, old)
	if err == nil {
		a.state(at.Index).drawback = drawback
	}
	return at, err
}

// attachInMode attaches in the specific mode that the config requests, and shows note in the status report.
func (a *attacher) attachInMode(dev netlink.Link, want Mode, note string, old existingHook) (Attachment, error) {
	attach := a.updateOrReplaceHook
	if old.Mode != want && isXDP(old.Mode) && isXDP(want) {
		attach = a.switchXDPMode
	}
	at, err := attach(dev, want, old)
	if err != nil {
		return at, err
	}

	if want == Generic {
		note = "generic XDP slows down all incoming traffic; set `attach: auto` in the config to use a faster mode"
	}
	a.recordAttached(dev, old.Mode, at, note)
	return at, nil
}

// attachAuto tries the attach modes in order and uses the first that works. If modes lacks native XDP, drawback is the
// reason.
func (a *attacher) attachAuto(dev netlink.Link, modes []Mode, drawback string, old existingHook) (Attachment, error) {
	if old.Mode == Generic && modes[0] == Native {
		// The kernel rejects native XDP while generic XDP is attached. Switch to tcx or clsact first, which can coexist
		// with native XDP, and then try native XDP.
		at, err := a.attachAuto(dev, modes[1:], drawback, old)
		if err != nil || at.Mode == Generic { // neither tcx nor clsact works
			return at, err
		}
		return a.attachByName(dev.Attrs().Name, Auto) // starts over, now without generic XDP
	}

	var errs []error
	if modes[0] == Native && a.state(dev.Attrs().Index).isNativeBroken {
		modes = modes[1:]
		const hint = "set `attach: %s` in the config to keep this mode after a restart; " +
			"a newer kernel may fix the driver"
		errs = append(errs, withHint(errNativeBroken, fmt.Sprintf(hint, modes[0])))
	}

	for _, mode := range modes {
		at, err := a.updateOrReplaceHook(dev, mode, old)
		if err == nil {
			a.recordAttached(dev, old.Mode, at, cmp.Or(drawback, fallbackNote(errs)))
			return at, nil
		}
		if errors.Is(err, errOtherAgent) {
			return Attachment{}, err // the operator must decide which of the two agents protects the interface
		}
		errs = append(errs, err)
	}
	if old.hook == nil {
		return Attachment{}, errors.Join(errs...)
	}

	// Keep the existing mode rather than leave the interface unprotected.
	a.log.Warn("no preferred attach mode is available; keeping the current mode",
		"interface", old.Interface, "mode", old.Mode, "err", errors.Join(errs...))
	a.notes.Store(old.Index, fallbackNote(errs))
	return a.updateProgram(dev, old)
}

// updateOrReplaceHook attaches the current program in the given mode. It reuses the old hook if that has this mode.
func (a *attacher) updateOrReplaceHook(dev netlink.Link, mode Mode, old existingHook) (Attachment, error) {
	if old.Mode == mode {
		return a.updateProgram(dev, old)
	}
	return a.createHook(dev, mode, old.hook)
}

// updateProgram replaces the program of an existing hook with the current one.
func (a *attacher) updateProgram(dev netlink.Link, old existingHook) (Attachment, error) {
	prog, err := a.program(programPin(dev, old.Mode))
	if err != nil {
		return Attachment{}, err
	}

	if info, err := prog.Info(); err == nil {
		if id, ok := info.ID(); ok && uint32(id) == old.ProgramID {
			return old.Attachment, nil // the hook already runs this program
		}
	}

	if err := old.Update(prog); err != nil {
		return Attachment{}, explainAttachError(dev, old.Mode, err)
	}
	return liveAttachment(old)
}

var errInterfaceRemoved = errors.New("interface was removed")

// liveAttachment returns the attachment of a hook that has just been created or updated.
func liveAttachment(h hook) (Attachment, error) {
	at, ok := h.attachment()
	if !ok {
		return Attachment{}, errInterfaceRemoved
	}
	return at, nil
}

// switchXDPMode switches between native and generic XDP. The kernel does not allow both at once, so the interface is
// briefly unprotected. If the new mode fails, the old one is restored.
func (a *attacher) switchXDPMode(dev netlink.Link, want Mode, old existingHook) (Attachment, error) {
	a.log.Warn("interface is briefly unprotected while switching between native and generic XDP",
		"interface", old.Interface)
	if err := old.remove(); err != nil {
		return Attachment{}, err
	}

	at, err := a.createHook(dev, want, nil)
	if err == nil {
		return at, nil
	}
	if _, restoreErr := a.createHook(dev, old.Mode, nil); restoreErr != nil {
		return Attachment{}, errors.Join(err, fmt.Errorf("cannot restore attach mode %s: %w", old.Mode, restoreErr))
	}
	return Attachment{}, err
}

// recordAttached stores the note for the status report, and logs the attachment if its mode has changed. oldMode is
// empty if the interface was not protected before.
func (a *attacher) recordAttached(dev netlink.Link, oldMode Mode, at Attachment, note string) {
	settings := nic.Read(dev)
	isChoice := note == "" || note == settings.Drawback() // any other note tells why native XDP has failed
	switch {
	case at.Mode == Native && note == "":
		note = settings.ResetWarning()
	case !isXDP(at.Mode) && hasEthernet(dev) && isChoice:
		note = settings.TCNote()
	}

	a.notes.Store(at.Index, note)
	if at.Mode == oldMode {
		return
	}

	args := []any{"interface", dev.Attrs().Name, "mode", at.Mode}
	if oldMode != "" {
		args = append(args, "before", oldMode)
	}
	if note != "" {
		args = append(args, "note", note)
	}
	a.log.Info("attached", args...)
}

// findAndRepairHook returns mxshield's BPF link or clsact filter on the interface, if any. A process that was killed
// while it changed the attach mode may have left both. In that case the filter is removed.
func (a *attacher) findAndRepairHook(dev netlink.Link) (_ existingHook, err error) {
	pinned, err := a.findAndRepairLink(dev)
	if err != nil {
		return existingHook{}, err
	}
	defer func() {
		if err != nil && pinned.hook != nil {
			pinned.Close()
		}
	}()

	filters, err := listFilters(dev.Attrs().Index)
	if err != nil {
		return existingHook{}, err
	}
	for _, filter := range filters {
		if filter.name != filterName(a.pins.name) {
			continue
		}
		if pinned.hook == nil {
			at, err := liveAttachment(filter)
			return existingHook{filter, at}, err
		}
		if err := filter.remove(); err != nil {
			return existingHook{}, err
		}
	}
	return pinned, nil
}

// findAndRepairLink returns mxshield's BPF link on the interface, if any. It removes a stale link, and completes or
// reverts a replacement of the link that a killed process has begun; see pinLink.
func (a *attacher) findAndRepairLink(dev netlink.Link) (existingHook, error) {
	name := dev.Attrs().Name
	path := linkPinPath(a.pins.path(), name)
	tmp := tempLinkPinPath(a.pins.path(), name)

	old, err := openLink(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return existingHook{}, err
	}

	if old != nil {
		if at, ok := old.attachment(); ok && at.Index == dev.Attrs().Index {
			// If a temporary link also exists, a process was killed while it replaced the link. Keep the old link and
			// remove the temporary one.
			if err := removeLink(tmp); err != nil {
				old.Close()
				return existingHook{}, err
			}
			return existingHook{old, at}, nil
		}

		a.log.Info("removing stale BPF link; its interface was removed or recreated", "interface", name, "pin", path)
		// Detach explicitly, because the link may still be attached to an interface that was renamed.
		_ = old.Detach()
		old.Close()
		if err := os.Remove(path); err != nil {
			return existingHook{}, fmt.Errorf("remove stale BPF link: %w", err)
		}
	}

	// A process may have been killed after it removed the old link but before it renamed the new link's temporary pin.
	// Complete that rename.
	if err := os.Rename(tmp, path); err == nil {
		return a.findAndRepairLink(dev)
	}
	return existingHook{}, nil
}

// createHook attaches the program in the given mode and then removes the old hook, which may be nil.
func (a *attacher) createHook(dev netlink.Link, mode Mode, old hook) (Attachment, error) {
	prog, err := a.program(programPin(dev, mode))
	if err != nil {
		return Attachment{}, err
	}

	name := dev.Attrs().Name
	if mode == Clsact {
		filter, err := addFilter(dev, a.pins.name, prog)
		if err != nil {
			return Attachment{}, err
		}
		a.removeReplacedHook(old, name)
		return liveAttachment(filter)
	}

	newLink, err := a.createLink(dev, mode, prog)
	if err != nil {
		return Attachment{}, err
	}
	return a.pinLink(newLink, old, name)
}

// removeReplacedHook removes the old hook of the named interface, if any. The new hook already protects the interface,
// so an error is only logged.
func (a *attacher) removeReplacedHook(old hook, name string) {
	if old == nil {
		return
	}
	if err := old.remove(); err != nil {
		a.log.Warn("cannot detach the old BPF program", "interface", name, "err", err)
	}
}

// createLink attaches the program with a tcx or XDP link.
func (a *attacher) createLink(dev netlink.Link, mode Mode, prog *ebpf.Program) (link.Link, error) {
	index := dev.Attrs().Index
	if mode == TCX {
		// Run before all other tcx programs, because one of them might otherwise consume the packet first.
		l, err := link.AttachTCX(link.TCXOptions{
			Program:   prog,
			Interface: index,
			Attach:    ebpf.AttachTCXIngress,
			Anchor:    link.Head(),
		})
		if err != nil {
			return nil, tcxError(err)
		}
		return l, nil
	}

	flags := link.XDPDriverMode
	if mode == Generic {
		flags = link.XDPGenericMode
	}
	l, err := link.AttachXDP(link.XDPOptions{Program: prog, Interface: index, Flags: flags})
	if err != nil {
		return nil, explainAttachError(dev, mode, err)
	}
	return l, nil
}

// pinLink pins the new BPF link of the named interface, and removes the hook that it replaces, if any. The link gets a
// temporary pin first, because the old link may still occupy the final path. If the process is killed between these
// steps, findAndRepairLink cleans up at the next start.
func (a *attacher) pinLink(newLink link.Link, old hook, name string) (Attachment, error) {
	path := linkPinPath(a.pins.path(), name)
	tmp := tempLinkPinPath(a.pins.path(), name)
	defer newLink.Close() // the pin keeps the link alive

	if err := newLink.Pin(tmp); err != nil {
		return Attachment{}, fmt.Errorf("pin BPF link: %w", err)
	}

	a.removeReplacedHook(old, name)
	if err := os.Rename(tmp, path); err != nil {
		os.Remove(tmp)
		return Attachment{}, fmt.Errorf("pin BPF link: %w", err)
	}

	pinned, err := openLink(path)
	if err != nil {
		return Attachment{}, err
	}
	defer pinned.Close()
	return liveAttachment(pinned)
}

func attachError(name string, err error) error {
	return explainEPERM(fmt.Errorf("cannot attach to %s: %w", name, err))
}

func isXDP(m Mode) bool { return m == Native || m == Generic }

// state returns the state of the interface with the given index, which it creates on first use.
func (a *attacher) state(index int) *interfaceState {
	if a.states[index] == nil {
		a.states[index] = &interfaceState{}
	}
	return a.states[index]
}

// note returns the note for the interface with the given index, or "".
func (a *attacher) note(index int) string {
	value, _ := a.notes.Load(index)
	text, _ := value.(string)
	return text
}
