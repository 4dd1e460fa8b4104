package format

import (
	"bytes"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
)

// This file parses and matches log line patterns. These rules keep a client from forging the IP address in a matching
// line:
//
//   - A pattern matches the whole line, and each placeholder has exactly one possible end. There is no backtracking, so
//     matching takes linear time.
//   - The address is located from one end of the line. Only text that a client cannot control may appear between that
//     end and the address: literals, and placeholders that cannot contain the first byte of the next literal.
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

const allPlaceholders = "{time}, {ip}, {session}, {number}, {id}, {text}, {login}, {recipient} and {sender}"

// isClientControlled reports whether a client can put arbitrary text into the placeholder.
func (p placeholder) isClientControlled() bool { return p >= fieldText }

// A segment is a placeholder and the literal text that follows it.
type segment struct {
	placeholder placeholder
	quoted      bool // the placeholder is client text in double quotes
	suffix      []byte
}

type pattern struct {
	kind                 uint8 // event kind; 0 if the pattern only links a session ID to an IP address
	lineNumber           int
	format               *Format
	syslogTag            string // syslog tag; empty if the pattern begins with {time}
	prefix               []byte // literal text before the first segment
	segments             []segment
	firstBackwardSegment int // index of the first segment that is matched from the end of the line
	needsEscapeSample    bool
}

// parsePattern parses a pattern of the form "{time} ..." or "TAG: ...".
func parsePattern(kind uint8, s string) (*pattern, error) {
	p := &pattern{kind: kind}
	s, hasTime := strings.CutPrefix(s, "{time} ")
	if !hasTime {
		tag, rest, ok := strings.Cut(s, ": ")
		if !ok || tag == "" || strings.Trim(tag, idBytes) != "" {
			return nil, hint.New(examplePattern, "a pattern must start with {time}, or with a syslog tag and a colon")
		}
		p.syslogTag, s = tag, rest
	}
	words, placeholders, err := splitPlaceholders(strings.TrimSpace(s))
	if err != nil {
		return nil, err
	}
	p.prefix = words[0]
	for i, x := range placeholders {
		p.segments = append(p.segments, segment{placeholder: x, suffix: words[i+1], quoted: x.isClientControlled() && bytes.HasSuffix(words[i], []byte(`"`)) && bytes.HasPrefix(words[i+1], []byte(`"`))})
	}
	return p, p.validate()
}

// splitPlaceholders splits s into placeholders and the literals around them. It returns one more literal than
// placeholders.
func splitPlaceholders(s string) (words [][]byte, placeholders []placeholder, err error) {
	word := ""
	for s != "" {
		i := strings.IndexByte(s, '{')
		j := strings.IndexByte(s[i+1:], '}')
		if i < 0 || j < 0 {
			break
		}
		name := s[i+1 : i+1+j]
		n := slices.Index(placeholderNames, name)
		if n < 0 && (name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz_") != "") { // a literal brace
			word, s = word+s[:i+1], s[i+1:]
			continue
		}
		if n < 0 {
			return nil, nil, hint.New("use one of "+allPlaceholders, "unknown or misplaced placeholder {%s}", name)
		}
		words, placeholders = append(words, []byte(word+s[:i])), append(placeholders, placeholder(n))
		word, s = "", s[i+j+2:]
	}
	return append(words, []byte(word+s)), placeholders, nil
}

// validate rejects a pattern that would let a client forge the logged IP address. It also decides whether the pattern
// is matched from the start or from the end of the line.
func (p *pattern) validate() error {
	anchors, last := 0, -1
	for i, x := range p.segments {
		switch {
		case x.placeholder == fieldIP || x.placeholder == fieldSession:
			anchors++
			last = i
			if slices.ContainsFunc(p.segments[:i], func(o segment) bool { return o.placeholder == x.placeholder }) {
				return hint.New("use {id} or {text} for other variable parts", "{%s} appears twice", placeholderNames[x.placeholder])
			}
		case x.placeholder >= fieldLogin && slices.ContainsFunc(p.segments[:i], func(o segment) bool { return o.placeholder == x.placeholder }):
			return hint.New("use {text} for other variable parts", "{%s} appears twice", placeholderNames[x.placeholder])
		}
		if i+1 < len(p.segments) && len(x.suffix) == 0 {
			return hint.New("use a single {text} for both", "{%s} and {%s} must be separated by literal text", placeholderNames[x.placeholder], placeholderNames[p.segments[i+1].placeholder])
		}
		if len(x.suffix) > 0 && x.placeholder != fieldIP && !x.placeholder.isClientControlled() && strings.IndexByte(allowedBytes(x.placeholder), x.suffix[0]) >= 0 {
			return hint.New("let the placeholder cover that character, or use {text}", "the end of {%s} is ambiguous, because its value can contain the %q that follows it", placeholderNames[x.placeholder], x.suffix[0])
		}
	}
	if anchors == 0 || p.kind == 0 && anchors < 2 {
		return hint.New("mark the client's IP address with {ip}; if it is on another line, mark the ID that both lines share with {session}", "the pattern does not identify the client")
	}
	// Client-controlled text must not be able to shift the {ip} and {session} fields. Matching from the left is safe if
	// all such text before them is quoted. Matching from the right is safe if no such text follows them.
	left := p.segments[:last+1]
	open := func(x segment) bool { return x.placeholder.isClientControlled() && !x.quoted }
	client := func(x segment) bool { return x.placeholder.isClientControlled() }
	first := slices.IndexFunc(p.segments, func(x segment) bool { return x.placeholder == fieldIP || x.placeholder == fieldSession })
	switch {
	case !slices.ContainsFunc(left, client):
		p.firstBackwardSegment = len(p.segments)
	case !slices.ContainsFunc(p.segments[first:], client):
		if p.firstBackwardSegment = first; len(p.prefix) == 0 {
			return hint.New("extend the pattern to include the fixed text at the start of the line", "the pattern starts with client-controlled text, so a client could make other lines match")
		}
		return p.validateFromEnd()
	case !slices.ContainsFunc(left, open):
		p.firstBackwardSegment, p.needsEscapeSample = len(p.segments), true
	default:
		return hint.New("use another log line for this event, one with no client-controlled text between the IP address and either the start or the end of the line",
			"client-controlled text appears both before and after the IP address, so a client could forge the IP address")
	}
	return nil
}

// validateFromEnd checks a pattern that is matched backwards from the end of the line. It returns an error if the start
// of a placeholder is ambiguous, because the preceding literal could be part of its value.
func (p *pattern) validateFromEnd() error {
	for i := max(1, p.firstBackwardSegment); i < len(p.segments); i++ {
		before, of := p.segments[i-1].suffix, allowedBytes(p.segments[i].placeholder)
		if strings.Trim(string(before), of) == "" || p.segments[i].placeholder != fieldIP && strings.IndexByte(of, before[len(before)-1]) >= 0 {
			return hint.New("include more of the preceding literal text in the pattern", "the start of {%s} is ambiguous, because its value can contain the %q that precedes it", placeholderNames[p.segments[i].placeholder], before)
		}
	}
	return nil
}

const (
	digits  = "0123456789"
	idBytes = digits + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_.+/=-"
	ipBytes = digits + "abcdefABCDEF:."
)

// allowedBytes returns the character set of a placeholder that is not client-controlled.
func allowedBytes(p placeholder) string {
	switch p {
	case fieldIP:
		return ipBytes
	case fieldNumber:
		return digits
	}
	return idBytes
}

// A byteSet is a lookup table that is true for each byte in the set.
type byteSet [256]bool

func newByteSet(s string) *byteSet {
	var is byteSet
	for i := range len(s) {
		is[s[i]] = true
	}
	return &is
}

var allowedByteSets = [...]*byteSet{fieldIP: newByteSet(ipBytes), fieldSession: newByteSet(idBytes), fieldNumber: newByteSet(digits), fieldID: newByteSet(idBytes)}

// maxUntruncatedLen is the longest message that is assumed not to be truncated. No syslogd truncates a line before 1024
// bytes, including its header (RFC 3164, section 4.1).
const maxUntruncatedLen = 800

// match reports whether b, the text after the timestamp or syslog tag, matches the pattern. It stores the placeholder
// values in f.
func (p *pattern) match(b []byte, f *Match) bool {
	if !hasLiteralPrefix(b, p.prefix) || p.firstBackwardSegment < len(p.segments) && len(b) > maxUntruncatedLen {
		return false
	}
	b = b[len(p.prefix):]
	for i := len(p.segments) - 1; i >= p.firstBackwardSegment; i-- {
		x := &p.segments[i]
		n := len(b) - len(x.suffix)
		if n < 0 || !hasLiteralPrefix(b[n:], x.suffix) {
			return false
		}
		at := 0
		if i > 0 {
			at = x.findStart(b[:n], p.segments[i-1].suffix)
		}
		if at >= n || !x.isValidValue(b[at:n]) {
			return false
		}
		f.setField(x.placeholder, b[at:n])
		b = b[:at]
	}
	for i := range p.firstBackwardSegment {
		x := &p.segments[i]
		n := len(b) - len(x.suffix)
		// Search for the end of the placeholder's value. No search is needed if the text after its literal suffix was
		// already matched backwards from the end of the line.
		if i < p.firstBackwardSegment-1 || p.firstBackwardSegment == len(p.segments) {
			n = x.findEnd(b, f)
		}
		if n < 0 || n == 0 && !x.placeholder.isClientControlled() || !hasLiteralPrefix(b[n:], x.suffix) {
			return false
		}
		f.setField(x.placeholder, b[:n])
		b = b[n+len(x.suffix):]
	}
	return len(b) == 0
}

// findEnd returns the length of the placeholder value at the start of b, or -1.
func (x *segment) findEnd(b []byte, f *Match) int {
	n := 0
	switch {
	case x.placeholder == fieldIP:
		return x.findAddrEnd(b)
	case !x.placeholder.isClientControlled():
		for is := allowedByteSets[x.placeholder]; n < len(b) && is[b[n]]; n++ {
		}
		return n
	case x.quoted:
		for ; n < len(b) && b[n] != '"'; n++ {
			if b[n] == '\\' && n+1 < len(b) {
				n++
				f.Escaped = f.Escaped || b[n] == '"'
			}
		}
		return n
	case len(x.suffix) == 0:
		return len(b)
	}
	return indexLiteral(b, x.suffix)
}

// findAddrEnd returns the length of the IP address at the start of b. It takes care not to include a literal colon that
// follows the address.
func (x *segment) findAddrEnd(b []byte) int {
	if len(b) > 0 && b[0] == '[' {
		return bytes.IndexByte(b[:min(len(b), 100)], ']') + 1
	}
	n := 0
	for n < len(b) && allowedByteSets[fieldIP][b[n]] {
		n++
	}
	if len(x.suffix) == 0 || x.suffix[0] != ':' {
		return n
	}
	if dot := bytes.LastIndexByte(b[:n], '.'); dot >= 0 {
		return dot + bytes.IndexByte(b[dot:n], ':')
	}
	return n - 1
}

// findStart scans backwards from the end of b and returns the offset at which the placeholder's value starts. The
// before argument is the literal text that precedes the placeholder.
func (x *segment) findStart(b, before []byte) int {
	if x.placeholder == fieldIP && len(b) > 0 && b[len(b)-1] == ']' {
		return max(0, bytes.LastIndexByte(b, '['))
	}
	n, is := len(b), allowedByteSets[x.placeholder]
	for n > 0 && is[b[n-1]] {
		n--
	}
	// If the literal before the placeholder ends with bytes that are also valid in the value, such as the colon of
	// "client:" before an IP address, the backward scan has consumed them. Exclude them from the value.
	for i := len(before); i > 0 && is[before[i-1]]; i-- {
		n++
	}
	return n
}

// isValidValue reports whether b contains only bytes that the placeholder allows.
func (x *segment) isValidValue(b []byte) bool {
	if x.placeholder == fieldIP && b[0] == '[' {
		return true // the caller validates the address when it parses it
	}
	for _, c := range b {
		if !allowedByteSets[x.placeholder][c] {
			return false
		}
	}
	return true
}

// hasLiteralPrefix reports whether b begins with literal. A space in literal also matches a tab, because tabs become
// spaces when a log line is copied and pasted into a pattern.
func hasLiteralPrefix(b, literal []byte) bool {
	if len(b) < len(literal) {
		return false
	}
	for i, c := range literal {
		if b[i] != c && (c != ' ' || b[i] != '\t') {
			return false
		}
	}
	return true
}

// indexLiteral returns the offset of the first occurrence of literal in b, or -1.
func indexLiteral(b, literal []byte) int {
	for at := 0; ; at++ {
		i := bytes.IndexByte(b[at:], literal[0])
		if literal[0] == ' ' {
			i = bytes.IndexAny(b[at:], " \t")
		}
		if i < 0 {
			return -1
		}
		if at += i; hasLiteralPrefix(b[at:], literal) {
			return at
		}
	}
}
