package maillog

import "slices"

// A failed login counts if any database has judged it, whatever errors the others have logged. The log shows that in
// these ways:
//
//   - A database with accounts reports a password mismatch, which Dovecot logs with auth_verbose.
//   - The server of the imap or oauth2 driver has rejected the password, and no other database has failed.
//   - The last login of the name succeeded despite the same error, so a later database has the account. That is not
//     concluded for a database that has worked before, because Dovecot's cache also answers for a failed database.
//
// "Unknown user" is no judgement beside an error, because the users of the broken database get it too. The exception is
// a PAM whose configuration was broken before the first login in the log. It is taken to have no users.

const (
	// sameAttemptSeconds is the longest time between an error and the success of the same attempt. A retry comes later,
	// because Dovecot delays a failure by two seconds.
	sameAttemptSeconds = 1

	maxLearnedNames = 100_000
)

// loginEvidence holds what the successful logins have shown about the password databases.
type loginEvidence struct {
	passedErrors table[nameKey, errorID] // the error despite which the last login of a name has succeeded
	domainLogins table[uint64, int64]    // Unix time of the last login, by nameKey.Domain
	FirstLoginAt int64                   `json:"first_login,omitzero"` // Unix time
	LastErrorAt  int64                   `json:"last_error,omitzero"`  // Unix time
	// FirstError is the error despite which the first login has succeeded.
	FirstError errorID        `json:"first_error,omitzero"`
	PAM        pamConfigError `json:"pam,omitzero"`
}

// A pamConfigError is the error with which PAM fails to start.
type pamConfigError struct {
	ID           errorID `json:"id,omitzero"`
	MayHaveUsers bool    `json:"has_users,omitzero"` // a login has succeeded before the first error
	IsPassed     bool    `json:"passed,omitzero"`    // a login has succeeded despite the error
}

// isJudgedDespite reports whether another database checks the password of a name after an error.
func (l *loginEvidence) isJudgedDespite(cause errorID, name nameKey) bool {
	if cause == unknownError {
		return false
	}
	if cause == l.PAM.ID && l.PAM.IsPassed && !l.PAM.MayHaveUsers {
		return true
	}

	return l.passedErrors.lookup(name) == cause
}

// observePAMConfigError records that PAM has failed to start, and returns what that means for the login.
func (holder *eventHolder) observePAMConfigError(id errorID, at int64) lookupResult {
	outages := &holder.logins.outages
	pam := &outages.Learned.PAM
	if pam.ID == unknownError {
		// The log of the logins may be read ahead of this one.
		firstLoginAt := outages.Learned.FirstLoginAt
		*pam = pamConfigError{ID: id, MayHaveUsers: firstLoginAt != 0 && firstLoginAt < at}
	}

	if pam.MayHaveUsers {
		return databaseError
	}
	return absentDatabase
}

// learnFromLogin records what a successful login shows about the password databases.
func (holder *eventHolder) learnFromLogin(name nameKey, e *Event) {
	if name.isUnknown() {
		return
	}

	learned := &holder.logins.outages.Learned
	*learned.domainLogins.Touch(name.Domain, maxLearnedNames) = e.Time.Unix()

	passed := unknownError
	if list := holder.logins.outages.lookups.Get(e.Source); list != nil {
		for _, login := range *list {
			if !login.explains(name, holder.step.session, e) || login.Cause == unknownError {
				continue
			}
			if login.Cause == learned.PAM.ID {
				learned.PAM.IsPassed = true
			}
			if e.Time.Unix()-login.At <= sameAttemptSeconds {
				passed = login.Cause
			}
		}
	}

	if learned.FirstLoginAt == 0 {
		learned.FirstLoginAt = e.Time.Unix()
		learned.FirstError = passed
	}

	// Without errors, the databases that were broken at first have been repaired, and may have users by now.
	if e.Time.Unix()-learned.LastErrorAt > errorMemorySeconds {
		learned.FirstError = unknownError
		learned.PAM.MayHaveUsers = true
	}

	// A database that has worked may have filled Dovecot's cache. The results of PAM are not cached by default.
	if passed != learned.FirstError && passed != learned.PAM.ID {
		passed = unknownError
	}

	// An MTA logs a login with each message, which may be long after the error. Only Dovecot's line shows that there
	// was none.
	earlier := learned.passedErrors.lookup(name)
	if passed != earlier && (passed != unknownError || e.MTA == Dovecot) {
		*learned.passedErrors.Touch(name, maxLearnedNames) = passed
	}
}

// domainHasLogins reports whether any name with the domain of a name has logged in recently. All names without a domain
// count as one domain.
func (holder *eventHolder) domainHasLogins(name nameKey, e *Event) bool {
	at := holder.logins.outages.Learned.domainLogins.lookup(name.Domain)
	return e.Time.Unix()-at <= recentLoginSeconds
}

// takeJudged returns the number of attempts that a database has judged in a session of Dovecot that has ended with a
// temporary failure, and forgets them. Dovecot reports such a failure if any of its databases has logged an error.
func (holder *eventHolder) takeJudged(user []byte, e *Event) int {
	outages := &holder.logins.outages
	session := holder.step.session
	if session == noSession {
		return 0
	}

	n := 0
	if list := outages.lookups.Get(e.Source); list != nil {
		mayHaveBeenRight := func(login lookup) bool {
			sinceLookup := period{login.At, e.Time.Unix() + 1}
			isExcused := login.Result != judged || outages.hasOutageDuring(sinceLookup, login.Name)
			return login.Session == session && isExcused
		}
		if !slices.ContainsFunc(*list, mayHaveBeenRight) {
			before := len(*list)
			*list = slices.DeleteFunc(*list, func(login lookup) bool { return login.Session == session })
			n = before - len(*list)
		}
	}

	if n == 0 && holder.hasHeldMismatch(e.Source, holder.nameKey(user)) {
		return 1
	}
	return n
}
