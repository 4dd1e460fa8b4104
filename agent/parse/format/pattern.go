package format

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file parses log line patterns. A pattern is literal text with placeholders:
//
//	{time} refused {ip}: no such user {recipient}
//
// After the timestamp, this one has the prefix "refused " and two segments: {ip} with the suffix ": no such user ", and
// {recipient} with none. {ip} and {session} are called anchors, because they identify the client. {text}, {login},
// {recipient} and {sender} are free text, which the client may choose, unless they are restricted to one word.
//
// These rules keep a client from forging the IP address in a matching line:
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
	fieldPort // the client's port, which links the transactions of a connection
	fieldID   // a single word, such as a queue ID

	// The remaining placeholders are text; see isText.
	fieldText
	fieldLogin
	fieldRecipient
	fieldRecipients // all recipients of a message, separated by spaces
	fieldSender
)

// isText reports whether the placeholder stands for text, rather than for a value with a fixed alphabet.
func (p placeholder) isText() bool { return p >= fieldText }

var placeholderNames = []string{
	"ip", "session", "number", "port", "id", "text", "login", "recipient", "recipients", "sender",
}

const allPlaceholders = "{time}, {ip}, {session}, {number}, {port}, {id}, {word}, {text}, {login}, {recipient}, " +
	"{recipients} and {sender}"

// A segment is a placeholder and the literal text that follows it.
type segment struct {
	placeholder placeholder
	word        bool // the value has no spaces, control characters or double quotes
	quoted      bool // the value is free text in double quotes
	suffix      []byte
}

// String returns the placeholder as it is written in a pattern.
func (s segment) String() string {
	switch name := placeholderNames[s.placeholder]; {
	case !s.word:
		return "{" + name + "}"
	case s.placeholder == fieldText:
		return "{word}"
	default:
		return "{" + name + ":word}"
	}
}

// isAnchor reports whether the value identifies the client.
func (s segment) isAnchor() bool { return s.placeholder == fieldIP || s.placeholder == fieldSession }

// isFreeText reports whether a client can put arbitrary text into the value.
func (s segment) isFreeText() bool { return s.placeholder.isText() && !s.word }

// isUnbounded reports whether a client can imitate the text that follows the value.
func (s segment) isUnbounded() bool { return s.isFreeText() && !s.quoted }

var errNoClient = hint.New("mark the client's IP address with {ip}; "+
	"if it is on another line, mark the ID that both lines share with {session}",
	"the pattern does not identify the client")

// A pattern is a parsed pattern line of a format file.
type pattern struct {
	kind       uint8 // event kind, or 0 for a step
	step       Step
	lineNumber int
	format     *Format

	syslogTag string // syslog tag; empty if the pattern begins with {time}
	prefix    []byte // literal text before the first segment
	segments  []segment

	firstTextSegment     int  // index of the first segment with free text, or the number of segments
	firstBackwardSegment int  // index of the first segment that is matched from the end of the line
	needsEscapeSample    bool // the pattern is safe only if the program escapes quotes
}

// timePrefixes are the ways to write the timestamp. All of them match one with or without brackets and a colon.
var timePrefixes = []string{"{time} ", "{time}: ", "[{time}] ", "[{time}]: "}

// parsePattern parses a pattern of the form "{time} ..." or "TAG: ...".
func parsePattern(kind uint8, step Step, s string) (*pattern, error) {
	tag, s, err := cutTimeOrTag(s)
	if err != nil {
		return nil, err
	}

	p := &pattern{kind: kind, step: step, syslogTag: tag}
	if err := p.splitSegments(strings.TrimSpace(s)); err != nil {
		return nil, err
	}
	if err := p.validateSegments(); err != nil {
		return nil, err
	}
	return p, p.chooseDirection()
}

// cutTimeOrTag removes the timestamp or the syslog tag from the start of a pattern. tag is empty for a timestamp.
func cutTimeOrTag(s string) (tag, rest string, err error) {
	for _, prefix := range timePrefixes {
		if rest, ok := strings.CutPrefix(s, prefix); ok {
			return "", rest, nil
		}
	}

	tag, rest, ok := strings.Cut(s, ": ")
	if !ok || tag == "" || strings.Trim(tag, idBytes) != "" {
		const help = "for a line from syslog or the journal, or one without a timestamp, " +
			"write the program's name first, as in `auth_failure gateway: login failed from {ip}`"
		return "", "", hint.New(help, "a pattern must start with {time}, or with a syslog tag and a colon")
	}
	return tag, rest, nil
}

// splitSegments splits text into the pattern's prefix and segments.
func (p *pattern) splitSegments(text string) error {
	literal := &p.prefix // the literal to which text is currently added
	for {
		before, afterBrace, _ := strings.Cut(text, "{")
		written, after, ok := strings.Cut(afterBrace, "}")
		if !ok {
			break
		}
		*literal = append(*literal, before...)

		name, isWord := strings.CutSuffix(written, ":word")
		if written == "word" {
			name = "text"
			isWord = true
		}
		if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz_") != "" { // a literal brace
			*literal = append(*literal, '{')
			text = afterBrace
			continue
		}

		index := slices.Index(placeholderNames, name)
		isMisplaced := isWord && !placeholder(index).isText()
		if index < 0 || isMisplaced {
			return hint.New("use one of "+allPlaceholders, "unknown or misplaced placeholder {%s}", written)
		}

		seg := segment{placeholder: placeholder(index), word: isWord}
		seg.quoted = seg.isFreeText() && bytes.HasSuffix(*literal, []byte(`"`)) && strings.HasPrefix(after, `"`)
		p.segments = append(p.segments, seg)
		literal = &p.segments[len(p.segments)-1].suffix
		text = after
	}

	*literal = append(*literal, text...)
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
	for i := range p.segments {
		if err := p.validateSegment(i); err != nil {
			return err
		}
	}

	if !slices.ContainsFunc(p.segments, segment.isAnchor) {
		return errNoClient
	}
	return p.validateStep()
}

// validateSegment checks that segment i is no forbidden repetition and has one possible end.
func (p *pattern) validateSegment(i int) error {
	seg := p.segments[i]
	isLast := i == len(p.segments)-1
	mustBeUnique := seg.isAnchor() || seg.placeholder == fieldPort || seg.placeholder > fieldText
	isSameField := func(other segment) bool { return other.placeholder == seg.placeholder }

	switch {
	case mustBeUnique && slices.ContainsFunc(p.segments[:i], isSameField):
		return hint.New("use {id} or {text} for other variable parts", "%s appears twice", seg)
	case !isLast && len(seg.suffix) == 0:
		return hint.New("use a single {word} or {text} for both",
			"%s and %s must be separated by literal text", seg, p.segments[i+1])
	case !isLast && seg.word && wordLen(seg.suffix) == len(seg.suffix):
		return hint.New("let the placeholder cover the text up to the next space or quote, or use {id}",
			"the end of %s is ambiguous, because no space or quote separates it from %s", seg, p.segments[i+1])
	case seg.absorbsSuffix():
		return hint.New("let the placeholder cover that character and the rest of the word",
			"the end of %s is ambiguous, because its value can contain the %q that follows it", seg, seg.suffix[0])
	}
	return nil
}

// absorbsSuffix reports whether the segment is an ID or number whose value can contain the byte that follows it.
func (s segment) absorbsSuffix() bool {
	isIDOrNumber := s.placeholder != fieldIP && !s.placeholder.isText()
	return isIDOrNumber && s.valueBytes().leading(s.suffix) > 0 && !s.endsAtDot()
}

// endsAtDot reports whether the segment is a session ID that a transaction number follows, as in {session}.{number}.
func (s segment) endsAtDot() bool {
	return s.placeholder == fieldSession && bytes.HasPrefix(s.suffix, []byte("."))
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

	// Only the anchors that follow free text are at risk.
	var atRisk []int
	for i := p.firstTextSegment; i < n; i++ {
		if p.segments[i].isAnchor() {
			atRisk = append(atRisk, i)
		}
	}
	if len(atRisk) == 0 {
		return nil
	}

	anchor := atRisk[0]
	lastAnchor := slices.Max(atRisk)
	textFollows := slices.ContainsFunc(p.segments[anchor:], segment.isFreeText)

	// Relying on quotes needs a sample, so prefer matching from the end if that reaches all anchors.
	isFirstAnchor := !slices.ContainsFunc(p.segments[:anchor], segment.isAnchor)
	isTextQuoted := !slices.ContainsFunc(p.segments[:lastAnchor], segment.isUnbounded)
	isReachableFromEnd := isFirstAnchor && !textFollows
	if isTextQuoted && !isReachableFromEnd {
		p.needsEscapeSample = true
		return nil
	}
	if textFollows {
		return hint.New(p.bothSidesHint(anchor, lastAnchor),
			"client-controlled text appears both before and after the IP address, "+
				"so a client could forge the IP address")
	}

	p.firstBackwardSegment = anchor
	return p.validateFromEnd()
}

// bothSidesHint names the placeholders that have to change if a pattern has free text on both sides of an anchor.
func (p *pattern) bothSidesHint(anchor, lastAnchor int) string {
	listSegments := func(from, to int, include func(segment) bool) string {
		var names []string
		for i := from; i < to; i++ {
			if !include(p.segments[i]) {
				continue
			}
			before := p.literalBefore(i)
			lastWord := before[bytes.LastIndexByte(before, ' ')+1:]
			names = append(names, fmt.Sprintf("`%s%s`", lastWord, p.segments[i]))
		}
		return strings.Join(names, " and ")
	}

	const help = "narrow either %s before the address, or %s after it: " +
		"use {id} or {number} for a value that the program generates, " +
		"{word} or {login:word} for one that can never contain a space, " +
		`and "{text}" for one that the program quotes; if none applies, this line is not safe to use`
	before := listSegments(0, lastAnchor, segment.isUnbounded)
	after := listSegments(anchor, len(p.segments), segment.isFreeText)
	return fmt.Sprintf(help, before, after)
}

// validateFromEnd checks a pattern that is matched backwards from the end of the line. It must start with fixed text,
// and the literal before each placeholder must have a byte that cannot be part of its value.
func (p *pattern) validateFromEnd() error {
	hasFixedText := func(s segment) bool { return len(bytes.TrimSpace(s.suffix)) > 0 }
	if len(p.prefix) == 0 && !slices.ContainsFunc(p.segments[:p.firstTextSegment], hasFixedText) {
		const help = "use {id} or {word} for the values that the program generates at the start of the line, " +
			"and include the fixed text that follows them"
		return hint.New(help,
			"the pattern starts with client-controlled text, so a client could make other lines match")
	}

	for i := p.firstBackwardSegment; i < len(p.segments); i++ {
		seg := p.segments[i]
		before := p.literalBefore(i)
		if seg.valueBytes().trailing(before) == len(before) {
			return hint.New("include more of the preceding literal text in the pattern, up to a space",
				"the start of %s is ambiguous, because its value can contain the %q that precedes it", seg, before)
		}
	}
	return nil
}
