package listfile

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"
)

// This file splits the rows of plain lists, access maps and tables into addresses and labels. A label is a text that
// accompanies an address, and is either an action, such as "REJECT", or a remark. These are the forms of a row:
//
//	192.0.2.7 192.0.2.8            only addresses (readRow)
//	192.0.2.7  REJECT spam         an address and labels (readLabels)
//	tcp|in|d=25|s=192.0.2.7        one address among other fields (readPipeSeparated)
//	192.0.2.7,allow,partner        a row below a header such as "ip,action,comment" (readNamedFields)
//
// A row is rejected if the text after its address might change which addresses are meant, as in "192.0.2.0
// 255.255.255.0" or "192.0.2.1 to 192.0.2.9".

// delimiters are the characters that separate columns. A row uses only the first one that occurs in it.
const delimiters = ",;|\t"

// whitespace is the delimiter of a row that has no other. It stands for any run of spaces and tabs.
const whitespace = ' '

// readRow reads a line that starts with an address. first is that address, and afterFirst is the text after it.
func (r *textReader) readRow(line, first, afterFirst string) error {
	if handled, err := r.readNamedFields(line); handled {
		return err
	}

	// Further addresses are entries too, unless they may be the end of a range or part of a remark.
	others, labels := cutAddresses(afterFirst)
	mayBeOneRange := len(others) == 1 && mayBeRange(first, others[0])
	mayBeRemark := len(others) > 0 && labels != ""
	if mayBeOneRange || mayBeRemark {
		return fmt.Errorf("%.40q is followed by %.40q; put one IP address, CIDR or range on each line",
			first, others[0])
	}

	if err := r.add(first, noAction); err != nil {
		return err
	}
	if len(others) > 0 {
		return r.addAll(slices.Values(others), noAction)
	}

	if labels == "" {
		r.last = bareLine
		return nil
	}
	return r.readLabels(labels)
}

// readLabels reads the text after the address in a row without a header. If that is the action of an access map, it
// records in r.last that the next line may continue it.
func (r *textReader) readLabels(text string) error {
	text = strings.TrimLeftFunc(cutComment(text), unicode.IsSpace)

	// In an access map, the text of an action may contain delimiters, as in "REJECT spam, see our policy".
	head := text
	if i := strings.IndexAny(text, delimiters); i >= 0 {
		head = text[:i]
	}
	if l := parseLabel(head); l.isAccessMap {
		r.last = accessLine
		if !l.isDoubtful() { // the rest of the line is the text of the action
			r.addLabel(0, head, l)
			return nil
		}
	}

	delimiter := firstDelimiter(text)
	if delimiter == whitespace {
		return r.readUnnamedFields([]string{text})
	}
	fields, err := splitFields(text, delimiter)
	if err != nil {
		return err
	}
	if delimiter == '\t' { // tabs may be repeated for alignment
		fields = slices.DeleteFunc(fields, func(f string) bool { return f == "" })
	}
	return r.readUnnamedFields(fields)
}

// readPipeSeparated reads a line such as "tcp|in|d=25|s=192.0.2.7", which has one address in any of its fields.
func (r *textReader) readPipeSeparated(line string) error {
	if handled, err := r.readNamedFields(strings.Trim(line, "|")); handled {
		return err
	}

	fields, err := splitFields(cutComment(line), '|')
	if err != nil {
		return err
	}

	for i, field := range fields {
		address := strings.TrimPrefix(field, "s=") // csf's notation for the source
		if !looksLikeAddress(address) {
			continue
		}

		if err := r.add(address, noAction); err != nil {
			return err
		}
		fields[i] = "" // the other fields are labels
		return r.readUnnamedFields(fields)
	}
	return fmt.Errorf("no IP address found in %.80q", line)
}

// readUnnamedFields reads the fields that accompany an address in a table without a header.
func (r *textReader) readUnnamedFields(fields []string) error {
	for i, field := range fields {
		if continuesAddress(field) {
			return fmt.Errorf("ambiguous line: %.60q may be a remark or part of the entry; "+
				"put one IP address, CIDR or range on each line, and start remarks with #", field)
		}

		l := parseLabel(field)
		if i > 0 && l.isDoubtful() && strings.ContainsFunc(field, unicode.IsSpace) {
			l = label{} // a remark, because only the first column of an access map has text after an action
		}
		r.addLabel(i, field, l)
	}
	return nil
}

// connectors are words that join two addresses, or an address and its netmask.
var connectors = []string{
	"and", "or", "to", "through", "except", "not", "mask", "netmask",
	"&", "+", "/", "!", ":", "..", "...", "->", "--", "–", "—",
}

// continuesAddress reports whether a field that follows an address names more hosts or changes the address's extent.
func continuesAddress(field string) bool {
	word, rest := cutWord(field)
	next, _ := cutWord(rest)
	bareWord := strings.TrimPrefix(word, "s=") // csf's notation for the source
	bareWord = strings.TrimLeft(bareWord, ":-–—")

	switch {
	case looksLikeAddress(bareWord): // "192.0.2.1|192.0.2.9"
		return true
	case word == "/": // "192.0.2.0 / 24"
		return isNumber(next) || looksLikeAddress(next)
	case strings.HasPrefix(word, "/"): // "192.0.2.0 /24"
		return isNumber(word[1:]) || looksLikeAddress(word[1:])
	case word == ":" && strings.ContainsAny(next, ".*+!@^/") && strings.ContainsFunc(next, unicode.IsLetter):
		return true // a host name or list in Exim
	}
	return looksLikeAddress(next) && slices.Contains(connectors, strings.ToLower(word))
}

// readNamedFields reads a row of a table that has a header, and reports whether it has handled the line. If not, the
// caller reads the line as if there were no header. That is the case if there is none, and if the first field is not an
// address, as when the row uses another delimiter. Such a row is an error if the table has an action column, or may
// have its addresses in another column.
func (r *textReader) readNamedFields(line string) (handled bool, err error) {
	if r.header == nil {
		return false, nil
	}

	fields, err := splitFields(cutComment(line), r.delimiter)
	if err != nil {
		return true, err
	}

	if r.searchesColumns {
		if err := r.findAddressColumn(fields); err != nil {
			return true, err
		}
	}

	actionColumn := slices.IndexFunc(r.header, isActionName)
	hasActionColumn := actionColumn >= 0
	if hasActionColumn && (actionColumn >= len(fields) || fields[actionColumn] == "") {
		return true, fmt.Errorf("column %.40q is empty", r.header[actionColumn])
	}

	var addressField string
	if r.addressColumn < len(fields) {
		addressField = fields[r.addressColumn]
	}
	addresses, rest := cutAddresses(addressField)
	mayBeOneRange := len(addresses) == 2 && mayBeRange(addresses[0], addresses[1])
	if rest != "" || len(addresses) == 0 || mayBeOneRange {
		if hasActionColumn || r.searchesColumns {
			return true, fmt.Errorf("%.60q is not one IP address, CIDR or range", addressField)
		}
		return false, nil
	}

	if err := r.addAll(slices.Values(addresses), r.addressAction); err != nil {
		return true, err
	}
	for i := range fields {
		if i == r.addressColumn {
			continue
		}
		column := min(i, len(r.header)-1) // the last column may contain the delimiter
		if err := r.readNamedField(column, fields[i]); err != nil {
			return true, err
		}
	}
	return true, nil
}

// readNamedField reads a field other than the address in a table that has a header. The name of its column tells whether
// it is a remark, an action, a flag such as "whitelisted", or a prefix length.
func (r *textReader) readNamedField(column int, text string) error {
	name := r.header[column]
	if text == "" || isRemarkName(name) {
		return nil
	}

	l := parseLabel(text)
	if isActionName(name) {
		if l.certainty == remark {
			return fmt.Errorf("unknown action %.40q in column %.40q", text, name)
		}
		r.applyToRow(l.action)
		return nil
	}

	changesExtent := isExtentName(name) && !repeatsExtent(r.at(r.lastStart).prefix(), text)
	extendsAddress := column == r.addressColumn+1 && continuesAddress(text)
	if changesExtent || extendsAddress {
		return fmt.Errorf("ambiguous line: %.40q in column %.40q may be part of the entry; "+
			"put the IP address, CIDR or range in one column only", text, name)
	}

	flagAction := actionOfFlag(name, text)
	r.applyToRow(flagAction)
	if flagAction != noAction {
		return nil
	}

	// In a column whose name says nothing, only a single word can be an action.
	mayBeAction := l.certainty == certain || l.certainty == possible
	if !mayBeAction || strings.ContainsFunc(text, unicode.IsSpace) {
		l = label{} // a remark
	}
	r.addLabel(column, text, l)
	return nil
}

// repeatsExtent reports whether text only repeats p or its prefix length.
func repeatsExtent(p netip.Prefix, text string) bool {
	return text == p.String() || strings.TrimPrefix(text, "/") == fmt.Sprint(p.Bits())
}

// firstDelimiter returns the first delimiter in text, or whitespace if there is none.
func firstDelimiter(text string) byte {
	if i := strings.IndexAny(text, delimiters); i >= 0 {
		return text[i]
	}
	return whitespace
}

// maxFields limits the number of fields in a row.
const maxFields = 1000

// splitFields splits text into trimmed fields, which may be quoted as in RFC 4180.
func splitFields(text string, delimiter byte) (fields []string, err error) {
	isDelimiter := func(r rune) bool { return r == rune(delimiter) }
	if delimiter == whitespace {
		isDelimiter = func(r rune) bool { return r == ' ' || r == '\t' }
	}
	isPadding := func(r rune) bool {
		if r == '\t' {
			return delimiter != '\t'
		}
		return unicode.IsSpace(r)
	}

	for {
		if len(fields) == maxFields {
			return nil, fmt.Errorf("the line has more than %d columns", maxFields)
		}

		text = strings.TrimLeftFunc(text, isPadding)
		if delimiter == whitespace && text == "" {
			return fields, nil
		}

		// A delimiter in quotes belongs to the field. A table with spaces is not CSV, so its quotes need not be closed.
		quotedLen, isClosed := measureQuoted(text)
		if !isClosed && delimiter != whitespace {
			return nil, errors.New("a quote is not closed; a field cannot span lines")
		}

		end := strings.IndexFunc(text[quotedLen:], isDelimiter)
		if end < 0 {
			return append(fields, trimField(text)), nil
		}
		end += quotedLen
		fields = append(fields, trimField(text[:end]))
		text = text[end+1:]
	}
}

// trimField removes the whitespace and quotes around a field.
func trimField(field string) string {
	return strings.TrimFunc(field, func(r rune) bool { return unicode.IsSpace(r) || r == '"' })
}

// measureQuoted returns the length of the quoted strings at the start of text. isClosed is false if they are followed
// by a quote that is not closed.
//
// There may be several, because CSV writes a quote inside a field as two quotes: "a ""b""" reads as three strings.
func measureQuoted(text string) (length int, isClosed bool) {
	for strings.HasPrefix(text[length:], `"`) {
		n := strings.IndexByte(text[length+1:], '"')
		if n < 0 {
			return length, false
		}
		length += n + len(`""`)
	}
	return length, true
}

// cutComment removes the comment from text. A "#" does not start a comment in quotes, or before a number in a table, as
// in "192.0.2.7,ticket #12,allow".
func cutComment(text string) string {
	var quoted, inTable bool
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted && strings.Contains(text[i+1:], `"`)
		case strings.IndexByte(delimiters, c) >= 0:
			inTable = true
		case c == '#' && !quoted:
			precedesDigit := i+1 < len(text) && isNumber(text[i+1:i+2])
			if !inTable || !precedesDigit {
				return text[:i]
			}
		}
	}
	return text
}
