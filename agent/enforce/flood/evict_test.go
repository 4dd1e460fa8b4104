package flood

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

// A sessionOption changes a session, which is by default that of an unknown client that has just received a reply.
type sessionOption func(*session)

func ofKnownSender(s *session)  { s.class = knownSender }
func ofProxy(s *session)        { s.class = exemptClient }
func fromOneSource(s *session)  { s.source = netip.MustParsePrefix("192.0.2.1/32") }
func withServerName(s *session) { s.name = serverName }
func silent(s *session)         { s.SentData = false }

func awaitingReply(s *session) {
	s.turn = serverTurn
	s.IdleTime = 0
}

// overrunBy makes a session stalled: it has kept the server waiting for d longer than its allowance.
func overrunBy(d time.Duration) sessionOption { return func(s *session) { s.allowance = -d } }

func pausedFor(d time.Duration) sessionOption {
	return func(s *session) {
		s.SinceLastReply = d
		s.SinceReceived = d
	}
}

// queuedFor puts a session in the accept queue.
func queuedFor(d time.Duration) sessionOption {
	return func(s *session) {
		s.Accepted = false
		s.SentData = false
		s.turn = serverTurn
		s.QueueTime = d
		s.SinceReceived = d
	}
}

// screenedFor puts a session in postscreen's greet wait.
func screenedFor(d time.Duration) sessionOption {
	return func(s *session) {
		s.screened = true
		s.SentData = false
		s.turn = serverTurn
		s.SinceReceived = d
	}
}

// A sessionGroup is a number of similar sessions, and how many of them must be closed.
type sessionGroup struct {
	count, wantClosed int
	options           []sessionOption
}

// group returns count sessions with the given options, of which wantClosed must be closed.
func group(count, wantClosed int, options ...sessionOption) sessionGroup {
	return sessionGroup{count, wantClosed, options}
}

// newSession returns a session of the group, from the client with the given number.
func (g sessionGroup) newSession(client int) *session {
	s := &session{
		source:   netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(client)}), 32),
		turn:     clientTurn,
		progress: &progress{priority: bpf.PriorityNormal, allowance: 3 * time.Second},
	}
	s.Accepted = true
	s.SentData = true
	s.IdleTime = time.Millisecond

	for _, option := range g.options {
		option(s)
	}
	return s
}

// The server has 100 processes. The expected counts follow from these rules:
//
//   - Ten stalled or idle sessions may stay, unless they are 30 seconds over their allowance, or have been silent for
//     9 seconds and lack a mail server's name.
//   - Idle sessions of known senders and proxies are closed only to make room for the clients in the queue.
//   - If the server rejects excess clients, or its queue has been stuck for 3 seconds, only 92 sessions may stay.
func TestSelectEvictions(t *testing.T) {
	const second = time.Second
	for name, tt := range map[string]struct {
		rejectsExcess bool
		groups        []sessionGroup
	}{
		"parallel sessions of a client": {groups: []sessionGroup{
			group(20, 0, fromOneSource),
		}},
		"known sender idles in free processes": {groups: []sessionGroup{
			group(65, 0, ofKnownSender, pausedFor(time.Minute)),
		}},
		"known sender works while others wait": {groups: []sessionGroup{
			group(100, 0, ofKnownSender),
			group(5, 0, queuedFor(0)),
		}},
		"known sender idles while others wait": {groups: []sessionGroup{
			group(100, 5, ofKnownSender, pausedFor(9*second)),
			group(5, 0, queuedFor(0)),
		}},
		"known senders stall while others wait": {groups: []sessionGroup{
			group(100, 90, ofKnownSender, overrunBy(second)),
			group(99, 0, queuedFor(0)),
		}},
		"slow and idle sessions of a proxy": {groups: []sessionGroup{
			group(50, 0, ofProxy, overrunBy(time.Hour)),
			group(50, 40, ofProxy, pausedFor(9*second)),
			group(99, 0, queuedFor(0)),
		}},
		"one client fills Exim": {rejectsExcess: true, groups: []sessionGroup{
			group(10, 0),
			group(90, 8, fromOneSource),
		}},
		"a few slow sessions": {groups: []sessionGroup{
			group(10, 0, overrunBy(29*second)),
			group(1, 1, overrunBy(31*second)),
		}},
		"a few long pauses": {groups: []sessionGroup{
			group(2, 2, overrunBy(second), pausedFor(9*second)),
			group(2, 0, overrunBy(second), pausedFor(9*second), withServerName),
		}},
		"the slowest are closed": {groups: []sessionGroup{
			group(5, 5, overrunBy(2*second)),
			group(10, 0, overrunBy(second)),
		}},
		"a slow mail server is kept": {groups: []sessionGroup{
			group(20, 11, overrunBy(second)),
			group(1, 0, overrunBy(20*second), withServerName),
		}},
		"silent clients are closed first": {groups: []sessionGroup{
			group(20, 11, overrunBy(second), silent, withServerName),
			group(1, 0, overrunBy(20*second)),
		}},
		"slow, but waiting for the server": {groups: []sessionGroup{
			group(50, 0, overrunBy(40*second), awaitingReply),
		}},
		"full queue that moves": {groups: []sessionGroup{
			group(100, 0),
			group(100, 0, queuedFor(2*second)),
		}},
		"short queue that is stuck": {groups: []sessionGroup{
			group(100, 0, awaitingReply),
			group(30, 0, queuedFor(time.Minute)),
		}},
		"full queue that is stuck": {groups: []sessionGroup{
			group(100, 8),
			group(100, 100, queuedFor(4*second)),
		}},
		"known sender behind a hung filter": {groups: []sessionGroup{
			group(100, 0, awaitingReply),
			group(5, 5, queuedFor(4*second)),
			group(1, 0, queuedFor(0), ofKnownSender),
		}},
		"Exim is full": {rejectsExcess: true, groups: []sessionGroup{
			group(10, 0, ofKnownSender),
			group(3, 3, overrunBy(second)),
			group(80, 0, withServerName),
			group(7, 5),
		}},
		"postscreen closes the newest": {rejectsExcess: true, groups: []sessionGroup{
			group(90, 0, screenedFor(5*second)),
			group(10, 8, screenedFor(second)),
		}},
		"postscreen and smtpd count apart": {rejectsExcess: true, groups: []sessionGroup{
			group(90, 0, screenedFor(second)),
			group(95, 3),
		}},
	} {
		var all []*session
		var sample Sample
		groupOf := map[*session]int{}
		for i, g := range tt.groups {
			for range g.count {
				s := g.newSession(len(all))
				sample.add(s)
				all = append(all, s)
				groupOf[s] = i
			}
		}

		detector := Detector{RejectsExcess: tt.rejectsExcess, state: State{Capacity: 100}}
		closed := make([]int, len(tt.groups))
		stalled, excess := detector.selectEvictions(all)
		idle := selectIdle(all, detector.state.Capacity, sample.Queued)
		for _, s := range slices.Concat(stalled, excess, idle) {
			closed[groupOf[s]]++
		}

		for i, g := range tt.groups {
			if closed[i] != g.wantClosed {
				t.Errorf("%s: closed %d sessions of group %d, want %d", name, closed[i], i, g.wantClosed)
			}
		}
	}
}

// An allowlisted address is no unknown client, even if unknown clients share its IPv6 network.
func TestAllowlistedAddressIsNotEvictedAsUnknown(t *testing.T) {
	table := block.New(block.Options{Origin: "test"})
	var never []block.Never
	for _, p := range []string{"192.0.2.7/32", "2001:db8::7/128"} {
		never = append(never, block.Never{Prefix: netip.MustParsePrefix(p), Rule: "cluster member"})
	}
	if err := table.SetNever(never, time.Now()); err != nil {
		t.Fatal(err)
	}

	ctl := &controller{
		opts: &Options{
			Table:        table,
			History:      history.New(score.DefaultConfig()),
			IsResponding: func(netip.Addr) bool { return false },
		},
	}

	// Two unknown clients and the two allowlisted addresses each have 30 sessions that have been idle for an hour.
	peers := []string{"2001:db8::bad", "2001:db8::7", "192.0.2.7", "192.0.2.8"}
	var all []sessions.Session
	for i := range 120 {
		s := sessions.Session{ID: sessions.ID{byte(i)}, Accepted: true, ServerSentData: true}
		s.IdleTime = time.Hour
		s.SinceLastReply = time.Hour
		s.SinceReceived = time.Hour
		s.Peer = netip.AddrPortFrom(netip.MustParseAddr(peers[i%len(peers)]), 1025)
		all = append(all, s)
	}

	sample, list := ctl.sampleSessions(all)
	ctl.progress.update(list, &sample, time.Now(), new(debts), normalPriority)
	detector := Detector{RejectsExcess: true, state: State{Capacity: 20}}
	closed := slices.Concat(detector.selectEvictions(list))

	if len(closed) != 60 {
		t.Errorf("closed %d sessions, want the 60 of unknown clients", len(closed))
	}
	for _, s := range closed {
		if a := s.Peer.Addr().String(); a == "192.0.2.7" || a == "2001:db8::7" {
			t.Fatalf("a session of the allowlisted address %s was evicted, want it to stay", a)
		}
	}
}
