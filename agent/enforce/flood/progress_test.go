package flood

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

func normalPriority(netip.Prefix) bpf.Priority { return bpf.PriorityNormal }

// The state of the server's process tells who is waiting for whom. Without the probe that reads it, the socket's
// counters decide. A greet wait above 0 means that postscreen is in use.
func TestTurnFollowsProcessStateOrLastSender(t *testing.T) {
	const greetWait = 6 * time.Second
	replied := sessions.Session{Accepted: true, ServerSentData: true, SentSegments: 3, IdleTime: time.Second}
	asked := sessions.Session{Accepted: true, ServerSentData: true, SentSegments: 3}
	ungreeted := sessions.Session{Accepted: true}
	synAckRepeated := sessions.Session{Accepted: true, ServerSentData: true}
	tls := ungreeted
	tls.Port = implicitTLSPort
	unread := asked
	unread.HasUnreadData = true
	firstLine := func(age time.Duration) sessions.Session {
		return sessions.Session{
			Accepted: true, ServerSentData: true, SentSegments: 1, IdleTime: age, SinceLastReply: age,
		}
	}

	for name, tt := range map[string]struct {
		session   sessions.Session
		process   bpf.ProcessState
		greetWait time.Duration
		want      turn
	}{
		"queued":                       {sessions.Session{}, bpf.ProcessUnknown, 0, serverTurn},
		"idle":                         {replied, bpf.ProcessWaiting, 0, clientTurn},
		"idle, without the probe":      {replied, bpf.ProcessUnknown, 0, clientTurn},
		"half a command":               {asked, bpf.ProcessWaiting, 0, clientTurn},
		"slow filter":                  {asked, bpf.ProcessBusy, 0, serverTurn},
		"either, without the probe":    {asked, bpf.ProcessUnknown, 0, unclearTurn},
		"slow pipelined command":       {replied, bpf.ProcessBusy, 0, serverTurn},
		"urgent data":                  {unread, bpf.ProcessWaiting, 0, clientTurn},
		"unread, without the probe":    {unread, bpf.ProcessUnknown, 0, serverTurn},
		"SYN-ACK was retransmitted":    {synAckRepeated, bpf.ProcessWaiting, 0, clientTurn},
		"Sendmail's greet_pause":       {ungreeted, bpf.ProcessWaiting, 0, unclearTurn},
		"no TLS handshake on port 465": {tls, bpf.ProcessWaiting, 0, clientTurn},
		"greet wait":                   {firstLine(greetWait), bpf.ProcessUnknown, greetWait, serverTurn},
		"PTR lookup after the wait":    {firstLine(time.Minute), bpf.ProcessBusy, greetWait, serverTurn},
		"the same, without the probe":  {firstLine(time.Minute), bpf.ProcessUnknown, greetWait, unclearTurn},
		"idle in postscreen's cache":   {firstLine(time.Second), bpf.ProcessWaiting, greetWait, clientTurn},
	} {
		s := session{Session: tt.session}
		s.interpret(tt.process, tt.greetWait)
		if s.turn != tt.want {
			t.Errorf("%s: turn %d, want %d", name, s.turn, tt.want)
		}
	}
}

// A session starts with an allowance of 3 seconds. Its first data adds 5 seconds, and every 2,000 bytes add one more,
// up to 30. The allowance shrinks during the client's turn, and eight times more slowly if the turn is unclear.
func TestSessionStallsOnlyIfClientMakesNoProgress(t *testing.T) {
	const never = 10 * time.Minute
	// rate describes a client that sends some bytes at once, and then more at a steady rate.
	rate := func(first, perSecond float64) func(float64) float64 {
		return func(s float64) float64 { return first + perSecond*s }
	}
	// inChunks describes a client that sends 60 kB every 25 seconds.
	inChunks := func(s float64) float64 { return 60_000 * float64(1+int(s/25)) }

	for name, tt := range map[string]struct {
		received func(seconds float64) (bytes float64)
		turn     turn
		want     time.Duration // age at which the session stalls
	}{
		"idle":                     {rate(0, 0), clientTurn, 3 * time.Second},
		"half a command":           {rate(8, 0), clientTurn, 8 * time.Second},
		"a command every 5 s":      {rate(20, 6), clientTurn, 8 * time.Second},
		"two commands a second":    {rate(20, 60), clientTurn, 8 * time.Second},
		"idle after a megabyte":    {rate(1e6, 0), clientTurn, 30 * time.Second},
		"600 bytes a second":       {rate(200, 600), clientTurn, 11 * time.Second},
		"message at 16 kbit/s":     {rate(200, 2000), clientTurn, never},
		"message with long pauses": {inChunks, clientTurn, never},
		"wait for the server":      {rate(100, 0), serverTurn, never},
		"unclear":                  {rate(2, 0), unclearTurn, 64 * time.Second},
	} {
		var tracker progressTracker
		var age time.Duration
		for ; age < never; age += FloodInterval {
			s := &session{turn: tt.turn}
			s.BytesReceived = uint64(tt.received(age.Seconds()))
			s.SentData = s.BytesReceived > 0
			tracker.update([]*session{s}, &Sample{}, time.Unix(0, 0).Add(age), new(debts), normalPriority)
			if s.isStalled() {
				break
			}
		}

		if got := age.Truncate(time.Second); got != tt.want {
			t.Errorf("%s: stalled after %s, want %s", name, got, tt.want)
		}
	}
}

func TestPauseOfAgentIsNotChargedToClient(t *testing.T) {
	var tracker progressTracker
	s := &session{turn: clientTurn}
	for _, second := range []int64{0, 60} {
		tracker.update([]*session{s}, &Sample{}, time.Unix(second, 0), new(debts), normalPriority)
	}

	if s.isStalled() {
		t.Errorf("after two samples a minute apart, the allowance is %s, want some left", s.allowance)
	}
}
