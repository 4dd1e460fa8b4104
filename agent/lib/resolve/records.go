package resolve

import (
	"net/netip"
	"strings"

	"github.com/miekg/dns"
)

// Addrs returns the addresses in the A and AAAA records of the answer, unmapped.
func (a Answer) Addrs() (list []netip.Addr) {
	for _, rr := range a.Records {
		if addr, ok := RecordAddr(rr); ok {
			list = append(list, addr)
		}
	}
	return list
}

// Texts returns the text of each TXT record in the answer. A long record consists of several strings, which are
// concatenated (RFC 7208, section 3.3).
func (a Answer) Texts() (list []string) {
	for _, rr := range a.Records {
		if txt, ok := rr.(*dns.TXT); ok {
			list = append(list, strings.Join(txt.Txt, ""))
		}
	}
	return list
}

// RecordAddr returns the address of an A or AAAA record, unmapped.
func RecordAddr(rr dns.RR) (netip.Addr, bool) {
	var ip []byte
	switch record := rr.(type) {
	case *dns.A:
		ip = record.A.To4()
	case *dns.AAAA:
		ip = record.AAAA.To16()
	}
	a, ok := netip.AddrFromSlice(ip)
	return a.Unmap(), ok
}

// RecordType returns the type of the records that hold addresses of the family of a, which is A or AAAA.
func RecordType(a netip.Addr) uint16 {
	if a.Is6() {
		return dns.TypeAAAA
	}
	return dns.TypeA
}
