package bpf

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

const (
	// KnownSenders is how many sources [Shield.SetKnownSenders] takes.
	KnownSenders = 1_100_000

	leastSenders = 1 << 12 // for which a table has room
	maxLetIn     = 10 * time.Second
)

var errNoFlood = errors.New("this shield was opened without Flood")

// KnowsFloods says whether the shield was opened with [Options].Flood.
func (s *Shield) KnowsFloods() bool { return s.builder.opts.Flood }

// LetIn is [Shield.LetInAt] for the MX ports, however many connections wait.
func (s *Shield) LetIn(share float64, until time.Time) error {
	return s.LetInAt(ScopeMX, share, 0, until)
}

// LetInAt lets a share of strangers, from 0 to 1, connect to the ports of a scope until this time: [ScopeMX] or [ScopeSubmission]. In each
// second it is another part of the sources (IPv4 addresses, IPv6 /64s). None of them comes in while so many connections wait for the mail
// server to accept them; 0 is no limit. If there is one, those who have waited longer have more luck. Known senders and allowed sources do not wait. Call it every
// second or so: after the time has passed, and after ten seconds at most, all pass. So they do at once if the time is past, or if the share is 1
// and there is no limit.
func (s *Shield) LetInAt(scope uint8, share float64, waiting int, until time.Time) error {
	if !s.builder.opts.Flood {
		return errNoFlood
	}
	if scope != ScopeMX && scope != ScopeSubmission {
		return fmt.Errorf("let in strangers: scope %d has no share", scope)
	}
	if !(share >= 0 && share <= 1) {
		return fmt.Errorf("let in strangers: a share of %g is not between 0 and 1", share)
	}
	if waiting < 0 {
		return fmt.Errorf("let in strangers: %d connections cannot wait", waiting)
	}
	return s.withTables(func(t *tables) error {
		all, left := &t.gen.state.Strangers, min(time.Until(until), maxLetIn)
		to := &all.Mx
		if scope == ScopeSubmission {
			to = &all.Submission
		}
		if share == 1 && waiting == 0 || left <= 0 {
			atomic.StoreUint64(&to.Until, 0)
			return nil
		}
		now, err := s.admission.now()
		if err != nil {
			return err
		}
		if atomic.LoadUint64(&all.Mx.Until)|atomic.LoadUint64(&all.Submission.Until) == 0 {
			atomic.StoreUint64(&all.Secret, rand.Uint64())
		}
		atomic.StoreUint32(&to.Share, uint32(share*math.MaxUint32))
		atomic.StoreUint32(&to.Queue, uint32(min(waiting, math.MaxInt32)))
		atomic.StoreUint64(&to.Until, now+scale(uint64(left), s.jiffies.hz, uint64(time.Second))+1)
		return nil
	})
}

// SetKnownSenders replaces the list of sources that never wait when [Shield.LetIn] keeps strangers waiting. Beyond
// [KnownSenders] it returns [ErrFull], and the rest of the list waits as strangers do.
func (s *Shield) SetKnownSenders(list []netip.Addr) error {
	if !s.builder.opts.Flood {
		return errNoFlood
	}
	return s.admission.setKnownSenders(list)
}

// ChangeKnownSenders takes sources off the list of [Shield.SetKnownSenders], and then adds others. If it returns [ErrFull], some are
// missing: call SetKnownSenders with the whole list, which makes a larger table.
func (s *Shield) ChangeKnownSenders(gone, known []netip.Addr) error {
	if !s.builder.opts.Flood {
		return errNoFlood
	}
	return s.admission.changeKnownSenders(gone, known)
}

func (a *admission) setKnownSenders(list []netip.Addr) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return os.ErrClosed
	}
	m, err := newSenders(len(list))
	if err != nil {
		return fmt.Errorf("make a table of known senders: %w", err)
	}
	full := addSenders(m, list)
	if full != nil && !errors.Is(full, ErrFull) {
		m.Close()
		return full
	}
	if err := a.maps[shieldMapKnownSenders].Put(uint32(0), m); err != nil {
		m.Close()
		return fmt.Errorf("use a new table of known senders: %w", err)
	}
	a.closeSenders()
	a.senders = m
	return full
}

func (a *admission) changeKnownSenders(gone, known []netip.Addr) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.closed:
		return os.ErrClosed
	case a.senders == nil:
		return full(0, "set the whole list first")
	}
	for _, addr := range gone {
		key := sourceOf(addr)
		if err := a.senders.Delete(&key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return fmt.Errorf("forget a known sender: %w", err)
		}
	}
	return addSenders(a.senders, known)
}

func (a *admission) closeSenders() {
	if a.senders != nil {
		a.senders.Close()
		a.senders = nil
	}
}

// newSenders makes a table for n known senders and some more; see c/strangers.h. An inner map may be of another size than the one with
// which the program was loaded since Linux 5.10 (commit 134fede4eecf).
func newSenders(n int) (*ebpf.Map, error) {
	size := leastSenders
	for size < n+n/4 {
		size *= 2
	}
	return ebpf.NewMap(&ebpf.MapSpec{
		Name: "senders", Type: ebpf.Hash, Flags: unix.BPF_F_NO_PREALLOC,
		KeySize: uint32(unsafe.Sizeof(shieldSource{})), ValueSize: 4, MaxEntries: uint32(min(size, KnownSenders)),
	})
}

func addSenders(m *ebpf.Map, list []netip.Addr) error {
	for _, addr := range list {
		key := sourceOf(addr)
		if err := put(m, &key, uint32(1), "the rest waits in a flood, as strangers do"); err != nil {
			return fmt.Errorf("note known senders: %w", err)
		}
	}
	return nil
}
