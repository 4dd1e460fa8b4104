package bpf

import (
	"errors"
	"net/netip"
	"time"

	"github.com/cilium/ebpf"
)

// A probe connection lets a blocked source reach the MTA once, so that the caller can see how it behaves now. The
// permission is an entry in the map "visits", which the SMTP responder also uses; see c/responder.h. The field Chance
// marks the entry as a probe, and until the time Quiet the programs do not report the source's SYNs to the agent.

// maxProbeSources is the number of blocked sources that [Shield.AllowProbe] can permit to connect at the same time. An
// LRU map needs several thousand slots, however few entries it holds.
const maxProbeSources = 1 << 14

// AllowProbe lets one connection from a blocked source to an MX port reach the MTA. Further concurrent connections are
// still dropped. The permission ends after d, or when [Shield.Ignore] is called for the source. It is effective only
// while the heartbeat [Shield.Answering] is called regularly.
func (s *Shield) AllowProbe(source netip.Addr, d time.Duration) error {
	return s.withResponder(func(g *generation, now uint64) error {
		key := sourceKey(source)
		until := now + s.toJiffies(d)
		visit := shieldVisit{Until: until, Quiet: until, Chance: 1}
		s.admission.marks.recordVisit(netip.AddrPortFrom(source, 0), visit)
		return g.maps[shieldMapVisits].Put(&key, &visit)
	})
}

// ProbeUsed reports whether a source has opened the connection that [Shield.AllowProbe] permitted.
func (s *Shield) ProbeUsed(source netip.Addr) (used bool, err error) {
	err = s.withResponder(func(g *generation, _ uint64) error {
		var visit shieldVisit
		key := sourceKey(source)
		if err := g.maps[shieldMapVisits].Lookup(&key, &visit); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return err
		}

		// The BPF program stores the source port when the connection opens.
		used = visit.Chance != 0 && visit.Port != 0
		return nil
	})
	return used, err
}
