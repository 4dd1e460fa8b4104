package traffic

import (
	"container/heap"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// This file replays a log as if a firewall were in front of the MTA, to measure what blocks prevent and what they cost.
//
// A blocked client produces no log lines. A blocked legitimate MTA keeps its message queued and retries. For example,
// if it is blocked from 10:00 to 10:08, its connection of 10:01 is tried again at 10:06 and 10:11. The lines then
// appear at 10:11, and the message counts as ten minutes late. If the retry is rejected, that can get the MTA blocked a
// second time.
//
// All other clients return at their originally scheduled times. If a connection is closed early, the MTA does not retry
// the recipients that were permanently rejected before that.

// A connection is one client connection, with its log lines and the messages, logins and offences that occurred in it.
type connection struct {
	host         *Host
	addr         netip.Addr
	start        time.Duration
	isLoginPort  bool // whether the connection is to an IMAP or submission port, not port 25
	queue        *queuedMessage
	lines        []logEntry
	messageTimes []time.Duration
	loginTimes   []time.Duration
	offences     []offence
	failureTimes []time.Duration // times of rejections, failed logins and protocol errors, also of legitimate hosts
}

type offence struct {
	at    time.Duration
	event string
}

// A queuedMessage is retried in successive connections until it is delivered or the sending MTA gives up.
type queuedMessage struct {
	attempts []*connection
}

// enqueue records the current connection as a delivery attempt for a queued message, and returns that message. If queue
// is nil, it creates a new one. It does nothing for attackers, which have no mail queue.
func (a *actor) enqueue(queue *queuedMessage) *queuedMessage {
	if a.conn == nil || a.host.Attacker {
		return queue
	}
	if queue == nil {
		queue = &queuedMessage{}
	}
	queue.attempts = append(queue.attempts, a.conn)
	a.conn.queue = queue
	return queue
}

// enqueueNewMessage records the current connection as the only delivery attempt for a new message.
func (a *actor) enqueueNewMessage() { a.enqueue(nil) }

// These constants model Postfix's retry schedule (minimal_backoff_time, maximal_backoff_time and maximal_queue_lifetime
// in postconf(5)). The delay before a retry equals the message's time in the queue, clamped between minBackoff and
// maxBackoff.
const (
	minBackoff       = 300 * time.Second
	maxBackoff       = 4000 * time.Second
	maxQueueLifetime = 5 * day
)

// A Firewall decides which connections reach the mail server. Its methods are called in chronological order.
type Firewall interface {
	// Enter reports whether a connection that starts at the time now is allowed. login is true for connections to an
	// IMAP or submission port, and false for port 25.
	Enter(addr netip.Addr, login bool, now time.Duration) bool
	// Leave returns the time at which a new block interrupts a connection, or false if none does. It is called
	// for each admitted connection, with the connection's start and end time.
	Leave(addr netip.Addr, login bool, from, to time.Duration) (cut time.Duration, ok bool)
}

// A TrialFirewall is a Firewall that admits some connections of blocked clients as trials, in which a client can show
// that it sends legitimate mail. If a connection fails while its client is blocked, it is closed at once.
type TrialFirewall interface {
	Firewall
	// IsBlocked reports whether a block applies at the given time, which may be later than that of the next Enter call.
	IsBlocked(addr netip.Addr, login bool, at time.Duration) bool
}

// An attempt is a connection that is scheduled for a particular time when a log is replayed behind a firewall.
type attempt struct {
	*connection
	now         time.Duration // start of this attempt; connection.start is the time in the original log
	timeInQueue time.Duration // time since the message was first blocked
	seq         int           // creation order, which breaks ties between simultaneous attempts

	// linesReached is the number of the connection's lines that earlier attempts reached before they were interrupted.
	linesReached int
}

// WithFirewall returns the log that the mail server would write behind the firewall fw. It only works on logs from
// NewRandomized, which record the connection of each line.
func (l *Log) WithFirewall(fw Firewall) *Log {
	g := &generator{opts: Options{Seed: l.Truth.Seed}, end: l.end, lines: make([]logEntry, 0, len(l.Lines))}

	// Schedule every connection except the retries of queued messages, which depend on the firewall.
	newHosts := map[*Host]*Host{} // the ground truth in the new log, by host of the original log
	var pending attemptHeap
	for _, conn := range l.connections {
		if newHosts[conn.host] == nil {
			newHosts[conn.host] = &Host{Prefix: conn.host.Prefix, Role: conn.host.Role, Attacker: conn.host.Attacker}
			g.hosts = append(g.hosts, newHosts[conn.host])
		}
		isRetry := conn.queue != nil && conn.queue.attempts[0] != conn
		if !isRetry {
			pending = append(pending, attempt{connection: conn, now: conn.start, seq: len(pending)})
		}
	}
	heap.Init(&pending)

	for pending.Len() > 0 {
		current := heap.Pop(&pending).(attempt)
		host := newHosts[current.host]
		completed := false
		if fw.Enter(current.addr, current.isLoginPort, current.now) {
			completed = current.runSession(fw, g, host)
		}
		if next, ok := current.scheduleNext(completed, host); ok {
			heap.Push(&pending, next)
		}
	}
	return g.buildLog()
}

// delay returns how much later the attempt starts than its connection did in the original log.
func (a attempt) delay() time.Duration { return a.now - a.start }

// runSession adds a connection that the firewall has admitted to the new log, and advances a.linesReached. It reports
// whether the session is complete, so that the client need not repeat it.
func (a *attempt) runSession(fw Firewall, g *generator, host *Host) (completed bool) {
	shift := a.delay()
	until := a.now
	if n := len(a.lines); n > 0 {
		until = a.lines[n-1].at + shift
	}

	// A new block or a failed trial can interrupt the connection.
	interrupted := false
	if cut, ok := fw.Leave(a.addr, a.isLoginPort, a.now, until); ok {
		interrupted = true
		until = cut
	}
	if cut, ok := a.failedTrial(fw, shift); ok && cut < until {
		interrupted = true
		until = cut
	}

	a.record(g, host, shift, until)
	for a.linesReached < len(a.lines) && a.lines[a.linesReached].at+shift <= until {
		a.linesReached++
	}
	return !interrupted || a.hasFinalReply(until-shift)
}

// scheduleNext returns the next delivery attempt for the same message, if there is one. If the sender gives up instead,
// scheduleNext records the message as late in host.
func (a attempt) scheduleNext(completed bool, host *Host) (next attempt, ok bool) {
	if a.queue == nil { // the client does not retry
		return a, false
	}

	// After a complete session, the message's later attempts follow as in the original log.
	position := slices.Index(a.queue.attempts, a.connection)
	remaining := a.queue.attempts[position:]
	if completed {
		remaining = remaining[1:]
		if len(remaining) == 0 {
			return a, false
		}
		retry := remaining[0]
		return attempt{connection: retry, now: retry.start + a.delay(), timeInQueue: a.timeInQueue, seq: a.seq}, true
	}

	// Otherwise the sender repeats this attempt after a pause, or gives up.
	pause := min(max(a.timeInQueue, minBackoff), maxBackoff)
	a.timeInQueue += pause
	if a.timeInQueue > maxQueueLifetime {
		for _, conn := range remaining {
			for _, at := range conn.messageTimes {
				host.Late = append(host.Late, Delay{At: seconds(at), By: seconds(maxQueueLifetime)})
			}
		}
		return a, false
	}
	a.now += pause
	return a, true
}

// failedTrial returns the time of the attempt's first failure, if the firewall closes the connection at that time.
func (a attempt) failedTrial(fw Firewall, shift time.Duration) (cut time.Duration, ok bool) {
	trials, givesTrials := fw.(TrialFirewall)
	if !givesTrials {
		return 0, false
	}
	for i, line := range a.lines {
		if slices.Contains(a.failureTimes, line.at) && !a.omitsLine(i) {
			failedAt := line.at + shift
			return failedAt, trials.IsBlocked(a.addr, a.isLoginPort, failedAt)
		}
	}
	return 0, false
}

// omitsLine reports whether line i of the connection is a permanent rejection that an earlier attempt has received.
func (a attempt) omitsLine(i int) bool { return i < a.linesReached && isPermanentRejection(a.lines[i]) }

// hasFinalReply reports whether a connection that was interrupted at the given time of the original log leaves nothing
// to retry, because its message has been accepted, or because it has received all of its permanent rejections.
func (a attempt) hasFinalReply(cut time.Duration) bool {
	if n := len(a.messageTimes); n > 0 {
		return a.messageTimes[n-1] <= cut
	}
	received := a.lines[:a.linesReached]
	remaining := a.lines[a.linesReached:]
	return slices.ContainsFunc(received, isPermanentRejection) && !slices.ContainsFunc(remaining, isPermanentRejection)
}

// isPermanentRejection reports whether a line logs a 5xx reply to a recipient or a message.
func isPermanentRejection(line logEntry) bool {
	return strings.Contains(line.text, "reject: ") && strings.Contains(line.text, "]: 5")
}

// record adds the connection's log lines, messages, logins and offences to the new log, each delayed by shift. It omits
// the events that would happen after until.
func (a attempt) record(g *generator, host *Host, shift, until time.Duration) {
	happens := func(at time.Duration) bool { return at+shift <= until && !g.isAfterEnd(at+shift) }

	for i, line := range a.lines {
		if happens(line.at) && !a.omitsLine(i) {
			g.lines = append(g.lines, line.delayedBy(shift))
			host.hasLines = true
		}
	}

	for _, at := range a.messageTimes {
		// Include deliveries after the end of the log, because their delay still counts.
		if at+shift <= until {
			host.Messages = append(host.Messages, seconds(at+shift))
			if shift > 0 {
				host.Late = append(host.Late, Delay{At: seconds(at), By: seconds(shift)})
			}
		}
	}

	for _, at := range a.loginTimes {
		if happens(at) {
			host.Logins = append(host.Logins, seconds(at+shift))
		}
	}

	for _, o := range a.offences {
		if happens(o.at) {
			host.Offences = append(host.Offences, Offence{At: seconds(o.at + shift), What: o.event})
		}
	}
}

// An attemptHeap is a heap.Interface that orders attempts by time.
type attemptHeap []attempt

func (h attemptHeap) Len() int      { return len(h) }
func (h attemptHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *attemptHeap) Push(x any)   { *h = append(*h, x.(attempt)) }

func (h attemptHeap) Less(i, j int) bool {
	if h[i].now != h[j].now {
		return h[i].now < h[j].now
	}
	return h[i].seq < h[j].seq
}

func (h *attemptHeap) Pop() any {
	last := len(*h) - 1
	x := (*h)[last]
	*h = (*h)[:last]
	return x
}
