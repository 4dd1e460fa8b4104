package dnslist

import (
	"cmp"
	"context"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// Result classifies a list's answer for an address.
type Result string

// Values of Result.
const (
	Listed      Result = "listed"  // the list penalizes the address, or lists it as an end-user address
	Allowlisted Result = "welcome" // the list rates the address as trustworthy, which lowers its score
	Neutral     Result = "neutral" // the address is listed, but its return code does not change its score
	Clean       Result = "clean"   // the address is not listed
	Unknown     Result = "unknown" // the list could not be queried or is not trusted; see Answer.Reason
	NoIPv6      Result = "no_ipv6"
)

// An Answer is the detailed result of one list for an address.
type Answer struct {
	Zone        string       `json:"zone"` // zone of the list, without the access key
	Result      Result       `json:"says"`
	Codes       []netip.Addr `json:"codes,omitempty"`
	Points      float64      `json:"points"`
	Description string       `json:"words,omitempty"` // meaning of the return codes
	TXT         string       `json:"txt,omitempty"`   // untrusted TXT record, at most 500 bytes; quote it for display
	DelistURL   string       `json:"page,omitempty"`  // URL at which the owner of the address can request delisting
	Reason      string       `json:"why,omitempty"`   // explanation if the result is Unknown
}

// Report queries all DNSBLs and DNSWLs for an address now and returns their answers, including the TXT records. The
// queries count toward the daily query budgets, but the answers are not cached and do not change the address's score.
// Report returns nil for an address that cannot be listed, such as a private one.
func (e *Engine) Report(ctx context.Context, a netip.Addr) []Answer {
	a = a.Unmap().WithZone("")
	if !e.isQueryable(a) {
		return nil
	}

	zones := *e.zones.Load()
	return task.Map(zones, func(z *zone) Answer { return z.report(ctx, a) })
}

type freshAnswersKey struct{}

// WithFreshAnswers returns a context with which Report does not take return codes from the resolver's cache.
func WithFreshAnswers(ctx context.Context) context.Context {
	return context.WithValue(ctx, freshAnswersKey{}, true)
}

// report queries one list for an address and describes its answer.
func (z *zone) report(ctx context.Context, a netip.Addr) Answer {
	result := z.lookupSource(ctx, a)
	answer := Answer{Zone: z.Name, Codes: result.codes, Reason: result.failure()}
	switch {
	case answer.Reason != "":
		answer.Result = Unknown
		return answer
	case result.unsupported:
		answer.Result = NoIPv6
		return answer
	case len(result.codes) == 0:
		answer.Result = Clean
		return answer
	}

	// For a list that the MTA uses, any return code counts as a listing, and no points are reported.
	if z.UsedByMTA {
		_, answer.Description = z.WithPresetCodes().Points(result.codes)
	} else {
		answer.Points, answer.Description = z.Points(result.codes)
	}
	answer.TXT = z.lookupTXT(ctx, a)

	switch {
	case z.UsedByMTA || answer.Points > 0 || z.IsPolicyListing(result.codes):
		answer.Result = Listed
		answer.DelistURL = strings.ReplaceAll(z.DelistURL, "{}", a.String())
	case answer.Points < 0:
		answer.Result = Allowlisted
	default:
		answer.Result = Neutral
		answer.Description = cmp.Or(answer.Description, "unknown return code")
	}

	if z.ConfirmOnly {
		answer.Points = 0
	}
	return answer
}

const (
	maxTXTRecords = 4
	maxTXTLen     = 500 // in bytes
)

// lookupTXT returns the list's TXT record for an address, without the access key. It returns "" on any failure.
func (z *zone) lookupTXT(ctx context.Context, a netip.Addr) string {
	_, ok := z.reserveQuery(familyIndex(a), ordinaryQuery)
	if !ok {
		return ""
	}

	ans, err := z.engine.opts.Resolver.Lookup(ctx, dnsbl.QueryName(a, z.QuerySuffix()), dns.TypeTXT)
	if err != nil {
		return ""
	}

	var texts []string
	for _, rr := range ans.Records[:min(len(ans.Records), maxTXTRecords)] {
		if txt, ok := rr.(*dns.TXT); ok {
			texts = append(texts, unescape(strings.Join(txt.Txt, "")))
		}
	}

	text := z.Redact(strings.Join(texts, "; "))
	text = strings.ToValidUTF8(text, "?")
	return text[:min(len(text), maxTXTLen)]
}

// unescape decodes the zone file escapes \" and \DDD (a byte in decimal), which package dns leaves in TXT strings. For
// example, `\"a\032b\"` becomes `"a b"`.
func unescape(s string) string {
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] != '\\' || i+1 == len(s) {
			b = append(b, s[i])
			continue
		}

		i++
		digits := s[i:min(i+3, len(s))]
		if n, err := strconv.ParseUint(digits, 10, 8); err == nil && len(digits) == 3 {
			b = append(b, byte(n))
			i += 2
			continue
		}
		b = append(b, s[i])
	}
	return string(b)
}
