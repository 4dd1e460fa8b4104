package dnsallow

import (
	"context"
	"net/netip"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

const maxAddresses = 16 // per host and address family

// LookupAddresses returns the addresses of a host, at most 16 of each family. It calls failed for each lookup that
// fails.
func LookupAddresses(ctx context.Context, r Resolver, name string, failed func(error)) (list []netip.Addr) {
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		ans, err := r.Lookup(ctx, dns.Fqdn(name), qtype)
		if err != nil {
			failed(err)
			continue
		}
		for _, rr := range ans.Records[:min(len(ans.Records), maxAddresses)] {
			if a, ok := resolve.Addr(rr); ok && a.IsGlobalUnicast() {
				list = append(list, a)
			}
		}
	}
	return list
}
