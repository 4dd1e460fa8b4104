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

// Samples keeps up to 5 log lines for each of the last 4096 offending prefixes, so that an operator can verify
// a verdict. The lines are saved with the evidence of a block, and never leave the host except as sanitized by
// [maillog.PublicExcerpt]. The zero value is ready to use. Samples is not safe for concurrent use.
type Samples struct {
	lru      list.List // *prefixSamples values, most recently used first
	byPrefix map[netip.Prefix]*list.Element
}

type prefixSamples struct {
	prefix    netip.Prefix
	lines     []sampleLine // used as a ring buffer once it is full
	nextIndex int
	linesSeen uint
}

// A sampleLine is redacted only when it is read, because that is slow and most samples never are. A line longer than
// maxRawSampleLen is redacted at once, which also shortens it.
type sampleLine struct {
	text     string
	redacted bool
}

const maxRawSampleLen = 400

func newSampleLine(line []byte) sampleLine {
	if len(line) > maxRawSampleLen {
		return sampleLine{maillog.Redact(line), true}
	}
	return sampleLine{text: string(line)}
}

// Add may store a copy of an offence's log line as a sample for prefix p. The first 5 lines are always stored.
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
		x.lines = append(x.lines, newSampleLine(line))
		return
	}
	if x.linesSeen%sampleInterval == 0 {
		x.lines[x.nextIndex] = newSampleLine(line)
		x.nextIndex = (x.nextIndex + 1) % maxSampleLines
	}
}

// Get returns the redacted sample lines for a prefix, oldest first.
func (s *Samples) Get(p netip.Prefix) []string {
	el := s.byPrefix[p]
	if el == nil {
		return nil
	}
	x := el.Value.(*prefixSamples)
	lines := make([]string, len(x.lines))
	for i := range lines {
		l := &x.lines[(x.nextIndex+i)%len(lines)]
		if !l.redacted {
			*l = sampleLine{maillog.Redact([]byte(l.text)), true}
		}
		lines[i] = l.text
	}
	return lines
}

// Edit replaces each stored line with the result of edit.
func (s *Samples) Edit(edit func(line string) string) {
	for _, el := range s.byPrefix {
		lines := el.Value.(*prefixSamples).lines
		for i := range lines {
			lines[i].text = edit(lines[i].text)
		}
	}
}
