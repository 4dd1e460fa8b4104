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

// attachNotes holds, by interface index, the text in the status report that explains why native XDP is not used or not
// advisable.
type attachNotes struct {
	mu      sync.Mutex
	byIndex map[int]string
}

func (n *attachNotes) get(index int) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.byIndex[index]
}

func (n *attachNotes) set(index int, text string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if text == "" {
		delete(n.byIndex, index)
		return
	}
	if n.byIndex == nil {
		n.byIndex = map[int]string{}
	}
	n.byIndex[index] = text
}

// attacher attaches the BPF programs to a single interface. It is used by Shield and by the function On.
type attacher struct {
	pinDir  string
	log     *slog.Logger
	program func(pin string) (*ebpf.Program, error)
	notes   attachNotes

	// linkIDs maps an interface index to the ID of its existing BPF link. In mode Auto, such a link keeps its attach
	// mode until its entry in drawbacks is outdated, because some drivers take the link down on each attempt to attach.
	linkIDs map[int]uint32
	// drawbacks maps an interface index to the reason against native XDP that applied when its mode was chosen.
	drawbacks map[int]string
	// nativeBroken holds the indexes of interfaces on which mode Auto skips native XDP; see Shield.LeaveNative.
	nativeBroken map[int]bool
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
	at.Note = a.notes.get(at.Index)
	return at, nil
}

func attachError(name string, err error) error {
	return explainEPERM(fmt.Errorf("cannot attach to %s: %w", name, err))
}

func (a *attacher) attachByName(name string, want Mode) (Attachment, error) {
	dev, err := netlink.LinkByName(name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return Attachment{}, explainInterfaceError(iface.NotFoundError(name))
	}
	if err != nil {
		return Attachment{}, err
	}

	modes, why, err := candidateModes(dev, want)
	if err != nil {
		return Attachment{}, err
	}

	old, at, err := a.currentHook(dev)
	if err != nil {
		return Attachment{}, err
	}
	if old != nil {
		defer old.Close()
	}

	if want != Auto {
		return a.attachInMode(dev, want, why, old, at)
	}

	id, known := a.linkIDs[at.Index]
	isOwnChoice := old != nil && known && id == at.LinkID
	isUnchanged := a.drawbacks[at.Index] == why || why == nic.UnreadableDriver
	if isOwnChoice && isUnchanged {
		return a.updateProgram(dev, old, at)
	}

	at, err = a.attachAuto(dev, modes, why, old, at)
	if err == nil && a.drawbacks != nil {
		a.drawbacks[at.Index] = why
	}
	return at, err
}

// attachInMode attaches in the specific mode that the config requests.
func (a *attacher) attachInMode(dev netlink.Link, want Mode, why string, old hook, was Attachment) (Attachment, error) {
	var at Attachment
	var err error
	switch {
	case old == nil:
		at, err = a.createHook(dev, want, nil)
	case was.Mode == want:
		at, err = a.updateProgram(dev, old, was)
	case isXDP(was.Mode) && isXDP(want):
		at, err = a.switchXDPMode(dev, want, old, was)
	default:
		// The old and the new attach mode can coexist, so the old program is detached only after the new one is
		// attached.
		at, err = a.createHook(dev, want, old)
	}
	if err != nil {
		return at, err
	}

	if want == Generic {
		why = "generic XDP slows down all incoming traffic; set `attach: auto` in the config to use a faster mode"
	}
	a.notes.set(at.Index, why)
	a.logModeChange(dev, was, at)
	return at, nil
}

// attachAuto tries the attach modes in order and uses the first that works. It detaches the old program only after the
// new one is attached. The why parameter is the reason for which modes lacks native XDP.
func (a *attacher) attachAuto(
	dev netlink.Link, modes []Mode, why string, old hook, was Attachment,
) (Attachment, error) {
	if old != nil && was.Mode == Generic && modes[0] == Native {
		// The kernel rejects native XDP while generic XDP is attached. Switch to tcx or clsact first, which can coexist
		// with native XDP, and then try native XDP.
		at, err := a.attachAuto(dev, modes[1:], why, old, was)
		if err != nil || at.Mode == Generic {
			return at, err
		}
		return a.attachByName(dev.Attrs().Name, Auto)
	}

	var errs []error
	if modes[0] == Native && a.nativeBroken[dev.Attrs().Index] {
		modes = modes[1:]
		const hint = "set `attach: %s` in the config to keep this mode after a restart; " +
			"a newer kernel may fix the driver"
		errs = append(errs, withHint(errNativeBroken, fmt.Sprintf(hint, modes[0])))
	}

	for _, mode := range modes {
		var at Attachment
		var err error
		if old != nil && was.Mode == mode {
			at, err = a.updateProgram(dev, old, was)
		} else {
			at, err = a.createHook(dev, mode, old)
		}

		if err == nil {
			a.notes.set(at.Index, cmp.Or(why, fallbackNote(errs)))
			a.logModeChange(dev, was, at)
			return at, nil
		}
		if errors.Is(err, errOtherAgent) {
			return Attachment{}, err // the operator must decide which of the two agents protects the interface
		}
		errs = append(errs, err)
	}
	if old == nil {
		return Attachment{}, errors.Join(errs...)
	}

	// Keep the existing mode rather than leave the interface unprotected.
	a.log.Warn("no preferred attach mode is available; keeping the current mode",
		"interface", was.Interface, "mode", was.Mode, "err", errors.Join(errs...))
	a.notes.set(was.Index, fallbackNote(errs))
	return a.updateProgram(dev, old, was)
}

func (a *attacher) logModeChange(dev netlink.Link, was, now Attachment) {
	if was.Mode == now.Mode {
		return
	}

	args := []any{"interface", dev.Attrs().Name, "mode", now.Mode}
	if was.Mode != "" {
		args = append(args, "before", was.Mode)
	}
	if note := a.notes.get(now.Index); note != "" {
		args = append(args, "note", note)
	}
	a.log.Info("attached", args...)
}

func isXDP(m Mode) bool { return m == Native || m == Generic }

// updateProgram replaces the program of an existing hook with the current one.
func (a *attacher) updateProgram(dev netlink.Link, old hook, at Attachment) (Attachment, error) {
	prog, err := a.program(programPin(dev, at.Mode))
	if err != nil {
		return Attachment{}, err
	}

	if info, err := prog.Info(); err == nil {
		if id, ok := info.ID(); ok && uint32(id) == at.ProgramID {
			return at, nil
		}
	}

	if err := old.Update(prog); err != nil {
		return Attachment{}, explainAttachError(dev, at.Mode, err)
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
func (a *attacher) switchXDPMode(dev netlink.Link, want Mode, old hook, was Attachment) (Attachment, error) {
	a.log.Warn("interface is briefly unprotected while switching between native and generic XDP",
		"interface", was.Interface)
	if err := old.remove(); err != nil {
		return Attachment{}, err
	}

	at, err := a.createHook(dev, want, nil)
	if err == nil {
		return at, nil
	}
	if _, backErr := a.createHook(dev, was.Mode, nil); backErr != nil {
		return Attachment{}, errors.Join(err, fmt.Errorf("cannot restore attach mode %s: %w", was.Mode, backErr))
	}
	return Attachment{}, err
}

// currentHook returns mxshield's BPF link or clsact filter on the interface, or nil. It removes defunct links, and any
// duplicate attachment that a killed process left behind.
func (a *attacher) currentHook(dev netlink.Link) (hook, Attachment, error) {
	pinned, at, err := a.currentLink(dev)
	if err != nil {
		return nil, at, err
	}

	filters, err := listFilters(dev.Attrs().Index)
	if err != nil {
		return nil, at, err
	}
	for _, filter := range filters {
		if filter.name != filterName(a.pinDir) {
			continue
		}
		if pinned == nil {
			at, ok := filter.attachment()
			if !ok {
				return nil, at, errInterfaceRemoved
			}
			return filter, at, nil
		}
		if err := filter.remove(); err != nil {
			return nil, at, err
		}
	}

	if pinned == nil {
		return nil, at, nil
	}
	return pinned, at, nil
}

// currentLink returns mxshield's BPF link on the interface, or nil. It completes or reverts a replacement of the link
// that a killed process has begun.
func (a *attacher) currentLink(dev netlink.Link) (*pinnedLink, Attachment, error) {
	name := dev.Attrs().Name
	path := linkPinPath(a.pinDir, name)
	tmp := tempLinkPinPath(a.pinDir, name)

	old, err := openLink(path)
	if errors.Is(err, fs.ErrNotExist) {
		old, err = nil, nil
	}
	if err != nil {
		return nil, Attachment{}, err
	}

	if old != nil {
		if at, ok := old.attachment(); ok && at.Index == dev.Attrs().Index {
			// If a temporary link also exists, a process was killed while it replaced the link. Keep the old link and
			// remove the temporary one.
			if err := removeLink(tmp); err != nil {
				return nil, at, err
			}
			return old, at, nil
		}

		a.log.Info("removing stale BPF link; its interface was removed or recreated", "interface", name, "pin", path)
		// Detach explicitly, because the link may still be attached to an interface that was renamed.
		_ = old.Detach()
		old.Close()
		if err := os.Remove(path); err != nil {
			return nil, Attachment{}, fmt.Errorf("remove stale BPF link: %w", err)
		}
	}

	// A process may have been killed after it removed the old link but before it renamed the new link's temporary pin.
	// Complete that rename.
	if err := os.Rename(tmp, path); err == nil {
		return a.currentLink(dev)
	}
	return nil, Attachment{}, nil
}

// createHook attaches the program in the given mode and then removes the old hook, if any.
func (a *attacher) createHook(dev netlink.Link, mode Mode, old hook) (Attachment, error) {
	prog, err := a.program(programPin(dev, mode))
	if err != nil {
		return Attachment{}, err
	}

	if mode == Clsact {
		f, err := addFilter(dev, a.pinDir, prog)
		if err != nil {
			return Attachment{}, err
		}
		if old != nil {
			if err := old.remove(); err != nil {
				a.log.Warn("cannot detach the old BPF program", "interface", dev.Attrs().Name, "err", err)
			}
		}
		return liveAttachment(f)
	}

	l, err := a.createLink(dev, mode, prog)
	if err != nil {
		return Attachment{}, err
	}
	return a.pinLink(l, old, dev.Attrs().Name)
}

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

// pinLink pins a new BPF link and removes the link or filter that it replaces, if any.
func (a *attacher) pinLink(l link.Link, old hook, name string) (Attachment, error) {
	path := linkPinPath(a.pinDir, name)
	tmp := tempLinkPinPath(a.pinDir, name)
	defer l.Close() // the pin keeps the link alive

	if err := l.Pin(tmp); err != nil {
		return Attachment{}, fmt.Errorf("pin BPF link: %w", err)
	}

	if old != nil {
		if err := old.remove(); err != nil {
			a.log.Warn("cannot detach the old BPF program", "interface", name, "err", err)
		}
	}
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
