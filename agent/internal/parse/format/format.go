// Package format matches log lines against user-defined patterns, for mail servers that package maillog has no parser
// for. It extracts the placeholder values from a line, and maillog turns them into events.
//
//	read /var/log/gateway.log
//
//	unknown_recipient {time} refused {ip}: no such user {recipient}
//	auth_failure      {time} login failed for {login} from {ip}
//
//	2026-03-02 10:00:00 refused 192.0.2.1: no such user bob@example.org
//		= unknown_recipient 192.0.2.1
//
// Each line of a format file is one of the following:
//
//   - `read` and the log to read
//   - an event kind and a pattern
//   - a sample log line, with its expected result on the next line
//   - `missing KIND` and advice to show if the log never contains such an event
//   - `escapes all` or `escapes none`, which says how the program treats the text that clients supply
//   - a comment, starting with #
//
// Log lines contain untrusted input. A pattern is accepted only if a client cannot make a matching line appear to come
// from another address. See pattern.go.
package format

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/hint"
)

// These constants limit the size of a format file.
const (
	maxPatterns = 100
	maxSamples  = 1000
	maxLineLen  = 2000 // maximum line length in bytes
)

// A Format is a parsed format file.
type Format struct {
	Name     string
	Shipped  bool // the format is built into mxshield
	Logs     []Log
	Samples  []Sample
	Missing  []MissingHint
	patterns []*pattern
	escapes  escaping
}

// An escaping says what a program escapes in the text that clients supply.
type escaping uint8

const (
	escapesLineBreaks escaping = iota // the default; quotes are escaped only where a sample shows it
	escapesAll                        // line breaks, quotes and backslashes, in all lines
	escapesNone                       // not even line breaks
)

const backslashHint = "if it logs a\\b as a\\\\b, add such a sample and the line `escapes all`"

// A Log is a log source that a format selects with a `read` directive.
type Log struct {
	File string // file path or glob pattern
	Unit string // systemd unit whose journal is read
	User string // user that the unit runs as
}

// A Sample is an example log line with its expected result, such as "unknown_recipient 192.0.2.1" or "none". Want is
// empty if the file gives no expected result.
type Sample struct {
	Number     int // line number in the format file
	Line, Want string
	Indented   bool // Line had leading spaces
}

// A MissingHint advises the operator what to do if a log never contains an event of the given kind.
type MissingHint struct{ Kind, Hint string }

// A LineError describes an invalid line in a format file.
type LineError struct {
	Line int
	Text string
	Hint string
}

var (
	unitNameRE = regexp.MustCompile(`^[A-Za-z0-9@_.:\\-]+\.service$`)
	userNameRE = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]{0,31}$`)
)

const examplePattern = "write a pattern such as `auth_failure {time} login failed for {login} from {ip}`; see `mxshieldctl manual log-formats`"

// A KindLookup maps the name of an event kind, such as "auth_failure", to its nonzero numeric value.
type KindLookup func(name string) (number uint8, ok bool)

// Read parses the text of a format file. The format must not be used if any errors are returned.
func Read(name, text string, kinds KindLookup) (*Format, []*LineError) {
	f := &Format{Name: name}
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = string(AppendWithSpaces(nil, appendPlain(nil, []byte(line)), ' '))
	}
	escapesLine := 0
	var errs []*LineError
	addError := func(n int, help, text string, a ...any) {
		errs = append(errs, &LineError{n + 1, fmt.Sprintf(text, a...), help})
	}
	for n := 0; n < len(lines); n++ {
		line := strings.TrimLeft(lines[n], " \t")
		indented := len(line) < len(lines[n])
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		rest = strings.TrimSpace(rest)
		if i := strings.IndexByte(word, '\t'); i >= 0 { // the first word is followed by a tab instead of a space
			word = word[:i]
			rest = strings.TrimSpace(strings.TrimSpace(line)[i:])
		}
		kind, isKind := kinds(word)
		switch {
		case word == "" || word[0] == '#':
		case len(line) > maxLineLen:
			addError(n, "", "line too long (%d bytes, the limit is %d)", len(line), maxLineLen)
		case n+1 < len(lines) && expectedResult(lines[n+1]) != "":
			f.Samples = append(f.Samples, Sample{n + 1, line, expectedResult(lines[n+1]), indented})
			n++
		case word == "read":
			l, err := parseLogDirective(rest)
			if err != nil {
				addError(n, hint.Of(err), "%v", err)
			}
			f.Logs = append(f.Logs, l)
		case word == "missing":
			kind, remedy, _ := strings.Cut(rest, " ")
			if _, ok := kinds(kind); !ok || remedy == "" {
				addError(n, "write, for example, `missing auth_failure set log_level = debug in gateway.conf`", "`missing` requires an event kind and a remedy")
			}
			f.Missing = append(f.Missing, MissingHint{kind, strings.TrimSpace(remedy)})
		case word == "escapes":
			var ok bool
			if f.escapes, ok = map[string]escaping{"all": escapesAll, "none": escapesNone}[rest]; !ok {
				addError(n, "write `escapes all` or `escapes none`", "unknown kind of escaping %.40q", rest)
			}
			escapesLine = n
		case word == "=":
			addError(n, "put the sample log line directly above this line", "expected result without a sample line")
		case word == "session" || isKind:
			p, err := parsePattern(kind, rest)
			if err != nil {
				addError(n, hint.Of(err), "%v", err)
				continue
			}
			p.lineNumber = n + 1
			p.format = f
			f.patterns = append(f.patterns, p)
		case strings.Contains(rest, "{ip}") || strings.Contains(rest, "{session}"):
			addError(n, "see `mxshieldctl manual log-formats` for the event kinds", "unknown event kind %.40q", word)
		default:
			f.Samples = append(f.Samples, Sample{n + 1, line, "", indented})
		}
	}
	switch {
	case len(f.patterns) > maxPatterns || len(f.Samples) > maxSamples:
		addError(0, "split the format into several files", "too many patterns or samples (%d and %d, the limits are %d and %d)", len(f.patterns), len(f.Samples), maxPatterns, maxSamples)
	case len(f.patterns) == 0 && len(errs) == 0:
		addError(0, examplePattern, "the format has no patterns")
	case len(f.Logs) == 0 && slices.ContainsFunc(f.patterns, func(p *pattern) bool { return p.syslogTag == "" }):
		addError(0, "add a line such as `read /var/log/gateway.log`", "patterns that start with {time} apply only to the logs given with `read`, but the format has no `read` line")
	case f.escapes == escapesAll && !slices.ContainsFunc(f.Samples, func(s Sample) bool {
		return strings.Contains(s.Line, `\\`)
	}):
		addError(escapesLine, `send a\b as a login name, and add the resulting log line as a sample; it must contain a\\b`, "no sample shows that the program escapes backslashes")
	}
	return f, errs
}

// expectedResult parses the "= RESULT" line that follows a sample. It returns "" for any other line.
func expectedResult(line string) string {
	m, ok := strings.CutPrefix(strings.TrimSpace(line), "= ")
	if !ok {
		return ""
	}
	return strings.Join(strings.Fields(m), " ")
}

// parseLogDirective parses the argument of a `read` directive.
func parseLogDirective(s string) (l Log, err error) {
	const help = "write, for example, `read /var/log/gateway.log`, `read /var/log/gateway/*.log` or `read journal gateway.service gateway`, where the last word is the user that the service runs as"
	words := strings.Fields(s)
	if len(words) == 3 && words[0] == "journal" && unitNameRE.MatchString(words[1]) && userNameRE.MatchString(words[2]) {
		return Log{Unit: words[1], User: words[2]}, nil
	}
	if _, err := filepath.Match(s, ""); err != nil || !filepath.IsAbs(s) || len(words) != 1 {
		return l, hint.New(help, "invalid log location %.120q", s)
	}
	return Log{File: filepath.Clean(s)}, nil
}

// Tags returns the syslog tags that the format's patterns apply to.
func (f *Format) Tags() (tags []string) {
	for _, p := range f.patterns {
		if p.syslogTag != "" && !slices.Contains(tags, p.syslogTag) {
			tags = append(tags, p.syslogTag)
		}
	}
	return tags
}

// CheckCoverage returns an error for each pattern that no sample line matches. It also returns one for each pattern
// that is safe only if the logging program escapes quotes, unless a sample contains an escaped quote. The matches
// argument holds the results of matching the samples.
func (f *Format) CheckCoverage(matches []Match) (errs []*LineError) {
	for _, p := range f.patterns {
		isThisPattern := func(x Match) bool { return x.pattern == p }
		switch {
		case !slices.ContainsFunc(matches, isThisPattern):
			errs = append(errs, &LineError{p.lineNumber, "no sample matches this pattern", "copy a log line into the file, and add the expected result below it, such as `\t= unknown_recipient 192.0.2.1`"})
		case p.needsEscapeSample && !slices.ContainsFunc(matches, func(x Match) bool {
			return isThisPattern(x) && x.escaped
		}):
			errs = append(errs, &LineError{p.lineNumber, "quoted client-controlled text precedes the IP address, but no sample shows that the program escapes quotes",
				`send a"b as that text, and add the resulting log line as a sample; it must contain a\"b`})
		}
	}
	return errs
}

// Note returns advice on a valid format that lets some lines go uncounted, or "" if there is none.
func (f *Format) Note() string {
	i := slices.IndexFunc(f.patterns, func(p *pattern) bool { return p.needsEscapeSample })
	if i < 0 || f.escapes == escapesAll {
		return ""
	}
	return fmt.Sprintf("line %d: a line is ignored if a quoted value before the IP address may end in a backslash, because the program may not escape backslashes; %s",
		f.patterns[i].lineNumber, backslashHint)
}
