package dnslist

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"

	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// This file handles the DNSBLs that the MTA itself uses to reject clients. They are queried only for rejected clients,
// and an answer is interpreted as the MTA interprets it. See dnsbl.NewMTAList.

// A ListResult is the answer for one source from a DNSBL that the MTA uses.
type ListResult struct {
	Codes         []netip.Addr // return codes; empty if the source is not listed
	Residential   bool         // the source is listed only as a residential address; see List.IsPolicyListing
	Description   string       // meaning of the codes, if known
	FailureReason string       // reason why there is no answer
}

// QueryList queries a single DNSBL for a source. The query fails if the list has not passed its health check or has
// used up its query budget. isKnownSender is true if mail from the source was accepted before; a list that lists
// too many such sources is suspended.
func (e *Engine) QueryList(ctx context.Context, name string, a netip.Addr, isKnownSender bool) ListResult {
	z := e.findZone(name)
	if z == nil {
		return ListResult{FailureReason: "the list is not in use"}
	}
	a = a.Unmap().WithZone("")
	if !e.isQueryable(a) {
		return ListResult{FailureReason: "DNSBLs do not cover this IP address"}
	}

	ctx, cancel := context.WithTimeout(ctx, e.opts.Timeout)
	defer cancel()
	result := z.lookupSource(ctx, a)
	if failure := result.failure(); failure != "" {
		return ListResult{FailureReason: failure}
	}

	listed := len(result.codes) > 0
	z.countAnswer(breakerSample{listed: listed})

	// Only rejected clients are queried, so nearly all are listed. The circuit breaker therefore sees only known
	// senders: those that are listed here, and those that RecordAccepted reports.
	if isKnownSender && listed {
		reason, hint := z.recordSample(breakerSample{source: netkey.Of(a), knownSender: true, listed: true})
		if reason != "" {
			z.tripBreaker(reason, hint)
			return ListResult{FailureReason: reason}
		}
	}

	preset := z.WithPresetCodes()
	points, description := preset.Points(result.codes)
	isOnlyResidential := points <= 0 && preset.IsPolicyListing(result.codes)
	return ListResult{Codes: result.codes, Residential: isOnlyResidential, Description: description}
}

// IsDelisted reports whether a list answers that a source is not listed, and still has its test entry afterwards. It
// bypasses the cache. It returns false if a query fails, or if half of the list's daily budget is used.
func (e *Engine) IsDelisted(ctx context.Context, name string, a netip.Addr) bool {
	z := e.findZone(name)
	if z == nil || !z.mayRecheck() {
		return false
	}

	queryCtx, cancel := context.WithTimeout(WithFreshAnswers(ctx), e.opts.Timeout)
	defer cancel()
	result := z.lookupSource(queryCtx, a)
	return result.unlisted && z.confirmDelisting(ctx, familyIndex(a))
}

// HasList reports whether the engine uses the list with the given zone.
func (e *Engine) HasList(name string) bool { return e.findZone(name) != nil }

func (e *Engine) findZone(name string) *zone {
	for _, z := range *e.zones.Load() {
		if z.Zone == name {
			return z
		}
	}
	return nil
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

	publishedTXT := z.engine.opts.PublishedTXT
	if publishedTXT != "" && !z.HasPresetCodes() && z.lookupTXT(ctx, listedTestAddr) == publishedTXT {
		return "the list is published by mxshield, so blocks would confirm themselves",
			"no action is needed; the nodes of a cluster replicate their blocks directly"
	}
	return z.checkRandomAddresses(ctx)
}

// checkRandomAddresses queries random public IPv4 addresses. It returns a reason if a query fails or all are listed.
func (z *zone) checkRandomAddresses(ctx context.Context) (reason, hint string) {
	for range maxRandomListed {
		result := z.testQuery(ctx, randomAddr(), "the list's health check")
		if result.reason != "" || result.unlisted {
			return result.reason, result.hint // both are empty for an unlisted address, which passes the check
		}
	}

	z.recordWildcard(ipv4)
	return fmt.Sprintf("the list includes %d randomly chosen public IP addresses", maxRandomListed), z.wildcardHint()
}

// randomAddr returns a random public IPv4 address.
func randomAddr() netip.Addr {
	for {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], rand.Uint32())
		a := netip.AddrFrom4(b)

		isReserved := b[0] == 0 || b[0] >= 224 // 0.0.0.0/8, multicast and the former class E
		if !isReserved && a.IsGlobalUnicast() && !isPrivate(a) {
			return a
		}
	}
}
