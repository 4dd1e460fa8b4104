package sessions

import (
	"net"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// A connection that ends between two calls of Read is reported with its counters, but only on a watched port. For a
// container, Read runs in another namespace than the server.
func TestEndWatcherReportsShortConnectionsToItsPorts(t *testing.T) {
	for _, place := range []string{"host", "container"} {
		t.Run(place, func(t *testing.T) {
			tn := newTestNet(t)
			tn.listen("tcp", "[::]:25")
			tn.listen("tcp4", "192.0.2.25:587")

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
					tn.inNamespace(tn.client, func() { list, err = watcher.Read() })
					return list, err
				}
			}

			_, err = read()
			must(t, err)

			// dial and isAlive each exchange one byte, so the second connection has three in each direction.
			tn.dial("198.18.0.2", "192.0.2.25:587").Close()
			conn := tn.dial("198.18.0.1", "192.0.2.25:25")
			isAlive(conn)
			isAlive(conn)
			must(t, conn.(*net.TCPConn).SetLinger(0)) // health checks end with a reset
			conn.Close()

			var got []Ended
			eventually(t, "a connection is reported", func() bool {
				got, err = read()
				must(t, err)
				return len(got) > 0
			})

			want := Ended{
				Local:         netip.MustParseAddrPort("192.0.2.25:25"),
				Peer:          netip.MustParseAddr("198.18.0.1"),
				PeerPort:      conn.LocalAddr().(*net.TCPAddr).AddrPort().Port(),
				PeerSentData:  true,
				SentSegments:  3,
				SentBytes:     3,
				ReceivedBytes: 3,
				PeerSegments:  3,
			}
			equateAddrs := cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{})
			if diff := cmp.Diff([]Ended{want}, got, equateAddrs); diff != "" {
				t.Errorf("Read mismatch (-want +got):\n%s", diff)
			}

			// The container's sockets must still serve dumps afterwards.
			watcher.Close()
			tn.dial("198.18.0.2", "192.0.2.25:587")
			for range diagSocketsPerNamespace {
				found, err := set.ListeningPorts([]uint16{587})
				if err != nil {
					t.Errorf("ListeningPorts after Close: %v", err)
				} else if len(found) == 0 {
					t.Error("ListeningPorts after Close found no port, want 587")
				}
			}
		})
	}
}

func TestEndWatcherReportsPublicPortAndReleasesClosedNamespace(t *testing.T) {
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:2525")

	files, err := OpenNamespaceFiles()
	must(t, err)
	namespace := NewNamespace(files)
	set := new(Set)
	set.Replace([]Container{{Namespace: namespace, Serving: true, PublicPorts: map[uint16]uint16{2525: 25}}})

	watcher := set.WatchPublicEnds([]uint16{25})
	defer watcher.Close()
	_, err = watcher.Read()
	must(t, err)

	tn.dial("198.18.0.1", "192.0.2.25:2525").Close()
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
