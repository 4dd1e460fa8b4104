package bpf

import (
	"errors"
	"net/netip"
	"time"

	"github.com/cilium/ebpf"
)

// chanceSources is how many sources can have a chance at a time. A table of this kind needs some thousand places, whatever is in it.
const chanceSources = 1 << 14

// Chance lets the next connection that a blocked source opens to an MX port reach the mail server, and no second one beside it. It is over after d,
// or when [Shield.Ignore] is called for the source. Like all answers it holds only while [Shield.Answering] is called.
func (s *Shield) Chance(source netip.Addr, d time.Duration) error {
	return s.withAnswers(func(g *generation, now uint64) error {
		key, until := sourceOf(source), now+s.jiffiesOf(d)
		return g.maps[shieldMapVisits].Put(&key, &shieldVisit{Until: until, Quiet: until, Chance: 1})
	})
}

// Taken reports whether a source has opened the connection that [Shield.Chance] has let it open.
func (s *Shield) Taken(source netip.Addr) (yes bool, err error) {
	err = s.withAnswers(func(g *generation, _ uint64) error {
		var v shieldVisit
		key := sourceOf(source)
		if err := g.maps[shieldMapVisits].Lookup(&key, &v); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return err
		}
		yes = v.Chance != 0 && v.Port != 0
		return nil
	})
	return yes, err
}
