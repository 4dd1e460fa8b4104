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

	labels := strings.Split(s, ".")
	for _, label := range labels {
		if label == "" || len(label) > maxLabelLen || strings.Trim(label, labelChars) != "" {
			return "", false
		}
	}

	top := labels[len(labels)-1] // an all-numeric last label indicates a partial IP address
	return s, strings.Trim(top, "0123456789") != ""
}
