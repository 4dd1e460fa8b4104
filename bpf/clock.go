package bpf

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// The programs have no wall clock. They count units of half a second to a second since the boot, made of jiffies; see
// c/clock.h. The difference between wall time and jiffies is measured once and kept with the pinned maps. It is used for
// writing and for reading, so the end of an entry is read as it was written, also by the next agent.
//
// The difference changes when the wall clock is stepped, and while the machine is suspended, because jiffies stand
// still then. Blocks would end too early or too late. Shield.ClockStepped notices that.

const (
	timeNoEnd = 0x1fffffff // TIME_NO_END in c/maps.h
	timeShift = 3          // TIME_SHIFT

	// maxClockStep is how far the difference may change before all entries are written again. NTP slews both clocks
	// alike.
	maxClockStep = time.Second
)

// jiffyClock converts between wall time and the time of the programs.
type jiffyClock struct {
	hz    uint64        // jiffies a second
	shift uint32        // a unit is 1<<shift jiffies
	prog  *ebpf.Program // mxshield_clock, which reads them
}

// bootJiffies returns the jiffies at boot. The low half wraps five minutes later: INITIAL_JIFFIES in <linux/jiffies.h>.
func bootJiffies(hz uint64) uint64 { return 1<<32 - 300*hz }

// shiftFor returns the shift that makes a unit half a second or more, and less than a second.
func shiftFor(hz uint64) uint32 { return uint32(bits.Len64((hz+1)/2 - 1)) }

// kernelHZ is HZ once it was measured. It is a constant of the kernel, and measuring it may take more than a second.
var kernelHZ atomic.Uint64

// openClock loads the clock program and finds HZ.
func openClock(spec *ebpf.ProgramSpec) (*jiffyClock, error) {
	prog, err := ebpf.NewProgram(spec)
	if err != nil {
		return nil, fmt.Errorf("load program %s: %w", shieldProgMxshieldClock, err)
	}
	c := &jiffyClock{prog: prog, hz: kernelHZ.Load()}
	if c.hz == 0 {
		if c.hz, err = c.measureHZ(); err != nil {
			prog.Close()
			return nil, err
		}
		kernelHZ.Store(c.hz)
	}
	c.shift = shiftFor(c.hz)
	return c, nil
}

// maxDoubt is by what part a measured HZ may be wrong. Kernels are built with 100, 250, 300 or 1000, and patched ones
// with 500, 600 or 750, so a smaller error still leads to the right number.
const maxDoubt = 0.02

// measureHZ finds HZ from the jiffies since the boot. About five minutes after the boot every HZ gives the same number.
// Then it counts the jiffies of a moment.
func (c *jiffyClock) measureHZ() (uint64, error) {
	j, mono, err := c.read()
	if err != nil {
		return 0, err
	}
	if hz, doubt := hzByUptime(j, mono); doubt <= maxDoubt {
		return roundHZ(hz, doubt), nil
	}
	hz := uint64(0)
	for range 5 { // on a busy machine the clocks may be read late, which gives an odd number: measure again
		j, mono, err := c.nextJiffy()
		if err != nil {
			return 0, err
		}
		time.Sleep(300 * time.Millisecond)
		j2, mono2, err := c.nextJiffy()
		if err != nil {
			return 0, err
		}
		if hz = roundHZ(float64(j2-j)*1e9/float64(mono2-mono), maxDoubt); hz%50 == 0 {
			break
		}
	}
	return hz, nil
}

// nextJiffy waits for the moment in which a jiffy begins.
func (c *jiffyClock) nextJiffy() (jiffies, mono uint64, err error) {
	first, _, err := c.read()
	for jiffies = first; jiffies == first && err == nil; {
		jiffies, mono, err = c.read()
	}
	return jiffies, mono, err
}

// read returns jiffies and CLOCK_MONOTONIC (ns) of one moment.
func (c *jiffyClock) read() (jiffies, mono uint64, err error) {
	out := make([]byte, 64)
	if _, err := c.prog.Run(&ebpf.RunOptions{Data: make([]byte, 64), DataOut: out}); err != nil {
		return 0, 0, fmt.Errorf("read the clock of the programs: %w", err)
	}
	return binary.NativeEndian.Uint64(out), binary.NativeEndian.Uint64(out[8:]), nil
}

// hzByUptime solves jiffies = 2^32 - 300*HZ + HZ*uptime for HZ. doubt is by what part the result may be wrong: jiffies
// begin to count some time within the first seconds of the boot.
func hzByUptime(jiffies, mono uint64) (hz, doubt float64) {
	since := float64(mono)/1e9 - 300
	if since == 0 {
		return 0, math.Inf(1)
	}
	return float64(int64(jiffies-1<<32)) / since, 5 / math.Abs(since)
}

// roundHZ returns the number near a measured HZ that a kernel was most likely built with: a multiple of 100, 50 or 10.
func roundHZ(hz, doubt float64) uint64 {
	for _, step := range []float64{100, 50, 10} {
		if near := math.Round(hz/step) * step; near > 0 && math.Abs(near-hz) <= doubt*hz {
			return uint64(near)
		}
	}
	return uint64(max(1, math.Round(hz)))
}

func (c *jiffyClock) constants() shieldClock {
	return shieldClock{Base: bootJiffies(c.hz), Shift: c.shift}
}

// wallMinusJiffies measures wall time minus jiffies since the boot, in ns. The process may have to wait between two
// readings, so it takes the best of three tries. The current jiffy counts as a whole one, so that no block ends early.
func (c *jiffyClock) wallMinusJiffies() (int64, error) {
	var offset int64
	best := int64(math.MaxInt64)
	for range 3 {
		var a, b unix.Timespec
		errA := unix.ClockGettime(unix.CLOCK_REALTIME, &a)
		j, _, err := c.read()
		if err := errors.Join(errA, err, unix.ClockGettime(unix.CLOCK_REALTIME, &b)); err != nil {
			return 0, fmt.Errorf("compare the clocks: %w", err)
		}
		if width := b.Nano() - a.Nano(); width >= 0 && width < best {
			best = width
			offset = a.Nano() - int64(scale(j+1-bootJiffies(c.hz), 1e9, c.hz))
		}
	}
	if best == math.MaxInt64 {
		return 0, errors.New("compare the clocks: the wall clock runs backwards")
	}
	return offset, nil
}

// scale returns x*mul/div. The product may have 128 bits. If the result does not fit, it is the largest number.
func scale(x, mul, div uint64) uint64 {
	hi, lo := bits.Mul64(x, mul)
	if hi >= div {
		return math.MaxUint64
	}
	q, _ := bits.Div64(hi, lo, div)
	return q
}

var (
	minWall = time.Unix(0, math.MinInt64)
	maxWall = time.Unix(0, math.MaxInt64)
)

// toUnits converts wall time to units of the programs' clock, rounded up. The zero time means no end. The clock ends
// 8.5 to 14 years after the boot, and later times become its last unit.
func (c *jiffyClock) toUnits(t time.Time, offset int64) uint32 {
	switch {
	case t.IsZero():
		return timeNoEnd
	case t.Before(minWall):
		return 0
	case t.After(maxWall):
		t = maxWall
	}
	ns := t.UnixNano()
	if ns <= offset { // before this boot
		return 0
	}
	hi, lo := bits.Mul64(uint64(ns)-uint64(offset), c.hz)
	unit := uint64(1e9) << c.shift
	if hi >= unit {
		return timeNoEnd - 1
	}
	q, rest := bits.Div64(hi, lo, unit)
	if rest > 0 {
		q++
	}
	return uint32(min(q, timeNoEnd-1))
}

// toWall converts units of the programs' clock to wall time.
func (c *jiffyClock) toWall(units uint32, offset int64) time.Time {
	if units == timeNoEnd {
		return time.Time{}
	}
	ns := scale(uint64(units), 1e9<<c.shift, c.hz)
	return time.Unix(0, offset).Add(time.Duration(ns))
}

// setClock says whether the difference between wall time and jiffies has become another one since the entries were
// written. If so, entries are written with the new one from now on.
func (t *tables) setClock(clock int64) (stepped bool) {
	step := time.Duration(clock - t.clock)
	if step.Abs() <= maxClockStep {
		return false
	}
	t.log.Warn("the wall clock was stepped or the machine was suspended, all blocks are written again", "step", step)
	t.clock = clock
	atomic.StoreInt64(&t.gen.state.Clock, clock)
	return true
}
