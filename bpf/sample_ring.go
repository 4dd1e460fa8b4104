package bpf

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"
)

// ringReader reads the events that the BPF programs write to a ring buffer. The ring buffer is kept when a block table
// is rebuilt, so a rebuild does not affect the reader.
type ringReader struct {
	*ringbuf.Reader
	ringMap           *ebpf.Map
	stopCloseOnCancel func() bool
	record            ringbuf.Record
}

// openRing opens a reader for a ring buffer. Reads fail once ctx is done.
func openRing(ctx context.Context, m *ebpf.Map, name string) (*ringReader, error) {
	clone, err := m.Clone()
	if err != nil {
		return nil, fmt.Errorf("open ring buffer %s: %w", name, err)
	}

	rd, err := ringbuf.NewReader(clone)
	if err != nil {
		clone.Close()
		return nil, fmt.Errorf("open ring buffer %s: %w", name, err)
	}

	return &ringReader{
		Reader:            rd,
		ringMap:           clone,
		stopCloseOnCancel: context.AfterFunc(ctx, func() { rd.Close() }),
	}, nil
}

func (r *ringReader) close() {
	r.stopCloseOnCancel()
	r.Close()
	r.ringMap.Close()
}

// next waits for an event and returns its bytes, which are valid until the next call.
func (r *ringReader) next() ([]byte, error) {
	err := r.ReadInto(&r.record)
	return r.record.RawSample, err
}

// forEach calls f with the bytes of each event until ctx is done, and then closes the reader. The slice has at least
// the given size and is valid only during the call. The string argument describes the events in error messages.
func (r *ringReader) forEach(ctx context.Context, what string, size int, f func([]byte) error) error {
	defer r.close()
	for {
		b, err := r.next()
		if ctx.Err() != nil {
			return nil
		}

		if err == nil && len(b) < size {
			err = fmt.Errorf("got %d bytes, want %d", len(b), size)
		}
		if err == nil {
			err = f(b)
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", what, err)
		}
	}
}

// decodeAddr decodes an address that the BPF programs wrote as four 32-bit words.
func decodeAddr(b []byte, ipv6 bool) netip.Addr {
	if ipv6 {
		return netip.AddrFrom16([16]byte(b[:16]))
	}
	return netip.AddrFrom4([4]byte(b[:4]))
}
