package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/cilium/ebpf"
)

// unluckySources is how many sources [Shield.Penalize] remembers. They take memory only while they are in the table.
const unluckySources = 1 << 16

const networkKey = 2 // NETWORK in c/strangers.h

// Penalize keeps strangers waiting until this time whenever [Shield.LetIn] keeps any waiting, however many it lets in: a source, which is an
// IPv4 address or an IPv6 /64, or its network, an IPv4 /24 or IPv6 /48. Known senders and allowed sources do not wait all the same. When there
// are too many of them it returns [ErrFull].
func (s *Shield) Penalize(of netip.Prefix, until time.Time) error {
	return s.withUnlucky(func(m *ebpf.Map) error {
		now, err := s.admission.now()
		if err != nil {
			return err
		}
		key, err := unluckyKey(of)
		if err != nil {
			return err
		}
		left := max(0, time.Until(until))
		return put(m, &key, now+scale(uint64(left), s.jiffies.hz, uint64(time.Second)), "the rest has luck now and then, as other strangers do")
	})
}

// Forgive undoes [Shield.Penalize].
func (s *Shield) Forgive(list []netip.Prefix) error {
	return s.withUnlucky(func(m *ebpf.Map) error {
		for _, p := range list {
			key, err := unluckyKey(p)
			if err != nil {
				return err
			}
			if err := m.Delete(&key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
				return fmt.Errorf("let %s in again: %w", p, err)
			}
		}
		return nil
	})
}

// unluckyKey is the key of a source or network in c/strangers.h.
func unluckyKey(p netip.Prefix) (k shieldSource, err error) {
	k = sourceOf(p.Masked().Addr())
	source, network := 32, 24
	if p.Addr().Is6() {
		source, network = 64, 48
	}
	switch p.Bits() {
	case source:
	case network:
		k.Ipv6 |= networkKey
	default:
		return k, fmt.Errorf("take the luck of %s: it is neither a source nor its network", p)
	}
	return k, nil
}

func (s *Shield) withUnlucky(f func(*ebpf.Map) error) error {
	if !s.builder.opts.Flood {
		return errNoFlood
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
// Deprecated: it stays for programs that were written for 0.2.0.
func (s *Shield) TakeLuck(of netip.Prefix, until time.Time) error { return s.Penalize(of, until) }

// GiveLuckBack is the old name of [Shield.Forgive].
//
// Deprecated: it stays for programs that were written for 0.2.0.
func (s *Shield) GiveLuckBack(list []netip.Prefix) error { return s.Forgive(list) }
