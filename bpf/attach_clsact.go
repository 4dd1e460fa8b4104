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

	"github.com/mxshield/mxshield/bpf/internal/rtnl"
)

// Kernels before 6.6 have no tcx. On them the program is attached as a clsact filter, which sees the same packets.
//
// The kernel keeps the filter after the agent exits, so nothing is pinned. The next agent finds the filter by its name,
// which contains the pin directory: `tc filter show dev eth0 ingress` shows "mxshield /sys/fs/bpf/mxshield". The
// function Off removes the filter but leaves its qdisc, which other software may use.

const (
	filterPrefix = "mxshield "
	// filterHandle is the handle of mxshield's tc filter, "mx" in ASCII. It avoids small numbers such as 1, because
	// other tools use those and would replace the filter.
	filterHandle     = 0x6d78
	maxFilterNameLen = 255 // CLS_BPF_NAME_LEN in net/sched/cls_bpf.c, less the terminating NUL
)

// tcFilter is an ingress filter of a clsact or ingress qdisc. It implements hook.
type tcFilter struct {
	ifindex  int    // interface index
	priority uint16 // filters with lower numbers run first
	protocol uint16 // EtherType, in network order
	handle   uint32 // 0 if the netlink message describes a priority rather than a filter
	kind     string // classifier, such as "bpf" or "u32"
	name     string // set only for a BPF filter, as is program
	program  ebpf.ProgramID
}

// filterName returns the filter name for a pin directory. A path that is too long is truncated at the front.
func filterName(pins string) string {
	const room = maxFilterNameLen - len(filterPrefix)
	return filterPrefix + pins[max(0, len(pins)-room):]
}

// pins returns the pin directory in the name of one of mxshield's filters.
func (f *tcFilter) pins() string { return strings.TrimPrefix(f.name, filterPrefix) }

// listOwnFilters returns the tc filters of a pin directory, which their names may reach through a symbolic link.
func listOwnFilters(pins string) ([]*tcFilter, error) {
	filters, err := listShieldFilters()
	isOther := func(f *tcFilter) bool { return f.name != filterName(pins) && !isSameDir(f.pins(), pins) }
	return slices.DeleteFunc(filters, isOther), err
}

// listShieldFilters returns the tc filters of all agents, from all interfaces in this network namespace.
func listShieldFilters() ([]*tcFilter, error) {
	qdiscs, err := rtnl.List(unix.RTM_GETQDISC, make([]byte, nl.SizeofTcMsg))
	if err != nil {
		return nil, fmt.Errorf("list qdiscs: %w", err)
	}

	var own []*tcFilter
	for _, body := range qdiscs {
		qdisc := parseFilter(body)
		if qdisc.kind != "clsact" && qdisc.kind != "ingress" {
			continue
		}

		all, err := listFilters(qdisc.ifindex)
		if err != nil {
			return nil, err
		}
		for _, f := range all {
			if strings.HasPrefix(f.name, filterPrefix) {
				own = append(own, f)
			}
		}
	}
	return own, nil
}

// listFilters returns all ingress filters of an interface, including those of other software.
func listFilters(index int) ([]*tcFilter, error) {
	// The request is a struct tcmsg: address family, padding, interface index, handle, parent, info.
	request := make([]byte, nl.SizeofTcMsg)
	binary.NativeEndian.PutUint32(request[4:], uint32(index))
	binary.NativeEndian.PutUint32(request[12:], netlink.HANDLE_MIN_INGRESS)
	messages, err := rtnl.List(unix.RTM_GETTFILTER, request)

	// These errors mean that the interface or its qdisc has just been removed.
	if errors.Is(err, unix.ENODEV) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list tc filters: %w", err)
	}

	var all []*tcFilter
	for _, body := range messages {
		all = append(all, parseFilter(body))
	}
	return all, nil
}

// parseFilter parses a netlink message that consists of a struct tcmsg and attributes. The message for a qdisc has the
// same format, but only ifindex and kind are meaningful for it.
func parseFilter(body []byte) *tcFilter {
	header := nl.DeserializeTcMsg(body)
	f := &tcFilter{
		ifindex:  int(header.Ifindex),
		handle:   header.Handle,
		priority: uint16(header.Info >> 16), // Info holds both the priority and the protocol
		protocol: uint16(header.Info),
	}

	for kind, value := range rtnl.Attrs(body[nl.SizeofTcMsg:]) {
		switch {
		case kind == nl.TCA_KIND:
			f.kind = unix.ByteSliceToString(value)
		case kind == nl.TCA_OPTIONS && f.kind == "bpf":
			for kind, value := range rtnl.Attrs(value) {
				switch {
				case kind == nl.TCA_BPF_NAME:
					f.name = unix.ByteSliceToString(value)
				case kind == nl.TCA_BPF_ID && len(value) == 4:
					f.program = ebpf.ProgramID(binary.NativeEndian.Uint32(value))
				}
			}
		}
	}
	return f
}

// ethPAllNetOrder is ETH_P_ALL in network byte order.
var ethPAllNetOrder = binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))

// addFilter attaches the program to an interface as a clsact filter, ahead of other filters if possible.
func addFilter(dev netlink.Link, pins string, prog *ebpf.Program) (*tcFilter, error) {
	index := dev.Attrs().Index
	err := netlink.QdiscAdd(&netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{
		LinkIndex: index,
		Handle:    netlink.MakeHandle(0xffff, 0), // the fixed handle of an ingress qdisc
		Parent:    netlink.HANDLE_CLSACT,
	}})
	if err != nil && !errors.Is(err, unix.EEXIST) { // an existing clsact or ingress qdisc is sufficient
		return nil, clsactError(dev, err)
	}

	others, err := listFilters(index)
	if err != nil {
		return nil, err
	}

	// A filter of mxshield with another pin directory belongs to another agent.
	f := &tcFilter{ifindex: index, handle: filterHandle, protocol: ethPAllNetOrder, name: filterName(pins)}
	for _, other := range others {
		if strings.HasPrefix(other.name, filterPrefix) && other.name != f.name {
			return nil, withHint(fmt.Errorf("%w: tc filter %q", errOtherAgent, other.name), otherAgentHint)
		}
	}

	f.priority = lowestUsablePriority(others)
	if err := f.Update(prog); err != nil {
		return nil, clsactError(dev, err)
	}
	return f, nil
}

// lowestUsablePriority returns the lowest tc priority number at which mxshield's filter can be added. All filters that
// share a priority must have the same kind and protocol. Among BPF filters of one priority, the newest runs first
// (cls_bpf_change in net/sched/cls_bpf.c).
func lowestUsablePriority(others []*tcFilter) uint16 {
	for priority := uint16(1); ; priority++ {
		occupiesPriority := func(other *tcFilter) bool {
			canShare := other.kind == "bpf" && other.protocol == ethPAllNetOrder
			return other.priority == priority && !canShare
		}
		if !slices.ContainsFunc(others, occupiesPriority) {
			return priority
		}
	}
}

// clsactError adds a hint to an error from adding the qdisc or the filter.
func clsactError(dev netlink.Link, err error) error {
	err = fmt.Errorf("clsact: %w", err)
	switch {
	case errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP):
		return withHint(err,
			"run `modprobe -a sch_ingress cls_bpf`, or install the kernel package that provides these modules")
	case errors.Is(err, unix.EPERM):
		return err // attachError adds the hint for EPERM
	}

	const hint = "check for conflicts with `tc qdisc show dev %s` and `tc filter show dev %[1]s ingress`"
	return withHint(err, fmt.Sprintf(hint, dev.Attrs().Name))
}

// toNetlink returns the filter as package netlink needs it. progFD is the file descriptor of the program, or -1 for a
// request that needs none.
func (f *tcFilter) toNetlink(progFD int) *netlink.BpfFilter {
	return &netlink.BpfFilter{
		FilterAttrs: netlink.FilterAttrs{
			LinkIndex: f.ifindex,
			Parent:    netlink.HANDLE_MIN_INGRESS,
			Handle:    f.handle,
			Priority:  f.priority,
			Protocol:  unix.ETH_P_ALL,
		},
		Fd:           progFD,
		Name:         f.name,
		DirectAction: true,
	}
}

func (f *tcFilter) attachment() (Attachment, bool) {
	dev, err := netlink.LinkByIndex(f.ifindex)
	if err != nil {
		return Attachment{}, false
	}
	return Attachment{
		Interface: dev.Attrs().Name,
		Index:     f.ifindex,
		Mode:      Clsact,
		LinkID:    f.handle,
		ProgramID: uint32(f.program),
	}, true
}

func (f *tcFilter) programID() (ebpf.ProgramID, error) { return f.program, nil }

// Update replaces the filter's program, and creates the filter if it does not exist.
func (f *tcFilter) Update(prog *ebpf.Program) error {
	if err := netlink.FilterReplace(f.toNetlink(prog.FD())); err != nil {
		return err
	}

	if info, err := prog.Info(); err == nil {
		f.program, _ = info.ID()
	}
	return nil
}

func (f *tcFilter) remove() error {
	err := netlink.FilterDel(f.toNetlink(-1))
	if err == nil {
		return nil
	}

	// The filter may have been removed along with its interface or qdisc. The kernel reports that with several
	// different errors, so check whether the filter still exists.
	remaining, listErr := listFilters(f.ifindex)
	isSame := func(other *tcFilter) bool { return other.name == f.name && other.handle == f.handle }
	if listErr == nil && !slices.ContainsFunc(remaining, isSame) {
		return nil
	}
	return withHint(fmt.Errorf("cannot remove the clsact filter: %w", err),
		fmt.Sprintf("run `tc filter del dev INTERFACE ingress pref %d handle %#x bpf`", f.priority, f.handle))
}

// Close does nothing, because a tcFilter holds no file descriptor.
func (f *tcFilter) Close() error { return nil }
