package bpf

import (
	"sync"

	"github.com/cilium/ebpf/btf"
)

// Two features read fields of kernel structs whose layout differs between kernels: the limit on the MTA's accept queue,
// and ProcessProbe. This file looks up the positions of those fields in BTF, the kernel's description of its own types.

// fieldOffsets holds the positions of the kernel's fields that the programs read.
type fieldOffsets struct {
	// acceptBacklog is the offset of sk_ack_backlog, the accept queue length, in struct sock. If it is 0, the queue
	// limit is not enforced.
	acceptBacklog uint32
	waitQueue     *processOffsets // for c/process_state.c; nil if a field is missing
}

// kernelOffsets reads the offsets from the kernel's BTF. It returns the zero value if the kernel has no BTF.
var kernelOffsets = sync.OnceValue(func() (offsets fieldOffsets) {
	spec, err := btf.LoadKernelSpec()
	if err != nil {
		return offsets
	}

	// offsetOf clears foundAll if the kernel lacks the field.
	foundAll := true
	offsetOf := func(structName, field string) int64 {
		var s *btf.Struct
		if spec.TypeByName(structName, &s) == nil {
			if offset, ok := findMember(s.Members, field); ok {
				return offset
			}
		}
		foundAll = false
		return 0
	}

	offsets.acceptBacklog = uint32(offsetOf("sock", "sk_ack_backlog"))

	// The program reaches an entry of a socket's wait queue through the entry's list node, so Task, Events and Address
	// are relative to that node.
	node := offsetOf("wait_queue_entry", "entry")
	pollNode := offsetOf("poll_table_entry", "wait") + node
	waitQueue := &processOffsets{
		Queue:   offsetOf("sock", "sk_wq"),
		Head:    offsetOf("wait_queue_head", "head"),
		Task:    offsetOf("wait_queue_entry", "private") - node,
		Events:  offsetOf("poll_table_entry", "key") - pollNode,
		Address: offsetOf("poll_table_entry", "wait_address") - pollNode,
		Files:   offsetOf("poll_wqueues", "inline_index"),
	}

	// The program also assumes that struct socket_wq starts with its wait queue.
	startsWithQueue := offsetOf("socket_wq", "wait") == 0
	if startsWithQueue && foundAll {
		offsets.waitQueue = waitQueue
	}
	return offsets
})

// findMember returns the offset of a member in bytes. It also searches anonymous unions.
func findMember(members []btf.Member, name string) (offset int64, ok bool) {
	for _, m := range members {
		if m.Name == name {
			return int64(m.Offset.Bytes()), true
		}
		if u, isUnion := m.Type.(*btf.Union); isUnion && m.Name == "" {
			if inner, found := findMember(u.Members, name); found {
				return int64(m.Offset.Bytes()) + inner, true
			}
		}
	}
	return 0, false
}
