package listfile

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"
)

// This file splits the rows of plain lists, access maps and tables into addresses and labels.

// delimiters are the characters that separate columns. A row uses only the first one that occurs in it.
const delimiters = ",;|\t"

// readHeader reports whether line is the header of a table whose first column holds addresses, and records it if so.
func (r *textReader) readHeader(line string) bool {
	line = strings.TrimLeft(cutComment(line), "| ")
	if first, _ := cutWord(line); !isAddressName(first) {
		return false
	}
	if n := len("ip address"); len(line) >= n && strings.EqualFold(line[:n], "ip address") { // one column, not two
		line = "ip" + line[n:]
	}
	delimiter := firstDelimiter(line)
	names, err := splitFields(strings.TrimSuffix(line, "|"), delimiter)
	if err != nil || slices.ContainsFunc(strings.FieldsFunc(line, isSeparator), looksLikeAddress) {
		return false
	}
	if len(names) > 1 {
		r.header = names
		r.delimiter = delimiter
	}
	return true
}

// readRow reads a line that consists of the address first and the text rest.
func (r *textReader) readRow(line, first, rest string) error {
	if r.header != nil {
		if ok, err := r.readNamedFields(line); ok {
			return err
		}
	}
	more, rest := cutAddresses(rest)
	if len(more) > 0 && rest != "" || len(more) == 1 && mayBeRange(first, more[0]) {
		return fmt.Errorf("%.40q is followed by %.40q; put one IP address, CIDR or range on each line", first, more[0])
	}
	if err := r.add(first, noAction); err != nil {
		return err
	}
	if len(more) > 0 {
		return r.addAll(slices.Values(more), noAction)
	}
	if rest == "" {
		r.last = bareLine
		return nil
	}
	return r.readLabels(rest)
}

// readLabels reads the text after the address in a row without a header.
func (r *textReader) readLabels(text string) error {
	text = strings.TrimLeftFunc(cutComment(text), unicode.IsSpace)
	head := text
	if i := strings.IndexAny(text, delimiters); i >= 0 {
		head = text[:i]
	}
	if l := parseLabel(head); l.mta {
		r.last = accessLine
		if l.certainty >= replyCode { // the rest of the line is the text of the action
			r.addLabel(0, head, l)
			return nil
		}
	}
	delimiter := firstDelimiter(text)
	fields := []string{text}
	if delimiter != ' ' {
		var err error
		if fields, err = splitFields(text, delimiter); err != nil {
			return err
		}
	}
	if delimiter == '\t' { // tabs may be repeated for alignment
		fields = slices.DeleteFunc(fields, func(f string) bool { return f == "" })
	}
	return r.readUnnamedFields(fields)
}

// readPipeSeparated reads a line such as "tcp|in|d=25|s=192.0.2.7", which has one address in any of its fields.
func (r *textReader) readPipeSeparated(line string) error {
	if r.header != nil {
		if ok, err := r.readNamedFields(strings.Trim(line, "|")); ok {
			return err
		}
	}
	fields, err := splitFields(cutComment(line), '|')
	if err != nil {
		return err
	}
	for i, f := range fields {
		f = strings.TrimPrefix(f, "s=")
		if looksLikeAddress(f) {
			if err := r.add(f, noAction); err != nil {
				return err
			}
			fields[i] = ""
			return r.readUnnamedFields(fields)
		}
	}
	return fmt.Errorf("no IP address found in %.80q", line)
}

func (r *textReader) readUnnamedFields(fields []string) error {
	for i, f := range fields {
		if continuesAddress(f) {
			return fmt.Errorf("ambiguous line: %.60q may be a remark or part of the entry; put one IP address, CIDR or range on each line, and start remarks with #", f)
		}
		l := parseLabel(f)
		if i > 0 && l.certainty < replyCode && strings.ContainsFunc(f, unicode.IsSpace) {
			l = label{} // only access maps have text after an action
		}
		r.addLabel(i, f, l)
	}
	return nil
}

// connectors are words that join two addresses, or an address and its netmask.
var connectors = []string{"and", "or", "to", "through", "except", "not", "mask", "netmask", "&", "+", "/", "!", ":", "..", "...", "->", "--", "–", "—"}

// continuesAddress reports whether a field that follows an address names more hosts or changes the address's extent.
func continuesAddress(field string) bool {
	word, rest := cutWord(field)
	next, _ := cutWord(rest)
	switch {
	case looksLikeAddress(strings.TrimLeft(strings.TrimPrefix(word, "s="), ":-–—")):
		return true
	case word == "/":
		return isNumber(next) || looksLikeAddress(next)
	case strings.HasPrefix(word, "/"):
		return isNumber(word[1:]) || looksLikeAddress(word[1:])
	case word == ":" && strings.ContainsAny(next, ".*+!@^/") && strings.ContainsFunc(next, unicode.IsLetter): // a host name or list in Exim
		return true
	}
	return looksLikeAddress(next) && slices.Contains(connectors, strings.ToLower(word))
}

// readNamedFields reads a row of a table that has a header. It returns false for a row that does not use the header's
// delimiter, unless the table has an action column.
func (r *textReader) readNamedFields(line string) (bool, error) {
	actionColumn := slices.IndexFunc(r.header, isActionName)
	fields, err := splitFields(cutComment(line), r.delimiter)
	if err != nil {
		return true, err
	}
	if actionColumn >= len(fields) || actionColumn > 0 && fields[actionColumn] == "" {
		return true, fmt.Errorf("column %.40q is empty", r.header[actionColumn])
	}
	if len(fields) == 0 {
		return false, nil
	}
	addresses, rest := cutAddresses(fields[0])
	if rest != "" || len(addresses) == 0 || len(addresses) == 2 && mayBeRange(addresses[0], addresses[1]) {
		if actionColumn > 0 {
			return true, fmt.Errorf("%.60q is not one IP address, CIDR or range", fields[0])
		}
		return false, nil
	}
	if err := r.addAll(slices.Values(addresses), noAction); err != nil {
		return true, err
	}
	for i := 1; i < len(fields); i++ {
		column := min(i, len(r.header)-1) // the last column may contain the delimiter
		if err := r.readNamedField(column, fields[i]); err != nil {
			return true, err
		}
	}
	return true, nil
}

func (r *textReader) readNamedField(column int, text string) error {
	name := r.header[column]
	if text == "" || isRemarkName(name) {
		return nil
	}
	a := actionOfFlag(name, text)
	switch l := parseLabel(text); {
	case isActionName(name) && l.certainty == remark:
		return fmt.Errorf("unknown action %.40q in column %.40q", text, name)
	case isActionName(name):
		a = l.action
	case isExtentName(name) && !repeatsExtent(r.at(r.lastStart).prefix(), text), column == 1 && continuesAddress(text):
		return fmt.Errorf("ambiguous line: %.40q in column %.40q may be part of the entry; put the IP address, CIDR or range in the first column only", text, name)
	case a == noAction:
		if l.certainty != certain && l.certainty != possible || strings.ContainsFunc(text, unicode.IsSpace) {
			l = label{}
		}
		r.addLabel(column, text, l)
	}
	r.applyToRow(a)
	return nil
}

// repeatsExtent reports whether text only repeats p or its prefix length.
func repeatsExtent(p netip.Prefix, text string) bool {
	return text == p.String() || strings.TrimPrefix(text, "/") == fmt.Sprint(p.Bits())
}

// firstDelimiter returns the first delimiter in text, or a space if there is none.
func firstDelimiter(text string) byte {
	if i := strings.IndexAny(text, delimiters); i >= 0 {
		return text[i]
	}
	return ' '
}

// maxFields limits the number of fields in a row.
const maxFields = 1000

// splitFields splits text into trimmed fields, which may be quoted as in RFC 4180. A space as the delimiter stands for
// any amount of whitespace.
func splitFields(text string, delimiter byte) (fields []string, err error) {
	for more := true; more; {
		if len(fields) == maxFields {
			return nil, fmt.Errorf("the line has more than %d columns", maxFields)
		}
		text = strings.TrimLeftFunc(text, func(r rune) bool {
			return unicode.IsSpace(r) && (r != '\t' || delimiter != '\t')
		})
		if delimiter == ' ' && text == "" {
			break
		}
		quoted := 0
		for strings.HasPrefix(text[quoted:], `"`) {
			n := strings.IndexByte(text[quoted+1:], '"')
			if n < 0 && delimiter == ' ' { // not CSV
				break
			} else if n < 0 {
				return nil, errors.New("a quote is not closed; a field cannot span lines")
			}
			quoted += n + 2
		}
		end := strings.IndexFunc(text[quoted:], func(r rune) bool {
			return r == rune(delimiter) || delimiter == ' ' && r == '\t'
		})
		field := text
		more = end >= 0
		if more {
			field = text[:quoted+end]
			text = text[quoted+end+1:]
		}
		fields = append(fields, strings.TrimFunc(field, func(r rune) bool { return unicode.IsSpace(r) || r == '"' }))
	}
	return fields, nil
}

// cutComment removes the comment from text. A "#" does not start a comment in quotes, or before a number in a table, as
// in "192.0.2.7,ticket #12,allow".
func cutComment(text string) string {
	quoted, inTable := false, false
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted && strings.Contains(text[i+1:], `"`)
		case strings.IndexByte(delimiters, c) >= 0:
			inTable = true
		case c == '#' && !quoted && !(inTable && i+1 < len(text) && isNumber(text[i+1:i+2])):
			return text[:i]
		}
	}
	return text
}
