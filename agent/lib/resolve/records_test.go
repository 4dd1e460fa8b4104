package resolve

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"
)

func TestAnswerSelectsRecordsByType(t *testing.T) {
	answer := Answer{Records: []dns.RR{
		&dns.A{A: net.ParseIP("192.0.2.1")},
		&dns.TXT{Txt: []string{"v=spf1 ", "-all"}},
		&dns.AAAA{AAAA: net.ParseIP("2001:db8::1")},
		&dns.TXT{Txt: []string{"second"}},
	}}

	wantAddrs := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	if got := answer.Addrs(); !slices.Equal(got, wantAddrs) {
		t.Errorf("Addrs() = %v, want %v", got, wantAddrs)
	}

	wantTexts := []string{"v=spf1 -all", "second"}
	if got := answer.Texts(); !slices.Equal(got, wantTexts) {
		t.Errorf("Texts() = %q, want %q", got, wantTexts)
	}
}

func TestRecordType(t *testing.T) {
	for addr, want := range map[string]uint16{"192.0.2.1": dns.TypeA, "2001:db8::1": dns.TypeAAAA} {
		if got := RecordType(netip.MustParseAddr(addr)); got != want {
			t.Errorf("RecordType(%s) = %d, want %d", addr, got, want)
		}
	}
}
