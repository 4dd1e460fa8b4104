package dnslist

import (
	"context"
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Says is what a list says of an address, in one word.
type Says string

// What lists say.
const (
	Listed  Says = "listed"  // the entry counts against the address, or is one of policy, such as the PBL's
	Welcome Says = "welcome" // the entry counts for the address
	Neutral Says = "neutral" // the entry does not count
	Clean   Says = "clean"   // there is no entry
	Unknown Says = "unknown" // the list could not be asked, or is not believed; Why has the reason
	NoIPv6  Says = "no_ipv6"
)

// An Answer is what one list says of an address.
type Answer struct {
	Zone   string       `json:"zone"` // never holds a key
	Says   Says         `json:"says"`
	Codes  []netip.Addr `json:"codes,omitempty"`
	Points float64      `json:"points"`
	Words  string       `json:"words,omitempty"` // what the codes mean
	TXT    string       `json:"txt,omitempty"`   // the list's text, at most 500 bytes; quote it, because it is from outside
	Page   string       `json:"page,omitempty"`  // where the owner of the address asks for removal
	Why    string       `json:"why,omitempty"`   // the reason for Unknown
}

// Report asks all lists about an address now, also for their texts. It uses the budget, but the answers do not count and are not
// remembered. For an address that no list can have, such as a private one, it returns nothing.
func (e *Engine) Report(ctx context.Context, a netip.Addr) []Answer {
	a = a.Unmap().WithZone("")
	if !e.askable(a) {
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
	o := z.about(ctx, a)
	r := Answer{Zone: z.Name, Codes: o.codes}
	switch {
	case o.err != nil:
		r.Says, r.Why = Unknown, o.err.Words()
	case o.reason != "":
		r.Says, r.Why = Unknown, o.reason
	case o.unsupported:
		r.Says = NoIPv6
	case len(o.codes) == 0:
		r.Says = Clean
	case z.refuses:
		_, r.Words = z.meaning().Points(o.codes)
		r.Says, r.TXT = Listed, z.txt(ctx, a)
	default:
		r.Points, r.Words = z.Points(o.codes)
		switch {
		case r.Points > 0 || z.policy(o.codes):
			r.Says = Listed
		case r.Points < 0:
			r.Says = Welcome
		default:
			r.Says = Neutral
		}
		if r.Words == "" && r.Says == Neutral {
			r.Words = "a code that is not in the table"
		}
		r.TXT = z.txt(ctx, a)
	}
	if r.Says == Listed {
		r.Page = strings.ReplaceAll(z.page, "{}", a.String())
	}
	return r
}

// policy says whether a code is one of policy. That is no evidence against a source, but no mail server's address should have it.
func (l *List) policy(codes []netip.Addr) bool {
	for i := range l.Codes {
		for _, a := range codes {
			if l.Codes[i].policy && l.Codes[i].Pattern.Match(a) {
				return true
			}
		}
	}
	return false
}

// txt asks for the list's text about an address.
func (z *zone) txt(ctx context.Context, a netip.Addr) string {
	if _, ok := z.take(famOf(a), false); !ok {
		return ""
	}
	ans, err := z.e.o.Resolver.Lookup(ctx, queryName(a, z.suffix()), dns.TypeTXT)
	if err != nil {
		return ""
	}
	var w []string
	for _, rr := range ans.Records[:min(len(ans.Records), 4)] {
		if t, ok := rr.(*dns.TXT); ok {
			w = append(w, unescape(strings.Join(t.Txt, "")))
		}
	}
	s := strings.ToValidUTF8(z.redact(strings.Join(w, "; ")), "?")
	return s[:min(len(s), 500)]
}

// unescape reads the escapes of zone files, \" and \DDD, which package dns leaves in texts.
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
