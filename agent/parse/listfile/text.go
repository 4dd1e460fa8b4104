package listfile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// A textReader reads the line-based formats. It recognizes each line by itself, in readLine. Only a table's header, the
// properties of ipsets, ignoreip lists and Postfix's continuation lines carry over to later lines.
type textReader struct {
	*entries                   // the entries read so far
	table                      // the header, and what the columns have contained; see column.go
	preamble                   // see header.go
	ipsets   map[string]*ipset // by name

	// These fields describe the last line that was neither a comment nor a continuation.
	last       lineKind
	lastIndent int
	lastStart  int // index of its first entry

	ignoreIPForm ignoreIPForm // see ignoreip.go
}

// A lineKind tells whether an indented line may continue a line.
type lineKind uint8

const (
	noLine     lineKind = iota // the start of the file, and its titles
	bareLine                   // one address and nothing else
	accessLine                 // an address and an action of an access map
	otherLine
)

// readText adds the entries in a text file to list. The caller has consumed the first line's indentation.
func readText(list *entries, in *bufio.Reader, indent int) error {
	r := &textReader{entries: list, ipsets: map[string]*ipset{}}
	for {
		text, err := nextLine(in)
		if errors.Is(err, io.EOF) {
			if err := r.checkTitles(); err != nil {
				return err
			}
			return r.resolveColumns()
		}
		if err != nil {
			return err
		}

		for line := range strings.SplitSeq(strings.TrimRight(text, "\r"), "\r") { // CR alone also ends a line
			trimmed := strings.TrimLeftFunc(line, unicode.IsSpace)
			indent += len(line) - len(trimmed)
			if err := r.readLine(strings.TrimRightFunc(trimmed, unicode.IsSpace), indent); err != nil {
				return err
			}
			r.line++
			indent = 0
		}
	}
}

// nextLine returns the next line without its line feed. Unlike bufio.Reader.ReadLine, it does not return the part of a
// line that precedes an error.
func nextLine(in *bufio.Reader) (string, error) {
	line, err := in.ReadString('\n')
	if errors.Is(err, io.EOF) && line != "" {
		err = nil
	}
	return strings.TrimSuffix(line, "\n"), err
}

// startLine records the start of a line that is neither a comment nor a continuation.
func (r *textReader) startLine(kind lineKind, indent int) {
	r.last = kind
	r.lastIndent = indent
	r.lastStart = r.count
}

// readLine reads a trimmed line, which may be a comment or continue the previous line.
func (r *textReader) readLine(line string, indent int) error {
	isEmpty := strings.Trim(line, `,;"`) == ""
	if isEmpty || line[0] == '#' {
		return nil
	}
	hasEmptyFirstCell := r.searchesColumns && r.delimiter == ';'
	if line[0] == ';' && !hasEmptyFirstCell {
		return nil
	}

	if isIgnoreIP, err := r.readIgnoreIP(line, indent); isIgnoreIP {
		return err
	}

	if r.searchesColumns {
		r.startLine(otherLine, indent)
		return r.readSearchedRow(line, indent)
	}

	if r.header == nil && indent <= r.lastIndent && isPlainAddress(line) { // fast path for the most common kind of line
		r.startLine(bareLine, indent)
		return r.add(line, noAction)
	}

	// In a Postfix table, an indented line continues the previous one. Elsewhere indentation has no meaning.
	isIndented := indent > r.lastIndent
	if isIndented && r.last == accessLine {
		if firstWord, _ := cutAddress(line); looksLikeAddress(firstWord) {
			return errors.New("ambiguous line: in an access map, an indented line continues the previous one; " +
				"remove the indentation or join the lines")
		}
		return nil // more text of the action, such as a long rejection message
	}
	if isIndented && r.last == bareLine && parseLabel(cutComment(line)).isAccessMap {
		return r.readLabels(line) // the action for the address above
	}

	return r.readByFormat(line, indent)
}

// readByFormat determines the format of a line that is neither a comment nor a continuation, and reads it.
func (r *textReader) readByFormat(line string, indent int) error {
	isFirstLine := r.last == noLine
	r.startLine(otherLine, indent)

	firstWord, rest := cutAddress(line)
	_, addressErr := parseAddress(firstWord)
	if addressErr == nil {
		return r.readRow(line, firstWord, rest)
	}

	if isFirstLine && r.readHeader(line, indent) {
		return nil
	}

	switch {
	case firstWord == "create", firstWord == "add":
		return r.readIPSetCommand(line)
	case strings.HasPrefix(line, "[{'"):
		return r.readFail2banJails(line)
	case strings.Contains(line, "IP list:"): // fail2ban-client status JAIL
		_, banned, _ := strings.Cut(cutComment(line), "IP list:")
		return r.addAll(strings.FieldsSeq(banned), noAction)
	case fail2banStatusPattern.MatchString(line):
		return nil
	case line[0] == '!':
		return errors.New(`negation with "!" is not supported, because Postfix and Exim interpret it differently; ` +
			`write an exception as "ADDRESS OK"`)
	case strings.EqualFold(firstWord, "if"), strings.EqualFold(firstWord, "endif"):
		return errors.New(`"if" and "endif" are not supported`)
	case strings.Contains(cutComment(line), "|"):
		return r.readPipeSeparated(line)
	case line[0] == ',' && r.header == nil: // a list of addresses with leading commas
		if isFirstLine {
			r.last = noLine
		}
		return r.readLine(strings.TrimLeft(line, ", \t"), indent)
	case looksLikeAddress(firstWord):
		return addressErr
	}

	err := fmt.Errorf("%w; a line must start with an IP address, CIDR or range", addressErr)
	switch {
	case hasAddress(line) && firstDelimiter(line) != whitespace && r.header == nil:
		return errUnnamedColumn
	case isFirstLine && !hasAddress(line):
		return r.readTitle(line, err)
	}
	return err
}

// readSearchedRow reads a row of a table that may have its addresses in any column.
func (r *textReader) readSearchedRow(line string, indent int) error {
	switch r.delimiter {
	case '\t':
		line = strings.Repeat("\t", indent) + line // the indentation consists of empty cells
	case '|':
		if fail2banStatusPattern.MatchString(line) { // the rule below the header
			return nil
		}
		line = strings.Trim(line, "|")
	}

	_, err := r.readNamedFields(line)
	return err
}

// fail2banStatusPattern matches the lines of "fail2ban-client status JAIL" and the rules in a table.
var fail2banStatusPattern = regexp.MustCompile("^(Status for the jail|[| ]*[|`]-)")

// readFail2banJails reads a line such as [{'postfix': ['192.0.2.7']}]. A string before a colon is a jail name.
func (r *textReader) readFail2banJails(line string) error {
	if !strings.HasSuffix(strings.TrimSpace(cutComment(line)), "}]") {
		return errors.New("the output of fail2ban-client is truncated")
	}

	for {
		_, afterOpeningQuote, _ := strings.Cut(line, "'")
		quoted, rest, ok := strings.Cut(afterOpeningQuote, "'")
		if !ok {
			return nil
		}

		if isJailName := strings.HasPrefix(rest, ":"); !isJailName {
			if err := r.add(quoted, noAction); err != nil {
				return err
			}
		}
		line = rest
	}
}

// An ipset holds the properties of a set that apply to all of its elements.
type ipset struct {
	action  action // implied by the name, because "ipset save" prints allowlists too
	netmask int    // prefix length that each address stands for, or 0
}

// readIPSetCommand reads a "create" or "add" line of "ipset save", such as these (see ipset(8)):
//
//	create blocked hash:ip netmask 24
//	add blocked 192.0.2.0 timeout 3000 comment "spam run"
func (r *textReader) readIPSetCommand(line string) error {
	// Remove the comment option, which may contain any words.
	start, end := strings.IndexByte(line, '"'), strings.LastIndexByte(line, '"')
	if start < end && strings.HasSuffix(line[:start], "comment ") {
		line = line[:start] + line[end+1:]
	}

	words, err := splitFields(cutComment(line), whitespace)
	if err != nil {
		return err
	}
	if len(words) < 3 {
		return fmt.Errorf("incomplete ipset command %.80q", line)
	}
	command, name, argument := words[0], words[1], words[2]
	options := words[3:]

	set := r.ipsets[name]
	if set == nil {
		set = &ipset{action: actionOfName(name)}
		r.ipsets[name] = set
	}

	if command == "create" {
		return set.configure(options)
	}
	return r.addIPSetElement(set, argument, options)
}

// configure applies the options of a "create" command.
func (s *ipset) configure(options []string) error {
	if slices.Contains(options, "bitmask") {
		return errors.New("ipsets with a bitmask are not supported")
	}

	i := slices.Index(options, "netmask")
	if i < 0 || i+1 == len(options) {
		return nil
	}
	netmask, err := strconv.Atoi(options[i+1])
	if err != nil {
		return fmt.Errorf("netmask %.40q is not a prefix length", options[i+1])
	}
	s.netmask = netmask
	return nil
}

// addIPSetElement adds the entry of an "add" command. An element may have a second part, as in "192.0.2.7,tcp:25", but
// only the SMTP port is accepted there.
func (r *textReader) addIPSetElement(set *ipset, element string, options []string) error {
	address, condition, _ := strings.Cut(element, ",")
	if condition != "" && condition != "tcp:25" && condition != "25" {
		return fmt.Errorf("ipset element %.80q matches more than a client's IP address", element)
	}
	if addr, err := netip.ParseAddr(address); err == nil && set.netmask > 0 {
		address = netip.PrefixFrom(addr, set.netmask).Masked().String()
	}

	if slices.Contains(options, "nomatch") {
		return r.add(address, neutral)
	}
	return r.add(address, set.action)
}
