package dnsbl

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file handles the DNSBLs that the mail server (MTA) itself uses. When the MTA logs that it has rejected a client
// because of a list, the agent queries the same list to confirm that the client is listed. The operator has not
// configured such a list in the agent, so its return codes may be unknown, and only the MTA may have its access key.

// NewMTAList returns the List for a DNSBL name from the MTA's configuration or log. The name may start with a secret
// access key. Every answer of the list that is not an error code counts as a listing.
//
// It returns an error for a list that cannot confirm a rejection: one that was shut down, a DNSWL, or a list of
// domains.
func NewMTAList(name string) (List, error) {
	key, zone := dnsblkey.Cut(resolve.NormalizeName(name))
	list, err := NewList(zone)
	if err != nil {
		return list, err
	}

	if reason := list.DefunctReason(); reason != "" {
		return list, fmt.Errorf("%s: %s", list.Name, reason)
	}
	listsBadClients := slices.ContainsFunc(list.Codes, Code.IsListing)
	if len(list.Codes) > 0 && !listsBadClients {
		return list, fmt.Errorf("%s is a DNSWL, not a DNSBL", list.Name)
	}
	isDomainListLabel := func(label string) bool { return slices.Contains(domainListLabels, label) }
	if slices.ContainsFunc(strings.Split(list.Zone, "."), isDomainListLabel) {
		return list, fmt.Errorf("%s lists domains, not IP addresses", list.Name)
	}

	if list.Zone == "pbl.dq.spamhaus.net" { // the PBL for subscribers, which is not a preset
		list.Codes = pblCodes
	}
	list.NeedsKey = dnsblkey.Required(list.Zone)
	list.key = key
	list.UsedByMTA = true

	// Keep the built-in codes, if any, for their descriptions.
	list.presetCodes = list.Codes
	list.Codes = []Code{{Pattern: anyLoopbackCode, Points: 1}}
	return list, nil
}

// ForMTA is like NewMTAList for a list of dns.lists, and keeps its access key.
func (l *List) ForMTA() (List, error) {
	list, err := NewMTAList(l.Zone)
	list.key = cmp.Or(l.key, list.key)
	return list, err
}

// IsListing reports whether the code can confirm a rejection by the MTA.
func (c Code) IsListing() bool { return c.Points > 0 || c.isPolicy }

// zenParts holds the first labels of the Spamhaus zones that ZEN includes.
var zenParts = []string{"zen", "sbl", "xbl", "pbl", "css", "sbl-xbl"}

// Includes reports whether the list has the listings of a zone: its own, with or without an access key, or a part of
// Spamhaus ZEN.
func (l *List) Includes(zone string) bool {
	label, _, _ := strings.Cut(zone, ".")
	isZEN := l.Zone == "zen.spamhaus.org" || l.Zone == "zen.dq.spamhaus.net"
	isPartOfZEN := strings.Contains(zone, "spamhaus.") && slices.Contains(zenParts, label)
	return l.Zone == zone || l.HasKey() && resolve.InDomain(zone, l.Zone) || isZEN && isPartOfZEN
}

// domainListLabels occur in the zones of well-known lists of domain names.
var domainListLabels = []string{"dbl", "zrd", "rhsbl", "uribl", "surbl", "dblack"}

// anyLoopbackCode matches every return code in 127/8. Error codes are filtered out earlier.
var anyLoopbackCode = mustPattern("127.[0..255].[0..255].[0..255]")

// ZoneWithoutKey returns the zone of a DNSBL name that may start with an access key.
func ZoneWithoutKey(name string) string {
	_, zone := dnsblkey.Cut(resolve.NormalizeName(name))
	return zone
}

// HasPresetCodes reports whether a list from NewMTAList is built in.
func (l *List) HasPresetCodes() bool { return l.presetCodes != nil }

// HasKey reports whether the list is queried with an access key.
func (l *List) HasKey() bool { return l.key != "" }

// IsOtherKey reports whether name starts with an access key that is not the list's.
func (l *List) IsOtherKey(name string) bool {
	key, _ := dnsblkey.Cut(strings.ToLower(name))
	return key != "" && key != l.key
}

// IsMissingKey reports whether the list cannot be queried because only the MTA has its access key.
func (l *List) IsMissingKey() bool { return l.NeedsKey && l.key == "" }

// WithPresetCodes returns a List with the built-in return codes for l's zone, which have points and descriptions. It is
// needed for lists from NewMTAList, whose Codes field has only one pattern that matches every answer.
func (l *List) WithPresetCodes() *List { return &List{Codes: l.presetCodes} }

// ResidentialZone returns the zone that contains only the list's residential and end-user ranges, or "" if there is
// none.
func (l *List) ResidentialZone() string {
	if slices.ContainsFunc(l.presetCodes, func(c Code) bool { return c.isPolicy }) {
		return pblZone
	}
	return ""
}

const pblZone = "pbl.spamhaus.org"
