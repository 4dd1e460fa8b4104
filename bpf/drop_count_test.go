package bpf

import (
	"net/netip"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// In each clock unit, a CPU adds the first exactDrops packets of an entry to its counter singly. It collects further
// ones in a tally, which it adds dropStep at a time. These constants match c/drop_count.h.
const (
	exactDrops = 4096
	dropStep   = 256
)

// dropCountKinds has two prefixes for each place in which the programs count drops.
var dropCountKinds = map[string][2]string{
	"IPv4 address":        {"198.18.0.1/32", "198.18.0.2/32"},
	"IPv6 /64":            {"2001:db8:0:1::/64", "2001:db8:0:2::/64"},
	"network in index":    {"198.18.1.0/24", "198.18.2.0/24"},
	"network in the trie": {"2001:db8:0:100::/56", "2001:db8:0:200::/56"},
}

// A dropCounter sends packets of one blocked prefix, and compares the entry's counter with their number.
type dropCounter struct {
	t      *testing.T
	shield *Shield
	prefix netip.Prefix
	sent   uint64
}

// pinToOneCPU makes all further packets of the test be processed on one CPU.
func pinToOneCPU(t *testing.T) {
	runtime.LockOSThread() // never unlocked, so the pinned thread exits with the goroutine
	var allowed, one unix.CPUSet
	must(t, unix.SchedGetaffinity(0, &allowed))
	for cpu := 0; one.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	must(t, unix.SchedSetaffinity(0, &one))
}

// newDropCounters blocks both prefixes in one shield.
func newDropCounters(t *testing.T, prefixes [2]string) (first, second *dropCounter) {
	s := openTestShield(t, Options{})
	pinToOneCPU(t)

	block := func(prefix string) *dropCounter {
		p := netip.MustParsePrefix(prefix)
		must(t, s.Set(p, ScopeMX, noExpiry))
		return &dropCounter{t: t, shield: s, prefix: p}
	}
	return block(prefixes[0]), block(prefixes[1])
}

// send sends at least n packets. An interrupted system call repeats some, so the totals tell how many.
func (c *dropCounter) send(n int) {
	before := mustCounters(c.t, c.shield)

	packet := synPacket(c.prefix.Addr().String())
	_, err := xdpProgram(c.shield).Run(&ebpf.RunOptions{Data: packet, Repeat: uint32(n)})
	must(c.t, err)

	dropped := mustCounters(c.t, c.shield).Drops() - before.Drops()
	if dropped < uint64(n) {
		c.t.Fatalf("the totals count %d drops for %d packets, want all", dropped, n)
	}
	c.sent += dropped
}

// missing returns the number of packets that the entry has not counted.
func (c *dropCounter) missing() int {
	return int(c.sent - mustLookup(c.t, c.shield, c.prefix).Drops)
}

// clockUnit returns the number of the current unit of the real clock.
func (c *dropCounter) clockUnit() uint64 {
	now, _, err := c.shield.jiffies.read()
	must(c.t, err)
	clock := c.shield.jiffies.constants()
	return (now - clock.Base) >> clock.Shift
}

// advanceClock moves the programs' clock to the next unit.
func (c *dropCounter) advanceClock() { atomic.AddUint64(&c.shield.tables.gen.state.Skew, 1) }

// The counter of a flooding source lags by less than dropStep, and catches up in the next clock unit.
func TestHotEntryIsWrittenInSteps(t *testing.T) {
	for name, prefixes := range dropCountKinds {
		t.Run(name, func(t *testing.T) {
			hot, _ := newDropCounters(t, prefixes)
			// The last packet stamps the tally with the time. An unused one looks current in one unit of 256.
			hot.send(exactDrops + 1)

			// Beyond exactDrops, a packet goes to the tally. A new clock unit restarts the exact counting, so repeat
			// the attempt if one has begun.
			var grown int
			for isSameUnit := false; !isSameUnit; {
				unit := hot.clockUnit()
				hot.advanceClock()
				hot.send(exactDrops + 100)
				before := hot.missing()
				hot.send(1)
				grown = (hot.missing() - before + dropStep) % dropStep // the packet may complete a step
				isSameUnit = hot.clockUnit() == unit
			}
			if grown != 1 {
				t.Errorf("one more packet left %d more uncounted, want 1", grown)
			}

			hot.send(20_000)
			if got := hot.missing(); got < 0 || got >= dropStep {
				t.Errorf("after a burst, %d packets are not counted, want 0 to %d", got, dropStep-1)
			}

			hot.advanceClock()
			hot.send(1)
			if got := hot.missing(); got != 0 {
				t.Errorf("after a later packet, %d packets are not counted, want 0", got)
			}
		})
	}
}

// A client that stays below exactDrops in each clock unit is counted exactly, although another uses the tally.
func TestSlowClientIsCountedExactlyDuringFlood(t *testing.T) {
	for name, prefixes := range dropCountKinds {
		t.Run(name, func(t *testing.T) {
			slow, hot := newDropCounters(t, prefixes)
			for slow.sent < 3*exactDrops {
				slow.advanceClock()
				hot.send(2 * exactDrops)
				slow.send(exactDrops / 2)
				if got := slow.missing(); got != 0 {
					t.Fatalf("%d of the slow client's %d packets are not counted, want 0", got, slow.sent)
				}
			}
		})
	}
}
