// Package listfile parses lists of IP addresses in the formats that common tools produce. It is used both for feeds and
// by the commands that take a file. The supported formats are:
//
//	198.51.100.0/24 ; SBL1                          plain lines, as in blocklists and mxshield's output
//	192.0.2.1-192.0.2.9                             ranges
//	"192.0.2.7","spam"                              tables with the address in the first column
//	192.0.2.7 192.0.2.8                             fail2ban-client get JAIL banip
//	192.0.2.7   2026-10-29 21:59:41 + 3600 = ...    the same command with --with-time
//	`- Banned IP list:  192.0.2.7 192.0.2.8         fail2ban-client status JAIL
//	[{'postfix': ['192.0.2.7', '192.0.2.8']}]       fail2ban-client banned
//	add blocked 192.0.2.7 timeout 3000              ipset save
//	192.0.2.7  REJECT spam                          MTA access maps
//	tcp|in|d=25|s=192.0.2.7                         csf, sshguard and others: one address among "|" fields
//	[{"decisions": [{"value": "192.0.2.7", ...}]}]  cscli decisions list -o json, other JSON, JSON lines
//
// Some formats also have exceptions, such as "192.0.2.7 OK" in an access map or "nomatch" in an ipset. Exceptions are
// subtracted from the networks that contain them.
//
// A line in any other format is an error, so that a truncated list or an HTML page is not mistaken for a valid list.
package listfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"go4.org/netipx"
	bom "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/mxshield/mxshield/agent/block"
)

// addressColumnNames are the table headings that identify a column of addresses.
var addressColumnNames = append([]string{"address", "ip_address", "network"}, addressKeys...)

// unroutablePrefixes are networks from which no mail client on the Internet connects (RFC 6890, RFC 5771, RFC 4291).
// Some lists include them among public networks.
var unroutablePrefixes = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("224.0.0.0/3"),
	netip.MustParsePrefix("::/8"), netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("ff00::/8"),
}

// IsUnroutable reports whether p lies in a private, loopback, multicast or similar range, from which no mail client on
// the Internet connects.
func IsUnroutable(p netip.Prefix) bool {
	return slices.ContainsFunc(unroutablePrefixes, func(n netip.Prefix) bool { return n.Bits() <= p.Bits() && n.Contains(p.Addr()) })
}

// List is the result of parsing an address list.
type List struct {
	Prefixes []netip.Prefix
	LeftOut  int // number of prefixes omitted because they are private, loopback or otherwise unroutable
	Spared   int // number of entries skipped as exceptions, captchas or simulated bans

	exceptions netipx.IPSetBuilder
	jsonDepth  int // nesting depth of the JSON value being read
}

// addException records the prefix in text as an exception to the list.
func (l *List) addException(text string) error {
	p, err := block.ParsePrefix(text)
	if err == nil {
		l.Spared++
		l.exceptions.AddPrefix(p)
	}
	return err
}

// subtractExceptions removes the exceptions from l.Prefixes, splitting prefixes where necessary.
func (l *List) subtractExceptions() error {
	except, err := l.exceptions.IPSet()
	if err != nil || len(except.Ranges()) == 0 {
		return err
	}
	all := l.Prefixes
	l.Prefixes = make([]netip.Prefix, 0, len(all))
	for _, p := range all {
		if !except.OverlapsPrefix(p) {
			l.Prefixes = append(l.Prefixes, p)
			continue
		}
		var rest netipx.IPSetBuilder
		rest.AddPrefix(p)
		rest.RemoveSet(except)
		set, err := rest.IPSet()
		if err != nil {
			return err
		}
		l.Prefixes = append(l.Prefixes, set.Prefixes()...)
	}
	return nil
}

func (l *List) add(text string) error {
	if from, to, ok := parseRange(text); ok {
		return l.addRange(from, to)
	}
	p, err := block.ParsePrefix(text)
	if err != nil {
		return err
	}
	return l.addPrefix(p)
}

// maxPrefixes limits the size of a list. A range on a single line can expand to two hundred prefixes, so a short file
// could otherwise exhaust memory.
const maxPrefixes = 4 << 20

func (l *List) addPrefix(p netip.Prefix) error {
	switch {
	case IsUnroutable(p):
		l.LeftOut++
	case len(l.Prefixes) >= maxPrefixes:
		return fmt.Errorf("the list has more than %d entries", maxPrefixes)
	default:
		l.Prefixes = append(l.Prefixes, p)
	}
	return nil
}

// parseRange parses an address range such as 192.0.2.1-192.0.2.9.
func parseRange(text string) (from, to netip.Addr, ok bool) {
	first, last, ok := strings.Cut(text, "-")
	if !ok {
		return from, to, false
	}
	from, err1 := netip.ParseAddr(first)
	to, err2 := netip.ParseAddr(last)
	return from, to, err1 == nil && err2 == nil
}

// addRange adds the prefixes that make up a range.
func (l *List) addRange(from, to netip.Addr) error {
	if from.BitLen() != to.BitLen() || from.Zone()+to.Zone() != "" || to.Less(from) {
		return fmt.Errorf("invalid IP address range %s-%s", from, to)
	}
	for from.IsValid() && !to.Less(from) {
		p := netip.PrefixFrom(from, from.BitLen()-trailingZeroBits(from)) // widest prefix that starts at this address
		for to.Less(lastAddr(p)) {
			p = netip.PrefixFrom(from, p.Bits()+1)
		}
		if err := l.addPrefix(p); err != nil {
			return err
		}
		from = lastAddr(p).Next()
	}
	return nil
}

// trailingZeroBits returns the number of trailing zero bits in a.
func trailingZeroBits(a netip.Addr) (n int) {
	b := a.As16() // In this form, the ::ffff: prefix stops the count at 32 for IPv4.
	for i := len(b) - 1; i >= 0; i-- {
		if b[i] != 0 {
			return n + bits.TrailingZeros8(b[i])
		}
		n += 8
	}
	return n
}

// lastAddr returns the last address in p.
func lastAddr(p netip.Prefix) netip.Addr {
	b := p.Addr().As16()
	host := p.Addr().BitLen() - p.Bits()
	i := len(b) - 1
	for ; host >= 8; host -= 8 {
		b[i] = 0xff
		i--
	}
	if host > 0 {
		b[i] |= 1<<host - 1
	}
	a := netip.AddrFrom16(b)
	if p.Addr().Is4() {
		return a.Unmap()
	}
	return a
}

// maxLineBytes is the maximum length of a line. It is large because fail2ban-client prints all addresses on one line.
const maxLineBytes = 32 << 20

// Read parses a list in any of the formats in the package documentation. It also accepts files saved on Windows, with a
// byte order mark, UTF-16 or CRLF line endings.
func Read(r io.Reader) (l List, err error) {
	in := bufio.NewReaderSize(transform.NewReader(r, bom.BOMOverride(transform.Nop)), 64<<10)
	for {
		b, err := in.Peek(1)
		if err != nil || !strings.ContainsAny(string(b), " \t\r\n") {
			break
		}
		_, _ = in.ReadByte()
	}
	head, _ := in.Peek(64)
	if bytes.ContainsFunc(head, func(r rune) bool { return r < ' ' && !strings.ContainsRune("\t\r\n\f", r) }) {
		return l, errors.New("not a text file; if it is compressed, decompress it first")
	}
	if looksLikeJSON(string(head)) {
		return l, l.readJSON(in)
	}
	for n := 1; ; n++ {
		line, err := nextLine(in)
		if errors.Is(err, io.EOF) {
			return l, l.subtractExceptions()
		}
		if err == nil && (n > 1 || !isHeading(line)) {
			err = l.readLine(line)
		}
		if err != nil {
			return l, fmt.Errorf("line %d: %w", n, err)
		}
	}
}

// nextLine returns the next line without its line ending. It avoids bufio.Scanner, which would rescan a long line
// repeatedly.
func nextLine(in *bufio.Reader) (string, error) {
	var parts []string
	for size := 0; ; {
		part, more, err := in.ReadLine()
		if errors.Is(err, io.EOF) && parts != nil {
			return strings.Join(parts, ""), nil
		}
		if size += len(part); err == nil && size > maxLineBytes {
			err = fmt.Errorf("line is longer than %d MB", maxLineBytes>>20)
		}
		if err != nil {
			return "", err
		}
		if parts = append(parts, string(part)); !more {
			return strings.Join(parts, ""), nil
		}
	}
}

// looksLikeJSON reports whether head is the start of JSON. The output of fail2ban is similar but uses single quotes.
func looksLikeJSON(head string) bool {
	head = strings.Map(func(r rune) rune {
		if strings.ContainsRune(" \t\r\n", r) {
			return -1
		}
		return r
	}, head)
	return strings.HasPrefix(head, "{\"") || strings.HasPrefix(head, "[{\"") || strings.HasPrefix(head, "[\"") || strings.HasPrefix(head, "[]")
}

func (l *List) readLine(line string) error {
	line, _, _ = strings.Cut(line, "#")
	line, _, _ = strings.Cut(line, ";")
	if _, banned, ok := strings.Cut(line, "IP list:"); ok {
		return l.addAll(strings.Fields(banned))
	}
	if strings.HasPrefix(line, "[{'") {
		return l.addQuotedAddresses(line)
	}
	words := splitColumns(line)
	switch {
	case len(words) == 0, words[0] == "create":
		return nil
	// Skip the other lines of "fail2ban-client status".
	case strings.ContainsAny(words[0][:1], "|`"), strings.HasPrefix(line, "Status for the jail"):
		return nil
	case strings.Contains(line, "|"):
		return l.addPipeSeparated(line)
	case words[0] == "add" && len(words) > 2 && slices.Contains(words, "nomatch"): // exception in an ipset, see ipset(8)
		return l.addException(words[2])
	case words[0] == "add" && len(words) > 2:
		return l.add(words[2])
	case len(words) > 1 && slices.ContainsFunc(permitActions, func(w string) bool { return strings.EqualFold(w, words[1]) }):
		return l.addException(words[0])
	}
	for n := 2; n <= min(3, len(words)); n++ { // A range may have spaces around its hyphen.
		if from, to, ok := parseRange(strings.Join(words[:n], "")); ok {
			return l.addRange(from, to)
		}
	}
	if len(words) > 1 {
		if _, err := block.ParsePrefix(words[1]); err == nil {
			if mayBeRange(words) {
				return fmt.Errorf("%.40q is followed by %.40q; put one IP address, CIDR or range on each line", words[0], words[1])
			}
			return l.addAll(words)
		}
	}
	return l.add(words[0])
}

// permitActions are the access map actions that let a client pass. See Postfix's access(5) and cidr_table(5), and
// Sendmail's access_db.
var permitActions = []string{"OK", "PERMIT", "DUNNO", "RELAY", "SKIP"}

// mayBeRange reports whether a line with two addresses could also mean the first and last address of a network, or a
// network and its netmask.
func mayBeRange(words []string) bool {
	from, err1 := netip.ParseAddr(words[0])
	to, err2 := netip.ParseAddr(words[1])
	return len(words) == 2 && err1 == nil && err2 == nil && (trailingZeroBits(from) >= 2 || strings.HasPrefix(words[1], "255.") || from.BitLen() != to.BitLen())
}

// addPipeSeparated adds the single address in a line such as "tcp|in|d=25|s=192.0.2.7".
func (l *List) addPipeSeparated(line string) error {
	found := ""
	for field := range strings.SplitSeq(line, "|") {
		field = strings.TrimPrefix(strings.TrimSpace(field), "s=")
		if _, err := block.ParsePrefix(field); err != nil || !strings.ContainsAny(field, ".:") {
			continue
		}
		if found != "" {
			return fmt.Errorf("ambiguous line: it contains both %.40q and %.40q", found, field)
		}
		found = field
	}
	if found == "" {
		return fmt.Errorf("no IP address found in %.80q", line)
	}
	return l.add(found)
}

// splitColumns splits a line at whitespace and commas, and drops double quotes.
func splitColumns(line string) []string {
	return strings.FieldsFunc(line, func(r rune) bool { return unicode.IsSpace(r) || r == ',' || r == '"' })
}

// isHeading reports whether line is the header row of a table whose first column holds addresses.
func isHeading(line string) bool {
	line, _, _ = strings.Cut(line, ";")
	words := splitColumns(line)
	return len(words) > 0 && slices.ContainsFunc(addressColumnNames, func(h string) bool { return strings.EqualFold(h, words[0]) })
}

func (l *List) addAll(words []string) error {
	for _, w := range words {
		if err := l.add(w); err != nil {
			return err
		}
	}
	return nil
}

// addQuotedAddresses adds the addresses in a line such as [{'postfix': ['192.0.2.7']}]. A string before a colon is a
// jail name and is skipped.
func (l *List) addQuotedAddresses(line string) error {
	parts := strings.Split(line, "'")
	for i := 1; i+1 < len(parts); i += 2 {
		if !strings.HasPrefix(parts[i+1], ":") {
			if err := l.add(parts[i]); err != nil {
				return err
			}
		}
	}
	return nil
}
