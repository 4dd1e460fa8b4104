package dnslist

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/dnsblkey"
)

// This file handles the DNSBLs that the MTA itself uses to reject clients. They are queried only for rejected clients,
// and an answer is interpreted as the MTA interprets it. See NewMTAList.

// NewMTAList returns the List for a DNSBL name from the MTA's configuration or log. The name may start with a secret
// access key.
func NewMTAList(name string) (List, error) {
	key, zone := dnsblkey.Cut(strings.ToLower(strings.TrimSuffix(name, ".")))
	l, err := NewList(zone)
	if err != nil {
		return l, err
	}
	if why := l.DefunctReason(); why != "" {
		return l, fmt.Errorf("%s: %s", l.Name, why)
	}
	if len(l.Codes) > 0 && !slices.ContainsFunc(l.Codes, func(c Code) bool { return c.Points > 0 || c.isPolicy }) {
		return l, fmt.Errorf("%s is a DNSWL, not a DNSBL", l.Name)
	}
	if slices.ContainsFunc(strings.Split(l.Zone, "."), func(label string) bool { return slices.Contains(domainListLabels, label) }) {
		return l, fmt.Errorf("%s lists domains, not IP addresses", l.Name)
	}
	if l.Zone == "pbl.dq.spamhaus.net" {
		l.Codes = pblCodes
	}
	l.needsKey = dnsblkey.Required(l.Zone)
	l.key = key
	l.usedByMTA = true
	l.presetCodes = l.Codes
	l.Codes = []Code{{Pattern: anyLoopbackCode, Points: 1}}
	return l, nil
}

// domainListLabels occur in the zones of well-known lists of domain names.
var domainListLabels = []string{"dbl", "zrd", "rhsbl", "uribl", "surbl", "dblack"}

// anyLoopbackCode matches every return code in 127/8. Error codes are filtered out earlier.
var anyLoopbackCode = mustPattern("127.[0..255].[0..255].[0..255]")

// ZoneWithoutKey returns the zone of a DNSBL name that may start with an access key.
func ZoneWithoutKey(name string) string {
	_, zone := dnsblkey.Cut(strings.ToLower(strings.TrimSuffix(name, ".")))
	return zone
}

// HasKey reports whether the list is queried with an access key.
func (l *List) HasKey() bool { return l.key != "" }

// IsOtherKey reports whether name starts with an access key that is not the list's.
func (l *List) IsOtherKey(name string) bool {
	key, _ := dnsblkey.Cut(strings.ToLower(name))
	return key != "" && key != l.key
}

// IsMissingKey reports whether the list cannot be queried because only the MTA has its access key.
func (l *List) IsMissingKey() bool { return l.needsKey && l.key == "" }

// withPresetCodes returns a List with the built-in return codes for l's zone, which have points and descriptions. It is
// needed for lists from NewMTAList, whose Codes field has only one pattern that matches every answer.
func (l *List) withPresetCodes() *List { return &List{Codes: l.presetCodes} }

// ResidentialZone returns the zone that contains only the list's residential and end-user ranges, or "" if there is
// none.
func (l *List) ResidentialZone() string {
	if slices.ContainsFunc(l.presetCodes, func(c Code) bool { return c.isPolicy }) {
		return pblZone
	}
	return ""
}

const pblZone = "pbl.spamhaus.org"

// A ListResult is the answer for one source from a DNSBL that the MTA uses.
type ListResult struct {
	Codes         []netip.Addr // return codes; empty if the source is not listed
	Residential   bool         // the source is in a residential range; see List.isPolicyListing
	Description   string       // meaning of the codes, if known
	FailureReason string       // reason why there is no answer
}

// QueryList queries a single DNSBL for a source. The query fails if the list has not passed its health check or has
// used up its query budget. The known argument is true if mail from the source was accepted before; a list that lists
// too many such sources is suspended.
func (e *Engine) QueryList(ctx context.Context, name string, a netip.Addr, known bool) ListResult {
	a = a.Unmap().WithZone("")
	ctx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
	defer cancel()
	for _, z := range *e.zones.Load() {
		if z.Zone != name {
			continue
		}
		if !e.isQueryable(a) {
			return ListResult{FailureReason: "DNSBLs do not cover this IP address"}
		}
		o := z.lookupSource(ctx, a)
		switch {
		case o.err != nil:
			return ListResult{FailureReason: o.err.Redacted()}
		case o.reason != "":
			return ListResult{FailureReason: o.reason}
		}
		z.countAnswer(len(o.codes) > 0, false)
		op := ListResult{Codes: o.codes, Residential: z.withPresetCodes().isPolicyListing(o.codes)}
		_, op.Description = z.withPresetCodes().Points(o.codes)
		if known && len(o.codes) > 0 {
			if reason, hint := z.recordSample(breakerSample{knownSender: true, listed: true}); reason != "" {
				z.suspend(-1, reason, hint, breakerSuspendDuration)
				return ListResult{FailureReason: reason}
			}
		}
		return op
	}
	return ListResult{FailureReason: "the list is not in use"}
}

// HasList reports whether the engine uses the list with the given zone.
func (e *Engine) HasList(name string) bool {
	return slices.ContainsFunc(*e.zones.Load(), func(z *zone) bool { return z.Zone == name })
}

// RecordAccepted records that the MTA accepted a message, which implies that none of the MTA's DNSBLs lists the sender.
func (e *Engine) RecordAccepted() {
	for _, z := range *e.zones.Load() {
		_, _ = z.recordSample(breakerSample{knownSender: true})
	}
}

// maxRandomListed is the number of random addresses that a DNSBL's health check queries. The check fails if all of them
// are listed. Residential ranges cover less than half of the internet, so a working list fails by chance once in
// 100,000 checks.
const maxRandomListed = 16

// checkMTAList runs additional health checks on a list that the MTA uses. It queries random public addresses, because a
// list may answer correctly for the test entries in 127/8 while listing every other address. It also rejects a list
// that mxshield publishes, because such a list is not independent evidence.
func (z *zone) checkMTAList(ctx context.Context) (reason, hint string) {
	if !z.usedByMTA {
		return "", ""
	}
	if z.engine.opts.PublishedTXT != "" && z.presetCodes == nil && z.lookupTXT(ctx, listedTestAddr) == z.engine.opts.PublishedTXT {
		return "the list is published by mxshield, so blocks would confirm themselves", "no action is needed; the nodes of a cluster replicate their blocks directly"
	}
	for range maxRandomListed {
		o := z.testQuery(ctx, randomAddr(), "the list's health check")
		switch {
		case o.reason != "":
			return o.reason, o.hint
		case o.unlisted:
			return "", ""
		}
	}
	return fmt.Sprintf("the list includes %d randomly chosen public IP addresses", maxRandomListed), z.wildcardHint()
}

// randomAddr returns a random public IPv4 address.
func randomAddr() netip.Addr {
	for {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], rand.Uint32())
		if a := netip.AddrFrom4(b); b[0] < 224 && b[0] != 0 && a.IsGlobalUnicast() && !a.IsPrivate() && !cgnat.Contains(a) {
			return a
		}
	}
}
