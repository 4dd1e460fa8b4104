package bpf

import (
	"context"
	"net/netip"
	"time"
)

// First is the old name of [HeldSYN].
//
// Deprecated: Use [HeldSYN].
type First = HeldSYN

// Known is the old name of [Shield.MarkSeen].
//
// Deprecated: Use [Shield.MarkSeen].
func (s *Shield) Known(list []netip.Addr) error {
	return s.MarkSeen(list)
}

// Untold is the old name of [Shield.UnreportedSYNs].
//
// Deprecated: Use [Shield.UnreportedSYNs].
func (s *Shield) Untold() uint64 {
	return s.UnreportedSYNs()
}

// KnowsFloods is the old name of [Shield.HasAdmissionControl].
//
// Deprecated: Use [Shield.HasAdmissionControl].
func (s *Shield) KnowsFloods() bool {
	return s.HasAdmissionControl()
}

// LetIn is the old name of [Shield.AdmitMX].
//
// Deprecated: Use [Shield.AdmitMX].
func (s *Shield) LetIn(share float64, until time.Time) error {
	return s.AdmitMX(share, until)
}

// LetInAt is the old name of [Shield.Admit].
//
// Deprecated: Use [Shield.Admit].
func (s *Shield) LetInAt(scope uint8, share float64, waiting int, until time.Time) error {
	return s.Admit(scope, share, waiting, until)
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
func (s *Shield) GiveLuckBack(list []netip.Prefix) error {
	return s.RemovePenalties(list)
}

// Forgive is the old name of [Shield.RemovePenalties].
//
// Deprecated: Use [Shield.RemovePenalties].
func (s *Shield) Forgive(list []netip.Prefix) error {
	return s.RemovePenalties(list)
}

// Chance is the old name of [Shield.AllowProbe].
//
// Deprecated: Use [Shield.AllowProbe].
func (s *Shield) Chance(source netip.Addr, d time.Duration) error {
	return s.AllowProbe(source, d)
}

// Taken is the old name of [Shield.ProbeUsed].
//
// Deprecated: Use [Shield.ProbeUsed].
func (s *Shield) Taken(source netip.Addr) (bool, error) {
	return s.ProbeUsed(source)
}

// Knocks is the old name of [Shield.BlockedSYNs].
//
// Deprecated: Use [Shield.BlockedSYNs].
func (s *Shield) Knocks(ctx context.Context, f func(peer netip.AddrPort)) error {
	return s.BlockedSYNs(ctx, f)
}

// Steered is the old name of [Shield.HasRedirected].
//
// Deprecated: Use [Shield.HasRedirected].
func (s *Shield) Steered() (bool, error) {
	return s.HasRedirected()
}
