package dnsallow

import (
	"context"
	"net/netip"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

const maxAddresses = 16 // maximum number of addresses per host, for each of IPv4 and IPv6

var addressQueryTypes = []uint16{dns.TypeA, dns.TypeAAAA}

// LookupAddresses returns at most 16 IPv4 and 16 IPv6 addresses of a host. It passes the error of each failed lookup to
// the failed callback.
func LookupAddresses(ctx context.Context, r Resolver, name string, failed func(error)) (list []netip.Addr) {
	for _, qtype := range addressQueryTypes {
		ans, err := r.Lookup(ctx, dns.Fqdn(name), qtype)
		if err != nil {
			failed(err)
			continue
		}

		for _, rr := range ans.Records[:min(len(ans.Records), maxAddresses)] {
			if a, ok := resolve.RecordAddr(rr); ok && a.IsGlobalUnicast() {
				list = append(list, a)
			}
		}
	}
	return list
}
