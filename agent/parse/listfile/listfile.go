// Package listfile parses lists of IP addresses in the formats that common tools produce. It is used both for feeds and
// by the commands that take a file. The supported formats are:
//
//	198.51.100.0/24 ; SBL1                          plain lines, as in blocklists and mxshield's output
//	192.0.2.1-192.0.2.9                             ranges
//	"192.0.2.7","spam","block"                      tables with the address in the first column
//	date,reason,ip                                  other tables, if a header names the column (header.go)
//	192.0.2.7 192.0.2.8                             fail2ban-client get JAIL banip; also with ",", ";" or " : "
//	192.0.2.7   2026-10-29 21:59:41 + 3600 = ...    the same command with --with-time
//	`- Banned IP list:  192.0.2.7 192.0.2.8         fail2ban-client status JAIL
//	[{'postfix': ['192.0.2.7', '192.0.2.8']}]       fail2ban-client banned
//	add blocked 192.0.2.7 timeout 3000              ipset save
//	192.0.2.7  REJECT spam                          MTA access maps
//	tcp|in|d=25|s=192.0.2.7                         csf, sshguard and others: one address among "|" fields
//	[{"decisions": [{"value": "192.0.2.7", ...}]}]  cscli decisions list -o json, other JSON, JSON lines
//	ignoreip = 192.0.2.7 office.example.org         fail2ban's ignoreip, only in an allowlist (ignoreip.go)
//
// An entry may have an action (action.go). A blocklist consists of the entries that reject or have no action. The other
// entries, such as "192.0.2.7 OK" or "nomatch" in an ipset, are subtracted from the networks that contain them
// (entries.go). Whether a word is an action or a remark may depend on the rest of its column (column.go).
//
// An ambiguous line is an error. So is a line in any other format, so that a truncated list or an HTML page is not
// mistaken for a valid list.
//
// A list may have 4,194,304 entries and 256 MB. A line, or the text between two entries, may have 32 MB, and a JSON
// string 1 MB. A title may have ten lines of 200 characters.
package listfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"strings"

	bom "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/mxshield/mxshield/agent/lib/bounded"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// unroutablePrefixes are networks from which no mail client on the Internet connects (RFC 6890, RFC 5771, RFC 4291).
// Some lists include them among public networks.
var unroutablePrefixes = func() *netkey.PrefixSet {
	set := new(netkey.PrefixSet)
	for _, text := range []string{
		"0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16",
		"224.0.0.0/3", "::/8", "fc00::/7", "fe80::/10", "ff00::/8",
	} {
		set.Add(netip.MustParsePrefix(text))
	}
	return set
}()

// IsUnroutable reports whether p lies in a private, loopback, multicast or similar range, from which no mail client on
// the Internet connects.
func IsUnroutable(p netip.Prefix) bool {
	_, ok := unroutablePrefixes.Covering(p)
	return ok
}

// List is the result of parsing an address list.
type List struct {
	Prefixes []netip.Prefix
	LeftOut  int // number of prefixes omitted because they are private, loopback or otherwise unroutable
	Spared   int // number of entries skipped because of their action, such as exceptions, captchas or simulated bans
	// SparedLines holds the numbers of the first ten lines with entries that Spared counts.
	SparedLines []int
	// Title holds the lines before the first entry that were skipped as a title, separated by newlines. The caller
	// should show it to the user, because it may be a mistyped entry.
	Title string
	// IgnoreIP is nil unless the list has fail2ban's ignoreip.
	IgnoreIP *IgnoreIP
}

// Read parses a blocklist in any of the formats in the package documentation. It also accepts files saved on Windows,
// with a byte order mark, UTF-16 or CRLF line endings.
func Read(r io.Reader) (l List, err error) { return read(r, reject) }

// ReadAllowlist is like [Read], but returns the entries that permit or have no action.
func ReadAllowlist(r io.Reader) (List, error) { return read(r, permit) }

// read parses a list, and returns the entries that have the wanted action or none.
func read(r io.Reader, wanted action) (List, error) {
	list := &entries{wanted: wanted, line: 1}
	limited := bounded.NewReader(r, bounded.MaxInput)
	text := transform.NewReader(limited, bom.BOMOverride(transform.Nop)) // a byte order mark selects the encoding
	in := bufio.NewReaderSize(&progressReader{in: text, list: list}, 64<<10)

	// The first bytes after any whitespace determine the format.
	blankLines, indent := skipWhitespace(in)
	list.line += blankLines
	head, _ := in.Peek(64) // the file may be shorter
	isBinary := func(r rune) bool { return r < ' ' && !strings.ContainsRune("\t\r\n\f", r) }
	if bytes.ContainsFunc(head, isBinary) {
		return List{}, errors.New("not a text file; if it is compressed, decompress it first")
	}

	var err error
	if jsonStartPattern.Match(head) {
		err = readJSON(list, in)
	} else {
		err = readText(list, in, indent)
	}
	if err != nil {
		return List{}, fmt.Errorf("line %d: %w", list.line, err)
	}
	return list.result()
}

// skipWhitespace consumes leading whitespace. It returns the number of line feeds, and of bytes after the last one.
func skipWhitespace(in *bufio.Reader) (lines, indent int) {
	for {
		next, err := in.Peek(1)
		if err != nil || !bytes.ContainsAny(next, " \t\r\n") {
			return lines, indent
		}

		indent++
		if next[0] == '\n' {
			lines++
			indent = 0
		}
		_, _ = in.ReadByte()
	}
}

// maxBytesPerEntry limits the input from one entry to the next, so that endless input without entries fails early. It
// is large because fail2ban-client prints all addresses on one line.
const maxBytesPerEntry = 32 << 20

var errNoEntry = fmt.Errorf("a line, or the text between two entries, is longer than %d MB", maxBytesPerEntry>>20)

// A progressReader fails if a list does not grow while maxBytesPerEntry bytes are read.
type progressReader struct {
	in         io.Reader
	list       *entries
	entryCount int // length of the list at the last read
	byteCount  int // bytes read since that length changed
}

func (r *progressReader) Read(p []byte) (int, error) {
	if r.list.count > r.entryCount {
		r.entryCount = r.list.count
		r.byteCount = 0
	}
	if r.byteCount > maxBytesPerEntry {
		return 0, errNoEntry
	}

	n, err := r.in.Read(p)
	r.byteCount += n
	return n, err
}

// jsonStartPattern matches {", [{", [" and [], with any whitespace between the characters. The output of fail2ban is
// similar to JSON, but uses single quotes.
var jsonStartPattern = regexp.MustCompile(`^(\[[ \t\r\n]*)?\{[ \t\r\n]*"|^\[[ \t\r\n]*["\]]`)
