package listfile

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// This file decides whether the labels in a column are actions or remarks. A label is a text that follows the address
// in a row. One line alone often does not tell what it means, so the decision is made at the end of the file:
//
//	192.0.2.7 REJECT       192.0.2.7 spam run       192.0.2.7 REJECT
//	192.0.2.8 relay        192.0.2.8 relay          192.0.2.8 partners
//
// In the first list, "relay" is an action like the one above it. In the second, it is a remark. The third list is an
// error, because "partners" is probably a Postfix restriction class, whose effect is unknown.

// table holds what is known about the columns of a text file.
type table struct {
	header    []string // column names; nil without a header of several columns
	delimiter byte     // delimiter of the header

	searchesColumns bool // the name of the first column does not show that it holds the addresses
	addressColumn   int
	addressAction   action // implied by the name of that column, as in "allowed_ip"

	columns   []column
	undecided []undecidedLabel
}

// A column holds the first example of each kind of label in it.
type column struct {
	remark    sample
	action    sample // a certain action
	conflict  sample // an action that cannot share a column with remarks
	code      sample // a number with text that may be an SMTP reply, such as "550 go away"
	hasCounts bool   // the column also has labels such as "12 attempts", so code is only a count

	network      sample // a number that makes its address a network, if read as a prefix length
	hasNonLength bool   // some label cannot be a prefix length, so the column holds none
}

// A sample is a text and its line, kept for an error message.
type sample struct {
	line int // 0 if there is no sample
	text string
}

func (s sample) isSet() bool { return s.line > 0 }

// setOnce sets s to other, unless s is already set.
func (s *sample) setOnce(other sample) {
	if !s.isSet() {
		*s = other
	}
}

// An undecidedLabel is an action if its column holds actions.
type undecidedLabel struct {
	sample
	label
	column     int
	start, end int // indexes of its entries
}

// applyToRow gives an action to the entries of the current row. It also marks them as rows of a table in which the
// first match wins.
func (r *textReader) applyToRow(a action) {
	r.apply(r.lastStart, r.count, a)
	for i := r.lastStart; i < r.count; i++ {
		r.at(i).ordered = true
	}
}

// addLabel records the text of one column of the current row, and its interpretation l. A certain action is applied at
// once. Column 0 is the text that follows the address after whitespace.
func (r *textReader) addLabel(index int, text string, l label) {
	if text == "" {
		return
	}

	for len(r.columns) <= index {
		r.columns = append(r.columns, column{})
	}
	col := &r.columns[index]
	here := sample{r.line, text}
	col.notePrefixLength(r.at(r.lastStart).prefix(), here)

	switch l.certainty {
	case remark:
		col.remark.setOnce(here)
		count, rest := cutWord(text)
		if isNumber(count) && rest != "" {
			col.hasCounts = true
		}
	case possible, probable:
		// The doubt matters only if the action would leave the entry out of the result.
		if !r.includes(l.action) {
			r.applyToRow(noAction) // only marks the row; resolveColumns applies the action
			r.undecided = append(r.undecided, undecidedLabel{
				sample: here,
				label:  l,
				column: index,
				start:  r.lastStart,
				end:    r.count,
			})
		}
	case replyCode:
		col.code.setOnce(here)
		r.applyToRow(l.action)
	case certain:
		col.action.setOnce(here)
		isAccessMap := l.isAccessMap && index == 0
		if isAccessMap || !r.includes(l.action) {
			col.conflict.setOnce(here)
		}
		r.applyToRow(l.action)
	}
}

// notePrefixLength records whether a label could be the prefix length of the address p, as in "198.51.100.0,24".
func (c *column) notePrefixLength(p netip.Prefix, candidate sample) {
	if c.hasNonLength {
		return
	}

	bits, err := strconv.Atoi(strings.TrimSpace(candidate.text))
	network := netip.PrefixFrom(p.Addr(), bits)
	mayBeLength := err == nil && p.IsSingleIP() && network.IsValid() && network == network.Masked()
	if !mayBeLength {
		c.hasNonLength = true
		return
	}

	const minHostBits = 8 // report only a number that would turn the address into 256 or more
	if bits <= p.Bits()-minHostBits {
		c.network.setOnce(candidate)
	}
}

// resolveColumns applies the undecided labels, or returns an error if a column is ambiguous. It sets r.line to the line
// that the error is about.
func (r *textReader) resolveColumns() error {
	const advice = `start remarks with #, or add a header that names the column "action" or "comment"`

	// Reject the columns that contradict themselves, or that may hold prefix lengths.
	for i := range r.columns {
		col := &r.columns[i]
		if i == 0 && !col.hasCounts { // a reply code directly after the address is an action of an access map
			col.action.setOnce(col.code)
			col.conflict.setOnce(col.code)
		}

		switch {
		case col.conflict.isSet() && col.remark.isSet():
			r.line = col.remark.line
			return fmt.Errorf("%.40q is not a known action, but line %d has the action %.40q in the same column; %s",
				col.remark.text, col.conflict.line, col.conflict.text, advice)
		case col.network.isSet() && !col.hasNonLength:
			r.line = col.network.line
			return fmt.Errorf("%.40q may be a prefix length or a remark; "+
				"write networks in CIDR notation, and start remarks with #", col.network.text)
		}
	}

	// A doubtful label is an action among actions, and a remark among remarks.
	for _, undecided := range r.undecided {
		col := &r.columns[undecided.column]
		hasActions := col.action.isSet()
		hasRemarks := col.remark.isSet()

		switch {
		case hasActions && !hasRemarks:
			r.apply(undecided.start, undecided.end, undecided.action)
		case !hasActions && hasRemarks && undecided.certainty == possible:
			// The label is a remark like the others.
		case !hasActions && r.wanted == permit:
			// Allowlists often have remarks such as "monitor" or "blocked by mistake", and a wrong entry loses no mail.
		default:
			r.line = undecided.line
			return fmt.Errorf("%.40q may be an action or a remark; %s", undecided.text, advice)
		}
	}
	return nil
}
