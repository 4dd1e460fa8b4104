package maillog

import (
	"bytes"
	"hash/maphash"
	"math"
	"net/netip"
	"slices"
)

// A reporter is a program that tells of failed logins. Up to four tell of the same one: Dovecot's auth process, its
// worker, PAM, and the server that the client talked to (Postfix, Exim, a login process of Dovecot). It must count once.
//
// Each of them writes at most one line per failure, or one with the number of failures in a session, and not always with
// the same user name. So the number of failures of a source is the largest number that any of them has reported. A line
// counts by how much its reporter is ahead of the others. The order of the lines does not matter.
//
// Two servers never report the same login, so all servers are one reporter. One reporter may ask several databases about
// a login and write a line for each. So the same user in another database within a second does not count.
//
// The bad cases: a source that fails at two servers at once, of which only one asks Dovecot, may get away with a few
// failures. A failure may count twice if more than loginSources others fail between its lines, or if these are read
// further apart than loginWindow, or by two Parsers.
type reporter uint8

// A report says who tells of a failed login.
type report struct {
	by       reporter
	database uint32 // hash of the database that refused it, if the reporter names one
}

const (
	byServer reporter = iota
	byAuth
	byWorker
	byPAM
	numReporters
)

const (
	loginSources = 4096
	loginWindow  = 200 // seconds: a session that fails to log in is closed after 180
)

// logins knows the sources that failed lately: at least the last loginSources, at most twice as many. Each has a place of
// its own, so that an attacker with a few hundred addresses cannot push another one out.
type logins struct {
	seed       maphash.Seed
	young, old generation   // made at the first failure; when young is full it becomes old
	recent     *sourceLogin // the last one that failed: most often the next question is about it too
}

// A generation is up to loginSources sources. Other than in a map, a login is changed in place: copying it out of a map
// and back took half of the time for a failed login.
type generation struct {
	index []uint16 // by hash, where in list + 1; 0 is free, and at least half of it is
	list  []sourceLogin
}

type sourceLogin struct {
	addr [16]byte
	login
}

// A login is what one source did lately.
type login struct {
	at   int64                       // the last failure that counted
	owed [numReporters]uint16        // failures that have counted and that this reporter has not told yet
	said [numReporters - 1]saidLogin // by all but the server
	// reported is how many failures had a line of Postfix lately, the last one at reportedAt, see unreported.
	reported   uint16
	unnamed    uint16 // failures that have counted without a login name
	reportedAt int64
}

// saidLogin is the last line of a reporter that asks databases.
type saidLogin struct {
	user     uint64 // 0: none
	at       int64
	database uint32
}

// count reduces a failure to what has not counted yet. If that is nothing, the event is Other.
func (t *logins) count(h *header, e *Event) {
	now := e.Time.Unix()
	l := t.of(e.Source.As16())
	if e.MTA == Postfix {
		l.report(e.Count, now)
	}
	n := l.count(h, e.User, e.Count, now)
	if n > 0 {
		if e.Count = n; e.Login == nil {
			l.unnamed = uint16(min(int(l.unnamed)+n, math.MaxUint16))
		}
		return
	}
	e.Kind = Other
	if l.unnamed == 0 || e.Login == nil {
		e.Count, e.Login = 1, nil
		return
	}
	e.Count = min(e.Count, int(l.unnamed))
	l.unnamed -= uint16(e.Count)
}

// session is how long, in seconds, a session may last after a failed login.
const session = 3600

// report notes that Postfix has written a line about n failures, whether they counted or not.
func (l *login) report(n int, now int64) {
	if now-l.reportedAt > session {
		l.reported = 0
	}
	l.reported, l.reportedAt = uint16(min(int(l.reported)+n, math.MaxUint16)), now
}

// unreported is how many of n failures have no line of their own. The end of a session sums up all of them, and Postfix
// writes no others where it takes no logins.
func (t *logins) unreported(a netip.Addr, n int, now int64) int {
	if t.young.index == nil {
		return n
	}
	addr := a.As16()
	if t.recent != nil && t.recent.addr == addr {
		return t.recent.unreported(n, now)
	}
	h := maphash.Bytes(t.seed, addr[:])
	for _, g := range []*generation{&t.young, &t.old} {
		if _, at := g.find(h, addr); at >= 0 {
			return g.list[at].unreported(n, now)
		}
	}
	return n
}

func (l *login) unreported(n int, now int64) int {
	if now-l.reportedAt > session {
		return n
	}
	known := min(n, int(l.reported))
	l.reported -= uint16(known)
	return n - known
}

func (l *login) count(h *header, user uint64, n int, now int64) int {
	if d := now - l.at; d > loginWindow || d < -loginWindow {
		*l = login{at: now, reported: l.reported, reportedAt: l.reportedAt}
	}
	if h.login.by != byServer && user != 0 {
		s := &l.said[h.login.by-byAuth]
		if user == s.user && h.login.database != s.database && now-s.at <= 1 && s.at-now <= 1 {
			return 0
		}
		*s = saidLogin{user, now, h.login.database}
	}
	known := min(n, int(l.owed[h.login.by]))
	l.owed[h.login.by] -= uint16(known)
	if n -= known; n == 0 {
		return 0
	}
	l.at = now
	for r := range l.owed {
		if reporter(r) != h.login.by {
			l.owed[r] = uint16(min(int(l.owed[r])+n, 1<<16-1))
		}
	}
	return n
}

// of is where the login of a source is kept, among the young ones. It is valid until the next call.
func (t *logins) of(addr [16]byte) *login {
	if t.recent != nil && t.recent.addr == addr {
		return &t.recent.login
	}
	t.make()
	h := maphash.Bytes(t.seed, addr[:])
	i, at := t.young.find(h, addr)
	if at < 0 {
		var l login
		if _, at := t.old.find(h, addr); at >= 0 {
			l = t.old.list[at].login
		}
		if len(t.young.list) >= loginSources {
			t.young, t.old = t.old, t.young
			t.young.list = t.young.list[:0]
			clear(t.young.index)
			i, _ = t.young.find(h, addr)
		}
		at = t.young.add(i, addr, l)
	}
	t.recent = &t.young.list[at]
	return &t.recent.login
}

func (t *logins) make() {
	if t.young.index == nil {
		t.seed = maphash.MakeSeed()
		t.young.index, t.old.index = make([]uint16, 2*loginSources), make([]uint16, 2*loginSources)
	}
}

// find returns the place in the index of a source, and that in the list, or -1.
func (g *generation) find(h uint64, addr [16]byte) (i, at int) {
	for i = int(h % (2 * loginSources)); g.index[i] != 0; i = (i + 1) % (2 * loginSources) {
		if at = int(g.index[i]) - 1; g.list[at].addr == addr {
			return i, at
		}
	}
	return i, -1
}

// add puts a source that is not there at place i of the index. It returns its place in the list.
func (g *generation) add(i int, addr [16]byte, l login) int {
	g.list = append(g.list, sourceLogin{addr, l})
	g.index[i] = uint16(len(g.list))
	return len(g.list) - 1
}

// restore puts a stored source among the old or the young ones. What its open sessions have told is not stored, so it
// counts as all.
func (t *logins) restore(old bool, addr [16]byte, l login) {
	t.make()
	l.reported, l.reportedAt = math.MaxUint16, l.at
	g := &t.young
	if old {
		g = &t.old
	}
	if i, at := g.find(maphash.Bytes(t.seed, addr[:]), addr); at >= 0 {
		g.list[at].login = l
	} else {
		g.add(i, addr, l)
	}
}

// each calls f for the sources of old, or else for those of young that failed within the window, in the order of their
// addresses, so that the same table gives the same bytes.
func (t *logins) each(old bool, f func([16]byte, *login)) {
	newest := int64(0)
	for i := range t.young.list {
		newest = max(newest, t.young.list[i].at)
	}
	g := &t.young
	if old {
		g = &t.old
	}
	list := make([]*sourceLogin, 0, len(g.list))
	for i := range g.list {
		l := &g.list[i]
		if newest-l.at > loginWindow {
			continue
		}
		if old {
			if _, at := t.young.find(maphash.Bytes(t.seed, l.addr[:]), l.addr); at >= 0 {
				continue
			}
		}
		list = append(list, l)
	}
	slices.SortFunc(list, func(a, b *sourceLogin) int { return bytes.Compare(a.addr[:], b.addr[:]) })
	for _, l := range list {
		f(l.addr, &l.login)
	}
}
