package maillog

import (
	"cmp"
	"net/netip"
	"time"
)

// This file handles failed logins that may turn out not to be password guesses. Their events are held back until later
// lines confirm them, which makes them count, or drop them; see held.go. Failures are logged at two levels.
//
// A backend is one of Dovecot's password databases or a PAM module. It logs its own rejection although the next backend
// may accept the password, so its failure is always held. In this example, the second line drops the first:
//
//	auth: passwd-file(anna,192.0.2.7,<S>): unknown user
//	imap-login: Login: user=<anna>, method=PLAIN, rip=192.0.2.7, ...
//
// The server is the program that the client is connected to. Its report of a failure confirms those of the backends.
// The report itself is held only if the client may go on to succeed: the mechanism sends no password, so that it can
// fail although the password is right, or the user has recently logged in from the address. Any other report counts at
// once.
//
// If the log omits the name of the failure or of the later login, they are assumed to be for the same account. An
// attacker that owns an account can then hide one guess per SASL mechanism in each session. If the log names the
// failure, that works only with a mechanism that sends no password.

const (
	maxRecentLogins    = 200_000 // two entries each for 100,000 addresses
	recentLoginSeconds = 7 * 24 * 3600
	// smtpHoldTime replaces holdTime for a backend's rejection of a user who has recently logged in from the address,
	// if the line names no IMAP or POP3 session. Postfix logs a login only with the first recipient, and Exim with the
	// message. It is shorter than loginWindowSeconds.
	smtpHoldTime = 3 * time.Minute
)

// A nameKey identifies a login name. The zero value means that the name is unknown.
type nameKey struct {
	Local  uint64 `json:"local,omitzero"`
	Domain uint64 `json:"domain,omitzero"`
}

func (holder *eventHolder) nameKey(login []byte) nameKey {
	local, domain := splitAddress(login)
	return nameKey{holder.userHash(local), holder.userHash(domain)}
}

func (k nameKey) isUnknown() bool { return k == nameKey{} }

// matches reports whether two names are the same account. A backend may remove the domain or add a default one.
func (k nameKey) matches(o nameKey) bool {
	domainsMatch := k.Domain == o.Domain || k.Domain == 0 || o.Domain == 0
	return k.Local == o.Local && domainsMatch
}

// challengeMechanisms are parts of the names of the SASL mechanisms that send no password.
var challengeMechanisms = []string{"cram", "digest", "ntlm", "spa", "gss", "oauth", "apop"}

// A loginKey identifies the logins of a name from one address.
type loginKey struct {
	Client uint64 `json:"client"`        // hash of the address
	Name   uint64 `json:"name,omitzero"` // nameKey.Local, or noName for all names
}

// recordLogin remembers a successful login from the source of e. It is also stored without a name, for failures whose
// line has none.
func (holder *eventHolder) recordLogin(e *Event, name nameKey) {
	client := holder.addrKey(e.Source, noName)
	*holder.recentLogins.Touch(loginKey{client, noName}, maxRecentLogins) = e.Time.Unix()
	*holder.recentLogins.Touch(loginKey{client, name.Local}, maxRecentLogins) = e.Time.Unix()
}

// lastLogin returns the Unix time of the last login of a name from the source of e, and reports whether it is recent.
func (holder *eventHolder) lastLogin(e *Event, name nameKey) (at int64, isRecent bool) {
	at = holder.recentLogins.lookup(loginKey{holder.addrKey(e.Source, noName), name.Local})
	return at, e.Time.Unix()-at <= recentLoginSeconds
}

// observeFailure reports whether a failed login is held or dropped.
func (holder *eventHolder) observeFailure(h *header, e *Event) bool {
	isBackend := e.MTA == Dovecot && h.loginReport.Reporter != reporterServer
	name := h.loginReport.Name
	switch {
	case isBackend && holder.excusesBackendFailure(h, e), !isBackend && holder.excuseServerFailure(name, e):
		e.Fault = ServerFault
		return true
	case isBackend:
		return holder.observeBackendFailure(h, e)
	}
	return holder.observeServerFailure(h, e)
}

// observeBackendFailure holds or drops a backend's rejection. It returns false if the failure must count at once.
func (holder *eventHolder) observeBackendFailure(h *header, e *Event) bool {
	name := h.loginReport.Name
	if name.isUnknown() {
		return false // no login could be matched with it
	}

	delay := holdTime
	if loginAt, ok := holder.lastLogin(e, name); ok {
		// The login may have been read first, because the backend is another process and may have another log.
		loginDelay := loginAt - e.Time.Unix()
		if loginDelay >= 0 && loginDelay <= int64(holdTime/time.Second) {
			return true // the failure is dropped
		}
		if holder.step.session == noSession {
			delay = smtpHoldTime
		}
	}

	// Compare the failure with the earlier ones of its session.
	for held := range holder.queue.undecided(e.Source) {
		switch {
		case held.Session == noSession || held.Session != holder.step.session: // another session
		case held.Name.Local != name.Local: // the client has failed with the earlier name, or it would not try another
			holder.queue.confirm(held, e.Time)
		case held.Report.Reporter == h.loginReport.Reporter && held.Report.Database != h.loginReport.Database:
			return true // another backend rejects the same attempt
		}
	}

	held := holder.hold(h, e, heldBackendFailure, delay)
	held.Name = name
	return true
}

// observeServerFailure reports whether a server's report of a failure is held. If not, the failure counts at once.
func (holder *eventHolder) observeServerFailure(h *header, e *Event) bool {
	session := holder.sessionOf(h, e)
	name := holder.nameOrOldestHeld(e.Source, h.loginReport.Name)
	reason := holder.serverFailureReason(e, name)
	if reason != noHoldReason && !holder.isRetry(e.Source, session, name) {
		holder.holdServerFailure(h, e, reason, name)
		return true
	}

	// The failure counts at once, and so do those that led to it.
	confirmedAny := false
	for held := range holder.queue.undecided(e.Source) {
		isOfSession := session != noSession && held.Session == session
		if isOfSession || held.isBackendFailureOf(name, holder.step.session) {
			held.Session = cmp.Or(held.Session, session)
			held.Mechanism = cmp.Or(held.Mechanism, holder.userHash(holder.step.mechanism))
			holder.queue.confirm(held, e.Time)
			confirmedAny = true
		}
	}

	// The events that were just confirmed must be released before this one, because the server's line may lack the
	// name. So this event passes through the queue too.
	if confirmedAny {
		held := holder.hold(h, e, noHoldReason, 0)
		holder.queue.confirm(held, e.Time)
	}
	return confirmedAny
}

// isRetry reports whether the current failure repeats the mechanism of a held one in the same session, or changes its
// name. A client that falls back to other mechanisms tries each once, and keeps its name.
func (holder *eventHolder) isRetry(client netip.Addr, session uint64, name nameKey) bool {
	mechanism := holder.userHash(holder.step.mechanism)
	for held := range holder.queue.undecided(client) {
		if session == noSession || held.Session != session || !held.isServerFailure() {
			continue
		}

		nameChanged := !held.Name.isUnknown() && !name.isUnknown() && !held.Name.matches(name)
		if held.Mechanism == mechanism || nameChanged {
			return true
		}
	}
	return false
}

// serverFailureReason returns the reason to hold a failure that a server reports, or noHoldReason.
func (holder *eventHolder) serverFailureReason(e *Event, name nameKey) holdReason {
	switch {
	case len(holder.step.mechanism) == 0 || e.Count > 1:
		return noHoldReason
	case containsFold(holder.step.mechanism, challengeMechanisms...):
		return heldChallengeFailure
	}

	if _, ok := holder.lastLogin(e, name); ok {
		return heldUserFailure
	}
	return noHoldReason
}

// holdServerFailure holds a server's report, and ties the backends' lines for the same attempt to it.
func (holder *eventHolder) holdServerFailure(h *header, e *Event, reason holdReason, name nameKey) {
	failure := holder.hold(h, e, reason, holdTime)
	failure.Name = name

	for held := range holder.queue.undecided(e.Source) {
		if held.Session == noSession && held.isBackendFailureOf(name, noSession) {
			held.Reason = reason
			held.Session = failure.Session
			held.Mechanism = failure.Mechanism
			holder.queue.postpone(held, failure)
		}
	}
}

func (held *heldEvent) isServerFailure() bool {
	return held.Reason == heldChallengeFailure || held.Reason == heldUserFailure
}

// isBackendFailureOf reports whether held is a backend's rejection of a name. Lines with different Dovecot sessions do
// not match.
func (held *heldEvent) isBackendFailureOf(name nameKey, dovecotSession uint64) bool {
	sessionsDiffer := held.Session != noSession && dovecotSession != noSession && held.Session != dovecotSession
	return held.Reason == heldBackendFailure && held.Name.matches(name) && !sessionsDiffer
}

// nameOrOldestHeld returns name if it is known. Otherwise it returns the name in the client's oldest held rejection by
// a backend that can belong to an SMTP session.
func (holder *eventHolder) nameOrOldestHeld(client netip.Addr, name nameKey) nameKey {
	if !name.isUnknown() {
		return name
	}
	for held := range holder.queue.undecided(client) {
		if held.Reason == heldBackendFailure && held.Session == noSession {
			return held.Name
		}
	}
	return name
}

// dropBackendFailures drops the backends' rejections of a name. If they were right after all, the server's report of
// the failure still counts.
func (holder *eventHolder) dropBackendFailures(client netip.Addr, name nameKey) {
	holder.forgetLookups(client, name)

	name = holder.nameOrOldestHeld(client, name)
	for held := range holder.queue.undecided(client) {
		if held.isBackendFailureOf(name, noSession) {
			holder.queue.remove(held)
		}
	}
}

// observeSuccess records a login, and drops the held failures that it shows to be no guesses.
func (holder *eventHolder) observeSuccess(h *header, e *Event) {
	name := holder.nameKey(e.Login)
	holder.recordLogin(e, name)
	holder.learnFromLogin(name, e)
	holder.logins.outages.LastLoginAt = e.Time.Unix()
	holder.logins.outages.observeCheckedPassword(e.Time.Unix())
	holder.dropBackendFailures(e.Source, name)
	if holder.queue.isEmpty() {
		return
	}

	session := holder.sessionOf(h, e)
	mechanism := holder.userHash(holder.step.mechanism)
	for held := range holder.queue.undecided(e.Source) {
		if held.isServerFailure() && held.Session == session && held.isExcusedBy(name, mechanism) {
			holder.queue.remove(held)
		}
	}
}

// isExcusedBy reports whether a later login in the same session shows that the held failure was no guess. An attacker
// that owns an account must not be able to hide a guess by logging in after it.
func (held *heldEvent) isExcusedBy(name nameKey, mechanism uint64) bool {
	switch {
	case !held.Name.isUnknown():
		return name.isUnknown() || name.matches(held.Name)
	case mechanism == noName: // neither the failure's user nor the login's mechanism is known
		return held.Reason == heldChallengeFailure
	}
	return mechanism != held.Mechanism
}
