package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
)

// The statistics of a TCP connection look the same whether the MTA is busy with a command or is waiting for a slow
// client. A ProcessProbe tells these apart. It runs a BPF program, c/process_state.c, that checks whether a process is
// blocked on the connection's socket.

// A ProcessState describes what the process that serves a TCP connection is doing.
type ProcessState uint8

// These values match enum process_state in c/process_state.c.
const (
	ProcessUnknown ProcessState = iota // the connection was not found, or its process uses epoll or awaits other files too
	ProcessBusy                        // no process is waiting for the connection
	ProcessWaiting                     // a process is blocked until the client sends or receives data
)

// A ProcessProbe reads the [ProcessState] of connections from the kernel. A nil ProcessProbe reports ProcessUnknown.
type ProcessProbe struct{ prog *ebpf.Program }

// NewProcessProbe loads the probe's program. It needs a kernel with BTF, and CAP_PERFMON.
func NewProcessProbe() (*ProcessProbe, error) {
	offsets := kernelOffsets().waitQueue
	if offsets == nil {
		return nil, errors.New("the kernel has no BTF for socket wait queues")
	}

	spec, err := loadProcess()
	if err != nil {
		return nil, err
	}
	if err := spec.Variables[processVarOffsets].Set(offsets); err != nil {
		return nil, fmt.Errorf("set kernel offsets: %w", err)
	}

	var programs processPrograms
	if err := spec.LoadAndAssign(&programs, nil); err != nil {
		return nil, fmt.Errorf("cannot load BPF program: %w", err)
	}
	return &ProcessProbe{programs.MxshieldProcess}, nil
}

// State returns the state of the process that serves the connection from peer to local. The addresses must not be
// IPv4-mapped. netnsID selects the connection's network namespace, as in [Shield.SetListenerNamespace].
func (p *ProcessProbe) State(netnsID int, local, peer netip.AddrPort) ProcessState {
	if p == nil {
		return ProcessUnknown
	}

	tuple := append(peer.Addr().AsSlice(), local.Addr().AsSlice()...)
	tuple = binary.BigEndian.AppendUint16(tuple, peer.Port())
	tuple = binary.BigEndian.AppendUint16(tuple, local.Port())

	// The program is not attached anywhere. It runs once, on a struct request in place of a packet.
	const netnsOffset, tupleSizeOffset, tupleOffset = 16, 24, 28
	var request [64]byte
	binary.NativeEndian.PutUint64(request[netnsOffset:], uint64(netnsID))
	binary.NativeEndian.PutUint32(request[tupleSizeOffset:], uint32(len(tuple)))
	copy(request[tupleOffset:], tuple)

	state, err := p.prog.Run(&ebpf.RunOptions{Data: request[:]})
	if err != nil {
		return ProcessUnknown
	}
	return ProcessState(state)
}

// Close unloads the program.
func (p *ProcessProbe) Close() {
	if p != nil {
		p.prog.Close()
	}
}
