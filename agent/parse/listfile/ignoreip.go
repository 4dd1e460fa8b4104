package listfile

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"unicode"

	"github.com/mxshield/mxshield/agent/block"
)

// This file reads fail2ban's allowlist, ignoreip, in two forms. `fail2ban-client get JAIL ignoreip` prints
//
//	These IP addresses/networks are ignored:
//	|- 192.0.2.0/24
//	`- office.example.org
//
// In jail.local, spaces or commas separate the entries, and an indented line continues the setting:
//
//	ignoreip = 127.0.0.1/8 ::1, 192.0.2.0/24
//	           office.example.org

// IgnoreIP describes the part of an allowlist that is fail2ban's ignoreip. Its addresses are in List.Prefixes.
type IgnoreIP struct {
	Hosts      []string // fully qualified host names, in lower case
	Unusable   []string // words that are neither addresses nor fully qualified host names
	LocalCount int      // number of loopback entries, and of private networks that are too wide for an entry
}

// maxIgnoreIPWords limits the total length of IgnoreIP.Hosts and IgnoreIP.Unusable.
const maxIgnoreIPWords = 10_000

// These are the first lines of the output of fail2ban-client.
const (
	ignoreIPHeading = "These IP addresses/networks are ignored:"
	emptyIgnoreIP   = "No IP address/network is ignored"
)

// An ignoreIPForm tells which lines may continue an ignoreip list.
type ignoreIPForm uint8

const (
	outsideIgnoreIP ignoreIPForm = iota
	ignoreIPOutput
	ignoreIPSetting
)

var (
	ignoreIPKeyPattern   = regexp.MustCompile(`(?i)^ignoreip\s*[=:]`)
	inlineCommentPattern = regexp.MustCompile(`(^|\s)[#;].*`)

	// qualifiedNamePattern matches a name with two or more labels. A last label of digits would be a mistyped address.
	qualifiedNamePattern = regexp.MustCompile(`^([a-z0-9_-]{1,63}\.)+[a-z][a-z0-9-]{0,62}$`)
)

var errIgnoreIPInBlocklist = errors.New("fail2ban's ignoreip is an allowlist; pass it to `mxshieldctl allow add -f`")

// readIgnoreIP reads a trimmed line if it starts or continues an ignoreip list, and reports whether it does.
func (r *textReader) readIgnoreIP(line string, indent int) (bool, error) {
	isTreeItem := strings.HasPrefix(line, "|- ") || strings.HasPrefix(line, "`- ")
	switch {
	case r.ignoreIPForm == ignoreIPOutput && isTreeItem:
		return true, r.addIgnored(strings.TrimSpace(line[len("|- "):]))
	case r.ignoreIPForm == ignoreIPSetting && indent > r.lastIndent:
		return true, r.addIgnoredWords(line)
	}

	var value string
	switch {
	case line == ignoreIPHeading, line == emptyIgnoreIP:
		r.ignoreIPForm = ignoreIPOutput
	case unicode.ToLower(rune(line[0])) == 'i' && ignoreIPKeyPattern.MatchString(line): // the first test saves time
		r.ignoreIPForm = ignoreIPSetting
		value = ignoreIPKeyPattern.ReplaceAllString(line, "")
	default:
		r.ignoreIPForm = outsideIgnoreIP
		return false, nil
	}

	if r.wanted != permit {
		return true, errIgnoreIPInBlocklist
	}
	if r.ignoreIP == nil {
		r.ignoreIP = new(IgnoreIP)
	}
	r.startLine(otherLine, indent)
	return true, r.addIgnoredWords(value)
}

// addIgnoredWords adds the entries in one line of the setting's value.
func (r *textReader) addIgnoredWords(value string) error {
	value = inlineCommentPattern.ReplaceAllString(value, "")
	for word := range strings.FieldsFuncSeq(value, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		if err := r.addIgnored(word); err != nil {
			return err
		}
	}
	return nil
}

// addIgnored adds one entry of ignoreip.
//
// fail2ban takes any word for a host name, including those of a remark after "#". Such a word is therefore an error
// only if it was clearly meant to stand for addresses.
func (r *textReader) addIgnored(word string) error {
	p, addressErr := parseIgnoredPrefix(word)
	name := strings.TrimSuffix(strings.ToLower(word), ".")

	switch {
	case addressErr == nil && isLocalRange(p), name == "localhost", name == "localhost.localdomain":
		r.ignoreIP.LocalCount++
	case addressErr == nil:
		return r.addPrefix(p, entry{mayBePrivate: true})
	case strings.Contains(word, "%("):
		return fmt.Errorf("%.80q refers to another setting; use the output of `fail2ban-client get JAIL ignoreip`",
			word)
	case len(r.ignoreIP.Hosts)+len(r.ignoreIP.Unusable) == maxIgnoreIPWords:
		return fmt.Errorf("ignoreip has more than %d names", maxIgnoreIPWords)
	case qualifiedNamePattern.MatchString(name):
		r.ignoreIP.Hosts = append(r.ignoreIP.Hosts, name)
	case looksLikeAddress(word):
		return addressErr
	default:
		r.ignoreIP.Unusable = append(r.ignoreIP.Unusable, word)
	}
	return nil
}

// parseIgnoredPrefix parses an address or a network as fail2ban does. A network may have host bits, and a netmask in
// place of its length, as in 192.0.2.7/255.255.255.0.
func parseIgnoredPrefix(word string) (netip.Prefix, error) {
	addr, suffix, _ := strings.Cut(word, "/")
	if mask, err := netip.ParseAddr(suffix); err == nil {
		if ones, bits := net.IPMask(mask.AsSlice()).Size(); bits > 0 {
			word = fmt.Sprintf("%s/%d", addr, ones)
		}
	}

	if p, err := netip.ParsePrefix(word); err == nil {
		word = p.Masked().String()
	}
	return block.ParsePrefix(word)
}

// isLocalRange reports whether p is a loopback address, or a private or link-local network that is too wide for an
// allowlist entry. Both are exempt by default.
func isLocalRange(p netip.Prefix) bool {
	minBits := block.MinBits6
	if p.Addr().Is4() {
		minBits = block.MinBits4
	}
	return IsUnroutable(p) && (p.Addr().IsLoopback() || p.Bits() < minBits)
}
