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
//   - an event kind or a Step, and a pattern
//   - a sample log line, with its expected result on the next line
//   - `missing KIND` and advice to show if the log never contains such an event
//   - `escapes all` or `escapes none`, which says how the program treats the text that clients supply
//   - `mailboxes logged` or `mailboxes unlogged`, which says that the program also serves IMAP or POP3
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

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// These constants limit the size of a format file.
const (
	maxPatterns = 100
	maxSamples  = 1000
	maxLineLen  = 2000 // maximum line length in bytes
)

// A Format is a parsed format file.
type Format struct {
	Name    string
	Shipped bool // the format is built into mxshield
	Logs    []Log
	Samples []Sample
	Missing []MissingHint

	Mailboxes Mailboxes

	patterns []*pattern
	escapes  escaping
}

// Mailboxes says that a program serves IMAP or POP3, and whether it logs the successful logins there.
type Mailboxes uint8

// These are the values of Mailboxes. The first applies to a format without a `mailboxes` line.
const (
	NoMailboxes Mailboxes = iota
	MailboxesLogged
	MailboxesUnlogged
)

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

// A KindLookup maps the name of an event kind, such as "auth_failure", to its nonzero numeric value.
type KindLookup func(name string) (number uint8, ok bool)

// Read parses the text of a format file. The format must not be used if any errors are returned.
func Read(name, text string, kinds KindLookup) (*Format, []*LineError) {
	plain := AppendWithSpaces(nil, appendPlain(nil, []byte(text)), ' ')
	lines := strings.Split(string(plain), "\n")

	r := reader{format: &Format{Name: name}, kinds: kinds}
	for i := 0; i < len(lines); i++ {
		want := ""
		if i+1 < len(lines) {
			want = expectedResult(lines[i+1])
		}
		usedNext := r.readLine(i+1, lines[i], want) // line numbers start at 1
		if usedNext {
			i++
		}
	}

	r.checkFormat()
	return r.format, r.errs
}

// A reader collects the contents of a format file and its errors.
type reader struct {
	format      *Format
	kinds       KindLookup
	escapesLine int // number of the `escapes` line
	errs        []*LineError
}

// report records err, unless it is nil, for the line with the given number.
func (r *reader) report(number int, err error) {
	if err != nil {
		r.errs = append(r.errs, &LineError{Line: number, Text: err.Error(), Hint: hint.Of(err)})
	}
}

// readLine parses the line with the given number. want is the expected result on the next line, if it has one. usedNext
// reports that the line is a sample with such a result, so that the caller must skip the next line.
func (r *reader) readLine(number int, text, want string) (usedNext bool) {
	line := strings.TrimLeft(text, " \t")
	sample := Sample{Number: number, Line: line, Want: want, Indented: len(line) < len(text)}

	firstWord := strings.TrimSpace(line)
	argument := ""
	if i := strings.IndexAny(firstWord, " \t"); i >= 0 {
		firstWord, argument = firstWord[:i], strings.TrimSpace(firstWord[i:])
	}
	kind, isKind := r.kinds(firstWord)
	step := stepsByName[firstWord]

	var err error
	switch {
	case firstWord == "" || firstWord[0] == '#': // an empty line or a comment
	case len(line) > maxLineLen:
		err = fmt.Errorf("line too long (%d bytes, the limit is %d)", len(line), maxLineLen)
	case want != "":
		r.format.Samples = append(r.format.Samples, sample)
		return true
	case firstWord == "read":
		err = r.format.addLog(argument)
	case firstWord == "missing":
		err = r.format.addMissingHint(argument, r.kinds)
	case firstWord == "escapes":
		err = r.format.setEscaping(argument)
		r.escapesLine = number
	case firstWord == "mailboxes":
		err = r.format.setMailboxes(argument)
	case firstWord == "=":
		err = hint.New("put the sample log line directly above this line", "expected result without a sample line")
	case isKind || step != NoStep:
		err = r.format.addPattern(number, kind, step, argument)
	case strings.Contains(argument, "{ip}") || strings.Contains(argument, "{session}"):
		err = hint.New("see `mxshieldctl manual rules` for the event kinds",
			"unknown event kind %.40q", firstWord)
	default: // a sample without an expected result
		r.format.Samples = append(r.format.Samples, sample)
	}

	r.report(number, err)
	return false
}

// checkFormat reports the first error that concerns the file as a whole.
func (r *reader) checkFormat() {
	f := r.format
	needsLog := slices.ContainsFunc(f.patterns, func(p *pattern) bool { return p.syslogTag == "" })
	showsBackslash := slices.ContainsFunc(f.Samples, func(s Sample) bool { return strings.Contains(s.Line, `\\`) })

	const wholeFile = 1 // these errors are reported for the first line
	switch {
	case len(f.patterns) > maxPatterns || len(f.Samples) > maxSamples:
		r.report(wholeFile, hint.New("split the format into several files",
			"too many patterns or samples (%d and %d, the limits are %d and %d)",
			len(f.patterns), len(f.Samples), maxPatterns, maxSamples))

	case len(f.patterns) == 0 && len(r.errs) == 0:
		const help = "write a pattern such as `auth_failure {time} login failed for {login} from {ip}`; " +
			"see `mxshieldctl manual logs`"
		r.report(wholeFile, hint.New(help, "the format has no patterns"))

	case needsLog && len(f.Logs) == 0:
		r.report(wholeFile, hint.New("add a line such as `read /var/log/gateway.log`",
			"patterns that start with {time} apply only to the logs given with `read`, "+
				"but the format has no `read` line"))

	case f.escapes == escapesAll && !showsBackslash:
		const help = `send a\b as a login name, and add the resulting log line as a sample; it must contain a\\b`
		r.report(r.escapesLine, hint.New(help, "no sample shows that the program escapes backslashes"))
	}
}

// expectedResult parses the "= RESULT" line that follows a sample. It returns "" for any other line.
func expectedResult(line string) string {
	result, ok := strings.CutPrefix(strings.TrimSpace(line), "= ")
	if !ok {
		return ""
	}
	return strings.Join(strings.Fields(result), " ")
}

// addLog parses the argument of a `read` directive. It adds a Log even if that is invalid, so that the format is not
// also reported to lack a `read` line.
func (f *Format) addLog(arg string) error {
	log, err := parseLogLocation(arg)
	f.Logs = append(f.Logs, log)
	return err
}

// parseLogLocation parses "/var/log/gateway/*.log" or "journal UNIT USER".
func parseLogLocation(s string) (Log, error) {
	words := strings.Fields(s)
	isJournal := len(words) == 3 && words[0] == "journal"
	if isJournal && unitNameRE.MatchString(words[1]) && userNameRE.MatchString(words[2]) {
		return Log{Unit: words[1], User: words[2]}, nil
	}

	_, globErr := filepath.Match(s, "")
	if globErr != nil || !filepath.IsAbs(s) || len(words) != 1 {
		const help = "write, for example, `read /var/log/gateway.log`, `read /var/log/gateway/*.log` or " +
			"`read journal gateway.service gateway`, where the last word is the user that the service runs as"
		return Log{}, hint.New(help, "invalid log location %.120q", s)
	}
	return Log{File: filepath.Clean(s)}, nil
}

// addMissingHint parses the argument of a `missing` directive.
func (f *Format) addMissingHint(arg string, kinds KindLookup) error {
	kind, remedy, _ := strings.Cut(arg, " ")
	f.Missing = append(f.Missing, MissingHint{Kind: kind, Hint: strings.TrimSpace(remedy)})

	if _, ok := kinds(kind); !ok || remedy == "" {
		return hint.New("write, for example, `missing auth_failure set log_level = debug in gateway.conf`",
			"`missing` requires an event kind and a remedy")
	}
	return nil
}

// setEscaping parses the argument of an `escapes` directive.
func (f *Format) setEscaping(arg string) error {
	var ok bool
	f.escapes, ok = map[string]escaping{"all": escapesAll, "none": escapesNone}[arg]
	if !ok {
		return hint.New("write `escapes all` or `escapes none`", "unknown kind of escaping %.40q", arg)
	}
	return nil
}

// setMailboxes parses the argument of a `mailboxes` directive.
func (f *Format) setMailboxes(arg string) error {
	var ok bool
	f.Mailboxes, ok = map[string]Mailboxes{"logged": MailboxesLogged, "unlogged": MailboxesUnlogged}[arg]
	if !ok {
		return hint.New("write `mailboxes logged` or `mailboxes unlogged`", "unknown kind of mailboxes %.40q", arg)
	}
	return nil
}

// addPattern parses the pattern on the line with the given number.
func (f *Format) addPattern(number int, kind uint8, step Step, text string) error {
	p, err := parsePattern(kind, step, text)
	if err != nil {
		return err
	}

	p.lineNumber = number
	p.format = f
	f.patterns = append(f.patterns, p)
	return nil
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
		isSample := func(m Match) bool { return m.pattern == p }
		isEscapeSample := func(m Match) bool { return m.pattern == p && m.escaped }

		switch {
		case !slices.ContainsFunc(matches, isSample):
			errs = append(errs, &LineError{
				Line: p.lineNumber,
				Text: "no sample matches this pattern",
				Hint: "copy a log line into the file, and add the expected result below it, " +
					"such as `\t= unknown_recipient 192.0.2.1`",
			})
		case p.needsEscapeSample && !slices.ContainsFunc(matches, isEscapeSample):
			errs = append(errs, &LineError{
				Line: p.lineNumber,
				Text: "quoted client-controlled text precedes the IP address, " +
					"but no sample shows that the program escapes quotes",
				Hint: `send a"b as that text, and add the resulting log line as a sample; it must contain a\"b`,
			})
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
	return fmt.Sprintf("line %d: a line is ignored if a quoted value before the IP address may end in a backslash, "+
		"because the program may not escape backslashes; %s", f.patterns[i].lineNumber, backslashHint)
}
