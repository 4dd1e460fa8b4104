package datapath

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file decides whether the logs have stopped: connections keep arriving, but the server logs no line. The agent
// would then detect no attack, so it warns the operator.
//
// A working log does not show every connection. Exim, for example, logs nothing for a client that only sends EHLO and
// QUIT, and an operator may filter out the lines about a load balancer. Such health checks are short and come from the
// same few addresses. The connections since the last line are therefore sorted into three kinds:
//
//   - A missing connection is one that a working log must show, such as a session with several recipients.
//   - A suspect connection is one that a working log usually shows, such as the first session of an address.
//   - Any other connection may be a health check, and is ignored.

const (
	// minSilentPeriod is the minimum time between the first and the last unlogged connection. It is one minute, less
	// an allowance for the jitter of the checks.
	minSilentPeriod = time.Minute - 2*time.Second

	// The logs have stopped if minMissing missing connections arrive within missingWindow.
	minMissing    = 3
	missingWindow = 15 * time.Minute
	// They have also stopped if suspect connections arrive from minSuspects addresses within suspectWindow. That is
	// more than the scanners that reach a quiet host.
	minSuspects   = 5
	suspectWindow = 2 * time.Minute

	maxTrackedConns   = 1 << 16        // maximum number of remembered open connections
	maxTrackedClients = 4096           // maximum number of remembered addresses
	clientMemory      = 24 * time.Hour // time without connections after which an address is new again
	maxLoggedClients  = 64             // number of recent connect events whose addresses are remembered
)

// These constants describe a connection by what TCP counts.
const (
	// rcptReplies is the number of replies in a session with one recipient: the greeting, EHLO, MAIL, RCPT and QUIT.
	rcptReplies = 5
	// maxMeanReplySize distinguishes replies from the records of a TLS handshake, which are larger on average.
	maxMeanReplySize = 125
	// pipelinedCommandSize is the size of a short RCPT command. A client may send many of them in one segment.
	pipelinedCommandSize = 20
	// maxHealthCheckBytes is more than the client sends in a TLS handshake and a few commands.
	maxHealthCheckBytes = 4096
	// maxHealthCheckReplyBytes is more than the server sends in a TLS handshake and a few replies.
	maxHealthCheckReplyBytes = 16 << 10
)

// A connID identifies a connection to one of the mail server's ports.
type connID struct {
	port uint16
	peer netip.AddrPort
}

// A clientConn is a connection to the mail server. The counters are known only if it has ended.
type clientConn struct {
	connID
	ended         bool
	sentData      bool // the client has sent data
	receivedBytes uint64
	sentBytes     uint64
	sentSegments  int
	peerSegments  int
}

// replies returns the number of replies that the server has sent. It returns 0 if the connection seems to use TLS,
// whose handshake takes an unknown number of segments.
func (c *clientConn) replies() int {
	commands := max(c.peerSegments, int(c.receivedBytes/pipelinedCommandSize))
	expected := 1 + commands // the greeting, and a reply to each command

	// Exim sends one more reply if the client hangs up. A larger excess means that the server sends each line of a
	// reply in its own segment, as maddy does.
	n := c.sentSegments
	if n > expected+1 {
		n = expected
	}

	if c.sentBytes > maxMeanReplySize*uint64(n) {
		return 0
	}
	return n
}

// A silenceDetector decides whether the logs of a group of ports have stopped. It is not safe for concurrent use. The
// zero value is ready to use.
type silenceDetector struct {
	silence
	lines    uint64                   // counter of the server's lines at the last check
	lastSeen map[netip.Addr]time.Time // time of the last unlogged connection of each address
}

// silence is what has happened since the last line.
type silence struct {
	// openConns holds the connections that were open at the last scan, with the value true if they may predate the last
	// line. It is nil before the first scan.
	openConns map[connID]bool
	missing   []arrival // connections that the logs must show
	suspects  []arrival // connections that the logs usually show, including the missing ones
	confirmed bool      // the logs have stopped
}

// An arrival records that a connection from addr was seen in the scan at a certain time.
type arrival struct {
	addr netip.Addr
	at   time.Time
}

// recordLines records the counter of the server's lines. A new line shows that the logs work, so it resets the
// detector. The result tells whether the caller must scan the connections and call observe. recordLines should be
// called every few seconds. A busy host logs lines between any two calls, so it never has to watch its connections.
func (d *silenceDetector) recordLines(lines uint64) (needsScan bool) {
	if lines != d.lines {
		d.lines = lines
		d.silence = silence{}
		return false
	}
	return !d.confirmed
}

// observe records a scan: the connections that are open, and those that have ended since the last call. It then updates
// d.confirmed. loggedClients holds the clients of the recent connect events. It is empty if the mail server does not
// log every connection.
func (d *silenceDetector) observe(now time.Time, conns []clientConn, loggedClients []netip.Addr) {
	// A connection that was already open at the first scan may have been logged before the silence began.
	isFirstScan := d.openConns == nil
	open := map[connID]bool{}
	for _, c := range conns {
		mayBeLogged := isFirstScan || d.openConns[c.connID] || len(open) >= maxTrackedConns
		if !mayBeLogged {
			d.classify(now, &c, loggedClients)
		}
		if !c.ended && len(open) < maxTrackedConns {
			open[c.connID] = mayBeLogged
		}
	}

	// The kernel reports the end of a connection a while after it has left the list of open ones. Keep those that may
	// have been logged, so that they are recognized then.
	for id, mayBeLogged := range d.openConns {
		if mayBeLogged && len(open) < maxTrackedConns {
			open[id] = true
		}
	}
	d.openConns = open

	// Decide from the recent connections.
	d.missing = slices.DeleteFunc(d.missing, func(a arrival) bool { return now.Sub(a.at) > missingWindow })
	d.suspects = slices.DeleteFunc(d.suspects, func(a arrival) bool { return now.Sub(a.at) > suspectWindow })
	manyMissing := len(d.missing) >= minMissing && period(d.missing) >= minSilentPeriod
	manySuspects := countAddrs(d.suspects) >= minSuspects && period(d.suspects) >= minSilentPeriod
	d.confirmed = manyMissing || manySuspects
}

// classify records c as missing or suspect, unless it may be a health check. loggedClients is as for observe.
func (d *silenceDetector) classify(now time.Time, c *clientConn, loggedClients []netip.Addr) {
	if !c.sentData && c.sentSegments == 0 {
		return // the server may not have accepted the connection
	}

	addr := c.peer.Addr()
	isNew := d.recordClient(addr, now)
	hasRecipient := c.replies() >= rcptReplies
	transfersMuch := c.receivedBytes > maxHealthCheckBytes || c.sentBytes > maxHealthCheckReplyBytes
	isLong := c.replies() > rcptReplies || transfersMuch
	// A server that logs every connection must log this one, unless the operator filters out the lines about its
	// client. That is unlikely for a new client, one that sends a recipient, or one that has been logged before.
	wasLogged := c.ended && slices.Contains(loggedClients, addr)
	needsConnectLine := len(loggedClients) > 0 && (isNew || hasRecipient || wasLogged)

	isMissing := isLong || needsConnectLine
	if isMissing {
		d.missing = appendArrival(d.missing, arrival{addr, now})
	}

	isActiveNewClient := isNew && c.sentData
	if isMissing || hasRecipient || isActiveNewClient {
		d.suspects = appendArrival(d.suspects, arrival{addr, now})
	}
}

// recordClient records a connection from addr, and reports whether it is the first one within clientMemory.
func (d *silenceDetector) recordClient(addr netip.Addr, now time.Time) (isNew bool) {
	last, known := d.lastSeen[addr]
	if d.lastSeen == nil {
		d.lastSeen = map[netip.Addr]time.Time{}
	}

	// If the table is full, forget its older half.
	if !known && len(d.lastSeen) >= maxTrackedClients {
		times := slices.SortedFunc(maps.Values(d.lastSeen), time.Time.Compare)
		median := times[len(times)/2]
		maps.DeleteFunc(d.lastSeen, func(_ netip.Addr, t time.Time) bool { return !t.After(median) })
	}
	d.lastSeen[addr] = now
	return !known || now.Sub(last) > clientMemory
}

// appendArrival appends a to list, unless the current scan has already added it or minSuspects others. The arrivals of
// one scan all have the same time.
func appendArrival(list []arrival, a arrival) []arrival {
	n := len(list)
	hasEnough := n >= minSuspects && list[n-minSuspects].at.Equal(a.at)
	if hasEnough || slices.Contains(list, a) {
		return list
	}
	return append(list, a)
}

// period returns the time between the first and the last arrival. list must not be empty.
func period(list []arrival) time.Duration { return list[len(list)-1].at.Sub(list[0].at) }

// countAddrs returns the number of different addresses.
func countAddrs(list []arrival) int {
	addrs := map[netip.Addr]bool{}
	for _, a := range list {
		addrs[a.addr] = true
	}
	return len(addrs)
}
