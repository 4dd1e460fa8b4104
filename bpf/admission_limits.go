package bpf

import (
	"fmt"
	"os"
	"time"

	"github.com/cilium/ebpf"
)

// The constants of c/rate.h, c/hold.h and c/strangers.h: what a new connection may do.

const (
	// SourceBurst and TotalBurst are how many seconds' worth of new connections may come at once, from a source that
	// was quiet and from all sources together.
	SourceBurst, TotalBurst = 5, 1

	maxRate           = 1_000_000 // per second
	rateShift         = 20        // RATE_SHIFT in c/rate.h
	defaultHoldBudget = 200
	bucketSources     = 1 << 16 // how many sources the limit tells apart; 7 MB
	seenSources       = 1 << 18 // how many sources the hold remembers; 27 MB
	firstsSize        = 1 << 16 // bytes of the ring of first SYNs, which take 32 each
	holdTime          = 900 * time.Millisecond
	holdLately        = 24 * time.Hour

	// DailyHolds and KnownSources bound how many sources must be remembered. A host may hold DailyHolds SYNs at once,
	// and as many again over the day, and have KnownSources known ones. Then none is forgotten, and held again, within
	// a day.
	DailyHolds, KnownSources = 100_000, 40_000
)

// CheckLimits says what is wrong with limits for [Options]: new connections a second from one source, and from all
// sources together; 0 is no limit. A source that was quiet may open five seconds' worth at once, all together one
// second's.
func CheckLimits(perSource, total int) error {
	for _, l := range []struct {
		name string
		n    int
	}{{"SYNs per source", perSource}, {"SYNs in total", total}} {
		if l.n < 0 || l.n > maxRate {
			return hint(fmt.Errorf("limits: %d %s", l.n, l.name), fmt.Sprintf("1 to %d a second, or 0 for no limit", maxRate))
		}
	}
	if total > 0 && perSource > total {
		return hint(fmt.Errorf("limits: %d SYNs per source are more than %d in total", perSource, total),
			"one source could use up what all others need: raise the total")
	}
	return nil
}

func checkHoldBudget(perSecond int) error {
	if perSecond < 0 || perSecond > maxRate {
		return fmt.Errorf("hold: a budget of %d a second is out of range", perSecond)
	}
	return nil
}

// rateFor returns the token bucket of c/rate.h for so many a second.
func rateFor(perSecond, burst int, hz uint64) shieldRate {
	if perSecond == 0 {
		return shieldRate{}
	}
	each := hz << rateShift / uint64(perSecond)
	return shieldRate{Each: each, Ahead: uint64(burst-1) * each}
}

// setAdmission writes limits and hold into the program's constants, and gives their maps the size that they need.
func setAdmission(spec *ebpf.CollectionSpec, o Options, hz uint64) error {
	var on uint32
	var hold shieldHold
	if o.asksNew() {
		on = 1
	}
	if o.Hold {
		hold = shieldHold{Time: hz * uint64(holdTime) / uint64(time.Second), Lately: hz * uint64(holdLately/time.Second)}
		spec.Maps[shieldMapSeen].MaxEntries = seenSources
	}
	if o.SYNPerSource > 0 {
		spec.Maps[shieldMapBuckets].MaxEntries = bucketSources
	}
	firsts := firstsSize
	if !o.Hold {
		firsts = os.Getpagesize() // no ring can be smaller
	}
	spec.Maps[shieldMapFirsts].MaxEntries = uint32(firsts)
	var luckChanges uint64
	var backlog uint32
	if o.Flood {
		spec.Maps[shieldMapWaits].MaxEntries = waitingSources
		backlog = backlogAt()
		spec.Maps[shieldMapUnlucky].MaxEntries = unluckySources
		luckChanges = hz
	}
	for _, v := range []struct {
		name string
		to   any
	}{
		{shieldVarNewConnections, on},
		{shieldVarLuckChanges, luckChanges},
		{shieldVarBacklogAt, backlog},
		{shieldVarLimitSource, rateFor(o.SYNPerSource, SourceBurst*o.SYNPerSource, hz)},
		{shieldVarLimitTotal, rateFor(o.SYNTotal, TotalBurst*o.SYNTotal, hz)},
		{shieldVarHoldFor, hold},
	} {
		if err := spec.Variables[v.name].Set(v.to); err != nil {
			return fmt.Errorf("set %s: %w", v.name, err)
		}
	}
	return nil
}
