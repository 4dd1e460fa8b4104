package dnslist

import (
	"context"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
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
	list := make([]Answer, len(zones))
	var all task.Group
	for i, z := range zones {
		all.Go(func() { list[i] = z.report(ctx, a) })
	}
	all.Wait()
	return list
}

func (z *zone) report(ctx context.Context, a netip.Addr) Answer {
	o := z.lookupSource(ctx, a)
	r := Answer{Zone: z.Name, Codes: o.codes}
	switch {
	case o.err != nil:
		r.Result, r.Reason = Unknown, o.err.Redacted()
	case o.reason != "":
		r.Result = Unknown
		r.Reason = o.reason
	case o.unsupported:
		r.Result = NoIPv6
	case len(o.codes) == 0:
		r.Result = Clean
	case z.UsedByMTA:
		_, r.Description = z.WithPresetCodes().Points(o.codes)
		r.Result, r.TXT = Listed, z.lookupTXT(ctx, a)
	default:
		r.Points, r.Description = z.Points(o.codes)
		switch {
		case r.Points > 0 || z.IsPolicyListing(o.codes):
			r.Result = Listed
		case r.Points < 0:
			r.Result = Allowlisted
		default:
			r.Result = Neutral
		}
		if r.Description == "" && r.Result == Neutral {
			r.Description = "unknown return code"
		}
		r.TXT = z.lookupTXT(ctx, a)
	}
	if r.Result == Listed {
		r.DelistURL = strings.ReplaceAll(z.DelistURL, "{}", a.String())
	}
	return r
}

// lookupTXT returns the list's TXT record for an address.
func (z *zone) lookupTXT(ctx context.Context, a netip.Addr) string {
	if _, ok := z.reserveQuery(familyIndex(a), false); !ok {
		return ""
	}
	ans, err := z.engine.opts.Resolver.Lookup(ctx, dnsbl.QueryName(a, z.QuerySuffix()), dns.TypeTXT)
	if err != nil {
		return ""
	}
	var w []string
	for _, rr := range ans.Records[:min(len(ans.Records), 4)] {
		if t, ok := rr.(*dns.TXT); ok {
			w = append(w, unescape(strings.Join(t.Txt, "")))
		}
	}
	s := strings.ToValidUTF8(z.Redact(strings.Join(w, "; ")), "?")
	return s[:min(len(s), 500)]
}

// unescape decodes the zone file escapes \" and \DDD, which package dns leaves in TXT strings.
func unescape(s string) string {
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] != '\\' || i+1 == len(s) {
			b = append(b, s[i])
			continue
		}
		i++
		if n, err := strconv.ParseUint(s[i:min(i+3, len(s))], 10, 8); err == nil && i+3 <= len(s) {
			b = append(b, byte(n))
			i += 2
			continue
		}
		b = append(b, s[i])
	}
	return string(b)
}
