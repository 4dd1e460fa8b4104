package reputation

import (
	"context"
	"net"
	"net/netip"

	"blitiri.com.ar/go/spf"
	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// Resolver performs DNS lookups. *resolve.Resolver implements it.
type Resolver interface {
	Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	FCrDNS(ctx context.Context, a netip.Addr) resolve.Names
}

// CheckSPF evaluates the SPF record of domain for addr as a receiving server would (RFC 7208), including the limits of
// ten lookups and two void lookups. The result is a value from section 2.6, such as pass or permerror. For an error
// result, reason explains the error.
func CheckSPF(ctx context.Context, resolver Resolver, addr netip.Addr, domain string) (result, reason string) {
	outcome, err := spf.CheckHostWithSender(addr.AsSlice(), domain, "postmaster@"+domain,
		spf.WithContext(ctx), spf.WithResolver(spfResolver{resolver}))
	if err != nil && (outcome == spf.PermError || outcome == spf.TempError) {
		reason = err.Error()
	}
	return string(outcome), reason
}

// spfResolver adapts a Resolver to package spf, which requires each error to be a plain *net.DNSError, not a wrapped
// one.
type spfResolver struct{ resolver Resolver }

// lookup returns the records of one type. Package spf must tell a temporary failure from missing records, so the error
// says which it is.
func (s spfResolver) lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	answer, err := s.resolver.Lookup(ctx, dns.Fqdn(name), qtype)
	switch {
	case resolve.Temporary(err):
		return resolve.Answer{}, &net.DNSError{Err: "temporary DNS failure", Name: name, IsTemporary: true}
	case err != nil || len(answer.Records) == 0:
		return resolve.Answer{}, &net.DNSError{Err: "no such name or record", Name: name, IsNotFound: true}
	}
	return answer, nil
}

func (s spfResolver) LookupTXT(ctx context.Context, name string) ([]string, error) {
	answer, err := s.lookup(ctx, name, dns.TypeTXT)
	return answer.Texts(), err
}

func (s spfResolver) LookupMX(ctx context.Context, name string) (list []*net.MX, err error) {
	answer, err := s.lookup(ctx, name, dns.TypeMX)
	for _, rr := range answer.Records {
		if m, ok := rr.(*dns.MX); ok {
			list = append(list, &net.MX{Host: m.Mx, Pref: m.Preference})
		}
	}
	return list, err
}

// LookupIPAddr returns the IPv4 and IPv6 addresses of name. A temporary failure of either query fails the lookup.
func (s spfResolver) LookupIPAddr(ctx context.Context, name string) (list []net.IPAddr, lastErr error) {
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		answer, err := s.lookup(ctx, name, qtype)
		if e, ok := err.(*net.DNSError); ok && e.IsTemporary {
			return nil, e
		}
		lastErr = err
		for _, ip := range answer.Addrs() {
			list = append(list, net.IPAddr{IP: ip.AsSlice()})
		}
	}

	if len(list) > 0 { // the name need not have addresses of both families
		return list, nil
	}
	return nil, lastErr
}

// LookupAddr returns all names in the PTR records of addr. Package spf verifies them itself.
func (s spfResolver) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return nil, &net.DNSError{Err: "invalid IP address", Name: addr, IsNotFound: true}
	}

	names := s.resolver.FCrDNS(ctx, ip)
	if names.State == resolve.StateTemporary {
		return nil, &net.DNSError{Err: "temporary DNS failure", Name: addr, IsTemporary: true}
	}
	return names.Claimed, nil
}
