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
	lru             list.List // holds *cacheEntry values, most recently used first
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

func newCache(maxBytes int) cache {
	return cache{maxBytes: maxBytes, entries: map[question]*list.Element{}}
}

// get returns the cache entry for a query name and type, or nil if there is none or it has expired.
func (c *cache) get(q question, now time.Time) *cacheEntry {
	element := c.entries[q]
	if element == nil {
		return nil
	}

	entry := element.Value.(*cacheEntry)
	left := entry.expires.Sub(now)
	if left <= 0 || left > entry.ttl { // more than the full TTL remains if the clock was set back
		c.remove(element)
		return nil
	}

	c.lru.MoveToFront(element)
	return entry
}

// put caches the answer or error of a finished query, and evicts entries until the cache fits into maxBytes.
func (c *cache) put(q question, res *result, now time.Time, ttl time.Duration) {
	if element := c.entries[q]; element != nil {
		c.remove(element)
	}

	entry := &cacheEntry{
		question: q,
		answer:   res.answer,
		err:      res.err,
		expires:  now.Add(ttl),
		ttl:      ttl,
		bytes:    entryOverhead + len(q.name),
	}
	for _, rr := range res.answer.Records {
		entry.bytes += 2*dns.Len(rr) + 64 // rough size of a decoded record
	}
	if entry.bytes > c.maxBytes {
		return
	}

	c.bytes += entry.bytes
	c.entries[q] = c.lru.PushFront(entry)
	for c.bytes > c.maxBytes {
		c.remove(c.lru.Back())
	}
}

func (c *cache) remove(element *list.Element) {
	entry := c.lru.Remove(element).(*cacheEntry)
	delete(c.entries, entry.question)
	c.bytes -= entry.bytes
}
