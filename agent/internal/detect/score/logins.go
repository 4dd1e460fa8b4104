package score

import (
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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

// userCount returns the number of distinct users who have logged in from a source in the last three to five days.
func (site *siteProfile) userCount(k sourceKey, at uint32) int {
	if shared := site.sharedAddrs.get(k); shared != nil && shared.isCurrent(at) {
		return shared.countDistinct(distinctUsers)
	}
	return 0
}

// hasUsers reports whether a user has recently logged in from a source. It checks two places, because either can lose
// the information: failed logins use up the login credit, and a source with few users can be evicted from a full table
// of shared addresses.
func (site *siteProfile) hasUsers(k sourceKey, r *sourceRecord) bool {
	return r.loginCredit() > 0 || site.userCount(k, r.updatedAt) > 0
}

// IsNewLoginName reports whether a failed login has a name that its source has not tried recently, and that has not
// logged in from the source's network. It must be called before the event is observed.
func (s *Scorer) IsNewLoginName(e *maillog.Event) bool {
	if e.User == noName || e.PasswordUnchecked {
		return false
	}

	k := s.keys.sourceKey(e.Source)
	_, r, hist := s.sources.get(k)

	// Determine the time at which ObserveInto would score the event.
	now := s.lastEventAt
	if !e.Time.IsZero() {
		now = unixSeconds(e.Time)
	}
	if r != nil {
		now = max(now, r.updatedAt)
	}

	if s.site.logins.has(s.site.loginKey(k, e.User), now) {
		return false // the name has logged in from the source's network
	}
	if r == nil {
		return true
	}

	// The name is either in the source's list of tried names, or it may have been dropped from that list.
	names := newNameList(r, now)
	if hist != nil {
		names = hist.names
	}
	if names.index(loginName, shortHash(e.User), now) != notInList {
		return false
	}

	src := offenderState{sourceRecord: r, key: k, hash: s.keys.hash(k)}
	return !s.site.triedBeforeList(src, &names, loginName, e.User, now)
}

// classifyFailedLogin selects the scoring rule for a failed login, and stores it in o.
func (site *siteProfile) classifyFailedLogin(o *offence, src offenderState, e *maillog.Event) {
	o.rapidRetryRule = rules.RapidLoginRetry
	switch {
	case e.PasswordUnchecked:
		o.classifyAuthNotOffered(src, e)
	case e.User == noName:
		site.classifyNamelessFailure(o, src)
	default:
		site.classifyNamedFailure(o, src, e)
	}
}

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
func (site *siteProfile) classifyNamelessFailure(o *offence, src offenderState) {
	o.rule = rules.FailedLoginNoName
	if !src.isActiveSender() && !site.hasUsers(src.key, src.sourceRecord) {
		o.rapidRetries = src.recordBurst(loginName, o.eventCount, src.secondsSinceOffence)
		return
	}

	// All these failures count as one mistake, whose repeats add points only if they are rapid.
	a := site.recordAttempt(src, ruleName, asName(rules.FailedLoginNoName))
	o.rapidRetries = a.recordRepeats(o.eventCount)
	o.countOnce(a)
}

// classifyNamedFailure selects the scoring rule for a failed login whose name is logged.
func (site *siteProfile) classifyNamedFailure(o *offence, src offenderState, e *maillog.Event) {
	// Record the name for the source, and for its widest network.
	a := site.recordAttempt(src, loginName, e.User)
	src.history.countLoginName(a)
	site.recordReject(e.User, uint32(src.hash), src.updatedAt)

	network := site.keys.parentNets(src.key)[0].hash()
	hasFailedInNetwork := site.recordReject(e.User, network, src.updatedAt)
	o.loginRepeatedInNetwork = hasFailedInNetwork || site.rejectedNames.isFull()
	o.loginNewToNetwork = !o.loginRepeatedInNetwork

	// A known source may repeat a name faster than an unknown one; see repeats.go.
	isUserOfNetwork := site.logins.has(site.loginKey(src.key, e.User), src.updatedAt)
	isKnown := isUserOfNetwork || site.isKnown(src)
	if isKnown {
		o.rapidRetries = a.recordRepeats(o.eventCount)
	} else {
		repeats := a.repeats(o.eventCount)
		o.rapidRetries = src.recordBurst(loginName, repeats, src.secondsSinceOffence)
	}

	// A new name gets the full points, and they decay slowly.
	if !a.isRepeat && !isUserOfNetwork {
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
	}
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
