package maillog

import (
	"bytes"
	"hash/maphash"
	"math"
	"net/netip"
	"slices"
)

// A loginReporter is a program that logs failed logins. Up to four programs may log the same failure, which must count
// only once: Dovecot's auth process, its worker, PAM, and the server that the client connected to (Postfix, Exim or a
// Dovecot login process).
//
// Each reporter writes at most one line per failure, or one summary per session, and not always with the same user
// name. A source's number of failures is therefore the highest count of any one reporter. A line is counted only to the
// extent that it raises this maximum, so the order of the lines does not matter.
//
// Two servers never log the same login, so all servers are treated as one reporter. A reporter may query several
// password databases for one login and log a line for each. A failure of the same user in another database within one
// second is therefore not counted.
//
// A few failures can be missed if a source fails on two servers at once and only one of them uses Dovecot. A failure
// can count twice if more than maxLoginSources other sources fail between its lines, if the lines are more than
// loginWindowSeconds apart, or if two Parsers read them.
type loginReporter uint8

// A loginReport identifies the program and database that logged a failed login.
type loginReport struct {
	reporter loginReporter
	database uint32 // hash of the database that rejected the login, if it was logged
}

const (
	reporterServer loginReporter = iota
	reporterAuth
	reporterWorker
	reporterPAM
	numReporters
)

const (
	maxLoginSources = 4096
	// loginWindowSeconds is the longest time between two log lines about the same failed login. It exceeds the 180
	// seconds after which a session without a login is closed.
	loginWindowSeconds = 200
)

// loginDeduplicator tracks the sources of recent failed logins, so that each failure counts once. It holds at least the
// last maxLoginSources sources and at most twice as many. Each source has its own entry, so an attacker with a few
// hundred addresses cannot evict another source.
type loginDeduplicator struct {
	seed maphash.Seed
	// current and previous hold the newer and the older sources, and are allocated on first use. When current is full,
	// its entries replace those of previous, and current starts empty.
	current, previous loginGeneration
	lastEntry         *loginEntry // most recently used entry, which the next lookup usually needs
}

// A loginGeneration is a hash table of up to maxLoginSources sources with recent failed logins. Unlike a Go map, it
// allows updates in place. With a map, copying entries out and back took half of the time needed to parse a failed
// login.
type loginGeneration struct {
	// index is an open-addressing table that is at most half full. A slot holds a position in entries plus one, or 0 if
	// free.
	index   []uint16
	entries []loginEntry
}

type loginEntry struct {
	addr [16]byte
	loginFailures
}

// loginFailures is the recent failed-login state of one source.
type loginFailures struct {
	lastCountedAt int64 // Unix time of the last counted failure
	// expectedReports holds, for each program that logs failed logins, the number of failures that were already counted
	// from another program's lines and that this program has yet to log.
	expectedReports [numReporters]uint16
	// lastDBFailure holds the most recent password database failure logged by Dovecot's auth process, its worker and
	// PAM.
	lastDBFailure [numReporters - 1]databaseFailure
	// reportedCount is the number of recent failed logins that had their own Postfix log line. They are subtracted from
	// the total in the session's disconnect line, so that they do not count twice.
	reportedCount uint16
	unnamedCount  uint16 // failures that were counted without a login name
	reportedAt    int64
}

// A databaseFailure is a login that one password database rejected, as logged by Dovecot or PAM.
type databaseFailure struct {
	user     uint64 // hash of the login name; 0 if there is none
	failedAt int64
	database uint32
}

// deduplicate reduces e.Count to the failures that have not been counted yet. If none remain, it changes the event's
// kind to Other.
func (t *loginDeduplicator) deduplicate(report loginReport, e *Event) {
	now := e.Time.Unix()
	l := t.getOrCreate(e.Source.As16())
	n := l.countNewFailures(report, e.User, e.Count, now)
	if n > 0 {
		if e.Count = n; e.Login == nil {
			l.unnamedCount = uint16(min(int(l.unnamedCount)+n, math.MaxUint16))
		}
		return
	}
	e.Kind = Other
	if l.unnamedCount == 0 || e.Login == nil {
		e.Count, e.Login = 1, nil
		return
	}
	e.Count = min(e.Count, int(l.unnamedCount))
	l.unnamedCount -= uint16(e.Count)
}

// maxSessionSeconds is how long a session may last after a failed login.
const maxSessionSeconds = 3600

// recordReported records that n failed logins had their own Postfix log line, so that the session's disconnect line
// does not count them again.
func (l *loginFailures) recordReported(n int, now int64) {
	if now-l.reportedAt > maxSessionSeconds {
		l.reportedCount = 0
	}
	l.reportedCount, l.reportedAt = uint16(min(int(l.reportedCount)+n, math.MaxUint16)), now
}

// countUnreported returns how many of the n failed logins in a Postfix disconnect line had no log line of their own. On
// a service without AUTH, the disconnect line is the only place where Postfix logs them.
func (t *loginDeduplicator) countUnreported(a netip.Addr, n int, now int64) int {
	if t.current.index == nil {
		return n
	}
	addr := a.As16()
	if t.lastEntry != nil && t.lastEntry.addr == addr {
		return t.lastEntry.countUnreported(n, now)
	}
	h := maphash.Bytes(t.seed, addr[:])
	for _, g := range []*loginGeneration{&t.current, &t.previous} {
		if _, at := g.find(h, addr); at >= 0 {
			return g.entries[at].countUnreported(n, now)
		}
	}
	return n
}

func (l *loginFailures) countUnreported(n int, now int64) int {
	if now-l.reportedAt > maxSessionSeconds {
		return n
	}
	known := min(n, int(l.reportedCount))
	l.reportedCount -= uint16(known)
	return n - known
}

func (l *loginFailures) countNewFailures(report loginReport, user uint64, n int, now int64) int {
	if d := now - l.lastCountedAt; d > loginWindowSeconds || d < -loginWindowSeconds {
		*l = loginFailures{lastCountedAt: now, reportedCount: l.reportedCount, reportedAt: l.reportedAt}
	}
	if report.reporter != reporterServer && user != 0 {
		s := &l.lastDBFailure[report.reporter-reporterAuth]
		if user == s.user && report.database != s.database && now-s.failedAt <= 1 && s.failedAt-now <= 1 {
			return 0
		}
		*s = databaseFailure{user, now, report.database}
	}
	known := min(n, int(l.expectedReports[report.reporter]))
	l.expectedReports[report.reporter] -= uint16(known)
	if n -= known; n == 0 {
		return 0
	}
	l.lastCountedAt = now
	for r := range l.expectedReports {
		if loginReporter(r) != report.reporter {
			l.expectedReports[r] = uint16(min(int(l.expectedReports[r])+n, 1<<16-1))
		}
	}
	return n
}

// getOrCreate returns the failed-login state of a source address, creating it if needed. The result is valid until the
// next call.
func (t *loginDeduplicator) getOrCreate(addr [16]byte) *loginFailures {
	if t.lastEntry != nil && t.lastEntry.addr == addr {
		return &t.lastEntry.loginFailures
	}
	t.lazyInit()
	h := maphash.Bytes(t.seed, addr[:])
	i, at := t.current.find(h, addr)
	if at < 0 {
		var l loginFailures
		if _, at := t.previous.find(h, addr); at >= 0 {
			l = t.previous.entries[at].loginFailures
		}
		if len(t.current.entries) >= maxLoginSources {
			t.current, t.previous = t.previous, t.current
			t.current.entries = t.current.entries[:0]
			clear(t.current.index)
			i, _ = t.current.find(h, addr)
		}
		at = t.current.add(i, addr, l)
	}
	t.lastEntry = &t.current.entries[at]
	return &t.lastEntry.loginFailures
}

func (t *loginDeduplicator) lazyInit() {
	if t.current.index == nil {
		t.seed = maphash.MakeSeed()
		t.current.index, t.previous.index = make([]uint16, 2*maxLoginSources), make([]uint16, 2*maxLoginSources)
	}
}

// find looks up a source address. It returns the hash table slot, and the position in g.entries or -1 if the source is
// absent.
func (g *loginGeneration) find(h uint64, addr [16]byte) (i, at int) {
	for i = int(h % (2 * maxLoginSources)); g.index[i] != 0; i = (i + 1) % (2 * maxLoginSources) {
		if at = int(g.index[i]) - 1; g.entries[at].addr == addr {
			return i, at
		}
	}
	return i, -1
}

// add inserts a new source into hash table slot i, and returns its position in g.entries.
func (g *loginGeneration) add(i int, addr [16]byte, l loginFailures) int {
	g.entries = append(g.entries, loginEntry{addr, l})
	g.index[i] = uint16(len(g.entries))
	return len(g.entries) - 1
}

// restore adds a source's failed logins from the saved parser state. They go into the table of older sources if old is
// true, and otherwise into that of newer sources. The saved state lacks reportedCount, so all failures in the source's
// open sessions are assumed to have had their own log line.
func (t *loginDeduplicator) restore(old bool, addr [16]byte, l loginFailures) {
	t.lazyInit()
	l.reportedCount, l.reportedAt = math.MaxUint16, l.lastCountedAt
	g := &t.current
	if old {
		g = &t.previous
	}
	if i, at := g.find(maphash.Bytes(t.seed, addr[:]), addr); at >= 0 {
		g.entries[at].loginFailures = l
	} else {
		g.add(i, addr, l)
	}
}

// forEach calls f for each source with a failed login in the last loginWindowSeconds. It visits the table of older
// sources if old is true, and otherwise that of newer sources. It sorts by address so that the encoded state is
// deterministic.
func (t *loginDeduplicator) forEach(old bool, f func([16]byte, *loginFailures)) {
	newest := int64(0)
	for i := range t.current.entries {
		newest = max(newest, t.current.entries[i].lastCountedAt)
	}
	g := &t.current
	if old {
		g = &t.previous
	}
	list := make([]*loginEntry, 0, len(g.entries))
	for i := range g.entries {
		l := &g.entries[i]
		if newest-l.lastCountedAt > loginWindowSeconds {
			continue
		}
		if old {
			if _, at := t.current.find(maphash.Bytes(t.seed, l.addr[:]), l.addr); at >= 0 {
				continue
			}
		}
		list = append(list, l)
	}
	slices.SortFunc(list, func(a, b *loginEntry) int { return bytes.Compare(a.addr[:], b.addr[:]) })
	for _, l := range list {
		f(l.addr, &l.loginFailures)
	}
}
