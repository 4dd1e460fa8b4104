package reputation

import (
	"context"
	"net"
	"net/netip"
	"strings"

	"blitiri.com.ar/go/spf"
	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// Resolver asks the DNS. *resolve.Resolver is one.
type Resolver interface {
	Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error)
	FCrDNS(ctx context.Context, a netip.Addr) resolve.Names
}

// SPF says whether an address may send for a domain, as another mail host finds it out (RFC 7208), with the same limits of ten questions and two
// names that do not exist. result is a word of section 2.6, such as pass or permerror. why explains an error.
func SPF(ctx context.Context, r Resolver, a netip.Addr, domain string) (result, why string) {
	res, err := spf.CheckHostWithSender(a.AsSlice(), domain, "postmaster@"+domain, spf.WithContext(ctx), spf.WithResolver(asker{r}))
	if err != nil && (res == spf.PermError || res == spf.TempError) {
		why = err.Error()
	}
	return string(res), why
}

// asker is a resolver as package spf wants it. Its errors must be of *net.DNSError, without wrapping.
type asker struct{ r Resolver }

func (a asker) lookup(ctx context.Context, name string, qtype uint16) ([]dns.RR, error) {
	ans, err := a.r.Lookup(ctx, dns.Fqdn(name), qtype)
	switch {
	case resolve.Temporary(err):
		return nil, &net.DNSError{Err: "the DNS does not tell now", Name: name, IsTemporary: true}
	case err != nil || len(ans.Records) == 0:
		return nil, &net.DNSError{Err: "no such name or record", Name: name, IsNotFound: true}
	}
	return ans.Records, nil
}

func (a asker) LookupTXT(ctx context.Context, name string) (list []string, err error) {
	records, err := a.lookup(ctx, name, dns.TypeTXT)
	for _, rr := range records {
		if t, ok := rr.(*dns.TXT); ok {
			list = append(list, strings.Join(t.Txt, ""))
		}
	}
	return list, err
}

func (a asker) LookupMX(ctx context.Context, name string) (list []*net.MX, err error) {
	records, err := a.lookup(ctx, name, dns.TypeMX)
	for _, rr := range records {
		if m, ok := rr.(*dns.MX); ok {
			list = append(list, &net.MX{Host: m.Mx, Pref: m.Preference})
		}
	}
	return list, err
}

func (a asker) LookupIPAddr(ctx context.Context, name string) (list []net.IPAddr, err error) {
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		records, lookupErr := a.lookup(ctx, name, qtype)
		if e, ok := lookupErr.(*net.DNSError); ok && e.IsTemporary {
			return nil, e
		}
		err = lookupErr
		for _, rr := range records {
			if ip, ok := resolve.Addr(rr); ok {
				list = append(list, net.IPAddr{IP: ip.AsSlice()})
			}
		}
	}
	if len(list) > 0 {
		err = nil
	}
	return list, err
}

func (a asker) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return nil, &net.DNSError{Err: "no address", Name: addr, IsNotFound: true}
	}
	names := a.r.FCrDNS(ctx, ip)
	if names.State == resolve.StateTemporary {
		return nil, &net.DNSError{Err: "the DNS does not tell now", Name: addr, IsTemporary: true}
	}
	return names.Claimed, nil
}
