package score

import (
	"container/list"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	maxSamplePrefixes = 4096
	maxSampleLines    = 5 // lines kept per prefix
	// sampleInterval controls how often a prefix's stored log lines are refreshed: once five are stored, every 64th new
	// line replaces the oldest.
	sampleInterval = 64
)

// Samples keeps up to 5 redacted log lines for each of the last 4096 offending prefixes, so that an operator can verify
// a verdict. The lines are saved with the evidence of a block, and never leave the host except as sanitized by
// [maillog.PublicExcerpt]. The zero value is ready to use. Samples is not safe for concurrent use.
type Samples struct {
	lru      list.List // *prefixSamples values, most recently used first
	byPrefix map[netip.Prefix]*list.Element
}

type prefixSamples struct {
	prefix    netip.Prefix
	lines     []string // redacted log lines; used as a ring buffer once it is full
	nextIndex int
	linesSeen uint
}

// Add may store a redacted copy of an offence's log line as a sample for prefix p. The first 5 lines are always stored.
// After that, every 64th line replaces the oldest, so that the samples stay recent and a flood costs almost nothing.
// Add does not retain the slice.
func (s *Samples) Add(p netip.Prefix, line []byte) {
	el := s.byPrefix[p]
	if el == nil {
		if s.byPrefix == nil {
			s.byPrefix = make(map[netip.Prefix]*list.Element)
		}
		if len(s.byPrefix) == maxSamplePrefixes {
			last := s.lru.Back()
			delete(s.byPrefix, last.Value.(*prefixSamples).prefix)
			s.lru.Remove(last)
		}
		el = s.lru.PushFront(&prefixSamples{prefix: p})
		s.byPrefix[p] = el
	} else {
		s.lru.MoveToFront(el)
	}
	x := el.Value.(*prefixSamples)
	x.linesSeen++
	if len(x.lines) < maxSampleLines {
		x.lines = append(x.lines, maillog.Redact(line))
		return
	}
	if x.linesSeen%sampleInterval == 0 {
		x.lines[x.nextIndex] = maillog.Redact(line)
		x.nextIndex = (x.nextIndex + 1) % maxSampleLines
	}
}

// Get returns the sample lines for a prefix, oldest first.
func (s *Samples) Get(p netip.Prefix) []string {
	el := s.byPrefix[p]
	if el == nil {
		return nil
	}
	x := el.Value.(*prefixSamples)
	return append(append([]string(nil), x.lines[x.nextIndex:]...), x.lines[:x.nextIndex]...)
}
