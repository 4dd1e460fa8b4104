package config

import (
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// This file validates dns.lists, the DNSBLs that the agent queries. A listing adds points to a client's score. An item
// is the zone of a preset (a list whose return codes are built in), a string in the syntax of Postfix's
// postscreen_dnsbl_sites, or a mapping:
//
//	lists:
//	  - zen.spamhaus.org
//	  - "bl.example.net=127.0.0.[2..11]*2"
//	  - {zone: bl.example.org, codes: {"127.0.0.2": 60}, rate: 10}
//	  - {zone: bl.spamcop.net, confirm_only: true}  # adds no points
//
// The parse methods record their errors in the checker, and report whether the item is valid.

const dnsblHint = `use an entry such as {zone: zen.spamhaus.org}, {zone: bl.example.net, codes: {"127.0.0.2": 60}} ` +
	`or "bl.example.net=127.0.0.[2..11]*2"`

// checkDNSBLs validates dns.lists.
func (c *checker) checkDNSBLs(items []any) {
	dns := &c.cfg.DNS
	dns.DetectLists = items == nil // an empty list, unlike a missing key, turns detection off

	for i, item := range items {
		at := fmt.Sprintf("dns.lists[%d]", i)
		list, ok := c.parseDNSBL(at, item)
		if !ok {
			continue
		}

		if slices.ContainsFunc(dns.Lists, func(other dnsbl.List) bool { return other.Zone == list.Zone }) {
			c.errorf(at, "put all of its return codes in one entry", "duplicate DNSBL %s", list.Name)
			continue
		}
		dns.Lists = append(dns.Lists, list)
	}
}

// checkZENOverlap reports the DNSBLs that are configured in addition to Spamhaus ZEN, although it includes them.
func (c *checker) checkZENOverlap() {
	lists := c.cfg.DNS.Lists
	zen := slices.IndexFunc(lists, func(l dnsbl.List) bool { return l.Includes("zen.spamhaus.org") })
	if zen < 0 {
		return
	}

	for i, list := range lists {
		if i != zen && lists[zen].Includes(list.Zone) {
			c.errorf(fmt.Sprintf("dns.lists[%d]", i), "remove this entry",
				"%s is included in %s, so a listed client would be scored twice", list.Name, lists[zen].Name)
		}
	}
}

// parseDNSBL parses a dns.lists item in any of its forms.
func (c *checker) parseDNSBL(at string, item any) (list dnsbl.List, ok bool) {
	if mapping, ok := item.(map[string]any); ok {
		return c.parseDNSBLMapping(at, mapping)
	}
	text, isText := item.(string)
	if !isText {
		c.errorf(at, dnsblHint, "expected a string or a mapping")
		return list, false
	}

	// The text is the zone of a preset, or has the syntax of postscreen_dnsbl_sites.
	list, err := dnsbl.ParseSite(text)
	if err != nil {
		c.errorf(at, dnsblHint, "%v", err)
		return list, false
	}
	if list.NeedsKey {
		c.errorf(at, "write {zone: "+list.Zone+", key_file: /etc/mxshield/dqs.key}", "%s requires key_file", list.Name)
		return list, false
	}
	return list, true
}

// dnsblKeys holds the keys of a dns.lists item.
var dnsblKeys = []string{"zone", "codes", "key_file", "rate", "daily", "confirm_only"}

// parseDNSBLMapping parses a dns.lists item that is a mapping with the keys in dnsblKeys.
func (c *checker) parseDNSBLMapping(at string, mapping map[string]any) (list dnsbl.List, ok bool) {
	errsBefore := len(c.errs)
	for _, key := range slices.Sorted(maps.Keys(mapping)) {
		if !slices.Contains(dnsblKeys, key) {
			c.errorf(at, "use one of these keys: "+strings.Join(dnsblKeys, ", "), "unknown key %.40q", key)
		}
	}

	zone, _ := mapping["zone"].(string)
	if zone == "" {
		c.errorf(at, dnsblHint, "zone is missing")
		return list, false
	}
	list, err := dnsbl.NewList(zone)
	if err != nil {
		c.errorf(at+".zone", dnsblHint, "%v", err)
		return list, false
	}

	if value, isSet := mapping["confirm_only"]; isSet {
		confirmOnly, isBool := parseBool(fmt.Sprint(value))
		if !isBool {
			c.errorf(at+".confirm_only", "write confirm_only: true",
				"expected true or false, got %s", describeValue(value))
		}
		if confirmOnly || !isBool {
			list = c.parseConfirmOnly(at+".confirm_only", zone)
		}
	}

	// A list that adds points needs codes unless it is a preset. One that was shut down is accepted here, and is
	// reported when the agent loads it.
	if value, isSet := mapping["codes"]; isSet {
		list.Codes = c.parseDNSBLCodes(at, value)
	} else if len(list.Codes) == 0 && list.DefunctReason() == "" {
		advice := `assign points to its return codes, as in codes: {"127.0.0.2": 60}, or use a preset: ` +
			strings.Join(dnsbl.Presets(), ", ")
		c.errorf(at, advice, "codes is required because %s is not a preset", list.Name)
	}

	if list.ConfirmOnly && len(list.Codes) > 0 && !slices.ContainsFunc(list.Codes, dnsbl.Code.IsListing) {
		c.errorf(at, "remove confirm_only, or give points to a return code",
			"%s has no return code that can confirm a rejection", list.Name)
	}

	if value, isSet := mapping["key_file"]; isSet {
		path, isText := value.(string)
		if !isText || !filepath.IsAbs(path) {
			c.errorf(at+".key_file", absolutePathHint, "not an absolute path")
		}
		list.KeyFile = path
	}
	if list.NeedsKey && list.KeyFile == "" {
		c.errorf(at, "add key_file: /etc/mxshield/dqs.key", "%s requires key_file", list.Name)
	}

	if value, isSet := mapping["rate"]; isSet {
		list.Rate = c.parseQueryLimit(at+".rate", value, 10_000) // maximum queries per second
	}
	if value, isSet := mapping["daily"]; isSet {
		list.DailyBudget = int(c.parseQueryLimit(at+".daily", value, 1e9)) // maximum queries per day
	}

	return list, len(c.errs) == errsBefore
}

// parseConfirmOnly returns the list for a valid zone that only confirms rejections. Unless it is a preset, each return
// code counts as with a weight of 1 in postscreen's syntax.
func (c *checker) parseConfirmOnly(at, zone string) dnsbl.List {
	list, _ := dnsbl.ParseSite(zone)
	list.ConfirmOnly = true
	if _, err := list.ForMTA(); err != nil && list.DefunctReason() == "" {
		c.errorf(at, "remove this entry, because it cannot confirm a rejection", "%v", err)
	}
	return list
}

// parseQueryLimit returns v if it is a number from 1 to upper.
func (c *checker) parseQueryLimit(at string, v any, upper float64) float64 {
	n, isNumber := asNumber(v)
	if isNumber && n >= 1 && n <= upper {
		return n
	}
	c.errorf(at, fmt.Sprintf("use a number from 1 to %.0f", upper), "%s is out of range", describeValue(v))
	return 0
}

// parseDNSBLCodes parses the value of a list's codes key, which maps patterns of return codes to points.
func (c *checker) parseDNSBLCodes(at string, v any) (codes []dnsbl.Code) {
	at += ".codes"
	mapping, ok := v.(map[string]any)
	if !ok || len(mapping) == 0 || len(mapping) > maxDNSBLCodes {
		c.errorf(at, `write codes: {"127.0.0.2": 60, "127.0.0.[4..7]": 30}`,
			"expected a mapping of 1 to %d return code patterns to points", maxDNSBLCodes)
		return nil
	}

	for _, code := range slices.Sorted(maps.Keys(mapping)) {
		pattern, err := dnsbl.ParsePattern(code)
		if err != nil {
			c.errorf(at, "use a return code such as 127.0.0.2, or a pattern such as 127.0.0.[4..7]", "%v", err)
			continue
		}

		points, isNumber := asNumber(mapping[code])
		if !isNumber || math.IsNaN(points) || math.Abs(points) > dnsbl.MaxPoints {
			advice := fmt.Sprintf("use points from -%d to %[1]d; negative points are for DNSWLs, "+
				"and a client is blocked at block.threshold", dnsbl.MaxPoints)
			c.errorf(at, advice, "%.40q: %s is out of range", code, describeValue(mapping[code]))
			continue
		}
		codes = append(codes, dnsbl.Code{Pattern: pattern, Points: points})
	}
	return codes
}
