package sessions

import (
	"encoding/binary"
	"net"
	"slices"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Connections that no process has accepted are reported as queued. Close closes only the sessions that it is given.
func TestQueuedSessionsAreListedAndCanBeClosed(t *testing.T) {
	tn := newTestNet(t)
	tn.listen("tcp4", "192.0.2.25:25")
	l, err := net.Listen("tcp4", "192.0.2.25:587") // this listener never accepts
	must(t, err)
	defer l.Close()

	served := tn.dial("198.18.0.1", "192.0.2.25:25")
	var queued [2]net.Conn
	tn.inNamespace(tn.client, func() {
		for i, from := range []string{"198.18.0.2", "198.18.0.3"} {
			d := net.Dialer{Timeout: testTimeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			queued[i], err = d.Dial("tcp", "192.0.2.25:587")
			must(t, err)
			t.Cleanup(func() { queued[i].Close() })
		}
	})

	var queues AcceptQueues
	defer queues.Close()
	listSessions := func() (waiting int, list []Session) {
		lens, err := queues.Lens(nil, ports)
		must(t, err)
		list, err = new(Set).List(ports)
		must(t, err)
		return lens[587], list
	}

	var list []Session
	eventually(t, "two sessions are queued and one is accepted", func() bool {
		waiting, all := listSessions()
		accepted := 0
		for _, s := range all {
			if s.Accepted {
				accepted++
			}
		}
		list = all
		return waiting == 2 && len(all) == 3 && accepted == 1
	})

	eventually(t, "sending data does not reset the queue time", func() bool {
		_, err := queued[0].Write([]byte("x"))
		must(t, err)
		_, list := listSessions()
		return !slices.ContainsFunc(list, func(s Session) bool {
			return !s.Accepted && s.QueueTime < 300*time.Millisecond
		})
	})

	for _, s := range list {
		if want := s.Peer.Addr().String() == "198.18.0.1"; s.Accepted != want {
			t.Errorf("the session of %s has Accepted = %t, want %t", s.Peer, s.Accepted, want)
		}
		if s.Peer.Addr().String() == "198.18.0.3" {
			cl := newCloser(always)
			cl.Close(&s)
			cl.Close(&s) // a session that has ended is no error
			must(t, cl.Status().Err)
		}
	}

	if !awaitReset(queued[1]) {
		t.Error("the queued session is still open after Close, want a reset")
	}
	if !isAlive(served) {
		t.Error("the accepted session was closed too, want it to stay open")
	}
}

// A client counts as idle only if the mail server was the last to send data.
func TestClientIsIdleOnlyAfterServerReply(t *testing.T) {
	var layout unix.TCPInfo
	info := make([]byte, unsafe.Sizeof(layout))
	for _, tt := range []struct {
		sent, received       uint32 // milliseconds since the server last sent and received data
		timesSent, timesRecv uint32 // numbers of data segments
		want                 time.Duration
	}{
		{0, 0, 0, 0, 0},
		{10_000, 20_000, 3, 2, 10 * time.Second}, // the server was last
		{20_000, 10_000, 3, 3, 0},                // the client was last
		{500, 501, 1, 0, 500 * time.Millisecond},
		{7000, 7000, 0, 0, 0},               // the server has not sent its greeting yet
		{7000, 7000, 1, 0, 7 * time.Second}, // the server sent its greeting immediately
		{7000, 7000, 1, 1, 0},               // the client responded to the greeting immediately
		{7000, 7000, 5, 4, 7 * time.Second}, // the server replied immediately
	} {
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(layout.Last_data_sent):], tt.sent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(layout.Last_data_recv):], tt.received)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(layout.Data_segs_out):], tt.timesSent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(layout.Data_segs_in):], tt.timesRecv)

		sent, received, idle := parseIdleTimes(new(parseTCPInfo(info)))
		if sent.Milliseconds() != int64(tt.sent) || received.Milliseconds() != int64(tt.received) {
			t.Errorf("parseIdleTimes returned the times %s and %s, want %d and %d ms",
				sent, received, tt.sent, tt.received)
		}
		if idle != tt.want {
			t.Errorf("sent %d and received %d ms ago: idle for %s, want %s", tt.sent, tt.received, idle, tt.want)
		}
	}

	sent, received, idle := parseIdleTimes(new(parseTCPInfo(info[:40])))
	if sent != 0 || received != 0 || idle != 0 {
		t.Errorf("the short tcp_info of an old kernel gives the times %s, %s and %s, want zeros", sent, received, idle)
	}
}

func TestSentSegmentsExcludeRetransmissions(t *testing.T) {
	var layout unix.TCPInfo
	info := make([]byte, unsafe.Sizeof(layout))
	for _, tt := range []struct {
		sent, retransmitted uint32
		want                int
	}{
		{sent: 1, retransmitted: 0, want: 1},
		{sent: 3, retransmitted: 2, want: 1},
		{sent: 0, retransmitted: 1, want: 0},
		{sent: 1, retransmitted: 1, want: 0},
	} {
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(layout.Data_segs_out):], tt.sent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(layout.Total_retrans):], tt.retransmitted)

		session := newSession(new(socket), new(parseTCPInfo(info)))
		got := session.SentSegments
		hasSent := session.ServerSentData
		if got != tt.want {
			t.Errorf("%d sent, %d retransmitted: got %d segments, want %d", tt.sent, tt.retransmitted, got, tt.want)
		}
		if want := tt.sent > 0; hasSent != want {
			t.Errorf("%d sent, %d retransmitted: hasSent = %t, want %t", tt.sent, tt.retransmitted, hasSent, want)
		}
	}
}
