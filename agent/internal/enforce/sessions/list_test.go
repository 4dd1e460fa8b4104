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
	p := newTestNet(t)
	p.listen("tcp4", "192.0.2.25:25")
	l, err := net.Listen("tcp4", "192.0.2.25:587") // this listener never accepts
	must(t, err)
	defer l.Close()
	served := p.dial("198.18.0.1", "192.0.2.25:25")
	var waits [2]net.Conn
	p.inNamespace(p.client, func() {
		for i, from := range []string{"198.18.0.2", "198.18.0.3"} {
			d := net.Dialer{Timeout: testTimeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			waits[i], err = d.Dial("tcp", "192.0.2.25:587")
			must(t, err)
			t.Cleanup(func() { waits[i].Close() })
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
		_, err := waits[0].Write([]byte("x"))
		must(t, err)
		_, list := listSessions()
		return !slices.ContainsFunc(list, func(s Session) bool {
			return !s.Accepted && s.QueueTime < 300*time.Millisecond
		})
	})
	for _, s := range list {
		if s.Accepted != (s.Peer.Addr().String() == "198.18.0.1") {
			t.Errorf("%+v", s)
		}
		if s.Peer.Addr().String() == "198.18.0.3" {
			cl := newCloser(always)
			cl.Close(&s)
			cl.Close(&s) // a session that has ended is no error
			must(t, cl.Status().Err)
		}
	}
	if !awaitReset(waits[1]) {
		t.Error("the third session is still open")
	}
	if !isAlive(served) {
		t.Error("the accepted session was closed too")
	}
}

// A client counts as idle only if the mail server was the last to send data.
func TestClientIsIdleOnlyAfterServerReply(t *testing.T) {
	var i unix.TCPInfo
	info := make([]byte, unsafe.Sizeof(i))
	for _, c := range []struct {
		sent, received       uint32
		timesSent, timesRecv uint32
		want                 time.Duration
	}{
		{0, 0, 0, 0, 0},
		{10_000, 20_000, 3, 2, 10 * time.Second},
		{20_000, 10_000, 3, 3, 0},
		{500, 501, 1, 0, 500 * time.Millisecond},
		{7000, 7000, 0, 0, 0},               // the server has not sent its greeting yet
		{7000, 7000, 1, 0, 7 * time.Second}, // the server sent its greeting immediately
		{7000, 7000, 1, 1, 0},               // the client responded to the greeting immediately
		{7000, 7000, 5, 4, 7 * time.Second},
	} {
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Last_data_sent):], c.sent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Last_data_recv):], c.received)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Data_segs_out):], c.timesSent)
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Data_segs_in):], c.timesRecv)
		sent, received, got := parseIdleTimes(new(parseTCPInfo(info)))
		if got != c.want || sent.Milliseconds() != int64(c.sent) || received.Milliseconds() != int64(c.received) {
			t.Errorf("sent %d, received %d ms ago: got %s, %s and idle for %s, want %s", c.sent, c.received, sent, received, got, c.want)
		}
	}
	if sent, received, silent := parseIdleTimes(new(parseTCPInfo(info[:40]))); sent != 0 || received != 0 || silent != 0 {
		t.Error("the short tcp_info of an old kernel was misread")
	}
}

func TestSentSegmentsExcludeRetransmissions(t *testing.T) {
	var i unix.TCPInfo
	info := make([]byte, unsafe.Sizeof(i))
	for _, c := range [][3]uint32{{1, 0, 1}, {3, 2, 1}, {0, 1, 0}, {1, 1, 0}} { // sent, retransmitted, result
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Data_segs_out):], c[0])
		binary.NativeEndian.PutUint32(info[unsafe.Offsetof(i.Total_retrans):], c[1])
		if got, hasSent := parseSentSegments(new(parseTCPInfo(info))); got != int(c[2]) || hasSent != (c[0] > 0) {
			t.Errorf("%d sent, %d retransmitted: got %d and %v, want %d and %v", c[0], c[1], got, hasSent, c[2], c[0] > 0)
		}
	}
}
