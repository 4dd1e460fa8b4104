package format

import (
	"bytes"
	"fmt"
)

// excerptLen is the number of bytes of a line or pattern that an explanation quotes.
const excerptLen = 40

// Explain returns the reason for the result of matching b: which pattern matches it, or else how far the closest
// pattern matches. For example:
//
//	the pattern on line 3 matches up to `login failed for bob from ` and then expects {ip}, but finds `localhost`
func (patterns Patterns) Explain(b []byte) string {
	var m Match
	if patterns.Match(b, &m) {
		return fmt.Sprintf("it matches the pattern on line %d", m.pattern.lineNumber)
	}
	if m.conflict != nil {
		return fmt.Sprintf("the pattern on line %d and another one find different clients in it, "+
			"so one of them can be forged; add literal text that tells them apart", m.conflict.lineNumber)
	}

	// The closest pattern is the one that leaves the least text unmatched.
	var closest attempt
	var missing []byte
	for _, p := range patterns {
		a := attempt{pattern: p, line: appendPlain(nil, b), mayBeTruncated: len(b) > maxUntruncatedLen}
		a.run() // it fails, because no pattern has matched above
		restOfLiteral := a.consumePartialLiteral()
		if closest.pattern == nil || len(a.rest()) < len(closest.rest()) {
			closest = a
			missing = restOfLiteral
		}
	}

	if closest.pattern == nil {
		return "no pattern applies to it"
	}
	return fmt.Sprintf("the pattern on line %d %s", closest.pattern.lineNumber, closest.describeFailure(missing))
}

// consumePartialLiteral extends the matched part of the line into the literal at which the attempt failed, if any. It
// returns the rest of that literal.
func (a *attempt) consumePartialLiteral() (missing []byte) {
	if a.failure != failedLiteral {
		return nil
	}

	literal := a.pattern.literalBefore(a.segment + 1) // the suffix of the failed segment, or the prefix
	if a.backward {
		return literal
	}

	n := commonLiteralLen(a.rest(), literal)
	a.start += n
	return literal[n:]
}

// describeFailure completes the sentence "the pattern on line N ..." for a failed attempt. missing is the result of
// consumePartialLiteral.
func (a *attempt) describeFailure(missing []byte) string {
	want := "the end of the line"
	switch a.failure {
	case failedLength:
		return fmt.Sprintf("is matched from the end of the line, "+
			"which may be truncated if it has more than %d bytes", maxUntruncatedLen)
	case failedBackslash:
		return "cannot find the end of a quoted value, " +
			"because the format does not say that the program escapes backslashes; " + backslashHint
	case failedLiteral:
		want = quoteHead(missing)
	case failedValue:
		seg := a.pattern.segments[a.segment]
		want = seg.String()
		if len(seg.suffix) > 0 && !a.backward {
			want += " and then " + quoteHead(seg.suffix)
		}
	}

	switch {
	case a.backward && a.end == len(a.line):
		return fmt.Sprintf("expects %s at the end of the line, but finds %s", want, quoteTail(a.line))
	case a.backward:
		return fmt.Sprintf("matches the end of the line, %s, and expects %s before it, but finds %s",
			quoteHead(a.line[a.end:]), want, quoteTail(a.line[:a.end]))
	case a.start == 0:
		return fmt.Sprintf("expects %s at the start of the message, but finds %s", want, quoteHead(a.line))
	}
	return fmt.Sprintf("matches up to %s and then expects %s, but finds %s",
		quoteTail(a.line[:a.start]), want, quoteHead(a.rest()))
}

// quoteHead quotes the start of b.
func quoteHead(b []byte) string {
	switch {
	case len(b) == 0:
		return "the end of the line"
	case len(b) > excerptLen:
		return quote(b[:excerptLen]) + "..."
	}
	return quote(b)
}

// quoteTail quotes the end of b.
func quoteTail(b []byte) string {
	if len(b) > excerptLen {
		return "..." + quote(b[len(b)-excerptLen:])
	}
	return quote(b)
}

// quote uses backquotes if possible, so that the quotes and backslashes of a log line appear unchanged.
func quote(b []byte) string { return fmt.Sprintf("%#q", bytes.ToValidUTF8(b, nil)) }
