// Package format reads log lines by patterns that people write into files, for mail servers that package maillog does not know. It finds the
// places in a line; maillog makes events of them.
//
//	read /var/log/gateway.log
//
//	unknown_recipient {time} refused {ip}: no such user {recipient}
//	auth_failure      {time} login failed for {login} from {ip}
//
//	2026-03-02 10:00:00 refused 192.0.2.1: no such user bob@example.org
//		= unknown_recipient 192.0.2.1
//
// A line of such a file is one of these: `read` and a log; the kind of an event and a pattern; a sample, whose meaning stands on the next line;
// `missing KIND` and what to do if a log never has such an event; a comment behind #.
//
// Log lines are hostile. A pattern is refused unless nobody but the client itself can be blamed by a line that fits it, see pattern.go.
package format

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
)

// Bounds on a file.
const (
	maxPatterns = 100
	maxSamples  = 1000
	maxLine     = 2000 // bytes
)

// A Format is one file.
type Format struct {
	Name     string
	Shipped  bool // it came with the program
	Logs     []Log
	Samples  []Sample
	Missing  []Missing
	patterns []*pattern
}

// A Log is a log that the format names with `read`.
type Log struct {
	File string // a path or a pattern
	Unit string // of the systemd journal
	User string // as whom the unit writes
}

// A Sample is a line with its meaning: "unknown_recipient 192.0.2.1", or "none". Means is empty if it stands nowhere.
type Sample struct {
	Number      int // of the line in the file
	Line, Means string
}

// Missing says what to do if a log never has an event of a kind.
type Missing struct{ Kind, Cure string }

// A Fault is a wrong line of a file.
type Fault struct {
	Line int
	Text string
	Hint string
}

var (
	unitName = regexp.MustCompile(`^[A-Za-z0-9@_.:\\-]+\.service$`)
	userName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]{0,31}$`)
)

const example = "for example `auth_failure {time} login failed for {login} from {ip}`; `mxshieldctl manual formats` has more"

// Kinds gives each kind of event its number, which is not 0.
type Kinds func(name string) (number uint8, ok bool)

// Read reads the text of a file. With faults the format is of no use.
func Read(name, text string, kinds Kinds) (*Format, []*Fault) {
	f, lines := &Format{Name: name}, strings.Split(text, "\n")
	var faults []*Fault
	fault := func(n int, help, text string, a ...any) {
		faults = append(faults, &Fault{n + 1, fmt.Sprintf(text, a...), help})
	}
	for n := 0; n < len(lines); n++ {
		line := lines[n]
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		rest = strings.TrimSpace(rest)
		if i := strings.IndexByte(word, '\t'); i >= 0 { // a tab behind the first word
			word, rest = word[:i], strings.TrimSpace(strings.TrimSpace(line)[i:])
		}
		kind, isKind := kinds(word)
		switch {
		case word == "" || word[0] == '#':
		case len(line) > maxLine:
			fault(n, "", "the line has %d bytes, at most %d fit", len(line), maxLine)
		case n+1 < len(lines) && meaning(lines[n+1]) != "":
			f.Samples = append(f.Samples, Sample{n + 1, line, meaning(lines[n+1])})
			n++
		case word == "read":
			l, err := readLog(rest)
			if err != nil {
				fault(n, hint.Of(err), "%v", err)
			}
			f.Logs = append(f.Logs, l)
		case word == "missing":
			kind, cure, _ := strings.Cut(rest, " ")
			if _, ok := kinds(kind); !ok || cure == "" {
				fault(n, "for example `missing auth_failure write log_level = debug into gateway.conf`", "`missing` needs the kind of an event and a cure")
			}
			f.Missing = append(f.Missing, Missing{kind, strings.TrimSpace(cure)})
		case word == "=":
			fault(n, "the sample stands on the line before", "this is the meaning of no sample")
		case word == "session" || isKind:
			p, err := parsePattern(kind, rest)
			if err != nil {
				fault(n, hint.Of(err), "%v", err)
				continue
			}
			p.line, p.format = n+1, f
			f.patterns = append(f.patterns, p)
		case strings.Contains(rest, "{ip}") || strings.Contains(rest, "{session}"):
			fault(n, "the kinds are in `mxshieldctl manual formats`", "%.40q is no kind of event", word)
		default:
			f.Samples = append(f.Samples, Sample{n + 1, line, ""})
		}
	}
	switch {
	case len(f.patterns) > maxPatterns || len(f.Samples) > maxSamples:
		fault(0, "make several files of it", "there are %d patterns and %d samples, at most %d and %d fit", len(f.patterns), len(f.Samples), maxPatterns, maxSamples)
	case len(f.patterns) == 0 && len(faults) == 0:
		fault(0, example, "there is no pattern")
	case len(f.Logs) == 0 && slices.ContainsFunc(f.patterns, func(p *pattern) bool { return p.tag == "" }):
		fault(0, "for example `read /var/log/gateway.log`", "patterns with {time} are tried in those logs alone that the format names with `read`, and it names none")
	}
	return f, faults
}

// meaning is what the line behind a sample says, or "".
func meaning(line string) string {
	m, ok := strings.CutPrefix(strings.TrimSpace(line), "= ")
	if !ok || line[0] != ' ' && line[0] != '\t' {
		return ""
	}
	return strings.Join(strings.Fields(m), " ")
}

// readLog reads what stands behind `read`.
func readLog(s string) (l Log, err error) {
	const help = "for example `read /var/log/gateway.log`, `read /var/log/gateway/*.log` or `read journal gateway.service gateway`, where the last word is the user as whom it runs"
	words := strings.Fields(s)
	if len(words) == 3 && words[0] == "journal" && unitName.MatchString(words[1]) && userName.MatchString(words[2]) {
		return Log{Unit: words[1], User: words[2]}, nil
	}
	if _, err := filepath.Match(s, ""); err != nil || !filepath.IsAbs(s) || len(words) != 1 {
		return l, hint.New(help, "%.120q names no log", s)
	}
	return Log{File: filepath.Clean(s)}, nil
}

// Tags are the names of the programs whose lines the patterns read.
func (f *Format) Tags() (tags []string) {
	for _, p := range f.patterns {
		if p.tag != "" && !slices.Contains(tags, p.tag) {
			tags = append(tags, p.tag)
		}
	}
	return tags
}

// Untried returns faults for the patterns that no sample shows, or whose samples lack a quote in a client's text. tried has what was found in
// the samples.
func (f *Format) Untried(tried []Found) (faults []*Fault) {
	for _, p := range f.patterns {
		of := func(x Found) bool { return x.by == p }
		switch {
		case !slices.ContainsFunc(tried, of):
			faults = append(faults, &Fault{p.line, "no sample fits this pattern", "copy a line of the log into the file, and write below it what it means, such as `\t= unknown_recipient 192.0.2.1`"})
		case p.needsProof && !slices.ContainsFunc(tried, func(x Found) bool { return of(x) && x.Escaped }):
			faults = append(faults, &Fault{p.line, "a client's text stands in quotes in front of the address, and no sample shows that the program escapes quotes in it",
				`send a"b as that text, and add the line that is logged then: it must have a\"b`})
		}
	}
	return faults
}
