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
	ringMap           *ebpf.Map // a clone, which stays valid after the Shield is closed
	stopCloseOnCancel func() bool
	record            ringbuf.Record // reused for each event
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

// forEach calls f with the bytes of each event until ctx is done or f fails, and then closes the reader. An event has
// at least minSize bytes and is valid only during the call. The description names the events in error messages.
func (r *ringReader) forEach(ctx context.Context, description string, minSize int, f func([]byte) error) error {
	defer r.close()
	for {
		event, err := r.next()
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return fmt.Errorf("read %s: %w", description, err)
		case len(event) < minSize:
			return fmt.Errorf("read %s: got %d bytes, want %d", description, len(event), minSize)
		}

		if err := f(event); err != nil {
			return fmt.Errorf("read %s: %w", description, err)
		}
	}
}

// eventSource returns the source address of an event about a SYN. All such events start with 16 bytes for the address,
// followed by a flag that is set for IPv6.
func eventSource(event []byte) netip.Addr { return decodeAddr(event, event[16] != 0) }

// decodeAddr decodes a 16-byte address field, of which an IPv4 address uses the first four bytes.
func decodeAddr(b []byte, ipv6 bool) netip.Addr {
	if ipv6 {
		return netip.AddrFrom16([16]byte(b[:16]))
	}
	return netip.AddrFrom4([4]byte(b[:4]))
}
