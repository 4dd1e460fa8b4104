package maillog

import (
	"net/netip"
	"time"
)

// This file holds the failed logins that the same session may still make good; see held.go.
//
// A backend, which is one of Dovecot's password databases or a PAM module, logs its own rejection although the next
// backend may accept the password. That is always held. The server's own report of a failure confirms it.
//
// The server's report is held only if the client may go on to succeed: the mechanism sends no password, so that it can
// fail although the password is right, or the user has recently logged in from the address. Any other report counts at
// once.

const (
	maxRecentLogins    = 200_000 // two entries each for 100,000 addresses
	recentLoginSeconds = 7 * 24 * 3600
	// smtpHoldTime replaces holdTime for a backend's rejection of a user who has recently logged in from the address,
	// if the line names no IMAP or POP3 session. Postfix logs a login only with the first recipient, and Exim with the
	// message. It is shorter than loginWindowSeconds.
	smtpHoldTime = 3 * time.Minute
)

// A nameKey identifies a login name. The zero value means that the name is unknown.
type nameKey struct{ local, domain uint64 }

func (t *eventHolder) nameKey(login []byte) nameKey {
	local, domain := splitAddress(login)
	return nameKey{t.userHash(local), t.userHash(domain)}
}

func (k nameKey) isUnknown() bool { return k == nameKey{} }

// matches reports whether two names are the same account. A backend may remove the domain or add a default one.
func (k nameKey) matches(o nameKey) bool {
	domainsMatch := k.domain == o.domain || k.domain == 0 || o.domain == 0
	return k.local == o.local && domainsMatch
}

// challengeMechanisms are parts of the names of the SASL mechanisms that send no password.
var challengeMechanisms = []string{"cram", "digest", "ntlm", "spa", "gss", "oauth", "apop"}

// recordLogin remembers a login under its name, and under the unknown name.
func (t *eventHolder) recordLogin(e *Event, name nameKey) {
	t.recentLogins.Put(t.addrKey(e.Source, 0), e.Time.Unix(), maxRecentLogins)
	t.recentLogins.Put(t.addrKey(e.Source, name.local), e.Time.Unix(), maxRecentLogins)
}

// lastLogin returns the Unix time of the last login of a name from the source of e, and reports whether it is recent.
func (t *eventHolder) lastLogin(e *Event, name nameKey) (at int64, isRecent bool) {
	at, ok := t.recentLogins.Get(t.addrKey(e.Source, name.local))
	return at, ok && e.Time.Unix()-at <= recentLoginSeconds
}

// observeFailure reports whether a failed login is held or dropped.
func (t *eventHolder) observeFailure(h *header, e *Event) bool {
	if e.MTA == Dovecot && h.loginReport.reporter != reporterServer {
		return t.observeBackendFailure(h, e)
	}
	return t.observeServerFailure(h, e)
}

func (t *eventHolder) observeBackendFailure(h *header, e *Event) bool {
	name := t.nameKey(e.Login)
	if name.isUnknown() {
		return false // no login could be matched with it
	}

	delay := holdTime
	if loginAt, ok := t.lastLogin(e, name); ok {
		// The login may have been read first, because the backend is another process and may have another log.
		if lead := loginAt - e.Time.Unix(); lead >= 0 && lead <= int64(holdTime/time.Second) {
			return true
		}
		if t.step.session == 0 {
			delay = smtpHoldTime
		}
	}

	// Compare the failure with the earlier ones of its session.
	for held := range t.queue.undecided(e.Source) {
		switch {
		case held.session == 0 || held.session != t.step.session:
		case held.name.local != name.local: // the client has failed with the earlier name, or it would not try another
			t.queue.confirm(held, e.Time)
		case held.report.reporter == h.loginReport.reporter && held.report.database != h.loginReport.database:
			return true // another backend rejects the same attempt
		}
	}

	held := t.hold(h, e, heldBackendFailure, delay)
	held.name = name
	return true
}

func (t *eventHolder) observeServerFailure(h *header, e *Event) bool {
	session := t.sessionOf(h, e)
	name := t.nameOrOldestHeld(e.Source, t.nameKey(e.Login))
	reason := t.serverFailureReason(e, name)

	if t.isRetry(e.Source, session, name) {
		reason = heldInOrder
	}
	if reason != heldInOrder {
		t.holdServerFailure(h, e, reason, name)
		return true
	}

	// The failure counts at once, and so do those that led to it.
	confirmedAny := false

	for held := range t.queue.undecided(e.Source) {
		isOfSession := session != 0 && held.session == session
		if isOfSession || held.isBackendFailureOf(name, t.step.session) {
			t.queue.confirm(held, e.Time)
			confirmedAny = true
		}
	}

	if confirmedAny { // the backend's line must count first, because the server's may lack the name
		held := t.hold(h, e, heldInOrder, 0)
		t.queue.confirm(held, e.Time)
	}
	return confirmedAny
}

// isRetry reports whether the current failure repeats the mechanism of a held one in the same session, or changes its
// name. A client that falls back to other mechanisms tries each once, and keeps its name.
func (t *eventHolder) isRetry(client netip.Addr, session uint64, name nameKey) bool {
	mechanism := t.userHash(t.step.mechanism)
	for held := range t.queue.undecided(client) {
		if session == 0 || held.session != session || !held.isServerFailure() {
			continue
		}

		nameChanged := !held.name.isUnknown() && !name.isUnknown() && !held.name.matches(name)
		if held.mechanism == mechanism || nameChanged {
			return true
		}
	}
	return false
}

// serverFailureReason returns the reason to hold a failure that a server reports, or heldInOrder if there is none.
func (t *eventHolder) serverFailureReason(e *Event, name nameKey) holdReason {
	switch {
	case len(t.step.mechanism) == 0 || e.Count > 1:
		return heldInOrder
	case containsFold(t.step.mechanism, challengeMechanisms...):
		return heldChallengeFailure
	}

	if _, ok := t.lastLogin(e, name); ok {
		return heldUserFailure
	}
	return heldInOrder
}

// holdServerFailure holds a server's report, and ties the backends' lines for the same attempt to it.
func (t *eventHolder) holdServerFailure(h *header, e *Event, reason holdReason, name nameKey) {
	failure := t.hold(h, e, reason, holdTime)
	failure.name = name
	failure.mechanism = t.userHash(t.step.mechanism)

	for held := range t.queue.undecided(e.Source) {
		if held.session == 0 && held.isBackendFailureOf(name, 0) {
			held.reason = reason
			held.session = failure.session
			held.mechanism = failure.mechanism
			t.queue.postpone(held, failure)
		}
	}
}

func (h *heldEvent) isServerFailure() bool {
	return h.reason == heldChallengeFailure || h.reason == heldUserFailure
}

// isBackendFailureOf reports whether h is a backend's rejection of a name. Lines with different Dovecot sessions do not
// match.
func (h *heldEvent) isBackendFailureOf(name nameKey, dovecotSession uint64) bool {
	sessionsDiffer := h.session != 0 && dovecotSession != 0 && h.session != dovecotSession
	return h.reason == heldBackendFailure && h.name.matches(name) && !sessionsDiffer
}

// nameOrOldestHeld returns name if it is known. Otherwise it returns the name in the client's oldest held rejection by
// a backend that can belong to an SMTP session.
func (t *eventHolder) nameOrOldestHeld(client netip.Addr, name nameKey) nameKey {
	if !name.isUnknown() {
		return name
	}
	for held := range t.queue.undecided(client) {
		if held.reason == heldBackendFailure && held.session == 0 {
			return held.name
		}
	}
	return name
}

// dropBackendFailures drops the backends' rejections of a name. If they were right after all, the server's report of
// the failure still counts.
func (t *eventHolder) dropBackendFailures(client netip.Addr, name nameKey) {
	name = t.nameOrOldestHeld(client, name)
	for held := range t.queue.undecided(client) {
		if held.isBackendFailureOf(name, 0) {
			t.queue.remove(held)
		}
	}
}

// observeSuccess drops the failures that a login makes good.
func (t *eventHolder) observeSuccess(h *header, e *Event) {
	name := t.nameKey(e.Login)
	t.recordLogin(e, name)
	if t.queue.isEmpty() {
		return
	}

	t.dropBackendFailures(e.Source, name)

	session := t.sessionOf(h, e)
	mechanism := t.userHash(t.step.mechanism)
	for held := range t.queue.undecided(e.Source) {
		if held.isServerFailure() && held.session == session && held.isMadeGoodBy(name, mechanism) {
			t.queue.remove(held)
		}
	}
}

// isMadeGoodBy reports whether a later login in the same session shows that the failure h was no guess. An attacker
// that owns an account must not be able to hide a guess by logging in after it.
func (h *heldEvent) isMadeGoodBy(name nameKey, mechanism uint64) bool {
	switch {
	case !h.name.isUnknown():
		return name.isUnknown() || name.matches(h.name)
	case mechanism == 0:
		return h.reason == heldChallengeFailure
	}
	return mechanism != h.mechanism
}
