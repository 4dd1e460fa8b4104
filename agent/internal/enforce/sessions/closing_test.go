package sessions

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

func TestNeedsOfAClosingSession(t *testing.T) {
	const busy, waiting, unknown = bpf.ProcessBusy, bpf.ProcessWaiting, bpf.ProcessUnknown
	type scan struct {
		second    float64 // since the client's last data
		process   bpf.ProcessState
		replies   int // since then
		isUnacked bool
		want      need
	}

	for _, tt := range []struct {
		name     string
		received uint64
		scans    []scan
	}{
		{"idle after EHLO", 20, []scan{
			{0, waiting, 1, false, needsReply},
			{1, waiting, 1, false, needsNothing},
		}},
		{"half a message", 5000, []scan{
			{0, waiting, 0, false, needsMessageReply},
			{3, waiting, 0, false, needsNothing},
		}},
		{"Exim holds back the reply after a pipelined QUIT", 500, []scan{
			{1, busy, 1, false, needsMessageReply},
			{2, waiting, 1, false, needsMessageReply},
			{3, waiting, 1, false, needsMessageReply},
		}},
		{"the same, and the filter has ended before the block", 500, []scan{
			{2, waiting, 1, false, needsMessageReply},
			{2.2, waiting, 1, false, needsMessageReply},
			{2.4, waiting, 1, false, needsNothing},
		}},
		{"slow filter, and the reply is lost once", 500, []scan{
			{0, busy, 0, false, needsMessageReply},
			{90, busy, 0, false, needsMessageReply},
			{91, waiting, 1, true, needsMessageReply},
			{92, waiting, 1, true, needsMessageReply},
			{93, waiting, 1, false, needsNothing},
		}},
		{"reply between the reading of the counters and of the process", 500, []scan{
			{0, busy, 0, false, needsMessageReply},
			{1, waiting, 0, false, needsMessageReply},
			{2, waiting, 1, false, needsMessageReply},
			{3, waiting, 1, false, needsNothing},
		}},
		{"BDAT, and a filter that hangs", 500, []scan{
			{0, busy, 0, false, needsMessageReply},
			{1, busy, 1, false, needsMessageReply},
			{599, busy, 1, false, needsMessageReply},
			{600, busy, 1, false, needsNothing},
		}},
		{"error delay", 700, []scan{
			{0, busy, 0, false, needsMessageReply},
			{1, busy, 1, false, needsMessageReply},
			{2, busy, 2, false, needsMessageReply},
			{2.5, busy, 2, false, needsReply},
			{60, busy, 3, false, needsMessageReply},
			{60.5, busy, 3, false, needsNothing},
		}},
		{"BDAT, and the server is busy for a moment after its last reply", 500, []scan{
			{0, busy, 0, false, needsMessageReply},
			{1, busy, 1, false, needsMessageReply},
			{90, busy, 2, true, needsMessageReply},
			{91, waiting, 2, true, needsMessageReply},
		}},
		{"tarpit before any message", 80, []scan{
			{0, busy, 0, false, needsReply},
			{60, busy, 0, false, needsNothing},
		}},
		{"client that acknowledges nothing", 700, []scan{
			{0, waiting, 1, true, needsMessageReply},
			{1, waiting, 1, true, needsReply},
			{60, waiting, 1, true, needsNothing},
		}},
		{"unknown state without a reply", 500, []scan{
			{0, unknown, 0, false, needsMessageReply},
			{119, unknown, 0, false, needsMessageReply},
			{120, unknown, 0, false, needsMessageReply},
			{123, unknown, 0, false, needsNothing},
		}},
		{"unknown state after a reply", 500, []scan{
			{1, unknown, 1, false, needsMessageReply},
			{9, unknown, 1, false, needsReply},
			{10, unknown, 1, false, needsNothing},
		}},
	} {
		var state closing
		for _, scan := range tt.scans {
			elapsed := time.Duration(scan.second * float64(time.Second))
			s := Session{
				BytesReceived:  tt.received,
				SentSegments:   2 + scan.replies,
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

func TestOnlyMessagesWaitBeyondTheLimit(t *testing.T) {
	clients := newTestNet(t).sendUnanswered(900, 800, 90, 80)
	cl := newCloser(always)
	cl.opts.SMTPPorts = ports

	for _, tt := range []struct{ processes, wantWaiting int }{{100, 4}, {12, 3}, {4, 2}} {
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

	list, err := new(Set).List(ports)
	must(t, err)
	cl.Close(&list[0])
	wantDrained("after Close", true)

	cl.closings[list[0].ID].start = time.Now().Add(-time.Minute)
	_, err = client.Write([]byte("RSET\r\n"))
	must(t, err)
	eventually(t, "data that passes the filter ends the closing", func() bool { return !cl.scan(ports) })
	wantDrained("after the flood", false)
}
