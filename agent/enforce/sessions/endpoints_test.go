package sessions

import (
	"net/netip"
	"testing"
)

func TestEndpointsContains(t *testing.T) {
	list := Endpoints{
		netip.MustParseAddrPort("192.0.2.99:25"),
		netip.MustParseAddrPort("[::]:465"),
		netip.AddrPortFrom(netip.Addr{}, 587),
	}
	for local, want := range map[string]bool{
		"192.0.2.99:25":      true,
		"192.0.2.21:25":      false,
		"192.0.2.99:465":     false,
		"[2001:db8::99]:465": true,
		"192.0.2.21:587":     true,
	} {
		if got := list.Contains(netip.MustParseAddrPort(local)); got != want {
			t.Errorf("Contains(%s) = %v for %s, want %v", local, got, list, want)
		}
	}
}

func TestPublicListenersOfAContainerAreOnAllAddresses(t *testing.T) {
	inner := Endpoints{netip.MustParseAddrPort("172.17.0.2:10025"), netip.MustParseAddrPort("172.17.0.2:587")}
	set := new(Set)
	set.Replace([]Container{{Serving: true, PublicPorts: map[uint16]uint16{10025: 25}}})
	if got, want := set.PublicListeners(inner).String(), "port 25, port 587"; got != want {
		t.Errorf("PublicListeners(%s) = %s, want %s", inner, got, want)
	}
}
