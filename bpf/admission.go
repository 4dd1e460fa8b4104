package bpf

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// This file manages the allowlist for new connections, and the first-SYN delay, which the API calls a hold. The delay
// gives the agent time to look up a new source in the DNSBLs before the source reaches the MTA:
//
//  1. 192.0.2.7 sends its first SYN in a day. The BPF program drops it, and FirstSeen reports it.
//  2. The agent looks up the address, and blocks it if it is listed.
//  3. A second later, TCP retransmits the SYN. It passes unless the address is now blocked.
//
// The delay applies only while the agent calls HoldAlive, so a crashed agent delays no mail. c/syn_delay.h describes
// the kernel side.

const (
	heldSYNEventSize = 24               // size of struct held_syn_event in c/syn_delay.h
	maxHoldLease     = 10 * time.Second // longest time for which one call of HoldAlive enables the delay
)

var errHoldDisabled = errors.New("filter was opened without Options.Hold")

// HeldSYN describes the first SYN from a new source address, which was dropped to delay the connection. The address may
// be spoofed, so the caller may look it up but must take no other action.
type HeldSYN struct {
	Source netip.Addr
	Until  time.Time // end of the delay; a later SYN passes unless the source is blocked
}

// admission manages the BPF maps that restrict new connections, and reads their events. The restrictions are rate
// limits, the delay of a source's first SYN, and admission control during floods. These maps are kept when the block
// tables are rebuilt, so admission does not need the lock of those tables. Only the map of recently seen sources is
// pinned, so that no client is delayed again after the agent restarts.
type admission struct {
	jiffies     *jiffyClock
	holdEnabled bool       // Options.Hold
	marks       trialMarks // guarded by the lock of the block tables

	mu      sync.Mutex // guards the fields below
	closed  bool
	maps    map[string]*ebpf.Map // BPF maps by name, captured when the Shield was opened
	mmapped []byte
	// kernelState points into mmapped, the memory-mapped BPF map that the programs read concurrently.
	kernelState     *shieldAdmissionValue
	allowedPrefixes map[netip.Prefix]bool // the prefixes that are in the BPF map of the allowlist
	knownSenders    *ebpf.Map             // BPF map of known legitimate senders, or nil
	listed          listedSources
}

func newAdmission(o Options, jiffies *jiffyClock, maps map[string]*ebpf.Map) (*admission, error) {
	mem, err := mmapArray(maps[admissionMap], admissionMap)
	if err != nil {
		return nil, err
	}

	listed, err := mmapArray(maps[listedSourcesMap], listedSourcesMap)
	if err != nil {
		_ = unix.Munmap(mem)
		return nil, err
	}

	a := &admission{
		jiffies:         jiffies,
		holdEnabled:     o.Hold,
		maps:            maps,
		mmapped:         mem,
		kernelState:     (*shieldAdmissionValue)(unsafe.Pointer(&mem[0])),
		allowedPrefixes: map[netip.Prefix]bool{},
		listed:          listedSources{mmapped: listed, kernel: (*sourceBitmap)(unsafe.Pointer(&listed[0]))},
	}
	a.marks = trialMarks{kernel: &a.kernelState.TrialMarks, hz: jiffies.hz, until: map[shieldConnection]uint64{}}
	a.storeHoldBudget(o.HoldBudget)
	return a, nil
}

func (a *admission) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	a.knownSenders.Close()
	_ = unix.Munmap(a.mmapped)
	_ = unix.Munmap(a.listed.mmapped)
}

// SetAllowed replaces the allowlist of prefixes whose new connections are never rate limited, delayed or subject to
// admission control. It does nothing if those features are disabled. It does not affect blocks, which are checked
// first.
//
// It returns an error if a prefix is not canonical, or [ErrFull] if there are more than 1 << 20 prefixes. The other
// prefixes are still added.
func (s *Shield) SetAllowed(list []netip.Prefix) error {
	a := s.admission
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return os.ErrClosed
	}
	if !s.builder.opts.usesAllowlist() {
		return nil
	}

	trie := a.maps[shieldMapAllowed]
	var errs []error
	wanted := make(map[netip.Prefix]bool, len(list))
	for _, p := range list {
		wanted[p] = true
	}

	// Delete obsolete prefixes before adding new ones, to free capacity. Prefixes that remain on the allowlist stay in
	// the map throughout.
	for p := range a.allowedPrefixes {
		if wanted[p] {
			continue
		}
		if err := deleteMapEntry(trie, allowedKey(p)); err != nil {
			errs = append(errs, fmt.Errorf("remove %s from the allowlist map: %w", p, err))
			continue
		}
		delete(a.allowedPrefixes, p)
	}

	for p := range wanted {
		if a.allowedPrefixes[p] {
			continue
		}

		err := checkPrefix(p)
		if err == nil {
			const ifFull = "use fewer allowlist entries, or combine them into larger networks"
			err = putMapEntry(trie, allowedKey(p), uint32(1), ifFull)
		}
		if err == nil {
			a.allowedPrefixes[p] = true
			continue
		}

		errs = append(errs, fmt.Errorf("add %s to the allowlist map: %w", p, err))
		if errors.Is(err, ErrFull) {
			break // the remaining prefixes would fail too
		}
	}

	errs = append(errs, a.storeAllowedRegions())
	return errors.Join(errs...)
}

// storeAllowedRegions writes allowed_regions in c/admission.h, a bitmap with one bit for each IPv4 /16 (a region). The
// bit is set if the region overlaps the allowlist, and otherwise the programs skip the search of the allowlist.
//
// The programs may read the bitmap during the write, because the bits of the prefixes that stay on the allowlist are
// set in both the old and the new value.
func (a *admission) storeAllowedRegions() error {
	const regionBits = 16
	var bitmap [(1 << regionBits) / 64]uint64
	for p := range a.allowedPrefixes {
		if !p.Addr().Is4() {
			continue
		}

		// A prefix shorter than /16 spans several regions.
		first := int(binary.BigEndian.Uint16(p.Addr().AsSlice()))
		count := 1 << max(0, regionBits-p.Bits())
		for region := first; region < first+count; region++ {
			bitmap[region/64] |= 1 << (region % 64)
		}
	}

	if err := a.maps[allowedRegionsMap].Put(uint32(0), &bitmap); err != nil {
		return fmt.Errorf("write the regions of the allowlist: %w", err)
	}
	return nil
}

// allowedKey returns the key of p in the allowlist. One trie holds both address families, so the key starts with 32
// bits for the family, which count towards the prefix length.
func allowedKey(p netip.Prefix) *shieldAllowedKey {
	key := &shieldAllowedKey{Bits: 32 + uint32(p.Bits()), Addr: networkOrderWords(p.Addr().AsSlice())}
	if p.Addr().Is6() {
		key.Ipv6 = 1
	}
	return key
}

// SetHoldBudget sets how many first SYNs of new sources may be delayed per second. Zero selects the default.
func (s *Shield) SetHoldBudget(perSecond int) error {
	a := s.admission
	if err := checkHoldBudget(perSecond); err != nil {
		return err
	}
	perSecond = cmp.Or(perSecond, defaultHoldBudget)
	return a.withSYNDelay(func() error {
		a.storeHoldBudget(perSecond)
		return nil
	})
}

// storeHoldBudget sets how many first SYNs may be delayed per second. The two token bucket parameters are written one
// after the other, so the BPF programs may briefly delay one SYN too many or too few.
func (a *admission) storeHoldBudget(perSecond int) {
	params := tokenBucketParams(perSecond, perSecond, a.jiffies.hz)
	budget := &a.kernelState.Budget
	atomic.StoreUint64(&budget.Each, params.Each)
	atomic.StoreUint64(&budget.Ahead, params.Ahead)
}

// HoldAlive is a heartbeat that keeps the BPF programs delaying the first SYN of new sources. The delay stays enabled
// until the given times, one for IPv4 and one for IPv6, and for ten seconds at most. Afterwards, new connections pass
// without delay. A time in the past takes effect immediately. Call HoldAlive about once per second, and keep
// [Shield.FirstSeen] running meanwhile.
func (s *Shield) HoldAlive(v4, v6 time.Time) error {
	a := s.admission
	return a.withSYNDelay(func() error {
		now, err := a.nowJiffies()
		if err != nil {
			return err
		}

		for i, until := range []time.Time{v4, v6} {
			lease := min(time.Until(until), maxHoldLease)
			atomic.StoreUint64(&a.kernelState.Alive[i], s.expiryAfter(now, lease))
		}
		return nil
	})
}

// Release ends the 0.9 s delay of a new source's first connection early, so that its next SYN passes. It succeeds if
// the source is not being delayed.
func (s *Shield) Release(addr netip.Addr) error {
	a := s.admission
	return a.withSYNDelay(func() error {
		seen := a.maps[shieldMapSeen]
		key := sourceKey(addr)
		var value shieldSeenValue

		err := seen.Lookup(&key, &value)
		if err == nil {
			value.Until = 0 // the end of the delay is now in the past
			err = seen.Update(&key, &value, ebpf.UpdateExist)
		}
		if errors.Is(err, ebpf.ErrKeyNotExist) {
			return nil
		}
		return err
	})
}

// Forget removes a source from the set of recently seen sources, so that its next SYN is delayed like that of a new
// source.
func (s *Shield) Forget(addr netip.Addr) error {
	a := s.admission
	return a.withSYNDelay(func() error {
		key := sourceKey(addr)
		return deleteMapEntry(a.maps[shieldMapSeen], &key)
	})
}

// MarkSeen records sources as just seen, so that their first SYN is not delayed for the next day. If there are more
// than [KnownSources], some may be evicted sooner.
func (s *Shield) MarkSeen(list []netip.Addr) error {
	a := s.admission

	// Work in chunks, so that the lock is not held for long.
	for chunk := range slices.Chunk(list, 256) {
		err := a.withSYNDelay(func() error {
			now, err := a.nowJiffies()
			if err != nil {
				return err
			}

			value := shieldSeenValue{Last: now}
			for _, addr := range chunk {
				key := sourceKey(addr)
				if err := a.maps[shieldMapSeen].Update(&key, &value, ebpf.UpdateAny); err != nil {
					return fmt.Errorf("mark %s as recently seen: %w", addr, err)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// FirstSeen calls f for each delayed SYN until ctx is done. A SYN is delayed if its source (an IPv4 address or IPv6
// /64) has not been seen for a day. f should return quickly: up to 2048 events are queued, and further SYNs pass
// without delay. A source may be reported twice if two CPUs see it simultaneously. Only one call may run at a time.
func (s *Shield) FirstSeen(ctx context.Context, f func(HeldSYN)) error {
	a := s.admission
	var r *ringReader
	err := a.withSYNDelay(func() (err error) {
		r, err = openRing(ctx, a.maps[shieldMapFirsts], shieldMapFirsts)
		return err
	})
	if err != nil {
		return err
	}

	// An event is a struct held_syn_event: the source, and at offset 20 the time of the drop.
	return r.forEach(ctx, "delayed SYN events", heldSYNEventSize, func(event []byte) error {
		droppedAt := binary.NativeEndian.Uint32(event[20:])
		until, err := a.heldUntil(droppedAt)
		if err != nil {
			return err
		}
		f(HeldSYN{eventSource(event), until})
		return nil
	})
}

// heldUntil returns when the delay ends for a source whose first SYN was dropped at the given time. The argument is the
// low 32 bits of jiffies, which suffice because the drop is recent.
func (a *admission) heldUntil(droppedAt uint32) (until time.Time, err error) {
	err = a.withSYNDelay(func() error {
		now, err := a.nowJiffies()
		if err != nil {
			return err
		}

		jiffiesAgo := int32(uint32(now) - droppedAt)
		ago := time.Duration(jiffiesAgo) * time.Second / time.Duration(a.jiffies.hz)
		until = time.Now().Add(firstSYNDelay - max(0, ago))
		return nil
	})
	return until, err
}

// UnreportedSYNs returns the number of first SYNs since the shield was opened that passed without delay because the
// queue of [Shield.FirstSeen] was full.
func (s *Shield) UnreportedSYNs() uint64 {
	a := s.admission
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return 0
	}
	return atomic.LoadUint64(&a.kernelState.Untold) // the programs' count of unreported SYNs
}

// withSYNDelay calls f with a.mu held. It fails if the shield is closed or the first-SYN delay (Options.Hold) is
// disabled.
func (a *admission) withSYNDelay(f func() error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.closed:
		return os.ErrClosed
	case !a.holdEnabled:
		return errHoldDisabled
	}
	return f()
}

// nowJiffies returns the current time in jiffies (ticks of the kernel's timer), which is the clock of the programs that
// check new connections. Tests can freeze this clock.
func (a *admission) nowJiffies() (uint64, error) {
	if frozen := atomic.LoadUint64(&a.kernelState.Frozen); frozen != 0 {
		return frozen, nil
	}
	now, _, err := a.jiffies.read()
	return now, err
}

// sourceKey returns the map key of a source, which is an IPv4 address or the IPv6 /64 that contains addr.
func sourceKey(addr netip.Addr) (key shieldSource) {
	addr = addr.Unmap()
	b := addr.AsSlice()
	key.Net[0] = binary.NativeEndian.Uint32(b)
	if addr.Is6() {
		key.Net[1] = binary.NativeEndian.Uint32(b[4:])
		key.Ipv6 = 1
	}
	return key
}
