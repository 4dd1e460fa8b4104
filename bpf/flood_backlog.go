package bpf

import (
	"sync"

	"github.com/cilium/ebpf/btf"
)

// maxWaitingSources is the capacity of the map of unknown clients that wait for admission. The map takes 7 MB.
const maxWaitingSources = 1 << 16

// acceptBacklogOffset returns the offset of sk_ack_backlog, the accept queue length, in struct sock. It returns 0 if
// the kernel has no BTF, and the queue limit is then not enforced.
var acceptBacklogOffset = sync.OnceValue(func() uint32 {
	spec, err := btf.LoadKernelSpec()
	if err != nil {
		return 0
	}
	var sock *btf.Struct
	if err := spec.TypeByName("sock", &sock); err != nil {
		return 0
	}
	for _, m := range sock.Members {
		if m.Name == "sk_ack_backlog" {
			return m.Offset.Bytes()
		}
	}
	return 0
})
