package format

import (
	"bytes"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
)

// This file has the patterns. By their form nobody else can be blamed:
//
//   - A pattern fits a whole line, and each place has exactly one end. Nothing is searched for twice, so the time is linear.
//   - The address is found from one end of the line, and between that end and the address only texts stand that no client can write: fixed
//     words, and places whose characters end where the next fixed word begins.
//   - In front of the address a client's text may stand in quotes, if a sample proves that the program escapes quotes in it.

// place is what varies in a line.
type place uint8

const (
	ip      place = iota // IPv4 or IPv6, with or without brackets
	session              // what the program itself calls a session or message; remembers the address for lines without one
	number
	id // one word
	text
	login
	recipient
	sender
)

var placeNames = []string{"ip", "session", "number", "id", "text", "login", "recipient", "sender"}

const allPlaces = "{time}, {ip}, {session}, {number}, {id}, {text}, {login}, {recipient} and {sender}"

// client says that a client may write anything there.
func (p place) client() bool { return p >= text }

// part is a place and the fixed words behind it.
type part struct {
	place  place
	quoted bool // a client's text between double quotes
	behind []byte
}

type pattern struct {
	kind       uint8 // as the caller of Read numbers them; 0: the line only tells the address of a session
	line       int
	format     *Format
	tag        string // the program's name; empty: the pattern begins with {time}
	first      []byte // the fixed words in front of the first part
	parts      []part
	fromEnd    int // the parts from this one on are read from the end of the line
	needsProof bool
}

// parsePattern reads "{time} ..." or "TAG: ...".
func parsePattern(kind uint8, s string) (*pattern, error) {
	p := &pattern{kind: kind}
	s, own := strings.CutPrefix(s, "{time} ")
	if !own {
		tag, rest, ok := strings.Cut(s, ": ")
		if !ok || tag == "" || strings.Trim(tag, idBytes) != "" {
			return nil, hint.New(example, "a pattern begins with {time}, or with the name of the program in syslog and a colon")
		}
		p.tag, s = tag, rest
	}
	words, places, err := split(strings.TrimSpace(s))
	if err != nil {
		return nil, err
	}
	p.first = words[0]
	for i, x := range places {
		p.parts = append(p.parts, part{place: x, behind: words[i+1], quoted: x.client() && bytes.HasSuffix(words[i], []byte(`"`)) && bytes.HasPrefix(words[i+1], []byte(`"`))})
	}
	return p, p.check()
}

// split separates the places from the fixed words around them. There is one more of these.
func split(s string) (words [][]byte, places []place, err error) {
	word := ""
	for s != "" {
		i := strings.IndexByte(s, '{')
		j := strings.IndexByte(s[i+1:], '}')
		if i < 0 || j < 0 {
			break
		}
		name := s[i+1 : i+1+j]
		n := slices.Index(placeNames, name)
		if n < 0 && (name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz_") != "") { // a brace of the line's own
			word, s = word+s[:i+1], s[i+1:]
			continue
		}
		if n < 0 {
			return nil, nil, hint.New("there are "+allPlaces, "{%s} is no place, or stands where it may not", name)
		}
		words, places = append(words, []byte(word+s[:i])), append(places, place(n))
		word, s = "", s[i+j+2:]
	}
	return append(words, []byte(word+s)), places, nil
}

// check refuses a pattern by which somebody else could be blamed, and sets from where it is read.
func (p *pattern) check() error {
	anchors, last := 0, -1
	for i, x := range p.parts {
		switch {
		case x.place == ip || x.place == session:
			anchors++
			last = i
			if slices.ContainsFunc(p.parts[:i], func(o part) bool { return o.place == x.place }) {
				return hint.New("what else varies is {id}, or {text}", "{%s} stands there twice", placeNames[x.place])
			}
		case x.place >= login && slices.ContainsFunc(p.parts[:i], func(o part) bool { return o.place == x.place }):
			return hint.New("what else varies is {text}", "{%s} stands there twice", placeNames[x.place])
		}
		if i+1 < len(p.parts) && len(x.behind) == 0 {
			return hint.New("one {text} stands for all of it", "nothing stands between {%s} and {%s}, so nobody knows where one ends", placeNames[x.place], placeNames[p.parts[i+1].place])
		}
		if len(x.behind) > 0 && x.place != ip && !x.place.client() && strings.IndexByte(bytesOf(x.place), x.behind[0]) >= 0 {
			return hint.New("take it into the place, or write {text}", "{%s} may itself have the %q that stands behind it", placeNames[x.place], x.behind[0])
		}
	}
	if anchors == 0 || p.kind == 0 && anchors < 2 {
		return hint.New("the address of the client is {ip}; if another line has it, {session} is the name that both lines have", "the pattern does not say who it was")
	}
	// From the left every text of a client in front of the last anchor must be quoted, from the right there must be none behind the first one.
	left := p.parts[:last+1]
	open := func(x part) bool { return x.place.client() && !x.quoted }
	client := func(x part) bool { return x.place.client() }
	first := slices.IndexFunc(p.parts, func(x part) bool { return x.place == ip || x.place == session })
	switch {
	case !slices.ContainsFunc(left, client):
		p.fromEnd = len(p.parts)
	case !slices.ContainsFunc(p.parts[first:], client):
		if p.fromEnd = first; len(p.first) == 0 {
			return hint.New("take more of the line into the pattern, from its beginning on", "a client's text stands at the beginning, so that a client could make other lines fit")
		}
		return p.checkEnd()
	case !slices.ContainsFunc(left, open):
		p.fromEnd, p.needsProof = len(p.parts), true
	default:
		return hint.New("leave this line out, and look for another one about the same; what cannot be blamed on anybody else has nothing of the client between the address and one end of the line",
			"a client can write in front of the address and behind it, and so put another address there")
	}
	return nil
}

// checkEnd refuses a pattern that is read from the end if a place could begin in the words in front of it.
func (p *pattern) checkEnd() error {
	for i := max(1, p.fromEnd); i < len(p.parts); i++ {
		before, of := p.parts[i-1].behind, bytesOf(p.parts[i].place)
		if strings.Trim(string(before), of) == "" || p.parts[i].place != ip && strings.IndexByte(of, before[len(before)-1]) >= 0 {
			return hint.New("take more of the words in front of it into the pattern", "{%s} may begin in the %q in front of it", placeNames[p.parts[i].place], before)
		}
	}
	return nil
}

const (
	digits  = "0123456789"
	idBytes = digits + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_.+/=-"
	ipBytes = digits + "abcdefABCDEF:."
)

// bytesOf are the bytes of a place that no client's text can leave.
func bytesOf(p place) string {
	switch p {
	case ip:
		return ipBytes
	case number:
		return digits
	}
	return idBytes
}

// set is a set of bytes.
type set [256]bool

func setOf(s string) *set {
	var is set
	for i := range len(s) {
		is[s[i]] = true
	}
	return &is
}

var sets = [...]*set{ip: setOf(ipBytes), session: setOf(idBytes), number: setOf(digits), id: setOf(idBytes)}

// whole is how long a line may be for its end to be the end. No syslogd cuts a line before 1024 bytes, its header included (RFC 3164, section 4.1).
const whole = 800

// fits reads a line into f. It has no header: what follows the time, or the program's name.
func (p *pattern) fits(b []byte, f *Found) bool {
	if !hasBlank(b, p.first) || p.fromEnd < len(p.parts) && len(b) > whole {
		return false
	}
	b = b[len(p.first):]
	for i := len(p.parts) - 1; i >= p.fromEnd; i-- {
		x := &p.parts[i]
		n := len(b) - len(x.behind)
		if n < 0 || !hasBlank(b[n:], x.behind) {
			return false
		}
		at := 0
		if i > 0 {
			at = x.start(b[:n], p.parts[i-1].behind)
		}
		if at >= n || !x.holds(b[at:n]) {
			return false
		}
		f.put(x.place, b[at:n])
		b = b[:at]
	}
	for i := range p.fromEnd {
		x := &p.parts[i]
		n := len(b) - len(x.behind)
		if i < p.fromEnd-1 || p.fromEnd == len(p.parts) { // else what follows was read from the end
			n = x.end(b, f)
		}
		if n < 0 || n == 0 && !x.place.client() || !hasBlank(b[n:], x.behind) {
			return false
		}
		f.put(x.place, b[:n])
		b = b[n+len(x.behind):]
	}
	return len(b) == 0
}

// end returns where a place ends that begins with b, or -1.
func (x *part) end(b []byte, f *Found) int {
	n := 0
	switch {
	case x.place == ip:
		return x.endOfAddress(b)
	case !x.place.client():
		for is := sets[x.place]; n < len(b) && is[b[n]]; n++ {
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
	case len(x.behind) == 0:
		return len(b)
	}
	return index(b, x.behind)
}

// endOfAddress returns where the address ends that b begins with. A colon behind it could be a part of it.
func (x *part) endOfAddress(b []byte) int {
	if len(b) > 0 && b[0] == '[' {
		return bytes.IndexByte(b[:min(len(b), 100)], ']') + 1
	}
	n := 0
	for n < len(b) && sets[ip][b[n]] {
		n++
	}
	if len(x.behind) == 0 || x.behind[0] != ':' {
		return n
	}
	if dot := bytes.LastIndexByte(b[:n], '.'); dot >= 0 {
		return dot + bytes.IndexByte(b[dot:n], ':')
	}
	return n - 1
}

// start returns where a place begins that ends with b. before are the fixed words in front of it.
func (x *part) start(b, before []byte) int {
	if x.place == ip && len(b) > 0 && b[len(b)-1] == ']' {
		return max(0, bytes.LastIndexByte(b, '['))
	}
	n, is := len(b), sets[x.place]
	for n > 0 && is[b[n-1]] {
		n--
	}
	for i := len(before); i > 0 && is[before[i-1]]; i-- { // words such as "client:" end like an address
		n++
	}
	return n
}

// holds reports whether b has only what the place may have.
func (x *part) holds(b []byte) bool {
	if x.place == ip && b[0] == '[' {
		return true // whoever takes the address looks at all of it
	}
	for _, c := range b {
		if !sets[x.place][c] {
			return false
		}
	}
	return true
}

// hasBlank reports whether b begins with words. A blank in them stands for a tab too: a tab becomes a blank when a line is copied.
func hasBlank(b, words []byte) bool {
	if len(b) < len(words) {
		return false
	}
	for i, c := range words {
		if b[i] != c && (c != ' ' || b[i] != '\t') {
			return false
		}
	}
	return true
}

// index is where words first stand in b, or -1.
func index(b, words []byte) int {
	for at := 0; ; at++ {
		i := bytes.IndexByte(b[at:], words[0])
		if words[0] == ' ' {
			i = bytes.IndexAny(b[at:], " \t")
		}
		if i < 0 {
			return -1
		}
		if at += i; hasBlank(b[at:], words) {
			return at
		}
	}
}
