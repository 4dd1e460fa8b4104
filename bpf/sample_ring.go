package bpf

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"
)

// ring reads the events that the programs write into a ring buffer. The ring is the same in all generations of a
// process, so a change of the tables does not end it.
type ring struct {
	*ringbuf.Reader
	clone *ebpf.Map
	stop  func() bool
	rec   ringbuf.Record
}

// openRing opens a ring. Its reader fails when ctx ends.
func openRing(ctx context.Context, m *ebpf.Map, name string) (*ring, error) {
	clone, err := m.Clone()
	if err != nil {
		return nil, fmt.Errorf("open ring %s: %w", name, err)
	}
	rd, err := ringbuf.NewReader(clone)
	if err != nil {
		clone.Close()
		return nil, fmt.Errorf("open ring %s: %w", name, err)
	}
	return &ring{Reader: rd, clone: clone, stop: context.AfterFunc(ctx, func() { rd.Close() })}, nil
}

func (r *ring) close() {
	r.stop()
	r.Close()
	r.clone.Close()
}

// next waits for an event and returns its bytes, which are valid until the next call.
func (r *ring) next() ([]byte, error) {
	err := r.ReadInto(&r.rec)
	return r.rec.RawSample, err
}

// each calls f with the bytes of each event, which have at least this size and are valid during the call, until ctx ends. It closes the ring.
// what says in errors what is read.
func (r *ring) each(ctx context.Context, what string, size int, f func([]byte) error) error {
	defer r.close()
	for {
		b, err := r.next()
		if ctx.Err() != nil {
			return nil
		}
		if err == nil && len(b) < size {
			err = fmt.Errorf("%d bytes, want %d", len(b), size)
		}
		if err == nil {
			err = f(b)
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", what, err)
		}
	}
}

// addrOf reads an address that the programs wrote as four words.
func addrOf(b []byte, ipv6 bool) netip.Addr {
	if ipv6 {
		return netip.AddrFrom16([16]byte(b[:16]))
	}
	return netip.AddrFrom4([4]byte(b[:4]))
}
