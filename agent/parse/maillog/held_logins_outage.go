package maillog

import (
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/recent"
)

// This file drops the failed logins whose password Dovecot could not check; dovecot_outage.go parses its errors. What
// an error excuses depends on what a client can provoke:
//
//   - An error that names a client excuses one failure of that client, name and session. A client that provokes it
//     gains only the attempt in which no password was checked.
//   - A lost connection to LDAP or to all SQL servers excuses all clients for errorSeconds. Later logins repeat it.
//   - An error of a passwd-file with a fixed path excuses all clients until a login succeeds or a password mismatches.
//     Dovecot logs a missing file only when its auth process starts.
//
// With several databases, the others may reject the name during the outage. That is excused too, unless one reports a
// password mismatch, which shows that the guess was checked. Dovecot logs a mismatch only with auth_verbose, so a
// database that stays broken would hide all guesses at the accounts of the others. Once a login has succeeded despite
// the errors, a client is therefore excused only maxExcusedBesideLogins more times.

const (
	// errorSeconds is the longest time between Dovecot's error and the server's report of the failed login.
	errorSeconds = 30
	// A passwd-file is optional if a login succeeds within optionalFileSeconds of its first error. The auth process
	// starts on demand, so such a file would otherwise start a new outage after each idle period.
	optionalFileSeconds = 2
	// optionalFileMemorySeconds is the time without errors after which a file is required again. It may have been
	// unreadable only for a moment.
	optionalFileMemorySeconds = 24 * 3600

	// maxExcusedBesideLogins is chosen. It lets an office whose accounts are in the broken database retry for a while.
	maxExcusedBesideLogins = 100
	// minOutageGapSeconds is chosen. After such a pause in its excused failures, a client that has logged in meanwhile is
	// in a new outage. Without the pause, a bot that owns an account could renew its excuse at once.
	minOutageGapSeconds = 600

	maxFailedFiles        = 16
	maxUncheckedPerClient = 256 // allows for an office whose clients all log in at once
	maxUncheckedClients   = 2048
)

// passdbOutages holds what Dovecot has logged about the failures of its password databases.
type passdbOutages struct {
	connection  outage
	file        outage
	failedFiles recent.LRU[uint64, failedFile]           // by the hash of the path
	unchecked   recent.LRU[netip.Addr, []uncheckedLogin] // oldest first
	excused     recent.LRU[netip.Addr, excusedFailures]  // at most maxLoginSources
	lastLoginAt int64                                    // Unix time of the last successful login of any client
}

// excusedFailures describes the excused failures of a client, until a new outage begins for it, or it has had none for
// recentLoginSeconds.
type excusedFailures struct {
	firstAt, lastAt int64 // Unix times
	besideLogins    int   // failures since the first successful login, of any client, after firstAt
}

// allowExcuse records n failures of the source of e that an error explains, and reports whether they are excused.
func (holder *eventHolder) allowExcuse(n int, e *Event) bool {
	o := &holder.logins.outages
	at := e.Time.Unix()
	failures := o.excused.Touch(e.Source, maxLoginSources)

	ownLoginAt, _ := holder.lastLogin(e, nameKey{})
	isNewOutage := ownLoginAt > failures.lastAt && at-failures.lastAt >= minOutageGapSeconds
	if isNewOutage || !isWithin(recentLoginSeconds, failures.lastAt, at) {
		*failures = excusedFailures{firstAt: at}
	}
	failures.lastAt = at

	// The log of the logins may be read ahead of this one, so that it already has those after the outage.
	if failures.firstAt < o.lastLoginAt && o.lastLoginAt <= at {
		failures.besideLogins += n
	}
	return failures.besideLogins <= maxExcusedBesideLogins
}

// An outage is a period in which all failed logins are excused, in Unix time. It is kept after its end, and so is the
// period before it, because the lines of the MTA's log may be read a minute later than those of Dovecot's.
type outage struct {
	period
	previous period
}

// A period includes its start, but not its end.
type period struct{ from, until int64 }

// untilRepaired is the end of an outage that only a later line can end.
const untilRepaired = math.MaxInt64

func (p period) contains(at int64) bool { return p.from <= at && at < p.until }

func (o outage) excuses(at int64) bool { return o.contains(at) || o.previous.contains(at) }

// extend adds a period to the outage, or replaces the outage if it does not contain the start of the period. It reports
// whether a new outage has begun.
func (o *outage) extend(from, until int64) (isNew bool) {
	if o.contains(from) {
		o.until = max(o.until, until)
		return false
	}

	o.previous = period{o.from, min(o.until, from)} // it may still be open if the clock was set back
	o.period = period{from, until}
	return true
}

// A failedFile is a passwd-file that Dovecot could not read.
type failedFile struct {
	failedAt   int64 // Unix time of the last error
	isOptional bool  // logins succeed without the file
}

// An uncheckedLogin is an attempt that a database could not check, and that the server has yet to report.
type uncheckedLogin struct {
	name    nameKey
	session uint64 // noSession for an SMTP login
	at      int64
	cause   uncheckedCause
}

// An uncheckedCause is the reason why a database has not checked a password.
type uncheckedCause uint8

const (
	databaseError uncheckedCause = iota + 1
	// absentFile is a passwd-file that does not exist, which Dovecot logs with auth_verbose. That is normal if the user
	// may be in another database, so the rejections of other databases still count.
	absentFile
)

// observeConnectionError records that Dovecot cannot connect to any of its LDAP or SQL servers.
func (holder *eventHolder) observeConnectionError(at int64) {
	holder.extendOutage(&holder.logins.outages.connection, at, at+errorSeconds)
}

// observeFileError records that Dovecot cannot read a passwd-file whose path is the same for all users.
func (holder *eventHolder) observeFileError(path []byte, at int64) {
	outages := &holder.logins.outages
	file := outages.failedFiles.Touch(hash(holder.seed, path), maxFailedFiles)
	if at-file.failedAt > optionalFileMemorySeconds {
		file.isOptional = false
	}

	file.failedAt = at
	if !file.isOptional {
		holder.extendOutage(&outages.file, at, untilRepaired)
	}
}

// extendOutage extends an outage. If it is new, the rejections by the databases before the failed one are dropped.
func (holder *eventHolder) extendOutage(o *outage, from, until int64) {
	if !o.extend(from, until) {
		return
	}

	for _, held := range slices.Clone(holder.queue.byDeadline) {
		if !held.confirmed && held.reason == heldBackendFailure && !held.report.isMismatch {
			holder.queue.remove(held)
		}
	}
}

// observeCheckedPassword ends the outage of a passwd-file, because a database has compared a password.
func (o *passdbOutages) observeCheckedPassword(at int64) {
	if o.file.until != untilRepaired || at < o.file.from {
		return
	}

	o.file.until = at
	if at-o.file.from > optionalFileSeconds {
		return
	}

	for _, file := range o.failedFiles.All() {
		if file.failedAt >= o.file.from {
			file.isOptional = true
		}
	}
}

// observeUnchecked records that a database could not check the password of a login from the source of e.
func (holder *eventHolder) observeUnchecked(user []byte, cause uncheckedCause, e *Event) {
	login := uncheckedLogin{name: holder.nameKey(user), session: holder.step.session, at: e.Time.Unix(), cause: cause}
	list := holder.logins.outages.unchecked.Touch(e.Source, maxUncheckedClients)
	for range min(e.Count, maxUncheckedPerClient) {
		*list = append(*list, login)
	}
	*list = slices.Delete(*list, 0, max(0, len(*list)-maxUncheckedPerClient))

	if cause == databaseError {
		holder.dropUnprovenFailures(e.Source, login.name)
	}
}

// dropUnprovenFailures drops the backends' rejections of a name, except for password mismatches.
func (holder *eventHolder) dropUnprovenFailures(client netip.Addr, name nameKey) {
	for held := range holder.queue.undecided(client) {
		if held.isBackendFailureOf(name, holder.step.session) && !held.report.isMismatch {
			holder.queue.remove(held)
		}
	}
}

// isInOutage reports whether all failed logins are excused at the time of e.
func (o *passdbOutages) isInOutage(e *Event) bool {
	return o.connection.excuses(e.Time.Unix()) || o.file.excuses(e.Time.Unix())
}

// isOf reports whether the attempt has a name and a session. An unknown name matches any.
func (login uncheckedLogin) isOf(name nameKey, session uint64) bool {
	return login.session == session && (name.isUnknown() || name.matches(login.name))
}

// explains reports whether a failure can be the result of the attempt.
func (login uncheckedLogin) explains(name nameKey, session uint64, e *Event) bool {
	delay := e.Time.Unix() - login.at
	return login.isOf(name, session) && delay >= 0 && delay <= errorSeconds
}

// excusesBackendFailure reports whether a backend has rejected a login that another one could not check.
func (holder *eventHolder) excusesBackendFailure(h *header, e *Event) bool {
	outages := &holder.logins.outages
	if h.loginReport.isMismatch {
		outages.observeCheckedPassword(e.Time.Unix())
		return false
	}
	if outages.isInOutage(e) {
		return true
	}

	name := holder.nameKey(e.Login)
	list := outages.unchecked.Get(e.Source)
	return list != nil && slices.ContainsFunc(*list, func(login uncheckedLogin) bool {
		session := holder.step.session
		if h.loginReport.reporter == reporterPAM { // PAM logs no session
			session = login.session
		}
		return login.cause == databaseError && login.explains(name, session, e)
	})
}

// excuseServerFailure subtracts the attempts that no database could check from a server's report, and reports whether
// none remain.
func (holder *eventHolder) excuseServerFailure(e *Event) bool {
	name := holder.nameKey(e.Login)
	outages := &holder.logins.outages
	if name.isUnknown() && e.User != noName { // the name is too long for any account
		return outages.isInOutage(e) && holder.allowExcuse(e.Count, e)
	}

	excused := holder.takeUnchecked(name, e)
	if outages.isInOutage(e) {
		excused = e.Count
	}
	if excused == 0 || holder.hasHeldMismatch(e.Source, name) || !holder.allowExcuse(excused, e) {
		return false
	}

	e.Count -= excused
	return e.Count == 0
}

// takeUnchecked removes the unchecked attempts that explain the failures of e, and returns their number.
func (holder *eventHolder) takeUnchecked(name nameKey, e *Event) (taken int) {
	list := holder.logins.outages.unchecked.Get(e.Source)
	if list == nil {
		return 0
	}

	var last uncheckedLogin
	*list = slices.DeleteFunc(*list, func(login uncheckedLogin) bool {
		// Several databases may fail for one attempt. Their errors must not excuse the next failure without a name.
		if name.isUnknown() && login == last {
			return true
		}
		if taken == e.Count || !login.explains(name, holder.step.session, e) {
			return false
		}

		last = login
		taken++
		return true
	})
	return taken
}

// forgetUnchecked removes the unchecked attempts of a login that needs no excuse, so that they excuse no later one.
func (holder *eventHolder) forgetUnchecked(client netip.Addr, name nameKey) {
	if list := holder.logins.outages.unchecked.Get(client); list != nil {
		*list = slices.DeleteFunc(*list, func(login uncheckedLogin) bool {
			return login.isOf(name, holder.step.session)
		})
	}
}

// hasHeldMismatch reports whether a database has just found a client's password for a name wrong.
func (holder *eventHolder) hasHeldMismatch(client netip.Addr, name nameKey) bool {
	name = holder.nameOrOldestHeld(client, name)
	for held := range holder.queue.undecided(client) {
		if held.report.isMismatch && held.isBackendFailureOf(name, holder.step.session) {
			return true
		}
	}
	return false
}

// The outage of a passwd-file is saved, because Dovecot does not log it again. Like the senders of outgoing mail, it is
// stored in the name of a dummy log: outageRecordPrefix, and the Unix time of its start (8).
const outageRecordPrefix = "\x00passdb"

// encode returns the names of the dummy logs.
func (o *passdbOutages) encode() []string {
	if o.file.until != untilRepaired {
		return nil
	}
	return []string{string(le.AppendUint64([]byte(outageRecordPrefix), uint64(o.file.from)))}
}

// restore restores the outage in a name that encode produced. It returns false for any other name.
func (o *passdbOutages) restore(name string) bool {
	from, ok := strings.CutPrefix(name, outageRecordPrefix)
	if ok && len(from) == 8 {
		o.file.period = period{from: int64(le.Uint64([]byte(from))), until: untilRepaired}
	}
	return ok
}
