package resolve

import (
	"container/list"
	"time"

	"github.com/miekg/dns"
)

// cache is an LRU cache of answers and failures. The caller must hold the resolver's lock.
type cache struct {
	maxBytes, bytes int
	entries         map[question]*list.Element
	lru             *list.List // holds *cacheEntry values, most recently used first
}

type cacheEntry struct {
	question question
	answer   Answer
	err      *Error
	expires  time.Time
	ttl      time.Duration
	bytes    int
}

const entryOverhead = 400 // approximate bytes per cache entry, excluding its DNS records

func newCache(max int) cache {
	return cache{maxBytes: max, entries: map[question]*list.Element{}, lru: list.New()}
}

// get returns the cache entry for a query name and type, or nil if there is none or it has expired.
func (c *cache) get(q question, now time.Time) *cacheEntry {
	el := c.entries[q]
	if el == nil {
		return nil
	}
	e := el.Value.(*cacheEntry)
	left := e.expires.Sub(now)
	if left <= 0 || left > e.ttl { // more than the full TTL remains if the clock was set back
		c.remove(el)
		return nil
	}
	c.lru.MoveToFront(el)
	return e
}

func (c *cache) put(q question, a Answer, err *Error, now time.Time, ttl time.Duration) {
	if el := c.entries[q]; el != nil {
		c.remove(el)
	}
	e := &cacheEntry{
		question: q,
		answer:   a,
		err:      err,
		expires:  now.Add(ttl),
		ttl:      ttl,
		bytes:    entryOverhead + len(q.name),
	}
	for _, rr := range a.Records {
		e.bytes += 2*dns.Len(rr) + 64
	}
	if e.bytes > c.maxBytes {
		return
	}
	c.bytes += e.bytes
	c.entries[q] = c.lru.PushFront(e)
	for c.bytes > c.maxBytes {
		c.remove(c.lru.Back())
	}
}

func (c *cache) remove(el *list.Element) {
	e := c.lru.Remove(el).(*cacheEntry)
	delete(c.entries, e.question)
	c.bytes -= e.bytes
}
