// Package geoip looks up the autonomous system (AS) and the country of an IP address. It reads local databases in
// MaxMind's format (https://maxmind.github.io/MaxMind-DB/). The operator supplies the databases and may replace them
// while the agent runs.
package geoip

import (
	"cmp"
	"math"
	"strconv"
	"strings"
	"unicode"
)

// Network describes the network that an address belongs to. Any field may be empty.
type Network struct {
	AS      uint32
	Name    string // name of the AS
	Country string // two-letter ISO 3166-1 code
}

// fillMissing copies from other the fields that are empty in n.
func (n *Network) fillMissing(other Network) {
	if n.AS == 0 {
		n.AS = other.AS
		n.Name = other.Name
	}
	n.Country = cmp.Or(n.Country, other.Country)
}

// parseRecord extracts a Network from a database record. Field names vary by vendor. MaxMind and DB-IP use
// autonomous_system_number and a nested country iso_code. Others use asn (a number or "AS64496") with as_name, and
// country_code or a plain country field.
func parseRecord(record map[string]any) Network {
	n := Network{AS: asNumberField(record, "autonomous_system_number", "asn")}
	if n.AS != 0 {
		n.Name = stringField(record, "autonomous_system_organization", "as_name", "as_org", "organization")
	}

	for _, key := range []string{"country", "registered_country"} {
		if nested, ok := record[key].(map[string]any); ok && n.Country == "" {
			n.Country = countryCode(stringField(nested, "iso_code"))
		}
	}
	if n.Country == "" {
		n.Country = countryCode(stringField(record, "country_code", "country"))
	}
	return n
}

// stringField returns the value of the first key that has a nonempty string, shortened and made safe for display.
func stringField(record map[string]any, keys ...string) string {
	for _, k := range keys {
		if s, ok := record[k].(string); ok && s != "" {
			return stripUnprintable(s[:min(len(s), maxNameLen)])
		}
	}
	return ""
}

// maxNameLen is the maximum length of a name in bytes.
const maxNameLen = 100

// stripUnprintable removes unprintable characters, because names are shown on terminals.
func stripUnprintable(s string) string {
	return strings.Map(func(r rune) rune {
		if r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, s)
}

// asNumberField returns the AS number under the first key that has one, or 0.
func asNumberField(record map[string]any, keys ...string) uint32 {
	for _, k := range keys {
		switch v := record[k].(type) {
		case uint64:
			return uint32(min(v, math.MaxUint32))
		case string:
			if n, err := ParseAS(v); err == nil {
				return n
			}
		}
	}
	return 0
}

// ParseAS parses an AS number with an optional "AS" prefix.
func ParseAS(s string) (uint32, error) {
	if len(s) > 2 && strings.EqualFold(s[:2], "AS") {
		s = s[2:]
	}
	n, err := strconv.ParseUint(s, 10, 32)
	return uint32(n), err
}

// countryCode returns s in upper case if it is a two-letter code. It returns "" for anything else, such as a country
// name.
func countryCode(s string) string {
	s = strings.ToUpper(s)
	if len(s) != 2 || strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != "" {
		return ""
	}
	return s
}
