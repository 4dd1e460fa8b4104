package dnsallow

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
	"go4.org/netipx"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// An SPF record is meant to be evaluated for one address. This file does the reverse, and lists all addresses that
// would pass. The first term that matches an address decides, so
//
//	v=spf1 -ip4:192.0.2.0/25 ip4:192.0.2.0/24 include:spf.example.net -all
//
// expands to 192.0.2.128/25, and to the ranges of spf.example.net that are outside 192.0.2.0/25. The owner of the
// domain controls the record, so both the work and the result are limited.

// Resolver performs DNS lookups. *resolve.Resolver implements it.
type Resolver interface {
	Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
}

// These constants limit the expansion of one SPF record. RFC 7208 section 4.6.4 allows only ten lookups, but that limit
// is meant for checking a single message, and large senders sometimes exceed it.
const (
	maxIncludeDepth = 10      // maximum nesting depth of SPF includes
	maxLookups      = 200     // maximum number of DNS queries to expand one SPF record
	maxRecordSize   = 8 << 10 // maximum size of one SPF record in bytes
	maxTerms        = 500     // maximum number of terms in one SPF record
	maxMX           = 10      // maximum number of hosts per SPF mx term (RFC 7208 section 4.6.4)
	maxRanges       = 5000    // maximum number of address ranges that one SPF record may expand to
	maxWarnings     = 20
)

// These limits reject an SPF range that is too wide and an SPF record with too many addresses, whichever domain
// publishes them. For comparison, the largest real senders authorize about a tenth of a /8.
const (
	minPrefixLen4 = 12 // length of the shortest accepted IPv4 prefix
	minPrefixLen6 = 29
	maxTotalIPv4  = 1 << 24 // maximum number of IPv4 addresses per SPF record, the size of a /8
	maxTotalIPv6  = 1 << 40 // maximum number of IPv6 /64s per SPF record, the size of a /24
)

// Expansion is the set of address ranges that an SPF record authorizes.
type Expansion struct {
	Ranges     []netip.Prefix // authorized ranges, sorted and without overlaps; at most 5,000
	Warnings   []string       // ignored terms with the reasons; at most 20
	Lookups    int            // number of DNS queries made for an SPF record; 0 for a host: rule
	Missing    []string       // terms that ExpandPartial could not resolve, with the reasons
	Incomplete bool           // the record may authorize addresses outside Ranges, for example through macros
	IsStrict   bool           // the record, or the one to which it redirects, ends with -all or ~all (RFC 7208, section 5.1)

	ttl             time.Duration // for a host: rule, the time until the next lookup
	failedQueryType uint16        // for a host: rule, dns.TypeA or dns.TypeAAAA if that lookup failed
}

// ErrNoSPF indicates that a domain has no SPF record, or more than one.
var ErrNoSPF = errors.New("no SPF record")

// Expand returns the addresses that a domain's SPF record (RFC 7208) authorizes. It follows ip4, ip6, a, mx, include
// and redirect. The exists and ptr mechanisms and macros other than %{d} cannot be enumerated and produce a warning. As
// in normal SPF evaluation, the first term that matches an address determines the result.
//
// Expand fails if the domain has no record or if any lookup fails temporarily. An invalid term is ignored with a
// warning.
func Expand(ctx context.Context, r Resolver, domain string) (Expansion, error) {
	return (&expander{ctx: ctx, resolver: r}).expand(domain)
}

// ExpandPartial is like Expand, but for interactive use. Terms that cannot be resolved before ctx is done are omitted
// and listed in Missing.
func ExpandPartial(ctx context.Context, r Resolver, domain string) (Expansion, error) {
	return (&expander{ctx: ctx, resolver: r, allowPartial: true}).expand(domain)
}

// An expander holds the state of one expansion. Its methods return a nil set and no error for a term that they ignore,
// and an error if the whole expansion must fail.
type expander struct {
	ctx          context.Context
	resolver     Resolver
	allowPartial bool // skip terms that cannot be resolved

	cache    map[string]*netipx.IPSet // results by domain, so that a record included twice is read once
	isStrict map[string]bool          // Expansion.IsStrict for each of those domains
	result   Expansion                // collects everything but the ranges
}

func (e *expander) expand(domain string) (Expansion, error) {
	e.cache = map[string]*netipx.IPSet{}
	e.isStrict = map[string]bool{}
	set, err := e.expandDomain(resolve.NormalizeName(domain), nil)
	if err != nil {
		return e.result, err
	}

	out := e.result
	out.IsStrict = e.isStrict[resolve.NormalizeName(domain)]
	out.Ranges = usableRanges(set)
	if len(out.Ranges) > maxRanges {
		return out, fmt.Errorf("the SPF record of %q has too many ranges (%d, the limit is %d)",
			domain, len(out.Ranges), maxRanges)
	}
	if v4, v6 := countAddresses(out.Ranges); v4 > maxTotalIPv4 || v6 > maxTotalIPv6 {
		return out, fmt.Errorf("the SPF record of %q is implausibly wide "+
			"(%.0f IPv4 addresses and %.0f IPv6 /64 networks)", domain, v4, v6)
	}
	return out, nil
}

// reservedIPv6 has no mail servers of its own. It contains the IPv4-mapped addresses and those of NAT64, so one range
// in it could stand for all of IPv4.
var reservedIPv6 = netip.MustParsePrefix("::/8")

// usableRanges returns the ranges of set that are outside reservedIPv6.
func usableRanges(set *netipx.IPSet) []netip.Prefix {
	var b netipx.IPSetBuilder
	b.AddSet(set)
	b.RemovePrefix(reservedIPv6)
	usable, _ := b.IPSet() // fails only for an invalid prefix
	return usable.Prefixes()
}

// failUnlessPartial returns err, the reason why a term could not be resolved. If a partial result is allowed, it lists
// the term as missing instead, and returns nil.
func (e *expander) failUnlessPartial(term string, err error) error {
	if !e.allowPartial {
		return err
	}
	if len(e.result.Missing) < maxWarnings {
		e.result.Missing = append(e.result.Missing, fmt.Sprintf("%.120s: %v", term, err))
	}
	return nil
}

// ignoreTerm marks the expansion as incomplete and adds a warning with the reason.
func (e *expander) ignoreTerm(format string, args ...any) {
	e.result.Incomplete = true
	e.warnf(format, args...)
}

func (e *expander) warnf(format string, args ...any) {
	warning := fmt.Sprintf(format, args...)
	if len(e.result.Warnings) < maxWarnings && !slices.Contains(e.result.Warnings, warning) {
		e.result.Warnings = append(e.result.Warnings, warning)
	}
}

// errLimitExceeded aborts the whole expansion, so that a truncated result is not mistaken for a complete one.
var errLimitExceeded = errors.New("limit exceeded")

func (e *expander) lookup(name string, qtype uint16) (resolve.Answer, error) {
	e.result.Lookups++
	if e.result.Lookups > maxLookups {
		return resolve.Answer{}, fmt.Errorf("%w: more than %d DNS queries", errLimitExceeded, maxLookups)
	}
	return e.resolver.Lookup(e.ctx, dns.Fqdn(name), qtype)
}

// expandDomain returns the addresses that pass the SPF record of a domain. The path argument is the chain of domains
// whose includes and redirects led to this one.
func (e *expander) expandDomain(domain string, path []string) (*netipx.IPSet, error) {
	if set, ok := e.cache[domain]; ok {
		return set, nil
	}
	if len(path) > maxIncludeDepth {
		return nil, fmt.Errorf("%w: the SPF record of %q has more than %d levels of includes",
			errLimitExceeded, path[0], maxIncludeDepth)
	}

	record, err := e.lookupRecord(domain)
	if err != nil {
		return nil, err
	}
	terms := strings.Fields(record)[1:] // without "v=spf1"
	if len(terms) > maxTerms {
		return nil, fmt.Errorf("%w: the SPF record of %q has %d terms", errLimitExceeded, domain, len(terms))
	}

	set, err := e.expandTerms(domain, terms, append(slices.Clone(path), domain))
	if err != nil {
		return nil, err
	}
	e.cache[domain] = set
	return set, nil
}

// expandTerms returns the addresses that pass the terms of the SPF record of domain.
func (e *expander) expandTerms(domain string, terms, path []string) (*netipx.IPSet, error) {
	var matches []termMatch
	redirect := ""
	isStrict := false
	for _, term := range terms {
		if target, ok := cutPrefixFold(term, "redirect="); ok {
			redirect = target
			continue
		}
		if i := strings.IndexAny(term, ":/="); i > 0 && term[i] == '=' {
			continue // exp= and unknown modifiers (RFC 7208 section 6)
		}

		mechanism, isPass := cutQualifier(term)
		if strings.EqualFold(mechanism, "all") {
			if isPass {
				e.ignoreTerm("%q: ignoring +all, which authorizes every IP address", domain)
			}
			isStrict = term[0] == '-' || term[0] == '~'
			redirect = ""
			break // later terms and the redirect are never evaluated
		}

		set, err := e.expandTerm(domain, mechanism, isPass, path)
		if err != nil {
			return nil, err
		}
		matches = append(matches, termMatch{set, isPass})
	}

	if redirect != "" {
		set, err := e.expandNested(domain, redirect, "redirect", path)
		if err != nil {
			return nil, err
		}
		matches = append(matches, termMatch{addrs: set, isPass: true})
		isStrict = e.isStrict[resolve.NormalizeName(redirect)]
	}
	e.isStrict[domain] = isStrict
	return passingAddrs(matches)
}

// A termMatch holds the addresses that one term matches, and whether they pass.
type termMatch struct {
	addrs  *netipx.IPSet // nil if the term was ignored
	isPass bool
}

// passingAddrs returns the addresses whose first match is a pass. It applies the terms from last to first, so that an
// earlier term overrides a later one.
func passingAddrs(matches []termMatch) (*netipx.IPSet, error) {
	var pass netipx.IPSetBuilder
	for _, match := range slices.Backward(matches) {
		if match.isPass {
			pass.AddSet(match.addrs)
		} else {
			pass.RemoveSet(match.addrs)
		}
	}
	return pass.IPSet()
}

// lookupRecord returns the single SPF record of name.
func (e *expander) lookupRecord(name string) (string, error) {
	ans, err := e.lookup(name, dns.TypeTXT)
	if err != nil {
		return "", err
	}

	var found []string
	for _, record := range ans.Texts() {
		if _, isSPF := cutPrefixFold(record+" ", "v=spf1 "); !isSPF {
			continue
		}
		if len(record) > maxRecordSize {
			return "", fmt.Errorf("%w: the SPF record of %q is %d bytes long", errLimitExceeded, name, len(record))
		}
		found = append(found, record)
	}

	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return "", fmt.Errorf("%w: %q", ErrNoSPF, name)
	}
	return "", fmt.Errorf("%w: %q has %d SPF records, which makes all of them invalid (RFC 7208 section 4.5)",
		ErrNoSPF, name, len(found))
}

// expandNested expands an include or redirect, as given by keyword. If the target has no record, the term is ignored.
func (e *expander) expandNested(domain, spec, keyword string, path []string) (*netipx.IPSet, error) {
	target, ok := expandDomainSpec(spec, domain)
	if !ok {
		e.ignoreTerm("%s: ignoring %s:%.80q, which contains a macro", domain, keyword, spec)
		return nil, nil
	}
	if slices.Contains(path, target) {
		e.warnf("%s: ignoring %s:%s, which forms a loop", domain, keyword, target)
		return nil, nil
	}

	set, err := e.expandDomain(target, path)
	if err == nil {
		return set, nil
	}
	if errors.Is(err, ErrNoSPF) || !e.isInconclusive(err) {
		e.ignoreTerm("%s: %s:%.80s: %v", domain, keyword, target, err)
		return nil, nil
	}
	return nil, e.failUnlessPartial(keyword+":"+target, err)
}

// expandTerm returns the addresses that a mechanism matches, or nil if they cannot be determined. isPass is true if the
// mechanism's qualifier is "+".
func (e *expander) expandTerm(domain, term string, isPass bool, path []string) (*netipx.IPSet, error) {
	// Split "mx:example.org/24" into "mx" and ":example.org/24".
	mechanism := term
	arg := ""
	if i := strings.IndexAny(term, ":/"); i >= 0 {
		mechanism = term[:i]
		arg = term[i:]
	}

	spec, hasSpec := strings.CutPrefix(arg, ":")
	switch strings.ToLower(mechanism) {
	case "ip4", "ip6":
		p, err := parseIPTerm(spec, strings.EqualFold(mechanism, "ip4"))
		if err != nil {
			e.ignoreTerm("%s: %.80q: %v", domain, term, err)
			return nil, nil
		}
		if isPass && tooWide(p) {
			e.ignoreTerm("%s: ignoring %s, which is wider than /%d", domain, term, minPrefixLen(p))
			return nil, nil
		}
		var b netipx.IPSetBuilder
		b.AddPrefix(p)
		return b.IPSet()

	case "a", "mx":
		return e.expandHosts(domain, term, arg, strings.EqualFold(mechanism, "mx"), isPass)

	case "include":
		if !hasSpec || spec == "" {
			e.ignoreTerm("%s: ignoring %.80q, which has no domain", domain, term)
			return nil, nil
		}
		return e.expandNested(domain, spec, "include", path)

	case "exists", "ptr":
		e.ignoreTerm("%s: ignoring %.80q, which cannot be expanded to IP addresses", domain, term)
		return nil, nil
	}
	e.ignoreTerm("%s: ignoring unknown SPF term %.80q", domain, term)
	return nil, nil
}

// expandHosts expands an a or mx mechanism. Its argument arg, such as ":example.org/24//64", has an optional host and
// optional prefix lengths. expandHosts returns the networks of those lengths around the addresses of the host or, if
// isMX is true, of its mail exchangers.
func (e *expander) expandHosts(domain, term, arg string, isMX, isPass bool) (*netipx.IPSet, error) {
	spec, bits4, bits6, err := parseDualCIDR(arg)
	if err != nil {
		e.ignoreTerm("%s: %.80q: %v", domain, term, err)
		return nil, nil
	}

	target := domain
	if spec != "" {
		var ok bool
		target, ok = expandDomainSpec(spec, domain)
		if !ok {
			e.ignoreTerm("%s: ignoring %.80q, which contains a macro", domain, term)
			return nil, nil
		}
	}

	hosts := []string{target}
	if isMX {
		ans, err := e.lookup(target, dns.TypeMX)
		if err != nil {
			return nil, e.handleLookupError(err, domain, term)
		}

		hosts = nil
		for _, rr := range ans.Records {
			if m, ok := rr.(*dns.MX); ok && m.Mx != "." { // "." is the null MX (RFC 7505)
				hosts = append(hosts, m.Mx)
			}
		}
		if len(hosts) > maxMX {
			e.ignoreTerm("%s: ignoring %.80q, which has %d MX hosts (the limit is %d)", domain, term, len(hosts), maxMX)
			return nil, nil
		}
	}

	var addrs netipx.IPSetBuilder
	for _, host := range hosts {
		for _, qtype := range addressQueryTypes {
			ans, err := e.lookup(host, qtype)
			if err != nil {
				fatalErr := e.handleLookupError(err, domain, term)
				if fatalErr != nil {
					return nil, fatalErr
				}
				continue
			}

			for _, p := range recordPrefixes(ans.Addrs(), qtype, bits4, bits6) {
				if isPass && tooWide(p) {
					e.ignoreTerm("%s: ignoring %.80q, which is wider than /%d", domain, term, minPrefixLen(p))
					continue
				}
				addrs.AddPrefix(p)
			}
		}
	}
	return addrs.IPSet()
}

// recordPrefixes returns the networks of the given lengths around the addresses of an answer of type A or AAAA.
func recordPrefixes(addrs []netip.Addr, qtype uint16, bits4, bits6 int) (list []netip.Prefix) {
	bits := bits6
	if qtype == dns.TypeA {
		bits = bits4
	}

	for _, a := range addrs {
		if resolve.RecordType(a) == qtype {
			list = append(list, netip.PrefixFrom(a, bits).Masked())
		}
	}
	return list
}

// isInconclusive reports whether err leaves it unknown which addresses a term matches.
func (e *expander) isInconclusive(err error) bool {
	return resolve.Temporary(err) || errors.Is(err, errLimitExceeded) || e.ctx.Err() != nil
}

// handleLookupError returns err if it must abort the expansion. Any other error becomes a warning, and only its term is
// ignored.
func (e *expander) handleLookupError(err error, domain, term string) error {
	if e.isInconclusive(err) {
		return e.failUnlessPartial(term+" of "+domain, err)
	}
	e.ignoreTerm("%s: %.80q: %v", domain, term, err)
	return nil
}

func minPrefixLen(p netip.Prefix) int {
	if p.Addr().Is4() {
		return minPrefixLen4
	}
	return minPrefixLen6
}

func tooWide(p netip.Prefix) bool { return p.Bits() < minPrefixLen(p) }
