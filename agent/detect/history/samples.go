package history

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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

// logSamples keeps up to 5 log lines for each of the last 4096 offending prefixes, so that an operator can verify
// a verdict. The lines are saved with the evidence of a block, and never leave the host except as sanitized by
// [maillog.PublicExcerpt].
//
// An attack may produce thousands of lines, so the samples are a selection: the first line, which shows how the
// offences began, some later ones, the line that caused the verdict (a proposed block), and the latest line.
//
// The zero value is ready to use. logSamples is not safe for concurrent use.
type logSamples struct {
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
		return sampleLine{text: redactSample(line), redacted: true}
	}
	return sampleLine{text: string(line)}
}

// heloField matches the end of the line that Postfix logs for a rejection.
var heloField = regexp.MustCompile(` proto=E?SMTP( helo=<[\w.:\[\]-]{1,255}>)$`)

// redactSample is like maillog.Redact, but keeps the HELO name at the end of a line that it shortens. The page for
// blocked senders shows that name.
func redactSample(line []byte) string {
	text := maillog.Redact(line)
	if !strings.HasSuffix(text, "…") {
		return text
	}

	match := heloField.FindSubmatch(line)
	if match == nil {
		return text
	}
	field := match[1]
	return maillog.Redact(line[:len(line)-len(field)]) + maillog.Redact(field)
}

// Add records an offence's log line as the latest sample for prefix p. The first lines are kept. After that, every 64th
// line replaces the second oldest, so that the samples stay recent and a flood costs almost nothing.
// Add does not retain the slice.
func (s *logSamples) Add(p netip.Prefix, line []byte) {
	samples := s.byPrefix.Touch(p, maxSamplePrefixes)
	samples.linesSeen++
	samples.latest = append(samples.latest[:0], line[:min(len(line), maxLatestLen)]...)

	if len(samples.lines) < maxSampleLines || samples.linesSeen%sampleInterval == 0 {
		samples.moveLatestToLines()
	}
}

// moveLatestToLines keeps the latest line from being overwritten by the next one.
func (p *prefixSamples) moveLatestToLines() {
	p.lines = append(makeRoom(p.lines), newSampleLine(p.latest))
	p.latest = p.latest[:0]
}

// makeRoom removes the second oldest line if there is no room for another. The oldest line shows how the offences
// began.
func makeRoom[Line any](lines []Line) []Line {
	if len(lines) < maxSampleLines {
		return lines
	}
	return slices.Delete(lines, 1, 2)
}

// KeepLatest keeps the latest line for prefix p, because it has caused a verdict. Otherwise, the lines that follow
// while the verdict waits for a DNS lookup or for peers would replace it. Repeats of the verdict keep no further lines.
func (s *logSamples) KeepLatest(p netip.Prefix, now time.Time) {
	samples := s.byPrefix.Get(p)
	if samples == nil || now.Sub(samples.verdictAt).Abs() < verdictGap {
		return
	}

	samples.verdictAt = now
	if len(samples.latest) > 0 {
		samples.moveLatestToLines()
	}
}

// Get returns the redacted sample lines for a prefix, oldest first.
func (s *logSamples) Get(p netip.Prefix) []string {
	samples := s.byPrefix.Get(p)
	if samples == nil {
		return nil
	}

	lines := make([]string, len(samples.lines))
	for i := range lines {
		line := &samples.lines[i]
		if !line.redacted {
			*line = sampleLine{text: redactSample([]byte(line.text)), redacted: true}
		}
		lines[i] = line.text
	}

	if len(samples.latest) > 0 {
		lines = append(makeRoom(lines), redactSample(samples.latest))
	}
	return lines
}

// Edit replaces each stored line with the result of edit.
func (s *logSamples) Edit(edit func(line string) string) {
	for _, samples := range s.byPrefix.All() {
		for i := range samples.lines {
			samples.lines[i].text = edit(samples.lines[i].text)
		}
		samples.latest = []byte(edit(string(samples.latest)))
	}
}
