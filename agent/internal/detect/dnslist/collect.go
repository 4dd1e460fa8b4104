package dnslist

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"time"
)

// The log path must not wait for the engine's lock. So a Collector only gathers the sources of a batch of lines, and a goroutine
// of the engine queues those that are new.

// Bounds of the batches. A source that finds no place is asked about when it is seen again.
const (
	maxBatches = 128
	maxBatch   = 1024 // sources
	atOnce     = 256  // sources that are queued under one lock
)

// Collector gathers the sources of lines for an Engine. It is for one goroutine, or one lock.
type Collector struct {
	e      *Engine
	list   []note
	last   note
	second int64
	salt   uint64          // a new one each second
	recent [recents]uint64 // sources of this second, mixed with the salt
}

const recents = 2048

// note is an address without a pointer, which netip.Addr has, so that the garbage collector need not look at it. IPv4 addresses are mapped.
type note struct{ hi, lo uint64 }

func noteOf(a netip.Addr) note {
	if a.Is4() {
		b := a.As4()
		return note{0, mapped4 | uint64(binary.BigEndian.Uint32(b[:]))}
	}
	b := a.As16()
	return note{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
}

const mapped4 = 0xffff << 32

func (n note) addr() netip.Addr {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], n.hi)
	binary.BigEndian.PutUint64(b[8:], n.lo)
	return netip.AddrFrom16(b).Unmap()
}

// NewCollector returns a Collector for the engine.
func (e *Engine) NewCollector() *Collector {
	return &Collector{e: e, list: make([]note, 0, maxBatch)}
}

// Add notes a source. second is the present time; in each second a source is noted once.
func (c *Collector) Add(a netip.Addr, second int64) {
	n := noteOf(a)
	if second != c.second {
		// Two sources may share a place. Nobody knows the salt, so nobody can use that to hide a source.
		c.second, c.salt = second, rand.Uint64()
	} else if n == c.last {
		return
	}
	c.last = n
	x := n.lo
	if n.hi != 0 {
		x = n.hi // a /64 is asked about as one
	}
	r := &c.recent[(x^x>>16^x>>32)%recents]
	if x ^= c.salt; *r == x || !a.IsValid() {
		return
	}
	if *r = x; len(c.list) == maxBatch {
		c.Flush()
	}
	c.list = append(c.list, n)
}

// Flush hands the sources to the engine. It never waits.
func (c *Collector) Flush() {
	if len(c.list) == 0 {
		return
	}
	n := int64(len(c.list))
	c.e.offered.Add(n)
	select {
	case c.e.batches <- c.list:
		select {
		case c.list = <-c.e.spare:
		default:
			c.list = make([]note, 0, maxBatch) // growing it would cost more than all the rest
		}
	default:
		c.e.offered.Add(-n)
		c.e.refused.Add(uint64(n))
	}
	c.list = c.list[:0]
}

// take queues the new sources of a batch.
func (e *Engine) take(list []note) {
	now := e.o.Now()
	for rest := list; len(rest) > 0; {
		n := min(len(rest), atOnce)
		e.takeSome(rest[:n], now)
		rest = rest[n:]
	}
	select {
	case e.spare <- list:
	default:
	}
}

func (e *Engine) takeSome(list []note, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, n := range list {
		if a := n.addr(); e.askable(a) {
			e.askLocked(a, now)
		}
	}
	e.offered.Add(-int64(len(list)))
}
