package flood

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// A behavior describes a client that repeats one kind of session, in which the server waits for it.
type behavior struct {
	seconds      float64 // duration of a session
	commands     int
	dataRate     float64      // bytes per second
	result       maillog.Kind // logged at the end of each session
	extra        int          // further parallel sessions
	onSubmission bool
	change       func(*session)
}

// sessionAt returns a session of the client as a sample shows it at the given age.
func (b behavior) sessionAt(client netip.Addr, id int, age time.Duration) *session {
	const bytesPerCommand = 30
	s := &session{source: sourceOf(client), turn: clientTurn, process: bpf.ProcessWaiting, name: noServerName}
	binary.BigEndian.PutUint32(s.ID[:], uint32(id))
	s.Accepted = true
	s.SentData = b.commands > 0
	s.SentSegments = 1 + b.commands // the greeting and the replies
	s.BytesReceived = uint64(bytesPerCommand*float64(b.commands) + b.dataRate*age.Seconds())
	if b.change != nil {
		b.change(s)
	}
	return s
}

// run returns the client's stalls in 100 seconds, and whether its sessions were wasteful in most samples.
func (b behavior) run() (stalls int, isWasteful bool) {
	const samples = int(100 * time.Second / FloodInterval)
	client := netip.MustParseAddr("198.18.0.1")
	samplesPerSession := int(seconds(b.seconds) / FloodInterval)
	parallel := 1 + b.extra

	var tracker progressTracker
	var d debts
	wasteful := 0
	for i := range samples {
		now := time.Unix(1e9, 0).Add(time.Duration(i) * FloodInterval)
		round := i / samplesPerSession
		age := time.Duration(i%samplesPerSession) * FloodInterval
		if age == 0 && round > 0 { // the previous session has just ended
			d.observe(&maillog.Event{Kind: b.result, Source: client}, now)
		}

		var list []*session
		for n := range parallel {
			list = append(list, b.sessionAt(client, round*parallel+n, age))
		}

		tracker.update(list, &Sample{}, now, &d, normalPriority)
		for _, s := range tracker.settle(now) {
			if d.charge(s, b.onSubmission, now) {
				stalls++
			}
		}
		if tracker.usage(list, &d).isMostlyWasteful() {
			wasteful++
		}
	}
	return stalls, 2*wasteful > samples
}

// In 100 seconds, nine sessions of ten seconds end. Each is a stall if the client was silent, and parallel sessions
// count once. A client that sends commands stalls at most once in 30 seconds (minStallInterval), so three or four
// times. On submission, a user may hold twelve sessions at a time and be silent in the first three.
func TestStallsOfAReturningClient(t *testing.T) {
	withoutProbe := func(s *session) { s.process = bpf.ProcessUnknown }
	unacked := func(s *session) { s.HasUnackedData = true }
	unread := func(s *session) { s.HasUnreadData = true }
	const greylisted = maillog.Greylisted

	for _, tt := range []struct {
		name string
		behavior
		want int
	}{
		{"idle", behavior{seconds: 10}, 9},
		{"idle in parallel", behavior{seconds: 10, extra: 20}, 9},
		{"idle, without the probe", behavior{seconds: 10, change: withoutProbe}, 9},
		{"leaves 6 s after EHLO", behavior{seconds: 6, commands: 1}, 4},
		{"leaves 2 s after EHLO", behavior{seconds: 2, commands: 1}, 4},
		{"600 bytes a second", behavior{seconds: 12, commands: 4, dataRate: 600}, 3},
		{"the same from a mail server", behavior{seconds: 12, commands: 4, dataRate: 600, change: withServerName}, 0},
		{"large message that breaks off", behavior{seconds: 40, commands: 4, dataRate: 2000}, 0},
		{"slow sender", behavior{seconds: 20, commands: 5, result: maillog.Delivered}, 0},
		{"slow and greylisted", behavior{seconds: 7, commands: 3, result: greylisted}, 0},
		{"idle after greylisting", behavior{seconds: 10, commands: 3, result: greylisted}, 3},
		{"greylisted mail server", behavior{seconds: 23, commands: 3, result: greylisted, change: withServerName}, 0},
		{"1,000 bytes a second", behavior{seconds: 20, commands: 4, dataRate: 1000}, 0},
		{"callouts", behavior{seconds: 3.6, commands: 3, extra: 4}, 0},
		{"maybe a pipelined command", behavior{seconds: 10, commands: 1, change: withoutProbe}, 0},
		{"reply may be lost", behavior{seconds: 10, change: unacked}, 0},
		{"process may not have run yet", behavior{seconds: 10, change: unread}, 0},
		{"user who holds connections", behavior{seconds: 10, commands: 1, extra: 9, onSubmission: true}, 0},
		{"silent user who tries again", behavior{seconds: 30, onSubmission: true}, 0},
		{"bot that holds submission", behavior{seconds: 10, commands: 1, extra: 19, onSubmission: true}, 3},
		{"silent bot on submission", behavior{seconds: 10, onSubmission: true}, 6},
	} {
		if got, _ := tt.run(); got != tt.want {
			t.Errorf("%s: %d stalls, want %d", tt.name, got, tt.want)
		}
	}
}

func TestOnlySessionsWithoutMailAreWasteful(t *testing.T) {
	for name, tt := range map[string]struct {
		behavior
		want bool
	}{
		"idle":           {behavior{seconds: 300}, true},
		"dictionary":     {behavior{seconds: 1, commands: 7}, true},
		"tarpit":         {behavior{seconds: 300, commands: 20, change: awaitingReply}, true},
		"quick mail":     {behavior{seconds: 1, commands: 5, result: maillog.Delivered}, false},
		"slow mail":      {behavior{seconds: 7, commands: 5, result: maillog.Delivered}, false},
		"slow filter":    {behavior{seconds: 300, commands: 5, change: awaitingReply}, false},
		"large messages": {behavior{seconds: 300, commands: 4, dataRate: 2000}, false},
	} {
		if _, got := tt.run(); got != tt.want {
			t.Errorf("%s: wasteful is %t, want %t", name, got, tt.want)
		}
	}
}

// Exim's 20 processes serve all ports. The submission ports count as wasted only if most of all sessions are wasteful,
// and at least a third of those are on submission.
func TestSubmissionIsJudgedByAllOfEximsProcesses(t *testing.T) {
	for _, tt := range []struct {
		onMX, onSubmission float64 // wasteful sessions of 20
		want               bool
	}{
		{0, 8, false},
		{16, 4, false},
		{10, 10, true},
		{0, 20, true},
	} {
		ctl := &controller{
			processLimit: mtaconf.ProcessLimit{SharedByAllPorts: true},
			lastSnapshot: sessionSnapshot{sessions: 20},
			usage:        usage{sessions: int(tt.onSubmission), wasteful: tt.onSubmission},
			other:        &controller{usage: usage{wasteful: tt.onMX}},
		}
		if got := ctl.isWasted(); got != tt.want {
			t.Errorf("%g wasteful sessions on port 25 and %g on submission: isWasted = %t, want %t",
				tt.onMX, tt.onSubmission, got, tt.want)
		}
	}
}

// A silent session stalls after 3 seconds. If it is still open 5 seconds after its eviction (evictionTime), it counts
// as a new one, which stalls at once. That makes a stall at about 8, 13, ... and 58 seconds.
func TestSessionThatCannotBeClosedKeepsStalling(t *testing.T) {
	const onSubmission, onMX = true, false
	var tracker progressTracker
	var d, ofUser debts
	stalls := 0

	for age := time.Duration(0); age < 60*time.Second; age += FloodInterval {
		now := time.Unix(1e9, 0).Add(age)
		s := &session{source: netip.MustParsePrefix("198.18.0.1/32"), turn: clientTurn}
		s.Accepted = true
		pausedFor(age)(s)
		tracker.update([]*session{s}, &Sample{}, now, &d, normalPriority)
		s.isEvicted = s.isStalled()

		for _, ended := range tracker.settle(now) {
			if ofUser.charge(ended, onSubmission, now) {
				t.Errorf("one connection on submission counts as a stall after %s, want no stall", age)
			}
			if d.charge(ended, onMX, now) {
				stalls++
			}
		}
	}

	if stalls != 11 {
		t.Errorf("%d stalls in 60 s, want 11", stalls)
	}
}

// acceptMail records in the history of ctl that a message from sender was accepted.
func acceptMail(ctl *controller, sender string, now time.Time) {
	event := &maillog.Event{Kind: maillog.Delivered, Source: netip.MustParseAddr(sender), Time: now}
	ctl.opts.History.Senders.Observe(event, now)
}

// Sessions that are closed to make room are not charged. That must not excuse those which stay open.
func TestSlowClientStallsBehindAFullQueueIfNothingCanBeClosed(t *testing.T) {
	stalls := 0
	start := time.Now()
	ctl := &controller{
		opts: &Options{
			Ports:   config.Default().Ports,
			Closer:  new(sessions.Closer),
			History: history.New(score.DefaultConfig()),
			OnStall: func(score.Stall) { stalls++ },
		},
		group:      portGroup{scope: bpf.ScopeSubmission},
		priorities: &priorities{},
		closeErr:   errors.ErrUnsupported,
		detector:   Detector{ProcessLimit: 20, isConfirmed: true, state: State{FloodStart: start, Capacity: 20}},
	}
	acceptMail(ctl, "192.0.2.1", start)

	// One slow client holds all 20 processes, and 40 other clients wait in the accept queue.
	for age := time.Duration(0); age < 2*time.Minute; age += FloodInterval {
		var list []*session
		for i := range 60 {
			s := &session{source: netip.MustParsePrefix("198.18.0.1/32")}
			s.ID[0] = byte(i)
			if i < 20 {
				s.Accepted = true
				s.SentData = true
				s.BytesReceived = 100
				s.turn = clientTurn
				s.process = bpf.ProcessWaiting
			} else {
				s.source = sourceOf(netip.AddrFrom4([4]byte{198, 18, 1, byte(i)}))
				s.QueueTime = age
			}
			list = append(list, s)
		}
		ctl.manageSessions(t.Context(), start.Add(age), &Sample{}, list)
	}

	if stalls < 3 {
		t.Errorf("%d stalls in two minutes, want at least the 3 that cause a block", stalls)
	}
}

// All mail may arrive through up to eight proxies, which must not be blocked for stalls. Mail from an outside address
// shows that there are none.
func TestFewClientsMayBeProxiesUntilOthersHaveSentMail(t *testing.T) {
	newController := func() *controller {
		return &controller{opts: &Options{History: history.New(score.DefaultConfig())}, priorities: &priorities{}}
	}
	client := func(n int) netip.Prefix { return sourceOf(netip.AddrFrom4([4]byte{198, 18, 0, byte(n)})) }

	ctl := newController()
	for n := 1; n <= maxProxies+1; n++ {
		ctl.addStaller(client(n))
		if got, want := ctl.mayAllBeProxies(len(ctl.stallers)), n <= maxProxies; got != want {
			t.Errorf("client %d may be a proxy: %t, want %t", n, got, want)
		}
	}

	for sender, want := range map[string]bool{"127.0.0.1": true, "192.0.2.1": false} {
		ctl = newController()
		acceptMail(ctl, sender, time.Now())
		ctl.addStaller(client(1))
		if got := ctl.mayAllBeProxies(len(ctl.stallers)); got != want {
			t.Errorf("after mail from %s, mayAllBeProxies = %t, want %t", sender, got, want)
		}

		warnings := map[string]string{}
		ctl.trackFullServer(time.Now(), Sample{Full: true}, nil)
		ctl.addStatus(&control.Status{}, warnings)
		if isNamed := strings.Contains(warnings["flood few "], "198.18.0.1"); isNamed != want {
			t.Errorf("after mail from %s, the warnings are %q; want the client in them: %t", sender, warnings, want)
		}
	}
}

// statusOfFullServer returns the status of a server whose 20 sessions have been held for five seconds
// (fullReportDelay) by the given number of clients, starting with 198.18.0.1.
func statusOfFullServer(clients int) (notes []string, warnings map[string]string) {
	var list []*session
	for i := range 20 {
		addr := netip.AddrFrom4([4]byte{198, 18, 0, byte(1 + i%clients)})
		list = append(list, &session{source: sourceOf(addr)})
	}

	ctl := &controller{opts: &Options{History: history.New(score.DefaultConfig())}}
	for elapsed := time.Duration(0); elapsed <= fullReportDelay; elapsed += time.Second {
		ctl.trackFullServer(time.Unix(1e9, 0).Add(elapsed), Sample{Full: true}, list)
	}

	var status control.Status
	warnings = map[string]string{}
	ctl.addStatus(&status, warnings)
	return status.Notes, warnings
}

func TestStatusNamesTheClientsOfAFullServer(t *testing.T) {
	const firstClient = "198.18.0.1 ("

	t.Run("one client causes a warning", func(t *testing.T) {
		notes, warnings := statusOfFullServer(1)
		if len(warnings) != 1 || !strings.Contains(warnings["flood few "], firstClient) {
			t.Errorf("the warnings are %q, want one that names 198.18.0.1", warnings)
		}
		if len(notes) > 0 {
			t.Errorf("the notes are %q, want none", notes)
		}
	})

	t.Run("many clients cause a note", func(t *testing.T) {
		notes, warnings := statusOfFullServer(20)
		if len(notes) != 1 || !strings.Contains(notes[0], firstClient) {
			t.Errorf("the notes are %q, want one that names 198.18.0.1", notes)
		}
		if len(warnings) > 0 {
			t.Errorf("the warnings are %q, want none", warnings)
		}
	})
}

func TestStatusForgetsFullServerThatHasRoomAgain(t *testing.T) {
	list := slices.Repeat([]*session{{source: netip.MustParsePrefix("198.18.0.1/32")}}, 20)
	ctl := &controller{opts: &Options{History: history.New(score.DefaultConfig())}}
	now := time.Unix(1e9, 0)
	for _, isFull := range []bool{true, false} {
		for range 6 {
			now = now.Add(time.Second)
			ctl.trackFullServer(now, Sample{Full: isFull}, list)
		}

		warnings := map[string]string{}
		ctl.addStatus(&control.Status{}, warnings)
		if hasWarning := len(warnings) > 0; hasWarning != isFull {
			t.Errorf("after six seconds with Full = %t, the warnings are %q, want one only while it is full", isFull, warnings)
		}
	}
}

func TestAnyTemporaryRejectionIsDeferral(t *testing.T) {
	client := netip.MustParseAddr("198.18.0.1")
	for _, isTemporary := range []bool{false, true} {
		var d debts
		d.observe(&maillog.Event{Kind: maillog.UnknownRecipient, Source: client, Temporary: isTemporary}, time.Unix(1e9, 0))
		if got := !d.of(sourceOf(client)).deferredAt.IsZero(); got != isTemporary {
			t.Errorf("a rejection with Temporary = %t counts as a deferral: %t, want %[1]t", isTemporary, got)
		}
	}
}

func TestFullTableOfDebtsKeepsRecentPayments(t *testing.T) {
	var d debts
	now := time.Unix(1e9, 0)
	sender := netip.MustParseAddr("192.0.2.1")
	d.observe(&maillog.Event{Kind: maillog.Delivered, Source: sender}, now)

	bot := netip.MustParseAddr("10.0.0.0")
	for range maxAccounts {
		bot = bot.Next()
		d.update(sourceOf(bot), now, func(a *account) { a.debt = time.Second })
	}

	if len(d.accounts) > maxAccounts {
		t.Errorf("the table has %d accounts, want at most %d", len(d.accounts), maxAccounts)
	}
	if d.of(sourceOf(sender)).paidAt.IsZero() {
		t.Error("the sender's payment is forgotten, want it kept")
	}

	for range maxAccounts {
		bot = bot.Next()
		d.update(sourceOf(bot), now, func(a *account) { a.paidAt = now })
	}
	if len(d.accounts) > maxAccounts {
		t.Errorf("the table has %d accounts that have all paid, want at most %d", len(d.accounts), maxAccounts)
	}
}
