package sessions

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// A blocked session is reset once it needs nothing. It needs the reply to a message if it has sent at least 128 bytes,
// for up to ten minutes, and any other reply for up to a minute. A server counts as idle 0.3 seconds after a reply, or
// after 2 seconds without one. If its state is unknown, it may filter for two minutes and reply again for ten seconds.
func TestNeedsOfAClosingSession(t *testing.T) {
	const busy, waiting, unknown = bpf.ProcessBusy, bpf.ProcessWaiting, bpf.ProcessUnknown
	const acked, unacked = false, true // whether the client has acknowledged the replies
	type scan struct {
		second    float64 // since the client's last data
		process   bpf.ProcessState
		replies   int // since then
		isUnacked bool
		want      need
	}

	for _, tt := range []struct {
		name     string
		received uint64 // bytes from the client
		scans    []scan
	}{
		{"idle after EHLO", 20, []scan{
			{0, waiting, 1, acked, needsReply},
			{1, waiting, 1, acked, needsNothing},
		}},
		{"half a message", 5000, []scan{
			{0, waiting, 0, acked, needsMessageReply},
			{3, waiting, 0, acked, needsNothing},
		}},
		{"Exim holds back the reply after a pipelined QUIT", 500, []scan{
			{1, busy, 1, acked, needsMessageReply},
			{2, waiting, 1, acked, needsMessageReply},
			{3, waiting, 1, acked, needsMessageReply},
		}},
		{"the same, and the filter has ended before the block", 500, []scan{
			{2, waiting, 1, acked, needsMessageReply},
			{2.2, waiting, 1, acked, needsMessageReply},
			{2.4, waiting, 1, acked, needsNothing},
		}},
		{"slow filter, and the reply is lost once", 500, []scan{
			{0, busy, 0, acked, needsMessageReply},
			{90, busy, 0, acked, needsMessageReply},
			{91, waiting, 1, unacked, needsMessageReply},
			{92, waiting, 1, unacked, needsMessageReply},
			{93, waiting, 1, acked, needsNothing},
		}},
		{"reply between the reading of the counters and of the process", 500, []scan{
			{0, busy, 0, acked, needsMessageReply},
			{1, waiting, 0, acked, needsMessageReply},
			{2, waiting, 1, acked, needsMessageReply},
			{3, waiting, 1, acked, needsNothing},
		}},
		{"BDAT, and a filter that hangs", 500, []scan{
			{0, busy, 0, acked, needsMessageReply},
			{1, busy, 1, acked, needsMessageReply},
			{599, busy, 1, acked, needsMessageReply},
			{600, busy, 1, acked, needsNothing},
		}},
		{"error delay", 700, []scan{
			{0, busy, 0, acked, needsMessageReply},
			{1, busy, 1, acked, needsMessageReply},
			{2, busy, 2, acked, needsMessageReply},
			{2.5, busy, 2, acked, needsReply},
			{60, busy, 3, acked, needsMessageReply},
			{60.5, busy, 3, acked, needsNothing},
		}},
		{"BDAT, and the server is busy for a moment after its last reply", 500, []scan{
			{0, busy, 0, acked, needsMessageReply},
			{1, busy, 1, acked, needsMessageReply},
			{90, busy, 2, unacked, needsMessageReply},
			{91, waiting, 2, unacked, needsMessageReply},
		}},
		{"tarpit before any message", 80, []scan{
			{0, busy, 0, acked, needsReply},
			{60, busy, 0, acked, needsNothing},
		}},
		{"client that acknowledges nothing", 700, []scan{
			{0, waiting, 1, unacked, needsMessageReply},
			{1, waiting, 1, unacked, needsReply},
			{60, waiting, 1, unacked, needsNothing},
		}},
		{"unknown state without a reply", 500, []scan{
			{0, unknown, 0, acked, needsMessageReply},
			{119, unknown, 0, acked, needsMessageReply},
			{120, unknown, 0, acked, needsMessageReply},
			{123, unknown, 0, acked, needsNothing},
		}},
		{"unknown state after a reply", 500, []scan{
			{1, unknown, 1, acked, needsMessageReply},
			{9, unknown, 1, acked, needsReply},
			{10, unknown, 1, acked, needsNothing},
		}},
	} {
		var state closing
		for _, scan := range tt.scans {
			elapsed := time.Duration(scan.second * float64(time.Second))
			s := Session{
				BytesReceived:  tt.received,
				SentSegments:   2 + scan.replies, // the greeting and the reply to EHLO came before
				HasUnackedData: scan.isUnacked,
				SinceReceived:  elapsed,
				SinceLastReply: elapsed,
			}
			if scan.replies > 0 {
				s.IdleTime = elapsed
			}

			got := state.update(&s, scan.process, time.Unix(0, 0).Add(elapsed))
			if got != scan.want {
				t.Errorf("%s: the need at second %g is %d, want %d", tt.name, scan.second, got, scan.want)
			}
		}
	}
}

// sendUnanswered opens a session for each size, in which the server reads that many bytes and does not reply.
func (tn *testNet) sendUnanswered(sizes ...int) (clients []net.Conn) {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	listener, err := config.Listen(tn.t.Context(), "tcp4", host4+":25")
	must(tn.t, err)
	defer listener.Close()

	for _, size := range sizes {
		client, err := net.Dial("tcp4", host4+":25")
		must(tn.t, err)
		server, err := listener.Accept()
		must(tn.t, err)
		tn.t.Cleanup(func() {
			client.Close()
			server.Close()
		})

		_, err = client.Write(make([]byte, size))
		must(tn.t, err)
		_, err = io.ReadFull(server, make([]byte, size))
		must(tn.t, err)
		clients = append(clients, client)
	}
	return clients
}

// Two sessions wait for the reply to a message, and two for the reply to a command. The latter may wait only while the
// waiting sessions take less than a quarter of the server's processes.
func TestOnlyMessagesWaitBeyondTheLimit(t *testing.T) {
	clients := newTestNet(t).sendUnanswered(900, 800, 90, 80) // a message has at least 128 bytes
	cl := newCloser(always)
	cl.opts.SMTPPorts = ports

	for _, tt := range []struct{ processes, wantWaiting int }{
		{processes: 100, wantWaiting: 4},
		{processes: 12, wantWaiting: 3},
		{processes: 4, wantWaiting: 2},
	} {
		cl.SetProcessLimit(tt.processes)
		cl.scan(ports)

		for i, client := range clients {
			if got, want := cl.opts.Filter.(*fakeFilter).drains(client), i < tt.wantWaiting; got != want {
				t.Errorf("%d processes: session %d waits: %t, want %t", tt.processes, i, got, want)
			}
		}
		if got, want := int(cl.Status().Closed), len(clients)-tt.wantWaiting; got != want {
			t.Errorf("%d processes: %d sessions are closed, want %d", tt.processes, got, want)
		}
	}
}

func TestEndOfABlockReleasesItsSessionsUnlessTheirCloseWasRequested(t *testing.T) {
	client := newTestNet(t).sendUnanswered(900)[0]
	isBlocked := true
	cl := newCloser(func(*Session) bool { return isBlocked })
	cl.opts.SMTPPorts = ports
	wantDrained := func(when string, want bool) {
		t.Helper()
		cl.scan(ports)
		if got := cl.opts.Filter.(*fakeFilter).drains(client); got != want {
			t.Errorf("%s, the session is drained: %t, want %t", when, got, want)
		}
	}

	wantDrained("during the block", true)
	isBlocked = false
	wantDrained("after the block", false)

	// Flood control requests the close of a session whose client is not blocked.
	list, err := new(Set).List(ports)
	must(t, err)
	cl.Close(&list[0])
	wantDrained("after Close", true)

	// A minute later, the filter passes the client's data again.
	cl.closings[list[0].ID].start = time.Now().Add(-time.Minute)
	_, err = client.Write([]byte("RSET\r\n"))
	must(t, err)
	eventually(t, "data that passes the filter ends the closing", func() bool { return !cl.scan(ports) })
	wantDrained("after the flood", false)
}
