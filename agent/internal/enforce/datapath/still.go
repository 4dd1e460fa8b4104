package datapath

import (
	"slices"
	"strings"
	"time"
)

// This file notices that packets arrive and the program in the kernel sees none of them. Some drivers lose a native program
// while the kernel still reports it as attached.

// Counts are totals. Only their growth matters.
type Counts struct {
	Arrived map[string]uint64 // packets, by shielded interface
	Counted uint64            // packets that the program saw, on all of them
	Native  []string          // the interfaces with native XDP, which comes before all else and sees each packet by itself
}

// Cure is what the agent should do when the program in the kernel sees no packets.
type Cure int

// The cures, in the order in which they are tried.
const (
	None       Cure = iota
	AttachAnew      // the same way
	AttachElse      // another way, on the interfaces that stand still
)

// manyMore is how many times as many packets must arrive on an interface as the program sees on all of them: what it sees is another one's.
const manyMore = 10

type standstill struct {
	last  Counts
	seen  uint64   // packets that the program saw in the last minute
	still []string // the interfaces, while the program stands still
	tried Cure
	at    time.Time // when it was
	ran   bool      // the program has seen packets since
}

// Minute takes the totals once a minute. It returns what the agent should do now, and on which interfaces. When every cure has
// failed, it returns None until soonAgain is over.
func (w *standstill) Minute(now time.Time, c Counts) (Cure, []string) {
	was := w.last
	if c.Counted < was.Counted {
		was = Counts{} // it counts anew
	}
	seen := c.Counted - was.Counted
	recent := w.seen + seen // cards may tell a second late what arrived
	w.last, w.seen, w.still = c, seen, nil
	for name, n := range c.Arrived {
		if recent > 0 && !slices.Contains(c.Native, name) {
			continue // packets are put together before it sees them, and somebody else's XDP program may drop a flood
		}
		if before, known := was.Arrived[name]; known && n >= before+stillLeast+manyMore*recent {
			w.still = append(w.still, name)
		}
	}
	slices.Sort(w.still)
	if w.still == nil {
		w.ran = w.ran || seen > 0
		return None, nil
	}
	soon := now.Sub(w.at) <= soonAgain
	switch {
	case soon && w.tried == AttachElse && !w.ran:
		return None, w.still
	case w.tried == None || !soon && w.ran:
		w.tried = AttachAnew
	default:
		w.tried = AttachElse
	}
	w.at, w.ran = now, false
	return w.tried, w.still
}

func (w *standstill) words() string {
	if w.still == nil {
		return ""
	}
	text := strings.Join(w.still, ", ") + ": packets arrive, and the program in the kernel sees none of them: nothing is dropped there"
	if w.tried == AttachElse {
		return text + ", again. With `attach: auto` tcx or clsact is tried now: if this stays, `bpftool net` names other programs, which may take the packets before it, and `dmesg` what the driver says"
	}
	return text + "; it is attached anew"
}
