package datapath

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file detects logs that have stopped or are missing. It compares the lines in the logs with the connections that
// the kernel shows: if clients keep connecting and no line of their server appears, the agent is not reading its log.
//
// The rule is in log_inactivity.go. This file collects its input for three groups of ports, each of which has its own
// silenceDetector.

const silentLogWarning = "clients are connecting to the mail server, but no log has shown them for a minute or more, " +
	"so attackers are not detected; check that logging works and that the log's file system is not full, " +
	"set `logs` in the config to the mail server's log (`mxshield-agent check` lists the logs that it finds), " +
	"or set `logs: none` if this is intended"

const unseenLoginsWarning = "blocks close the IMAP/POP3 ports, but no log shows the logins there, " +
	"so password guessing is not detected and a correct login cannot lift a block; " +
	"add the IMAP/POP3 server's log to `logs` in the config (an unsupported server needs a format file), " +
	"or set `ports.mailbox` to `off` and list only SMTP ports in `ports`"

// A logMonitor detects that the logs have stopped, or do not include that of the IMAP/POP3 server. Only observeLines
// and observeEvent are safe for concurrent use.
type logMonitor struct {
	opts  *Options
	ports *Ports
	// The MX ports have their own detector, which ignores Dovecot's lines, so that those do not hide that the MTA's
	// log has stopped. On the other ports, any program may be the server.
	mx, other silenceDetector
	// The detector for the IMAP and POP3 ports pauses for mailboxPause after each line of their server.
	mailbox         silenceDetector
	lastMailboxLine time.Time

	// watcher reports the connections that have ended. It is nil unless a detector needs it, because it slows the
	// closing of every TCP socket.
	watcher  *sessions.EndWatcher
	nextScan time.Time

	mu      sync.Mutex
	summary logSummary // guarded by mu
}

// logSummary describes what has been read from the logs.
type logSummary struct {
	// These counters advance with the lines of any part of the mail system, of an SMTP server, and of an IMAP or POP3
	// server.
	total, smtp, mailbox uint64

	seen           maillog.Coverage             // what all lines so far have proved
	hasCustomLogin bool                         // a log with a format file has shown a login
	connects       uint64                       // number of the MTA's connect events
	loggedClients  [maxLoggedClients]netip.Addr // ring buffer with the clients of the last connect events
}

// expectsMailboxLines reports whether the sessions on the IMAP and POP3 ports must appear in a log.
func (s *logSummary) expectsMailboxLines() bool {
	return s.seen.Has(maillog.CoversMailboxes) || !s.seen.Has(maillog.OmitsMailboxes)
}

// observeLines adds what some lines prove to the summary.
func (m *logMonitor) observeLines(coverage maillog.Coverage) {
	m.mu.Lock()
	defer m.mu.Unlock()
	summary := &m.summary

	summary.seen |= coverage
	if coverage.Has(maillog.CoversMail) {
		summary.total++
	}
	if coverage.Has(maillog.CoversSMTP) {
		summary.smtp++
	}
	if coverage.Has(maillog.CoversMailboxes) {
		summary.mailbox++
	}
}

// observeEvent adds an event from the log to the summary.
func (m *logMonitor) observeEvent(e *maillog.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	summary := &m.summary

	// A format file need not have a `mailboxes` line, so any login in such a log may be one with IMAP.
	// After the first one, its other events show that the log continues.
	if e.MTA == maillog.Format && (e.Kind == maillog.AuthSuccess || summary.hasCustomLogin) {
		summary.hasCustomLogin = true
		summary.mailbox++
	}

	if e.Kind == maillog.Connect && e.MTA != maillog.Dovecot && e.MTA != maillog.Courier {
		summary.loggedClients[summary.connects%maxLoggedClients] = e.Source
		summary.connects++
	}
}

// scanPauseFactor limits the cost on a host with thousands of connections: the pause after a scan is that many times as
// long as the scan took.
const scanPauseFactor = 20

// check looks for unlogged connections. It reports whether the logs have stopped, and whether they lack the logins on
// the protected IMAP and POP3 ports. It must be called every few seconds.
func (m *logMonitor) check(now time.Time) (hasStopped, lacksLogins bool) {
	if m.opts.NoLogs {
		return false, false
	}

	m.mu.Lock()
	summary := m.summary
	m.mu.Unlock()

	// A detector needs a scan of the connections only while its logs are silent.
	mxNeedsScan := m.mx.recordLines(summary.smtp)
	otherNeedsScan := m.other.recordLines(summary.total)
	mailboxPorts := m.ports.protectedMailboxPorts()
	expectsLogins := len(mailboxPorts) > 0 && summary.expectsMailboxLines()
	mailboxNeedsScan := m.recordMailboxLines(summary.mailbox, now) && expectsLogins

	switch {
	case !mxNeedsScan && !otherNeedsScan && !mailboxNeedsScan:
		m.stopWatching()
	case now.Before(m.nextScan): // the pause after the last scan has not ended
	default:
		start := time.Now()
		conns := slices.Concat(m.readEnded(), m.listOpen())
		mx, other := m.groupConnections(conns, now, &summary)

		if mxNeedsScan {
			filled := min(summary.connects, maxLoggedClients)
			m.mx.observe(now, mx, summary.loggedClients[:filled])
		}
		if otherNeedsScan {
			m.other.observe(now, other, nil)
		}
		if mailboxNeedsScan {
			conns = slices.DeleteFunc(conns, func(c clientConn) bool { return !slices.Contains(mailboxPorts, c.port) })
			m.mailbox.observe(now, conns, nil)
		}

		m.nextScan = now.Add(scanPauseFactor * time.Since(start))
	}

	hasStopped = m.mx.confirmed || m.other.confirmed
	return hasStopped, m.mailbox.confirmed && summary.expectsMailboxLines()
}

// mailboxPause keeps a host with a busy MTA from watching its connections between any two IMAP logins.
const mailboxPause = 10 * time.Minute

// recordMailboxLines is like silenceDetector.recordLines, for the IMAP and POP3 ports.
func (m *logMonitor) recordMailboxLines(lines uint64, now time.Time) (needsScan bool) {
	if lines != m.mailbox.lines {
		m.lastMailboxLine = now
	}
	return m.mailbox.recordLines(lines) && now.Sub(m.lastMailboxLine) >= mailboxPause
}

// groupConnections returns the connections that the mail server has served, by group of ports.
func (m *logMonitor) groupConnections(
	conns []clientConn, now time.Time, summary *logSummary,
) (mx, other []clientConn) {
	// A log of the IMAP server that was never read has not stopped. The mailbox detector reports that case.
	watchMailboxes := summary.seen.Has(maillog.CoversMailboxes) || summary.seen == 0
	for _, c := range conns {
		switch {
		case m.isHandledByAgent(c.peer.Addr(), now): // the mail server has nothing to log
		case slices.Contains(m.opts.Ports.MX, c.port):
			mx = append(mx, c)
		case watchMailboxes || slices.Contains(m.opts.Ports.Submission, c.port):
			other = append(other, c)
		}
	}
	return mx, other
}

// isHandledByAgent reports whether the client is blocked, or the agent itself is sending it an SMTP rejection.
func (m *logMonitor) isHandledByAgent(a netip.Addr, now time.Time) bool {
	isBlocked := m.opts.Shield != nil && m.opts.Table.Decide(netip.PrefixFrom(a, a.BitLen()), now).Drop
	return isBlocked || m.opts.IsResponding(a)
}

// readEnded returns the connections that have ended since the last call. It starts the watcher if necessary.
func (m *logMonitor) readEnded() (list []clientConn) {
	if m.watcher == nil {
		m.watcher = m.opts.Sessions.WatchPublicEnds(m.opts.Ports.Candidates())
	}
	ended, err := m.watcher.Read()
	if err != nil {
		m.opts.Log.Debug("cannot watch the mail server's connections", "error", err)
	}

	for _, c := range ended {
		list = append(list, clientConn{
			connID:        connID{c.Local.Port(), netip.AddrPortFrom(c.Peer, c.PeerPort)},
			ended:         true,
			sentData:      c.PeerSentData,
			receivedBytes: c.ReceivedBytes,
			sentBytes:     c.SentBytes,
			sentSegments:  c.SentSegments,
			peerSegments:  c.PeerSegments,
		})
	}
	return list
}

// listOpen returns the open connections.
func (m *logMonitor) listOpen() (list []clientConn) {
	ports := m.opts.Ports.Candidates()
	open, err := m.opts.Sessions.List(ports)
	if err != nil {
		m.opts.Log.Debug("cannot list the mail server's connections", "error", err)
	}
	var clients []sessions.Client
	for _, s := range open {
		clients = append(clients, s.Client)
	}

	// The sockets of a container that the agent cannot inspect are invisible, but conntrack shows its connections.
	if !m.opts.Sessions.HasServingContainer() {
		forwarded, err := sessions.RecentForwardedClients(ports)
		if err != nil { // some kernels do not support listing conntrack entries
			m.opts.Log.Debug("cannot list the connections to containers", "error", err)
		}
		clients = append(clients, forwarded...)
	}

	for _, c := range clients {
		list = append(list, clientConn{connID: connID{c.Port, c.Peer}, sentData: c.SentData})
	}
	return list
}

// stopWatching stops watching the ends of connections until the next scan.
func (m *logMonitor) stopWatching() {
	if m.watcher != nil {
		m.watcher.Close()
		m.watcher = nil
	}
}
