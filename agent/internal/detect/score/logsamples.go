package score

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/recent"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	maxSamplePrefixes = 4096
	maxSampleLines    = 5 // lines per prefix
	// sampleInterval controls how often a prefix's stored log lines are refreshed: once there are maxSampleLines, every
	// 64th new line replaces the second oldest.
	sampleInterval = 64
	// maxLatestLen is the length at which the latest line is cut. It exceeds what maillog.Redact examines, so that
	// Redact recognizes a line that may end within an email address.
	maxLatestLen = 2048 + 1
	// verdictGap is the time after which a verdict no longer counts as a repeat of the previous one.
	verdictGap = time.Minute
)

// Samples keeps up to 5 log lines for each of the last 4096 offending prefixes, so that an operator can verify
// a verdict. The lines are saved with the evidence of a block, and never leave the host except as sanitized by
// [maillog.PublicExcerpt]. The zero value is ready to use. Samples is not safe for concurrent use.
type Samples struct {
	byPrefix recent.LRU[netip.Prefix, prefixSamples]
}

type prefixSamples struct {
	lines     []sampleLine // oldest first
	linesSeen uint
	latest    []byte    // the latest line, unless it is in lines; the buffer is reused
	verdictAt time.Time // when KeepLatest last kept a line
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

// Add records an offence's log line as the latest sample for prefix p. The first lines are kept. After that, every 64th
// line replaces the second oldest, so that the samples stay recent and a flood costs almost nothing.
// Add does not retain the slice.
func (s *Samples) Add(p netip.Prefix, line []byte) {
	x := s.byPrefix.Touch(p, maxSamplePrefixes)
	x.linesSeen++
	x.latest = append(x.latest[:0], line[:min(len(line), maxLatestLen)]...)
	if len(x.lines) < maxSampleLines || x.linesSeen%sampleInterval == 0 {
		x.keepLatest()
	}
}

func (x *prefixSamples) keepLatest() {
	x.lines = append(makeRoom(x.lines), newSampleLine(x.latest))
	x.latest = x.latest[:0]
}

// makeRoom removes the second oldest line if there is no room for another. The oldest line shows how the offences
// began.
func makeRoom[Line any](lines []Line) []Line {
	if len(lines) < maxSampleLines {
		return lines
	}
	return slices.Delete(lines, 1, 2)
}

// KeepLatest keeps the latest line for prefix p, because it has caused a verdict. More lines may follow while the
// verdict waits for a DNS lookup or for peers.
func (s *Samples) KeepLatest(p netip.Prefix, now time.Time) {
	x := s.byPrefix.Get(p)
	if x == nil || now.Sub(x.verdictAt).Abs() < verdictGap {
		return
	}

	x.verdictAt = now
	if len(x.latest) > 0 {
		x.keepLatest()
	}
}

// Get returns the redacted sample lines for a prefix, oldest first.
func (s *Samples) Get(p netip.Prefix) []string {
	x := s.byPrefix.Get(p)
	if x == nil {
		return nil
	}

	lines := make([]string, len(x.lines))
	for i := range lines {
		l := &x.lines[i]
		if !l.redacted {
			*l = sampleLine{maillog.Redact([]byte(l.text)), true}
		}
		lines[i] = l.text
	}
	if len(x.latest) > 0 {
		lines = append(makeRoom(lines), maillog.Redact(x.latest))
	}
	return lines
}

// Edit replaces each stored line with the result of edit.
func (s *Samples) Edit(edit func(line string) string) {
	for _, x := range s.byPrefix.All() {
		for i := range x.lines {
			x.lines[i].text = edit(x.lines[i].text)
		}
		x.latest = []byte(edit(string(x.latest)))
	}
}
