package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
)

// notes say what people should know about shielded interfaces, by index.
type notes struct {
	mu   sync.Mutex
	text map[int]string
}

func (n *notes) get(index int) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.text[index]
}

func (n *notes) set(index int, text string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if text == "" {
		delete(n.text, index)
		return
	}
	if n.text == nil {
		n.text = map[int]string{}
	}
	n.text[index] = text
}

// attacher attaches the programs to one interface, for a Shield and for On.
type attacher struct {
	pins    string
	log     *slog.Logger
	program func(pin string) (*ebpf.Program, error)
	notes   *notes
	// settled has the link of each interface that auto has decided about, by index. It does not decide again: drivers
	// may take the link down at every attempt.
	settled   map[int]uint32
	forgetful map[int]bool // by index: auto takes no native XDP there, see Shield.LeaveNative
}

// errForgetful is what status says of an interface after Shield.LeaveNative.
var errForgetful = errors.New("native XDP was given up: packets came, and the driver did not show them to the program")

// attach makes sure that the current program is on the interface, in the wanted mode.
func (a *attacher) attach(name string, want Mode) (Attachment, error) {
	at, err := a.attachTo(name, want)
	if err != nil {
		return at, notAttached(name, err)
	}
	at.Note = a.notes.get(at.Index)
	return at, nil
}

func notAttached(name string, err error) error {
	return notPermitted(fmt.Errorf("attach to %s: %w", name, err))
}

func (a *attacher) attachTo(name string, want Mode) (Attachment, error) {
	dev, err := netlink.LinkByName(name)
	if err != nil {
		if errors.As(err, &netlink.LinkNotFoundError{}) {
			return Attachment{}, noInterface(name)
		}
		return Attachment{}, err
	}
	ways, why, err := waysOf(dev, want)
	if err != nil {
		return Attachment{}, err
	}
	old, at, err := a.current(dev)
	if err != nil {
		return Attachment{}, err
	}
	if old != nil {
		defer old.Close()
	}
	if want != Auto {
		return a.attachBy(dev, want, why, old, at)
	}
	if id, known := a.settled[at.Index]; old != nil && known && id == at.LinkID {
		return a.refresh(dev, old, at)
	}
	return a.attachAuto(dev, ways, old, at)
}

// attachBy attaches in the one mode that the config names.
func (a *attacher) attachBy(dev netlink.Link, want Mode, why string, old hook, was Attachment) (at Attachment, err error) {
	switch {
	case old == nil:
		at, err = a.create(dev, want, nil)
	case was.Mode == want:
		at, err = a.refresh(dev, old, was)
	case isXDP(was.Mode) && isXDP(want):
		at, err = a.exchangeXDP(dev, want, old, was)
	default:
		// Both can be attached at the same time. The old one goes when the new one is there.
		at, err = a.create(dev, want, old)
	}
	if err != nil {
		return at, err
	}
	if want == Generic {
		why = "generic XDP slows down everything that the host receives; attach: auto takes a better way"
	}
	a.notes.set(at.Index, why)
	a.tell(dev, was, at)
	return at, nil
}

// attachAuto takes the first way that works. The old program goes when the new one is there.
func (a *attacher) attachAuto(dev netlink.Link, ways []Mode, old hook, was Attachment) (Attachment, error) {
	if old != nil && was.Mode == Generic && ways[0] == Native {
		// The kernel refuses native XDP beside generic XDP. So another way is taken first, and then native XDP is tried
		// beside that.
		at, err := a.attachAuto(dev, ways[1:], old, was)
		if err != nil || at.Mode == Generic {
			return at, err
		}
		return a.attachTo(dev.Attrs().Name, Auto)
	}
	var refused []error
	if ways[0] == Native && a.forgetful[dev.Attrs().Index] {
		ways = ways[1:]
		refused = append(refused, hint(errForgetful, fmt.Sprintf("`attach: %s` keeps it so after a restart; a newer kernel may have a better driver", ways[0])))
	}
	for _, way := range ways {
		var at Attachment
		var err error
		if old != nil && was.Mode == way {
			at, err = a.refresh(dev, old, was)
		} else {
			at, err = a.create(dev, way, old)
		}
		if err == nil {
			a.notes.set(at.Index, noteOf(refused))
			a.tell(dev, was, at)
			return at, nil
		}
		if errors.Is(err, errOurOther) {
			return Attachment{}, err // people must decide which of two agents shields the interface
		}
		refused = append(refused, err)
	}
	if old == nil {
		return Attachment{}, errors.Join(refused...)
	}
	// The old way is better than none.
	a.log.Warn("there is no better way to shield an interface than the one it has", "interface", was.Interface, "mode", was.Mode, "err", errors.Join(refused...))
	a.notes.set(was.Index, noteOf(refused))
	return a.refresh(dev, old, was)
}

func (a *attacher) tell(dev netlink.Link, was, now Attachment) {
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

// refresh replaces the program that is attached there by the current one.
func (a *attacher) refresh(dev netlink.Link, old hook, at Attachment) (Attachment, error) {
	prog, err := a.program(pinFor(dev, at.Mode))
	if err != nil {
		return Attachment{}, err
	}
	if info, err := prog.Info(); err == nil {
		if id, ok := info.ID(); ok && uint32(id) == at.ProgramID {
			return at, nil
		}
	}
	if err := old.Update(prog); err != nil {
		return Attachment{}, explain(dev, at.Mode, err)
	}
	at, ok := old.attachment()
	if !ok {
		return Attachment{}, errWentAway
	}
	return at, nil
}

var errWentAway = errors.New("the interface went away")

// exchangeXDP changes between native and generic XDP. The kernel does not allow both, so there is a moment without a
// program. If the new mode fails, the old one comes back.
func (a *attacher) exchangeXDP(dev netlink.Link, want Mode, old hook, was Attachment) (Attachment, error) {
	a.log.Warn("there is a moment without a program between native and generic XDP", "interface", was.Interface)
	if err := old.remove(); err != nil {
		return Attachment{}, err
	}
	at, err := a.create(dev, want, nil)
	if err == nil {
		return at, nil
	}
	if _, backErr := a.create(dev, was.Mode, nil); backErr != nil {
		return Attachment{}, errors.Join(err, fmt.Errorf("and go back to %s: %w", was.Mode, backErr))
	}
	return Attachment{}, err
}

// current returns the hook of ours on this interface, nil if there is none. It removes defunct links, and the second
// hook that a killed process may have left.
func (a *attacher) current(dev netlink.Link) (hook, Attachment, error) {
	l, at, err := a.currentLink(dev)
	if err != nil {
		return nil, at, err
	}
	filters, err := filtersOf(dev.Attrs().Index)
	if err != nil {
		return nil, at, err
	}
	for _, f := range filters {
		if f.name != filterName(a.pins) {
			continue
		}
		if l == nil {
			at, ok := f.attachment()
			if !ok {
				return nil, at, errWentAway
			}
			return f, at, nil
		}
		if err := f.remove(); err != nil {
			return nil, at, err
		}
	}
	if l == nil {
		return nil, at, nil
	}
	return l, at, nil
}

func (a *attacher) currentLink(dev netlink.Link) (*pinnedLink, Attachment, error) {
	name := dev.Attrs().Name
	path := filepath.Join(a.pins, linkPin(name))
	tmp := filepath.Join(a.pins, newPrefix+linkPin(name))
	old, err := openLink(path)
	if errors.Is(err, fs.ErrNotExist) {
		old, err = nil, nil
	}
	if err != nil {
		return nil, Attachment{}, err
	}
	if old != nil {
		if at, ok := old.attachment(); ok && at.Index == dev.Attrs().Index {
			// If there is a new link too, a process was killed before it removed the old one. The old one stays.
			if _, err := removePin(a.pins, newPrefix+linkPin(name)); err != nil {
				return nil, at, err
			}
			return old, at, nil
		}
		a.log.Info("removing a link whose interface is gone or was made anew", "interface", name, "pin", path)
		// It may still be attached to an interface that was renamed.
		_ = old.Detach()
		old.Close()
		if err := os.Remove(path); err != nil {
			return nil, Attachment{}, fmt.Errorf("remove defunct link: %w", err)
		}
	}
	// A process was killed after it had removed the old link: the new one takes its place.
	if err := os.Rename(tmp, path); err == nil {
		return a.currentLink(dev)
	}
	return nil, Attachment{}, nil
}

// create attaches the program in a new way. Then it removes the old hook, if there is one.
func (a *attacher) create(dev netlink.Link, way Mode, old hook) (Attachment, error) {
	prog, err := a.program(pinFor(dev, way))
	if err != nil {
		return Attachment{}, err
	}
	if way == Clsact {
		f, err := addFilter(dev, a.pins, prog)
		if err != nil {
			return Attachment{}, err
		}
		if old != nil {
			if err := old.remove(); err != nil {
				a.log.Warn("cannot detach the old program", "interface", dev.Attrs().Name, "err", err)
			}
		}
		at, ok := f.attachment()
		if !ok {
			return Attachment{}, errWentAway
		}
		return at, nil
	}
	l, err := a.createLink(dev, way, prog)
	if err != nil {
		return Attachment{}, err
	}
	return a.keep(l, old, dev.Attrs().Name)
}

func (a *attacher) createLink(dev netlink.Link, way Mode, prog *ebpf.Program) (link.Link, error) {
	index := dev.Attrs().Index
	if way == TCX {
		// At the head of the list: another program might take the packet away before ours sees it.
		l, err := link.AttachTCX(link.TCXOptions{Program: prog, Interface: index, Attach: ebpf.AttachTCXIngress, Anchor: link.Head()})
		if err != nil {
			return nil, tcxError(err)
		}
		return l, nil
	}
	flags := link.XDPDriverMode
	if way == Generic {
		flags = link.XDPGenericMode
	}
	l, err := link.AttachXDP(link.XDPOptions{Program: prog, Interface: index, Flags: flags})
	if err != nil {
		return nil, explain(dev, way, err)
	}
	return l, nil
}

// keep pins a new link, and removes the old hook if there is one.
func (a *attacher) keep(l link.Link, old hook, name string) (Attachment, error) {
	path := filepath.Join(a.pins, linkPin(name))
	tmp := filepath.Join(a.pins, newPrefix+linkPin(name))
	defer l.Close() // the pin keeps it alive
	if err := l.Pin(tmp); err != nil {
		return Attachment{}, fmt.Errorf("pin link: %w", err)
	}
	if old != nil {
		if err := old.remove(); err != nil {
			a.log.Warn("cannot detach the old program", "interface", name, "err", err)
		}
	}
	if err := os.Rename(tmp, path); err != nil {
		os.Remove(tmp)
		return Attachment{}, fmt.Errorf("pin link: %w", err)
	}
	pinned, err := openLink(path)
	if err != nil {
		return Attachment{}, err
	}
	defer pinned.Close()
	at, ok := pinned.attachment()
	if !ok {
		return Attachment{}, errWentAway
	}
	return at, nil
}
