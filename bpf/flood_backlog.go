package bpf

import (
	"sync"

	"github.com/cilium/ebpf/btf"
)

// waitingSources is how many strangers are remembered who wait; 7 MB.
const waitingSources = 1 << 16

// backlogAt tells the programs where the kernel keeps how many connections wait for a listening socket. It is 0 if the kernel has no BTF; then
// strangers do not wait for that.
var backlogAt = sync.OnceValue(func() uint32 {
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
