package score

import (
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file scores the failed and successful logins of a source, which is an IPv4 address or an IPv6 network. Failures
// raise its brute-force score, and successes earn credit, which lowers it. A source is known if it has had accepted
// mail or logins. Login names are hashes.
//
// A failure under a new login name is strong evidence of an attack, because a legitimate device always uses the same
// name. If the name is repeated or is not logged, an attacker is indistinguishable from a device with an outdated
// password, so only the rate of failures is scored.
//
// On each day with a successful login, an address earns credit for each of its users. That credit halves every week, so
// the number of failed login names that it can offset is bounded, and proportional to the number of users.

// A LoginClass tells what the name of a failed login suggests about its source.
type LoginClass uint8

// These are the classes. The zero value stands for any other event, including a harmless repeat.
const (
	NewLogin          LoginClass = iota + 1 // the name counts as new
	GuessedLogin                            // the source has failed under many names, and this one is not an account's
	RapidOwnLogin                           // the name has logged in from the source, but fails as fast as a guesser's
	RapidDormantLogin                       // the same for a dormant name from an office; see dormant_logins.go
)

// IsNew reports whether the name counts as new in a trial.
func (c LoginClass) IsNew() bool { return c == NewLogin || c == GuessedLogin }

// classifyFailedLogin selects the scoring rule for a failed login, and stores it in o.
func (site *siteProfile) classifyFailedLogin(o *offence, src offenderState, e *maillog.Event) {
	o.rapidRetryRule = rules.RapidLoginRetry
	src.secondsSinceOffence = pauseBetweenPasswords(e, src.secondsSinceOffence)

	switch {
	case e.PasswordUnchecked:
		o.classifyAuthNotOffered(src, e)
	case e.Passwords() == 0: // the client has sent its last password again, with another mechanism
		o.rule = rules.RepeatedMistake
	case e.User == noName:
		site.classifyNamelessFailure(o, src, passwordCount(e))
	default:
		site.classifyNamedFailure(o, src, e)
	}
}

// pauseBetweenPasswords returns the seconds for which a client has paused, given those since its last offence. Dovecot
// logs all passwords of a session in one line. They share that time, and the wait for their rejections is no pause.
// That does not apply to a session with fallbacks, which may have only repeated one password.
func pauseBetweenPasswords(e *maillog.Event, elapsed int64) int64 {
	if e.Count <= 1 || e.Fallbacks > 0 || e.PasswordUnchecked {
		return elapsed
	}

	const maxReplySeconds = 20 // in the rest of a longer session, the client was idle
	waited := min(e.Seconds, e.Count*maxReplySeconds)
	return min(elapsed/int64(e.Passwords()), elapsed-int64(waited))
}

// passwordCount returns the number of passwords that a failed login represents.
func passwordCount(e *maillog.Event) int { return min(e.Passwords(), maxEventsPerLine) }

// classifyAuthNotOffered selects the scoring rule for an AUTH command that was sent although the server did not offer
// AUTH. No password was checked, so the attempt does not count as brute force, and a resulting block closes only port
// 25.
func (o *offence) classifyAuthNotOffered(src offenderState, e *maillog.Event) {
	if !e.Submission {
		o.rule = rules.AuthNotOffered
		o.raisesFloor = true
		return
	}

	o.rule = rules.AuthBeforeTLS
	if src.secondsSinceOffence >= burstGapSeconds {
		o.multiplier = 0 // an isolated attempt probably comes from a mail client without TLS
	}
}

// classifyNamelessFailure selects the scoring rule for a failed login whose name is not logged. Such failures may all
// be under different names, so a few accepted messages are not enough to treat them as one repeated mistake.
func (site *siteProfile) classifyNamelessFailure(o *offence, src offenderState, passwords int) {
	o.rule = rules.FailedLoginNoName
	o.multiplier = float64(passwords)
	if !src.isActiveSender() && !site.hasUsers(src.key, src.sourceRecord) {
		o.rapidRetries = src.recordBurst(loginName, passwords, src.secondsSinceOffence)
		return
	}

	// All these failures count as one mistake, whose repeats add points only if they are rapid.
	a := site.recordAttempt(src, ruleName, asName(rules.FailedLoginNoName))
	o.rapidRetries = a.recordRepeats(passwords)
	o.countOnce(a)
}

// classifyNamedFailure selects the scoring rule for a failed login whose name is logged.
func (site *siteProfile) classifyNamedFailure(o *offence, src offenderState, e *maillog.Event) {
	name := e.User
	passwords := passwordCount(e)

	// Record the name for the source, and for its widest network.
	a := site.recordAttempt(src, loginName, name)
	src.history.countLoginName(a)
	site.recordReject(name, uint32(src.hash), src.updatedAt)

	network := site.keys.parentNets(src.key)[0].hash()
	o.loginRepeatedInNetwork = site.recordReject(name, network, src.updatedAt)
	o.loginNewToNetwork = !o.loginRepeatedInNetwork

	// A known source may repeat a name faster than an unknown one; see repeats.go.
	isUserOfNetwork := site.hasLogin(&site.logins, site.loginKey(src.key, name), src)
	isKnown := isUserOfNetwork || site.isKnown(src)
	if isKnown {
		o.rapidRetries = a.recordRepeats(passwords)
	} else {
		o.rapidRetries = src.recordBurst(loginName, a.repeats(passwords), src.secondsSinceOffence)
	}

	// A user's own device does not block its address, however fast it retries. It may have a queue of messages.
	if o.rapidRetries > 0 && site.hasLogin(&site.addresses, pairKey(name, uint32(src.hash)), src) {
		o.rapidRetries = 0
		o.login = RapidOwnLogin
	}

	// Neither does a device in an office whose account nobody uses any more, or whose name is mistyped.
	if o.rapidRetries > 0 && src.mayBeOfficeWithDevice() && !site.isAccount(e, src.updatedAt) {
		o.rapidRetries = 0
		o.login = RapidDormantLogin
	}

	// At an address that has never had a login, a repeat among many names counts as a new name; see name_cycling.go.
	hasHadUsers := site.hasHadUsers(src.key, src.sourceRecord)
	isGuesser := !hasHadUsers && src.hasGuessedNames() && !site.isAccount(e, src.updatedAt)
	countsAgain := isGuesser && a.isAmongManyNames() || !hasHadUsers && a.countsAgain
	isNew := (!a.isRepeat || countsAgain) && !isUserOfNetwork && !site.mayBeUserOfPeer(src)

	if isGuesser {
		o.login = GuessedLogin
	} else if isNew {
		o.login = NewLogin
	}

	// A new name gets the full points, and they decay slowly.
	if isNew {
		o.multiplier = 1
		o.raisesFloor = true
		a.penalized = true
		return
	}

	o.rule = rules.RepeatedMistake
	if !isKnown && src.secondsSinceOffence >= burstGapSeconds {
		// A small penalty for each burst catches an attacker that pauses just long enough. It is the same as for a
		// failure without a name.
		o.rule = rules.FailedLoginNoName

		// With few names, count the passwords. With more, count each attempt, because Dovecot logs only the last name
		// of a session, and the other attempts may have had further names.
		if src.history.names.count(loginName, src.updatedAt) <= maxDevicesPerSource {
			o.multiplier = float64(passwords)
		}
	}
}

// hasLogin reports whether a set has the key of a login. A full set may lack it, if the source has users at all.
func (site *siteProfile) hasLogin(set *recentSet, k recentKey, src offenderState) bool {
	return set.has(k, src.updatedAt) || set.isFull() && site.hasUsers(src.key, src.sourceRecord)
}

// countLoginName counts the name of a failed login, unless it has already failed in the current period of offences.
func (h *offenceHistory) countLoginName(a attempt) {
	// For a name that has dropped out of the list, the flag is lost. It is assumed to be counted if any name is.
	hasLeftList := a.isRepeat && !a.wasInList()
	mayBeCounted := hasLeftList && h.loginNames > 0
	if !a.counted && !mayBeCounted {
		addCapped(&h.loginNames, 1)
	}
	a.counted = true
}

// takePenalty reports whether failures of a login name have added points that no successful login has cancelled yet. It
// marks these points as cancelled, so it returns true only once. h may be nil.
func (h *offenceHistory) takePenalty(name uint64, now uint32) bool {
	if h == nil {
		return false
	}

	i := h.names.index(loginName, shortHash(name), now)
	if i == notInList { // the name may have failed before the list was created
		wasTried := h.names.earlierNames.Has(name)
		h.names.earlierNames.Remove(name)
		return wasTried
	}

	wasPenalized := h.names.names[i].penalized
	h.names.names[i].penalized = false
	return wasPenalized
}

// creditLogin lowers a source's scores for a successful login. For the source's first login of the day, dailyUsers is
// the number of users who log in from it; otherwise it is 0. Further logins by the same user earn no credit, because an
// attacker with a valid account could otherwise offset each guess by logging in.
func (rs *ruleSet) creditLogin(
	r *sourceRecord, hist *offenceHistory, e *maillog.Event, dailyUsers int, decayFactor float64,
) {
	// If the name has failed before, its user has only mistyped the password.
	before := r.scores[rules.CategoryBruteForce]
	if e.User != noName && before > 0 && hist.takePenalty(e.User, r.updatedAt) {
		rs.applyRule(r, hist, rules.MistypedPassword, 1, decayFactor)
	}

	isNewName := r.addLoginName(e.User)
	if dailyUsers > 0 || (isNewName && e.User != noName) {
		rs.applyRule(r, hist, rules.LoginSuccess, float64(max(1, dailyUsers)), decayFactor)
	}

	// The level below which the score does not decay falls with the score; see slow_decay.go.
	rs.moveFloor(r, rules.CategoryBruteForce, r.scores[rules.CategoryBruteForce]-before)
	r.clearFloor(rules.CategoryProtocol)
}
