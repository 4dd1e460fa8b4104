package score

import (
	"container/list"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	maxSamplePrefixes = 4096
	maxSampleLines    = 5  // lines kept per prefix
	sampleInterval    = 64 // when a prefix is full, one line in this many replaces the oldest
)

// Samples keeps up to 5 redacted log lines for each of the last 4096 offending prefixes, so that an operator can verify
// a verdict. The lines stay in memory and never leave the host, except as sanitized by [maillog.PublicExcerpt]. The
// zero value is ready to use. Samples is not safe for concurrent use.
type Samples struct {
	lru      list.List // *sample values, most recently used first
	byPrefix map[netip.Prefix]*list.Element
}

type sample struct {
	prefix  netip.Prefix
	lines   []string // used as a ring buffer once it is full
	next    int
	offered uint
}

// Add offers the log line of an offence as a sample. The first 5 lines are redacted and kept. After that, every 64th
// replaces the oldest, so that the samples stay recent and a flood costs almost nothing. Add does not retain the slice.
func (s *Samples) Add(p netip.Prefix, line []byte) {
	el := s.byPrefix[p]
	if el == nil {
		if s.byPrefix == nil {
			s.byPrefix = make(map[netip.Prefix]*list.Element)
		}
		if len(s.byPrefix) == maxSamplePrefixes {
			last := s.lru.Back()
			delete(s.byPrefix, last.Value.(*sample).prefix)
			s.lru.Remove(last)
		}
		el = s.lru.PushFront(&sample{prefix: p})
		s.byPrefix[p] = el
	} else {
		s.lru.MoveToFront(el)
	}
	x := el.Value.(*sample)
	x.offered++
	if len(x.lines) < maxSampleLines {
		x.lines = append(x.lines, maillog.Redact(line))
		return
	}
	if x.offered%sampleInterval == 0 {
		x.lines[x.next] = maillog.Redact(line)
		x.next = (x.next + 1) % maxSampleLines
	}
}

// Get returns the sample lines for a prefix, oldest first.
func (s *Samples) Get(p netip.Prefix) []string {
	el := s.byPrefix[p]
	if el == nil {
		return nil
	}
	x := el.Value.(*sample)
	return append(append([]string(nil), x.lines[x.next:]...), x.lines[:x.next]...)
}
