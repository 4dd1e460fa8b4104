package listfile

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// This file decides whether the labels in a column are actions or remarks. A line alone often does not tell:
// "192.0.2.7 partners" is a remark in a plain list, but a restriction class in an access map.

// table holds what is known about the columns of a text file.
type table struct {
	header    []string // column names; nil without a header of several columns
	delimiter byte     // delimiter of the header
	columns   []column
	undecided []undecidedLabel
}

// A column holds the first example of each kind of label in it.
type column struct {
	remark    sample
	action    sample // a certain action
	conflict  sample // an action that cannot share a column with remarks
	code      sample // an SMTP reply code with text
	hasCounts bool   // other numbers have text too, so code is only a count

	network      sample // a number that makes its address a network, if read as a prefix length
	hasNonLength bool   // some label cannot be a prefix length
}

type sample struct {
	line int // 0 if there is no sample
	text string
}

// setOnce sets the sample unless it is already set.
func (s *sample) setOnce(line int, text string) {
	if s.line == 0 {
		*s = sample{line, text}
	}
}

// An undecidedLabel is an action if its column holds actions.
type undecidedLabel struct {
	sample
	label
	column     int
	start, end int // indexes of its entries
}

// applyToRow gives an action to the entries of the current row.
func (r *textReader) applyToRow(a action) {
	r.apply(r.lastStart, r.len(), a)
	for i := r.lastStart; i < r.len(); i++ {
		r.at(i).ordered = true
	}
}

// addLabel records a label of the current row. Column 0 is the text that follows the address after whitespace.
func (r *textReader) addLabel(index int, text string, l label) {
	if text == "" {
		return
	}
	for len(r.columns) <= index {
		r.columns = append(r.columns, column{})
	}
	c := &r.columns[index]
	c.addLength(r.at(r.lastStart).prefix(), r.line, text)
	switch l.certainty {
	case remark:
		c.remark.setOnce(r.line, text)
		count, rest := cutWord(text)
		c.hasCounts = c.hasCounts || isNumber(count) && rest != ""
	case possible, probable:
		if !r.includes(l.action) {
			r.applyToRow(noAction)
			r.undecided = append(r.undecided, undecidedLabel{sample{r.line, text}, l, index, r.lastStart, r.len()})
		}
	case replyCode:
		c.code.setOnce(r.line, text)
		r.applyToRow(l.action)
	case certain:
		c.action.setOnce(r.line, text)
		if l.mta && index == 0 || !r.includes(l.action) {
			c.conflict.setOnce(r.line, text)
		}
		r.applyToRow(l.action)
	}
}

// addLength records whether text could be the prefix length of the address p, as in "198.51.100.0,24".
func (c *column) addLength(p netip.Prefix, line int, text string) {
	if c.hasNonLength {
		return
	}
	bits, err := strconv.Atoi(strings.TrimSpace(text))
	network := netip.PrefixFrom(p.Addr(), bits)
	c.hasNonLength = err != nil || !p.IsSingleIP() || !network.IsValid() || network != network.Masked()
	if !c.hasNonLength && bits <= p.Bits()-8 {
		c.network.setOnce(line, text)
	}
}

// resolveColumns applies the undecided labels, or returns an error if a column is ambiguous. It sets r.line to the line
// that the error is about.
func (r *textReader) resolveColumns() error {
	const advice = `start remarks with #, or add a header that names the column "action" or "comment"`
	for i := range r.columns {
		c := &r.columns[i]
		if i == 0 && !c.hasCounts {
			c.action.setOnce(c.code.line, c.code.text)
			c.conflict.setOnce(c.code.line, c.code.text)
		}
		switch {
		case c.conflict.line > 0 && c.remark.line > 0:
			r.line = c.remark.line
			return fmt.Errorf("%.40q is not a known action, but line %d has the action %.40q in the same column; %s", c.remark.text, c.conflict.line, c.conflict.text, advice)
		case c.network.line > 0 && !c.hasNonLength:
			r.line = c.network.line
			return fmt.Errorf("%.40q may be a prefix length or a remark; write networks in CIDR notation, and start remarks with #", c.network.text)
		}
	}
	for _, u := range r.undecided {
		c := &r.columns[u.column]
		hasActions := c.action.line > 0
		hasRemarks := c.remark.line > 0
		switch {
		case hasActions && !hasRemarks:
			r.apply(u.start, u.end, u.action)
		// Allowlists often have remarks such as "monitor" or "blocked by mistake", and a wrong entry loses no mail.
		case !hasActions && (r.wanted == permit || hasRemarks && u.certainty == possible):
		default:
			r.line = u.line
			return fmt.Errorf("%.40q may be an action or a remark; %s", u.text, advice)
		}
	}
	return nil
}
