package score

import (
	"container/list"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	samplePrefixes = 4096
	sampleLines    = 5  // of each prefix
	sampleEvery    = 64 // once it has so many, one line in 64 replaces the oldest
)

// Samples keeps up to 5 redacted log lines for each of the last 4096 prefixes that offended, so that a person can check a verdict. They are
// only in memory and never leave the host: others read what [maillog.ForOutside] makes of them. Samples is for one goroutine at a time. The
// zero value works.
type Samples struct {
	order list.List // of *sample, the last used first
	by    map[netip.Prefix]*list.Element
}

type sample struct {
	prefix netip.Prefix
	lines  []string // a ring once it is full
	next   int
	seen   uint
}

// Add offers the line of an offence. The first 5 are redacted and kept. After that every 64th replaces the oldest, so that the samples stay
// recent and a flood costs next to nothing. Add does not keep line itself.
func (s *Samples) Add(p netip.Prefix, line []byte) {
	el := s.by[p]
	if el == nil {
		if s.by == nil {
			s.by = make(map[netip.Prefix]*list.Element)
		}
		if len(s.by) == samplePrefixes {
			last := s.order.Back()
			delete(s.by, last.Value.(*sample).prefix)
			s.order.Remove(last)
		}
		el = s.order.PushFront(&sample{prefix: p})
		s.by[p] = el
	} else {
		s.order.MoveToFront(el)
	}
	x := el.Value.(*sample)
	x.seen++
	if len(x.lines) < sampleLines {
		x.lines = append(x.lines, maillog.Redact(line))
		return
	}
	if x.seen%sampleEvery == 0 {
		x.lines[x.next] = maillog.Redact(line)
		x.next = (x.next + 1) % sampleLines
	}
}

// Get returns the lines of a prefix, the oldest first.
func (s *Samples) Get(p netip.Prefix) []string {
	el := s.by[p]
	if el == nil {
		return nil
	}
	x := el.Value.(*sample)
	return append(append([]string(nil), x.lines[x.next:]...), x.lines[:x.next]...)
}
