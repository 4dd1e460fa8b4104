package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/cilium/ebpf"
)

// maxPenalizedSources is the number of entries that [Shield.Penalize] can store. Only existing entries use memory.
const maxPenalizedSources = 1 << 16

// keyIsNetwork is the flag that marks a map key as an IPv4 /24 or IPv6 /48; KEY_IS_NETWORK in c/flood_admission.h.
const keyIsNetwork = 2

// Penalize makes admission control ([Shield.Admit]) drop all new connections from a prefix until the given time. The
// prefix is a source (an IPv4 address or IPv6 /64) or a network (an IPv4 /24 or IPv6 /48). Known senders and
// allowlisted sources are still admitted. Penalize returns [ErrFull] if there are too many penalties.
func (s *Shield) Penalize(prefix netip.Prefix, until time.Time) error {
	return s.withPenaltyMap(func(m *ebpf.Map) error {
		now, err := s.admission.nowJiffies()
		if err != nil {
			return err
		}
		key, err := penaltyKey(prefix)
		if err != nil {
			return err
		}
		left := max(0, time.Until(until))
		return putMapEntry(m, &key, now+mulDiv(uint64(left), s.jiffies.hz, uint64(time.Second)), "the remaining clients are admitted at the same rate as other unknown clients")
	})
}

// RemovePenalties undoes [Shield.Penalize] for the given prefixes.
func (s *Shield) RemovePenalties(list []netip.Prefix) error {
	return s.withPenaltyMap(func(m *ebpf.Map) error {
		for _, p := range list {
			key, err := penaltyKey(p)
			if err != nil {
				return err
			}
			if err := m.Delete(&key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
				return fmt.Errorf("remove admission penalty for %s: %w", p, err)
			}
		}
		return nil
	})
}

// penaltyKey returns the map key of a penalized source or network; see c/flood_admission.h.
func penaltyKey(p netip.Prefix) (k shieldSource, err error) {
	k = sourceKey(p.Masked().Addr())
	source, network := 32, 24
	if p.Addr().Is6() {
		source, network = 64, 48
	}
	switch p.Bits() {
	case source:
	case network:
		k.Ipv6 |= keyIsNetwork
	default:
		return k, fmt.Errorf("admission penalty for %s: prefix must be an IPv4 /32 or /24, or an IPv6 /64 or /48", p)
	}
	return k, nil
}

func (s *Shield) withPenaltyMap(f func(*ebpf.Map) error) error {
	if !s.builder.opts.Flood {
		return errFloodDisabled
	}
	s.admission.mu.Lock()
	defer s.admission.mu.Unlock()
	if s.admission.closed {
		return os.ErrClosed
	}
	return f(s.admission.maps[shieldMapUnlucky])
}

// TakeLuck is the old name of [Shield.Penalize].
//
// Deprecated: Use [Shield.Penalize].
func (s *Shield) TakeLuck(prefix netip.Prefix, until time.Time) error {
	return s.Penalize(prefix, until)
}

// GiveLuckBack is the old name of [Shield.RemovePenalties].
//
// Deprecated: Use [Shield.RemovePenalties].
func (s *Shield) GiveLuckBack(list []netip.Prefix) error { return s.RemovePenalties(list) }
