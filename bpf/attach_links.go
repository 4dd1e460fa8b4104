package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"

	"github.com/mxshield/mxshield/bpf/internal/nic"
)

// A BPF link attaches a program to an interface with XDP or tcx. The kernel detaches it when its last user closes it,
// so the agent pins each link as a file in the pin directory. The filter then keeps running without the agent.
//
// A link is pinned under the name of its interface. The name is escaped, because bpffs does not allow dots, which VLAN
// interface names contain. The link of eth0.100 is therefore pinned as link-eth0%2E100.

var (
	escapeName   = strings.NewReplacer("%", "%25", ".", "%2E")
	unescapeName = strings.NewReplacer("%2E", ".", "%25", "%")
)

func linkPinName(name string) string { return linkPinPrefix + escapeName.Replace(name) }

// linkPinPath returns the path at which the link of an interface is pinned.
func linkPinPath(pins, name string) string { return filepath.Join(pins, linkPinName(name)) }

// tempLinkPinPath returns the path of a link that is about to replace the one at linkPinPath.
func tempLinkPinPath(pins, name string) string {
	return filepath.Join(pins, tempPinPrefix+linkPinName(name))
}

// pinnedInterfaces returns the names of the interfaces that have a pinned link.
func pinnedInterfaces(pins string) ([]string, error) {
	entries, err := readPinDir(pins)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), linkPinPrefix); ok {
			names = append(names, unescapeName.Replace(name))
		}
	}
	return names, nil
}

// pinnedLink is an mxshield BPF link that was opened from its pin. It implements hook.
type pinnedLink struct {
	link.Link
	path string
}

// openLink opens a pinned link and checks that it belongs to mxshield.
func openLink(path string) (*pinnedLink, error) {
	l, err := link.LoadPinnedLink(path, nil)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("open pinned link %s: %w", path, err)
	}
	if err != nil {
		return nil, withHint(fmt.Errorf("open pinned link %s: not a BPF link: %w", path, err), "run `rm "+path+"`")
	}

	info, err := l.Info()
	if err != nil {
		l.Close()
		return nil, fmt.Errorf("read pinned link %s: %w", path, err)
	}

	// Reading a program's name requires CAP_SYS_ADMIN, which the agent lacks. If the name is unavailable, the pin is
	// trusted, because only root can write to the directory.
	progName := programName(info.Program)
	isNetworkLink := info.XDP() != nil || info.TCX() != nil
	if !isNetworkLink || isForeignProgram(progName) {
		l.Close()
		return nil, withHint(fmt.Errorf("open pinned link %s: link belongs to another BPF program, %q", path, progName),
			"find out which software created the pin; `rm "+path+"` detaches its program")
	}
	return &pinnedLink{Link: l, path: path}, nil
}

// interfaceIndex returns the index of the interface of an XDP or tcx link, or 0 if the link is detached.
func interfaceIndex(info *link.Info) int {
	if xdp := info.XDP(); xdp != nil {
		return int(xdp.Ifindex)
	}
	if tcx := info.TCX(); tcx != nil {
		return int(tcx.Ifindex)
	}
	return 0
}

// attachment queries the kernel for the interface to which the link is attached. It returns false if the link is not
// attached in this network namespace.
func (l *pinnedLink) attachment() (Attachment, bool) {
	info, err := l.Info()
	if err != nil {
		return Attachment{}, false
	}

	at := Attachment{Index: interfaceIndex(info), LinkID: uint32(info.ID), ProgramID: uint32(info.Program)}
	if at.Index == 0 {
		return Attachment{}, false
	}

	dev, err := netlink.LinkByIndex(at.Index)
	if err != nil {
		return Attachment{}, false
	}
	at.Interface = dev.Attrs().Name

	// The link may belong to another network namespace, in which the index denotes a different interface. Check that
	// this interface really runs the link's program.
	if info.TCX() != nil {
		at.Mode = TCX
		query, err := link.QueryPrograms(link.QueryOptions{Target: at.Index, Attach: ebpf.AttachTCXIngress})
		isOurs := func(p link.AttachedProgram) bool { return p.ID == info.Program }
		return at, err == nil && slices.ContainsFunc(query.Programs, isOurs)
	}

	xdp := dev.Attrs().Xdp
	if xdp == nil || xdp.ProgId != at.ProgramID {
		return Attachment{}, false
	}

	at.Mode = Native
	if xdp.AttachMode == nl.XDP_ATTACHED_SKB {
		at.Mode = Generic
	}
	return at, true
}

// isInterfaceRemoved reports whether the kernel confirms that the link's interface does not exist in this network
// namespace.
func (l *pinnedLink) isInterfaceRemoved() bool {
	info, err := l.Info()
	if err != nil {
		return false
	}

	index := interfaceIndex(info)
	if index == 0 {
		return true // the kernel detaches a link when it removes the interface
	}
	_, err = netlink.LinkByIndex(index)
	return isLinkNotFound(err)
}

// programID returns the ID of the program that the link runs.
func (l *pinnedLink) programID() (ebpf.ProgramID, error) {
	info, err := l.Info()
	if err != nil {
		return 0, fmt.Errorf("read pinned link: %w", err)
	}
	return info.Program, nil
}

// remove detaches the link and removes its pin.
func (l *pinnedLink) remove() error {
	at, isAttached := l.attachment()

	// Detach explicitly, because an unpinned link stays attached while another process, such as an agent, has it open.
	var err error
	if isAttached && at.Mode == Native {
		// Some drivers reject the detach if the MTU has been raised since the attach.
		err = nic.WithDetachableMTU(at.Index, l.Detach)
	} else {
		err = l.Detach()
	}
	if err != nil && isAttached {
		return fmt.Errorf("cannot detach from %s: %w", at.Interface, err)
	}

	if err := removeIfExists(l.path); err != nil {
		return fmt.Errorf("remove pin: %w", err)
	}
	return nil
}

// removeLink detaches and unpins the BPF link at path, if there is one.
func removeLink(path string) error {
	l, err := openLink(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer l.Close()
	return l.remove()
}
