package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Kernels before 6.6 have no tcx. There the program is attached by a filter at clsact, which sees the same packets.
//
// The kernel keeps the filter when the agent ends, so nothing is pinned. The next agent finds it by its name, which
// holds the pin directory: "mxshield /sys/fs/bpf/mxshield" in `tc filter show dev eth0 ingress`. Off removes the
// filter. The qdisc that it belongs to stays, because others may use it.

const (
	filterPrefix = "mxshield "
	// filterHandle is "mx". Other tools use small numbers such as 1, and replace the filter that has their number.
	filterHandle = 0x6d78
	maxName      = 255 // CLS_BPF_NAME_LEN in net/sched/cls_bpf.c, with the zero at its end
)

// filter is a filter at the ingress of a clsact or ingress qdisc.
type filter struct {
	index    int // of the interface
	priority uint16
	protocol uint16 // network order
	handle   uint32 // 0: this message is about the priority, not about a filter
	kind     string
	name     string
	program  ebpf.ProgramID
}

// filterName returns the name of the filters of a pin directory. If the path is too long, the name has its end.
func filterName(pins string) string {
	return filterPrefix + pins[max(0, len(pins)-(maxName-len(filterPrefix))):]
}

// ourFilters returns the filters of a pin directory, of all interfaces in this network namespace.
func ourFilters(pins string) ([]*filter, error) {
	indexes, err := whole(clsactInterfaces)
	if err != nil {
		return nil, fmt.Errorf("list qdiscs: %w", err)
	}
	var ours []*filter
	for _, index := range indexes {
		all, err := filtersOf(index)
		if err != nil {
			return nil, err
		}
		for _, f := range all {
			if f.name == filterName(pins) {
				ours = append(ours, f)
			}
		}
	}
	return ours, nil
}

// clsactInterfaces returns the indexes of interfaces with a clsact or ingress qdisc.
func clsactInterfaces() (indexes []int, err error) {
	err = dump(unix.RTM_GETQDISC, make([]byte, nl.SizeofTcMsg), func(body []byte) bool {
		if len(body) < nl.SizeofTcMsg {
			return true
		}
		eachAttr(body[nl.SizeofTcMsg:], func(kind uint16, value []byte) {
			if name := unix.ByteSliceToString(value); kind == nl.TCA_KIND && (name == "clsact" || name == "ingress") {
				indexes = append(indexes, int(int32(binary.NativeEndian.Uint32(body[4:]))))
			}
		})
		return true
	})
	return indexes, err
}

// filtersOf returns all filters at the ingress of an interface, whoever made them.
func filtersOf(index int) ([]*filter, error) {
	all, err := whole(func() (all []*filter, err error) {
		// struct tcmsg: family, padding, index, handle, parent, info
		request := make([]byte, nl.SizeofTcMsg)
		binary.NativeEndian.PutUint32(request[4:], uint32(index))
		binary.NativeEndian.PutUint32(request[12:], netlink.HANDLE_MIN_INGRESS)
		err = dump(unix.RTM_GETTFILTER, request, func(body []byte) bool {
			if len(body) >= nl.SizeofTcMsg {
				all = append(all, parseFilter(body))
			}
			return true
		})
		return all, err
	})
	// The interface, or its qdisc, went in this moment.
	if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the filters of an interface: %w", err)
	}
	return all, nil
}

func parseFilter(body []byte) *filter {
	info := binary.NativeEndian.Uint32(body[16:])
	f := &filter{
		index: int(int32(binary.NativeEndian.Uint32(body[4:]))), handle: binary.NativeEndian.Uint32(body[8:]),
		priority: uint16(info >> 16), protocol: uint16(info),
	}
	eachAttr(body[nl.SizeofTcMsg:], func(kind uint16, value []byte) {
		switch {
		case kind == nl.TCA_KIND:
			f.kind = unix.ByteSliceToString(value)
		case kind == nl.TCA_OPTIONS && f.kind == "bpf":
			eachAttr(value, func(kind uint16, value []byte) {
				switch {
				case kind == nl.TCA_BPF_NAME:
					f.name = unix.ByteSliceToString(value)
				case kind == nl.TCA_BPF_ID && len(value) == 4:
					f.program = ebpf.ProgramID(binary.NativeEndian.Uint32(value))
				}
			})
		}
	})
	return f
}

var everyProtocol = binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))

// addFilter attaches the program to an interface, before other filters where that is possible.
func addFilter(dev netlink.Link, pins string, prog *ebpf.Program) (*filter, error) {
	index := dev.Attrs().Index
	err := netlink.QdiscAdd(&netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
	}})
	if err != nil && !errors.Is(err, unix.EEXIST) { // EEXIST: there is a clsact or ingress qdisc, and either will do
		return nil, clsactError(dev, err)
	}
	others, err := filtersOf(index)
	if err != nil {
		return nil, err
	}
	f := &filter{index: index, handle: filterHandle, protocol: everyProtocol, name: filterName(pins)}
	for _, o := range others {
		if strings.HasPrefix(o.name, filterPrefix) && o.name != f.name {
			return nil, hint(fmt.Errorf("%w: another mxshield-agent has a filter there: %q", errOurOther, o.name), elsewhereHint)
		}
	}
	f.priority = freePriority(others)
	if err := f.Update(prog); err != nil {
		return nil, clsactError(dev, err)
	}
	return f, nil
}

// freePriority returns the first priority that our filter can have. All filters of a priority must be of one kind and
// protocol. Among those with programs the newest runs first (cls_bpf_change in net/sched/cls_bpf.c).
func freePriority(others []*filter) uint16 {
	for priority := uint16(1); ; priority++ {
		taken := func(o *filter) bool {
			return o.priority == priority && (o.kind != "bpf" || o.protocol != everyProtocol)
		}
		if !slices.ContainsFunc(others, taken) {
			return priority
		}
	}
}

func clsactError(dev netlink.Link, err error) error {
	err = fmt.Errorf("clsact: %w", err)
	switch {
	case errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP):
		return hint(err, "this kernel lacks sch_ingress or cls_bpf: `modprobe -a sch_ingress cls_bpf`, or install the package with all of the kernel's modules")
	case errors.Is(err, unix.EPERM):
		return err // explained by the caller
	}
	return hint(err, fmt.Sprintf("see what else is there: `tc qdisc show dev %s` and `tc filter show dev %[1]s ingress`", dev.Attrs().Name))
}

func (f *filter) bpf(fd int) *netlink.BpfFilter {
	return &netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: f.index, Parent: netlink.HANDLE_MIN_INGRESS, Handle: f.handle, Priority: f.priority, Protocol: unix.ETH_P_ALL,
		},
		Fd: fd, Name: f.name, DirectAction: true,
	}
}

func (f *filter) attachment() (Attachment, bool) {
	dev, err := netlink.LinkByIndex(f.index)
	if err != nil {
		return Attachment{}, false
	}
	return Attachment{Interface: dev.Attrs().Name, Index: f.index, Mode: Clsact, LinkID: f.handle, ProgramID: uint32(f.program)}, true
}

func (f *filter) programID() (ebpf.ProgramID, error) { return f.program, nil }

// Update also makes the filter if there is none.
func (f *filter) Update(prog *ebpf.Program) error {
	if err := netlink.FilterReplace(f.bpf(prog.FD())); err != nil {
		return err
	}
	if info, err := prog.Info(); err == nil {
		f.program, _ = info.ID()
	}
	return nil
}

func (f *filter) remove() error {
	err := netlink.FilterDel(f.bpf(-1))
	if err == nil {
		return nil
	}
	// It may have gone by itself, with its interface or qdisc. The kernel has several numbers for that, so look.
	left, listErr := filtersOf(f.index)
	if listErr == nil && !slices.ContainsFunc(left, func(o *filter) bool { return o.name == f.name && o.handle == f.handle }) {
		return nil
	}
	return hint(fmt.Errorf("remove the filter at clsact: %w", err),
		fmt.Sprintf("`tc filter del dev INTERFACE ingress pref %d handle %#x bpf`", f.priority, f.handle))
}

func (f *filter) Close() error { return nil }
