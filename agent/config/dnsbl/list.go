// Package dnsbl describes DNSBLs and DNSWLs: their zones, their access keys and the meaning of their return codes. It
// has the built-in lists, and parses lists in the syntax of Postfix's postscreen_dnsbl_sites. Package dnslist sends the
// queries.
package dnsbl

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// A List describes a DNSBL or DNSWL and the meaning of its return codes.
//
// To ask the list bl.example.net about 192.0.2.7, a client looks up the A records of 7.2.0.192.bl.example.net. No
// answer means that the address is not listed. Otherwise each record is a return code such as 127.0.0.2, which says why
// it is listed, or an error code such as 127.255.255.254, which says that the list rejects the query. Some lists
// identify a subscriber by an access key, a secret label in front of the zone.
type List struct {
	Name        string // display name; never includes the access key
	Zone        string // DNS zone without the access key
	KeyFile     string // file whose first line is the access key
	NeedsKey    bool   // the list answers only queries with an access key
	Codes       []Code
	Rate        float64 // maximum number of queries per second
	DailyBudget int     // maximum number of queries per day (UTC)

	// ConfirmOnly means that the list only confirms the MTA's rejections. The points of its codes then tell how strong
	// a listing is, but are added to no score.
	ConfirmOnly bool

	UsedByMTA              bool   // the MTA uses this list to reject clients; see NewMTAList
	LacksUnlistedTestEntry bool   // no address is guaranteed to be unlisted, as 127.0.0.1 is by RFC 5782
	LacksListedTestEntry   bool   // no address is guaranteed to be listed, as 127.0.0.2 is by RFC 5782
	DelistURL              string // URL of the lookup and delisting page; {} stands for the address

	key string // the access key; empty if there is none, and until LoadKey has read KeyFile

	presetCodes   []Code      // built-in return codes for this zone; only set if UsedByMTA is true
	errorCodes    []errorCode // answers that are not listings; the first match applies
	nonErrorCodes Pattern     // codes that are valid answers here but errors on other lists

	hint              string // advice shown when the list returns an error code
	needsRegistration bool   // the list ignores unregistered resolvers, so the hint is also shown after a timeout
}

// A Code assigns points to the return codes that match a pattern. The points count only once per source, even if
// several return codes match.
type Code struct {
	Pattern     Pattern
	Points      float64 // penalty if positive, credit if negative
	Description string
	isPolicy    bool // the code marks a policy listing such as the PBL, not abuse
}

// An errorCode is an answer with which a list reports a problem with the query.
type errorCode struct {
	pattern      Pattern
	reason, hint string
}

// The defaults for List.Rate and List.DailyBudget.
const (
	DefaultRate        = 50
	DefaultDailyBudget = 100_000
)

// MaxPoints is the largest penalty or credit that a return code may have.
const MaxPoints = 1000

// NewList returns the built-in List for a zone or, for any other zone, a List without return codes.
func NewList(zone string) (List, error) {
	name := resolve.NormalizeName(zone)
	if !resolve.HasValidLabels(name) || !strings.Contains(name, ".") || len(name) > maxZoneLength {
		return List{}, fmt.Errorf("%.100q is not a valid domain name", zone)
	}
	if strings.HasSuffix(name, ".dq.spamhaus.net") && strings.Count(name, ".") > 3 { // KEY.zen.dq.spamhaus.net
		return List{}, errors.New("the Spamhaus DQS zone name contains the secret access key; " +
			"move the key to a file and set key_file")
	}

	// Abusix users put the key in the zone name, as in the MTA's configuration.
	key := ""
	if strings.HasSuffix(name, ".mail.abusix.zone") {
		key, name = dnsblkey.Cut(name)
	}

	list := presetFor(name)
	list.Name = name
	list.Zone = name
	list.Codes = slices.Clone(list.Codes)
	list.key = key
	list.Rate = DefaultRate
	list.DailyBudget = cmp.Or(list.DailyBudget, DefaultDailyBudget)
	list.errorCodes = slices.Concat(list.errorCodes, commonErrors)
	return list, nil
}

// PointsPerWeight is the score for a listing on a DNSBL that has weight 1 in postscreen's syntax. By default,
// postscreen rejects a client for one such listing. mxshield requires three, because its blocks last for days. `replay
// --trust-lists` uses the same value.
const PointsPerWeight = 35

// ParseSite parses an item of Postfix's postscreen_dnsbl_sites, zone[=filter][*weight], such as
// "bl.example.net=127.0.0.[2..11]*2". The weight is an integer and defaults to 1; see PointsPerWeight. A built-in zone
// with neither a filter nor a weight uses its built-in return codes and points. Otherwise, if there is no filter, every
// return code except error codes counts as a listing.
func ParseSite(s string) (List, error) {
	if len(s) > 1024 {
		return List{}, errors.New("the entry is longer than 1024 bytes")
	}
	zoneAndFilter, weightText, hasWeight := strings.Cut(s, "*")
	zone, filter, hasFilter := strings.Cut(zoneAndFilter, "=")

	points := float64(PointsPerWeight)
	if hasWeight {
		weight, err := strconv.Atoi(weightText)
		if err != nil || weight == 0 {
			return List{}, fmt.Errorf("invalid weight %q: expected a nonzero integer such as 2 or -1", weightText)
		}
		points *= float64(weight)
		if math.Abs(points) > MaxPoints {
			return List{}, fmt.Errorf("weight %d is out of range (the limit is %d)", weight, MaxPoints/PointsPerWeight)
		}
	}

	list, err := NewList(zone)
	if err != nil {
		return List{}, err
	}
	isBuiltIn := len(list.Codes) > 0
	if isBuiltIn && !hasFilter && !hasWeight {
		return list, nil
	}

	pattern := anyNonErrorCode
	if hasFilter {
		pattern, err = ParsePattern(filter)
		if err != nil {
			return List{}, err
		}
	}
	list.Codes = []Code{{Pattern: pattern, Points: points}}
	return list, nil
}

// maxZoneLength leaves room in front of the zone for a reversed IPv6 address (64 octets) and an access key.
const maxZoneLength = 150

// IsPolicyListing reports whether one of the return codes marks a policy listing, such as an end-user range in the
// Spamhaus PBL. Such a listing is not evidence of abuse, but a mail server's address should not have one.
func (l *List) IsPolicyListing(codes []netip.Addr) bool {
	return slices.ContainsFunc(l.Codes, func(c Code) bool {
		return c.isPolicy && slices.ContainsFunc(codes, c.Pattern.Match)
	})
}

// PointsRange returns the highest and the lowest score that a list can give a source. The highest is the sum of all
// positive points of its return codes, and the lowest is the most negative value.
func (l *List) PointsRange() (highest, lowest float64) {
	for _, c := range l.Codes {
		highest += max(0, c.Points)
		lowest = min(lowest, c.Points)
	}
	return highest, lowest
}

// Scoring returns the lists that add points.
func Scoring(lists []List) []List {
	return slices.DeleteFunc(slices.Clone(lists), func(l List) bool { return l.ConfirmOnly })
}

// MaxTotalPoints returns the highest score that the lists together can give a source.
func MaxTotalPoints(lists []List) (points float64) {
	for i := range lists {
		highest, _ := lists[i].PointsRange()
		points += highest
	}
	return points
}

// LookupErrorHint returns advice for the operator when a query to the list fails.
func (l *List) LookupErrorHint(err *resolve.Error) string {
	if l.needsRegistration {
		return l.hint
	}
	return err.HintText()
}

// ErrorCode reports whether a is an error code of this list. If so, it returns the code's meaning and a hint.
func (l *List) ErrorCode(a netip.Addr) (reason, hint string, ok bool) {
	if l.nonErrorCodes.Match(a) {
		return "", "", false
	}
	for _, code := range l.errorCodes {
		if code.pattern.Match(a) {
			return code.reason, cmp.Or(l.hint, code.hint), true
		}
	}
	return "", "", false
}

// LoadKey reads the access key from KeyFile. It returns an error if the list cannot be queried. The error never
// contains the key.
func (l *List) LoadKey() error {
	if why := l.DefunctReason(); why != "" {
		return hint.New("remove the list from dns.lists", "%s: %s", l.Name, why)
	}
	if l.KeyFile == "" {
		if l.NeedsKey {
			return fmt.Errorf("%s requires a key_file", l.Name)
		}
		return nil
	}

	key, err := privsep.ReadKeyFile(l.KeyFile)
	if err != nil {
		return err
	}
	key = strings.ToLower(key)
	isLabel := resolve.HasValidLabels(key) && !strings.Contains(key, ".")
	if len(key) < 4 || !isLabel {
		return fmt.Errorf("%s: the first line is not a valid access key (4 to 63 letters and digits)", l.KeyFile)
	}
	l.key = key
	return nil
}

// QuerySuffix returns the zone to use in queries, preceded by the access key if there is one.
func (l *List) QuerySuffix() string {
	if l.key != "" {
		return l.key + "." + l.Zone
	}
	return l.Zone
}

// Redact replaces the access key with "***" in text from the list, such as a TXT record, ignoring case.
func (l *List) Redact(s string) string {
	if l.key == "" {
		return s
	}

	key := regexp.MustCompile("(?i)" + regexp.QuoteMeta(l.key))
	return key.ReplaceAllString(s, "***")
}

// QueryName returns the DNSBL query name: the octets or nibbles of the address in reverse order, followed by the zone
// (RFC 5782 2.1, 2.4). It treats ::ffff:127.0.0.2 as an IPv6 address.
func QueryName(a netip.Addr, zone string) string {
	var name []byte
	for _, octet := range slices.Backward(a.AsSlice()) {
		if a.Is4() {
			name = fmt.Appendf(name, "%d.", octet)
		} else {
			name = fmt.Appendf(name, "%x.%x.", octet&0xf, octet>>4)
		}
	}
	return string(name) + zone + "."
}

// Points returns the total points of the return codes and their description. Codes that match no pattern have no
// points.
func (l *List) Points(codes []netip.Addr) (points float64, description string) {
	var descriptions []string
	for _, code := range l.Codes {
		if slices.ContainsFunc(codes, code.Pattern.Match) {
			points += code.Points
			if code.Description != "" {
				descriptions = append(descriptions, code.Description)
			}
		}
	}
	return points, strings.Join(descriptions, ", ")
}
