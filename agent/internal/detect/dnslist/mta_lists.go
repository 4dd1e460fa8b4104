package dnslist

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
)

// This file handles the DNSBLs that the MTA itself uses to reject clients. They are queried only for rejected clients,
// and an answer is interpreted as the MTA interprets it. See dnsbl.NewMTAList.

// A ListResult is the answer for one source from a DNSBL that the MTA uses.
type ListResult struct {
	Codes         []netip.Addr // return codes; empty if the source is not listed
	Residential   bool         // the source is in a residential range; see List.IsPolicyListing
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
		op := ListResult{Codes: o.codes, Residential: z.WithPresetCodes().IsPolicyListing(o.codes)}
		_, op.Description = z.WithPresetCodes().Points(o.codes)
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
	if !z.UsedByMTA {
		return "", ""
	}
	if z.engine.opts.PublishedTXT != "" && !z.HasPresetCodes() && z.lookupTXT(ctx, listedTestAddr) == z.engine.opts.PublishedTXT {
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
