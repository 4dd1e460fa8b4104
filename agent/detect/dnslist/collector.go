package dnslist

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

// Log processing must not wait for the Engine's lock. A Collector therefore gathers the client addresses from log lines
// into batches, and a goroutine of the Engine queues them for DNSBL queries.

// These constants limit the batches of client addresses that wait to be queued for DNSBL queries. An address that is
// dropped because of a limit is queried when it next appears in the log.
const (
	maxBatches     = 128
	maxBatchSize   = 1024 // sources per batch
	sourcesPerLock = 256  // number of sources that are queued each time the Engine's lock is taken
)

// Collector gathers the sources of log lines for an Engine. It is not safe for concurrent use.
type Collector struct {
	engine *Engine
	batch  []compactAddr

	lastAddr      compactAddr // consecutive log lines are often about the same client
	currentSecond int64
	salt          uint64              // random value that changes every second
	recentSources [recentSlots]uint64 // sources seen in this second, XORed with the salt
}

const recentSlots = 2048

// compactAddr is an IP address that, unlike netip.Addr, contains no pointer, so the garbage collector need not scan it.
// IPv4 addresses are stored in IPv4-mapped form.
type compactAddr struct{ hi, lo uint64 }

func toCompactAddr(a netip.Addr) compactAddr {
	b := a.As16()
	return compactAddr{binary.BigEndian.Uint64(b[:]), binary.BigEndian.Uint64(b[8:])}
}

func (a compactAddr) addr() netip.Addr {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], a.hi)
	binary.BigEndian.PutUint64(b[8:], a.lo)
	return netip.AddrFrom16(b).Unmap()
}

// NewCollector returns a Collector for the engine.
func (e *Engine) NewCollector() *Collector { return &Collector{engine: e} }

// Add adds a source to the batch, unless it was already added in the same second. It is on the path of each log line,
// and reuses the memory of the previous batch. The parameter named second is the current Unix time.
func (c *Collector) Add(a netip.Addr, second int64) {
	addr := toCompactAddr(a)
	if second != c.currentSecond {
		// Two sources may map to the same slot of c.recentSources. The salt is secret, so an attacker cannot use such
		// collisions to keep a source from being queried.
		c.currentSecond = second
		c.salt = rand.Uint64()
	} else if addr == c.lastAddr {
		return
	}
	c.lastAddr = addr

	// Skip the source if its slot still holds it. A new salt makes all slots outdated, so they need not be cleared.
	key := addr.lo
	if addr.hi != 0 {
		key = addr.hi // an IPv6 /64 counts as one source
	}
	hash := key ^ key>>16 ^ key>>32
	slot := &c.recentSources[hash%recentSlots]
	saltedKey := key ^ c.salt
	if *slot == saltedKey || !a.IsValid() {
		return
	}
	*slot = saltedKey

	if len(c.batch) == maxBatchSize {
		c.Flush()
	}
	c.batch = append(c.batch, addr)
}

// Flush passes the collected sources to the engine. It never blocks: if too many batches are waiting, it drops them.
func (c *Collector) Flush() {
	if len(c.batch) == 0 {
		return
	}

	n := int64(len(c.batch))
	c.engine.batchedCount.Add(n)
	select {
	case c.engine.batches <- slices.Clone(c.batch):
	default:
		c.engine.batchedCount.Add(-n)
		c.engine.droppedCount.Add(uint64(n))
	}
	c.batch = c.batch[:0]
}

// enqueueBatch queues the new sources of a batch.
func (e *Engine) enqueueBatch(batch []compactAddr) {
	now := e.opts.Now()
	for chunk := range slices.Chunk(batch, sourcesPerLock) {
		e.enqueueChunk(chunk, now)
	}
}

func (e *Engine) enqueueChunk(chunk []compactAddr, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, compact := range chunk {
		if a := compact.addr(); e.isQueryable(a) {
			e.enqueueLocked(a, now)
		}
	}
	e.batchedCount.Add(-int64(len(chunk)))
}
