package sessions

import (
	"net"
	"net/netip"
	"slices"
	"testing"
)

func TestEndWatcherReportsShortConnectionsToItsPorts(t *testing.T) {
	for _, place := range []string{"host", "container"} {
		t.Run(place, func(t *testing.T) {
			p := newTestNet(t)
			p.listen("tcp", "[::]:25")
			p.listen("tcp4", "192.0.2.25:587")
			set := new(Set)
			files, err := OpenNamespaceFiles()
			must(t, err)
			namespace := NewNamespace(files)
			defer namespace.Close()
			watcher := set.WatchEnds([]uint16{25, 465})
			defer watcher.Close()
			read := watcher.Read
			if place == "container" {
				set.Replace([]Container{{Namespace: namespace, Serving: true}})
				read = func() (list []Ended, err error) {
					p.inNamespace(p.client, func() { list, err = watcher.Read() })
					return list, err
				}
			}
			_, err = read()
			must(t, err)

			p.dial("198.18.0.2", "192.0.2.25:587").Close()
			c := p.dial("198.18.0.1", "192.0.2.25:25")
			isAlive(c)
			isAlive(c)
			must(t, c.(*net.TCPConn).SetLinger(0)) // health checks end with a reset
			c.Close()
			var got []Ended
			eventually(t, "a connection is reported", func() bool {
				got, err = read()
				must(t, err)
				return len(got) > 0
			})
			want := Ended{
				Local:        netip.MustParseAddrPort("192.0.2.25:25"),
				Peer:         netip.MustParseAddr("198.18.0.1"),
				PeerSentData: true,
				SentSegments: 3,
			}
			want.PeerPort = c.LocalAddr().(*net.TCPAddr).AddrPort().Port()
			want.ReceivedBytes = 3
			want.SentBytes = 3
			if !slices.Equal(got, []Ended{want}) {
				t.Errorf("Read returned %+v, want only %+v", got, want)
			}

			// The container's sockets must still serve dumps afterwards.
			watcher.Close()
			p.dial("198.18.0.2", "192.0.2.25:587")
			for range diagSocketsPerNamespace {
				if on, err := set.ListeningPorts([]uint16{587}); err != nil || len(on) == 0 {
					t.Errorf("ListeningPorts after Close returned %v, %v, want port 587", on, err)
				}
			}
		})
	}
}

func TestEndWatcherReportsPublicPortAndReleasesClosedNamespace(t *testing.T) {
	p := newTestNet(t)
	p.listen("tcp4", "192.0.2.25:2525")
	files, err := OpenNamespaceFiles()
	must(t, err)
	namespace := NewNamespace(files)
	set := new(Set)
	set.Replace([]Container{{Namespace: namespace, Serving: true, PublicPorts: map[uint16]uint16{2525: 25}}})
	watcher := set.WatchPublicEnds([]uint16{25})
	defer watcher.Close()
	_, err = watcher.Read()
	must(t, err)
	p.dial("198.18.0.1", "192.0.2.25:2525").Close()
	var got []Ended
	eventually(t, "a connection is reported", func() bool {
		got, err = watcher.Read()
		must(t, err)
		return len(got) > 0
	})
	if len(got) != 1 || got[0].Local.Port() != 25 {
		t.Errorf("Read returned %+v, want one connection to port 25", got)
	}
	namespace.Close() // must return without a further call of Read
}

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
