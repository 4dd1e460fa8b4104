package listfile

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file reads the lines that a spreadsheet saves before the first entry. Each of them is optional:
//
//	sep=;              the delimiter, for Excel
//	Blocked senders    a title
//	date;reason;ip     the header, which names the columns

// A preamble describes the titles that no header has followed yet.
type preamble struct {
	needsHeader bool // the titles may be something else, such as an error page, unless a header follows

	// These fields give the error for the first title, should it turn out to be none.
	titleErr  error
	titleLine int
}

const (
	maxTitles        = 10
	maxTitleLen      = 64 << 10 // in bytes, without the empty cells after the title
	reportedTitleLen = 200      // in characters
)

// separatorPattern matches Excel's "sep=" line. A tab after it has been trimmed.
var separatorPattern = regexp.MustCompile(`(?i)^"?sep=([,;|]?)"?[,;]*$`)

// readHeader reads a "sep=" line or a header, and reports whether line is one.
func (r *textReader) readHeader(line string, indent int) bool {
	if match := separatorPattern.FindStringSubmatch(line); match != nil {
		r.delimiter = cmp.Or(match[1], "\t")[0]
		r.last = noLine
		return true
	}

	line = strings.TrimLeft(cutComment(line), "| ")
	if hasAddress(line) {
		return false
	}

	const twoWords = "ip address" // one column, not two
	if len(line) >= len(twoWords) && strings.EqualFold(line[:len(twoWords)], twoWords) {
		line = "ip" + line[len(twoWords):]
	}
	delimiter := cmp.Or(r.delimiter, firstDelimiter(line))
	names, err := splitFields(strings.TrimSuffix(line, "|"), delimiter)
	if err != nil || (delimiter == '\t' && indent > maxFields) {
		return false
	}

	// The addresses are in the first column if its name says so. Otherwise the first row shows which column has them.
	first, _ := cutWord(line)
	switch {
	case isAddressName(first):
		r.addressColumn = 0
	case delimiter != whitespace && countFilled(names) > 1 && slices.ContainsFunc(names, mentionsAddress):
		r.addressColumn = unknownColumn
		r.searchesColumns = true
		if delimiter == '\t' {
			names = append(make([]string, indent), names...)
		}
	default:
		return false
	}

	r.preamble = preamble{}
	r.delimiter = delimiter
	if len(names) > 1 { // a table of one column is read like a plain list
		r.header = names
	}
	return true
}

// addressWordPattern matches the name of a column of addresses, such as "Source IP", "clientIp" or "IP-Adresse".
var addressWordPattern = regexp.MustCompile(`(?i)(^|[^a-z])(ip(v[46]|s|ad+r[a-z]*)?|addr(ess(es)?)?|cidr|subnet)` +
	`($|[^a-z])|(src|source|client|remote|sender)ip`)

func mentionsAddress(name string) bool {
	return isAddressName(name) || addressWordPattern.MatchString(name)
}

func hasAddress(line string) bool {
	for word := range strings.FieldsFuncSeq(line, isSeparator) {
		if looksLikeAddress(word) {
			return true
		}
	}
	return false
}

func countFilled(fields []string) (n int) {
	for _, field := range fields {
		if field != "" {
			n++
		}
	}
	return n
}

// plainTitlePattern matches a title in one cell. It excludes markup, host names, email addresses and partial IP
// addresses, which would be entries that must not be skipped.
var plainTitlePattern = regexp.MustCompile(`^("\pL[^"<@]*"|\pL[^,;\t"<@]*)$`)

var hostNamePattern = regexp.MustCompile(`\pL\.\pL`)

// mistypedAddressPattern matches a line whose first word resembles an IP address, such as "l92.0.2.7" or "z001:db8::7".
// An IPv6 address has "::" or many groups, unlike the time in "Updated:10:30".
var mistypedAddressPattern = regexp.MustCompile(`^"?([\pL\d]+(\.\w{1,3}){3}\b|[\pL\d]{1,5}((:\w+)*::|(:\w+){5}))`)

// readTitle reads a line before the first entry that has no known format. notTitle is the error for that line if it is
// no title.
func (r *textReader) readTitle(line string, notTitle error) error {
	if r.titleErr == nil {
		r.titleErr = notTitle
		r.titleLine = r.line
	}
	if len(r.titles) == maxTitles {
		return r.titleError()
	}

	line = strings.TrimRight(line, ",;")
	if len(line) > maxTitleLen {
		return fmt.Errorf("%w, and a title may have at most %d bytes", notTitle, maxTitleLen)
	}
	r.titles = append(r.titles, fmt.Sprintf("%.*s", reportedTitleLen, line))

	asName := strings.NewReplacer(" ", "_", "'", "").Replace(line)
	if a := actionOfName(asName); r.wanted == reject && (a == permit || a == inactive) {
		return fmt.Errorf("%.60q suggests that the entries must not be blocked; if it is only a title, start it with #",
			line)
	}

	_, afterFirstWord := cutWord(line)
	namesHost := hostNamePattern.MatchString(line) || mistypedAddressPattern.MatchString(line)
	mayBeEntry := namesHost || parseLabel(afterFirstWord).isAccessMap
	if mayBeEntry || !plainTitlePattern.MatchString(line) {
		r.needsHeader = true
	}
	r.last = noLine
	return nil
}

// checkTitles returns an error at the end of a file if the lines that were taken for titles are not those of a list.
func (r *textReader) checkTitles() error {
	isEmpty := r.count == 0 && r.ignoreIP == nil
	if r.titleErr != nil && (r.needsHeader || isEmpty) {
		return r.titleError()
	}
	return nil
}

func (r *textReader) titleError() error {
	r.line = r.titleLine
	return r.titleErr
}

// unknownColumn is the value of table.addressColumn before the first row.
const unknownColumn = -1

var errUnnamedColumn = errors.New(`the IP address is not at the start of the line; ` +
	`move it there, or add a header that names its column "ip"`)

// findAddressColumn sets r.addressColumn from the first row of a table, and checks that no other column of any row
// holds an address.
func (r *textReader) findAddressColumn(fields []string) error {
	for i, field := range fields {
		if addresses, rest := cutAddresses(field); len(addresses) == 0 || rest != "" {
			continue
		}

		column := min(i, len(r.header)-1)
		if r.addressColumn == unknownColumn {
			r.addressColumn = column
			r.addressAction = actionOfName(r.header[column])
		}
		if i != r.addressColumn {
			return fmt.Errorf("the columns %.40q and %.40q both hold IP addresses; remove one of them",
				r.header[r.addressColumn], r.header[column])
		}
	}

	if r.addressColumn == unknownColumn {
		return errors.New("no column holds an IP address, CIDR or range")
	}
	if name := r.header[r.addressColumn]; !mentionsAddress(name) {
		return fmt.Errorf(`the IP addresses are in the column %.40q; name it "ip" if they are the entries`, name)
	}
	return nil
}
