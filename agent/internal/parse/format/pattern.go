package format

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
)

// This file parses log line patterns. These rules keep a client from forging the IP address in a matching line:
//
//   - A pattern matches the whole line, and each placeholder has exactly one possible end. There is no backtracking, so
//     matching takes linear time.
//   - The address is located from one end of the line. Only text that a client cannot extend may appear between that
//     end and the address: literals, and placeholders that cannot contain the text that delimits them.
//   - Quoted client text may precede the address if a sample proves that the program escapes quotes in it.

// A placeholder is a variable field of a pattern, such as {ip}.
type placeholder uint8

const (
	fieldIP      placeholder = iota // IPv4 or IPv6 address, with or without brackets
	fieldSession                    // session or message ID, which links a line without an IP address to its client
	fieldNumber
	fieldID // a single word, such as a queue ID
	fieldText
	fieldLogin
	fieldRecipient
	fieldSender
)

var placeholderNames = []string{"ip", "session", "number", "id", "text", "login", "recipient", "sender"}

const allPlaceholders = "{time}, {ip}, {session}, {number}, {id}, {word}, {text}, {login}, {recipient} and {sender}"

// A segment is a placeholder and the literal text that follows it.
type segment struct {
	placeholder placeholder
	word        bool // the value has no spaces, control characters or double quotes
	quoted      bool // the value is free text in double quotes
	suffix      []byte
}

// String returns the placeholder as it is written in a pattern.
func (x segment) String() string {
	switch name := placeholderNames[x.placeholder]; {
	case !x.word:
		return "{" + name + "}"
	case x.placeholder == fieldText:
		return "{word}"
	default:
		return "{" + name + ":word}"
	}
}

// isAnchor reports whether the value identifies the client.
func (x segment) isAnchor() bool { return x.placeholder <= fieldSession }

// isFreeText reports whether a client can put arbitrary text into the value.
func (x segment) isFreeText() bool { return x.placeholder >= fieldText && !x.word }

// isUnbounded reports whether a client can imitate the text that follows the value.
func (x segment) isUnbounded() bool { return x.isFreeText() && !x.quoted }

type pattern struct {
	kind                 uint8 // event kind; 0 if the pattern only links a session ID to an IP address
	lineNumber           int
	format               *Format
	syslogTag            string // syslog tag; empty if the pattern begins with {time}
	prefix               []byte // literal text before the first segment
	segments             []segment
	firstTextSegment     int // index of the first segment with free text, or the number of segments
	firstBackwardSegment int // index of the first segment that is matched from the end of the line
	needsEscapeSample    bool
}

// timePrefixes are the ways to write the timestamp. All of them match one with or without brackets and a colon.
var timePrefixes = []string{"{time} ", "{time}: ", "[{time}] ", "[{time}]: "}

// parsePattern parses a pattern of the form "{time} ..." or "TAG: ...".
func parsePattern(kind uint8, s string) (*pattern, error) {
	p := &pattern{kind: kind}
	if i := slices.IndexFunc(timePrefixes, func(t string) bool { return strings.HasPrefix(s, t) }); i >= 0 {
		s = s[len(timePrefixes[i]):]
	} else {
		tag, rest, ok := strings.Cut(s, ": ")
		if !ok || tag == "" || strings.Trim(tag, idBytes) != "" {
			return nil, hint.New("for a line from syslog or the journal, or one without a timestamp, write the program's name first, as in `auth_failure gateway: login failed from {ip}`",
				"a pattern must start with {time}, or with a syslog tag and a colon")
		}
		p.syslogTag = tag
		s = rest
	}
	if err := p.splitSegments(strings.TrimSpace(s)); err != nil {
		return nil, err
	}
	if err := p.validateSegments(); err != nil {
		return nil, err
	}
	return p, p.chooseDirection()
}

// splitSegments splits s into the pattern's prefix and segments.
func (p *pattern) splitSegments(s string) error {
	literal := &p.prefix
	for {
		i := strings.IndexByte(s, '{')
		j := strings.IndexByte(s[i+1:], '}')
		if i < 0 || j < 0 {
			break
		}
		written := s[i+1 : i+1+j]
		name, word := strings.CutSuffix(written, ":word")
		if written == "word" {
			name = "text"
			word = true
		}
		if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz_") != "" { // a literal brace
			*literal, s = append(*literal, s[:i+1]...), s[i+1:]
			continue
		}
		n := slices.Index(placeholderNames, name)
		if n < 0 || word && placeholder(n) < fieldText {
			return hint.New("use one of "+allPlaceholders, "unknown or misplaced placeholder {%s}", written)
		}
		*literal, s = append(*literal, s[:i]...), s[i+j+2:]
		x := segment{placeholder: placeholder(n), word: word}
		x.quoted = x.isFreeText() && bytes.HasSuffix(*literal, []byte(`"`)) && strings.HasPrefix(s, `"`)
		p.segments = append(p.segments, x)
		literal = &p.segments[len(p.segments)-1].suffix
	}
	*literal = append(*literal, s...)
	return nil
}

// literalBefore returns the literal text that precedes segment i.
func (p *pattern) literalBefore(i int) []byte {
	if i == 0 {
		return p.prefix
	}
	return p.segments[i-1].suffix
}

// validateSegments checks that the pattern identifies the client and that each placeholder has one possible end.
func (p *pattern) validateSegments() error {
	anchors := 0
	for i, x := range p.segments {
		if x.isAnchor() {
			anchors++
		}
		last := i == len(p.segments)-1
		repeated := slices.ContainsFunc(p.segments[:i], func(o segment) bool { return o.placeholder == x.placeholder })
		switch {
		case repeated && (x.isAnchor() || x.placeholder > fieldText):
			return hint.New("use {id} or {text} for other variable parts", "%s appears twice", x)
		case !last && len(x.suffix) == 0:
			return hint.New("use a single {word} or {text} for both", "%s and %s must be separated by literal text", x, p.segments[i+1])
		case x.word && !last && wordLen(x.suffix) == len(x.suffix):
			return hint.New("let the placeholder cover the text up to the next space or quote, or use {id}", "the end of %s is ambiguous, because no space or quote separates it from %s", x, p.segments[i+1])
		case x.placeholder != fieldIP && x.placeholder < fieldText && len(x.suffix) > 0 && allowedByteSets[x.placeholder][x.suffix[0]] && !x.endsAtDot():
			return hint.New("let the placeholder cover that character and the rest of the word", "the end of %s is ambiguous, because its value can contain the %q that follows it", x, x.suffix[0])
		}
	}
	if anchors == 0 || p.kind == 0 && anchors < 2 {
		return hint.New("mark the client's IP address with {ip}; if it is on another line, mark the ID that both lines share with {session}", "the pattern does not identify the client")
	}
	return nil
}

// endsAtDot reports whether the segment is a session ID that a transaction number follows, as in {session}.{number}.
func (x segment) endsAtDot() bool {
	return x.placeholder == fieldSession && bytes.HasPrefix(x.suffix, []byte("."))
}

// chooseDirection decides which segments are matched from the start of the line and which from its end. Free text must
// not be able to shift {ip} or {session}. Matching from the start is safe if all free text before them is quoted, and
// matching from the end is safe if no free text follows them.
func (p *pattern) chooseDirection() error {
	n := len(p.segments)
	p.firstTextSegment = n
	p.firstBackwardSegment = n
	if i := slices.IndexFunc(p.segments, segment.isFreeText); i >= 0 {
		p.firstTextSegment = i
	}
	anchor := slices.IndexFunc(p.segments[p.firstTextSegment:], segment.isAnchor) // the first one after free text
	if anchor < 0 {
		return nil
	}
	anchor += p.firstTextSegment
	lastAnchor := anchor + 1 + slices.IndexFunc(p.segments[anchor+1:], segment.isAnchor)
	textFollows := slices.ContainsFunc(p.segments[anchor:], segment.isFreeText)
	// Quotes need a sample, so they are relied on only if the anchors cannot all be reached from the end.
	isFirstAnchor := !slices.ContainsFunc(p.segments[:anchor], segment.isAnchor)
	switch quoted := !slices.ContainsFunc(p.segments[:lastAnchor], segment.isUnbounded); {
	case quoted && (textFollows || !isFirstAnchor):
		p.needsEscapeSample = true
		return nil
	case textFollows:
		return hint.New(p.bothSidesHint(anchor, lastAnchor), "client-controlled text appears both before and after the IP address, so a client could forge the IP address")
	}
	p.firstBackwardSegment = anchor
	return p.validateFromEnd()
}

// bothSidesHint names the placeholders that have to change if a pattern has free text on both sides of an anchor.
func (p *pattern) bothSidesHint(anchor, lastAnchor int) string {
	list := func(from, to int, is func(segment) bool) string {
		var names []string
		for i := from; i < to; i++ {
			if before := p.literalBefore(i); is(p.segments[i]) {
				names = append(names, fmt.Sprintf("`%s%s`", before[bytes.LastIndexByte(before, ' ')+1:], p.segments[i]))
			}
		}
		return strings.Join(names, " and ")
	}
	return fmt.Sprintf("narrow either %s before the address, or %s after it: use {id} or {number} for a value that the program generates, "+
		`{word} or {login:word} for one that can never contain a space, and "{text}" for one that the program quotes; if none applies, this line is not safe to use`,
		list(0, lastAnchor, segment.isUnbounded), list(anchor, len(p.segments), segment.isFreeText))
}

// validateFromEnd checks a pattern that is matched backwards from the end of the line. It must start with fixed text,
// and the literal before each placeholder must have a byte that cannot be part of its value.
func (p *pattern) validateFromEnd() error {
	if len(p.prefix) == 0 && !slices.ContainsFunc(p.segments[:p.firstTextSegment], func(x segment) bool { return len(bytes.TrimSpace(x.suffix)) > 0 }) {
		return hint.New("use {id} or {word} for the values that the program generates at the start of the line, and include the fixed text that follows them",
			"the pattern starts with client-controlled text, so a client could make other lines match")
	}
	for i := p.firstBackwardSegment; i < len(p.segments); i++ {
		x := p.segments[i]
		before := p.literalBefore(i)
		if x.valueBytes().trailing(before) == len(before) {
			return hint.New("include more of the preceding literal text in the pattern, up to a space", "the start of %s is ambiguous, because its value can contain the %q that precedes it", x, before)
		}
	}
	return nil
}
