package resolve

import (
	"strings"
	"unicode"

	"golang.org/x/net/idna"
)

// These are the limits of RFC 1035, section 2.3.4, for a name in text form.
const (
	maxNameLen  = 253
	maxLabelLen = 63
)

const labelChars = "abcdefghijklmnopqrstuvwxyz0123456789-_"

// NormalizeName returns name in lower case and without a trailing dot. It does not validate the name.
func NormalizeName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// NormalizeHostName returns the canonical form of a host or domain name: lower case, no trailing dot, and
// internationalized labels in Punycode. It reports whether s is a valid name with at least two labels.
func NormalizeHostName(s string) (string, bool) {
	s = strings.TrimSuffix(s, ".")
	if len(s) > maxNameLen || !strings.Contains(s, ".") {
		return "", false
	}

	if strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII }) {
		ascii, err := idna.Lookup.ToASCII(s)
		if err != nil {
			return "", false
		}
		s = ascii
	}
	s = strings.ToLower(s)
	if !HasValidLabels(s) {
		return "", false
	}

	top := s[strings.LastIndexByte(s, '.')+1:] // an all-numeric last label indicates a partial IP address
	return s, strings.Trim(top, "0123456789") != ""
}

// HasValidLabels reports whether each label of name consists of 1 to 63 lower-case letters, digits, hyphens and
// underscores.
func HasValidLabels(name string) bool {
	for label := range strings.SplitSeq(name, ".") {
		if label == "" || len(label) > maxLabelLen || strings.Trim(label, labelChars) != "" {
			return false
		}
	}
	return true
}

// InDomain reports whether name is domain or one of its subdomains. It compares them literally, so both must be in the
// same form. No name is in the empty domain.
func InDomain(name, domain string) bool {
	front, ok := strings.CutSuffix(name, domain)
	return ok && domain != "" && (front == "" || strings.HasSuffix(front, "."))
}
