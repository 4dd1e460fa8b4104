// Package geoip says to whom a network belongs: its AS (autonomous system) and its country. It reads local databases in MaxMind's format
// (https://maxmind.github.io/MaxMind-DB/). Their owner supplies them, and replaces them while the agent runs.
package geoip

import (
	"strconv"
	"strings"
	"unicode"
)

// Network is what is known of the network of an address. Each field may be empty.
type Network struct {
	AS      uint32
	Name    string // of the AS
	Country string // two letters, ISO 3166-1
}

// fill takes over from another database what n lacks.
func (n *Network) fill(o Network) {
	if n.AS == 0 {
		n.AS, n.Name = o.AS, o.Name
	}
	if n.Country == "" {
		n.Country = o.Country
	}
}

// networkOf reads a record. Its fields have other names with each maker: MaxMind and DB-IP write autonomous_system_number and nest the
// country's iso_code; others write asn, as a number or as "AS64496", with as_name, and country_code or a bare country.
func networkOf(record map[string]any) Network {
	n := Network{AS: number(record, "autonomous_system_number", "asn")}
	if n.AS != 0 {
		n.Name = text(record, "autonomous_system_organization", "as_name", "as_org", "organization")
	}
	for _, key := range []string{"country", "registered_country"} {
		if nested, ok := record[key].(map[string]any); ok && n.Country == "" {
			n.Country = code(text(nested, "iso_code"))
		}
	}
	if n.Country == "" {
		n.Country = code(text(record, "country_code", "country"))
	}
	return n
}

func text(record map[string]any, keys ...string) string {
	for _, k := range keys {
		if s, ok := record[k].(string); ok && s != "" {
			return plain(s[:min(len(s), maxName)])
		}
	}
	return ""
}

// maxName bounds a name, in bytes.
const maxName = 100

// plain leaves out what is no text: names are shown on terminals.
func plain(s string) string {
	return strings.Map(func(r rune) rune {
		if r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, s)
}

func number(record map[string]any, keys ...string) uint32 {
	for _, k := range keys {
		switch v := record[k].(type) {
		case uint64:
			return uint32(min(v, 1<<32-1))
		case string:
			if n, err := ParseAS(v); err == nil {
				return n
			}
		}
	}
	return 0
}

// ParseAS reads the number of an AS, with or without the letters AS in front.
func ParseAS(s string) (uint32, error) {
	if len(s) > 2 && strings.EqualFold(s[:2], "AS") {
		s = s[2:]
	}
	n, err := strconv.ParseUint(s, 10, 32)
	return uint32(n), err
}

// code returns a country's two letters. Other texts are names of countries.
func code(s string) string {
	s = strings.ToUpper(s)
	if len(s) != 2 || strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") != "" {
		return ""
	}
	return s
}
