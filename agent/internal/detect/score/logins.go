package score

import (
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file scores failed and successful logins.
//
// A failure under a new login name is strong evidence of an attack, because a legitimate device always uses the same
// name. If the name is repeated or is not logged, an attacker is indistinguishable from a device with an outdated
// password, so only the rate of failures is scored.
//
// On each day with a successful login, an address earns credit for each of its users. That credit halves every week, so
// the number of failed login names that it can offset is bounded, and proportional to the number of users.

// userCount returns the number of distinct users who have logged in from a source in the last three to five days.
func (s *siteProfile) userCount(k sourceKey, at uint32) int {
	if c := s.sharedAddrs.get(k); c != nil && c.isCurrent(at) {
		return c.countDistinct(distinctUsers)
	}
	return 0
}

// hasUsers reports whether a user has recently logged in from a source. It checks two places, because either can lose
// the information: failed logins use up the login credit, and a source with few users can be evicted from a full table
// of shared addresses.
func (s *siteProfile) hasUsers(k sourceKey, r *sourceRecord) bool {
	return r.loginCredit() > 0 || s.userCount(k, r.updatedAt) > 0
}

// IsNewLoginName reports whether a failed login has a name that its source has not tried recently, and that has not
// logged in from the source's network. It must be called before the event is observed.
func (s *Scorer) IsNewLoginName(e *maillog.Event) bool {
	if e.User == 0 || e.PasswordUnchecked {
		return false
	}

	k := s.keys.sourceKey(e.Source)
	_, r, hist := s.sources.get(k)
	now := s.lastEventAt
	if !e.Time.IsZero() {
		now = unixSeconds(e.Time)
	}
	if r != nil {
		now = max(now, r.updatedAt)
	}

	if s.site.logins.has(s.site.loginKey(k, e.User), now) {
		return false
	}
	if r == nil {
		return true
	}

	names := newNameList(r, now)
	if hist != nil {
		names = hist.names
	}
	if names.index(loginName, uint32(e.User>>32), now) >= 0 {
		return false
	}

	src := offenderState{sourceRecord: r, key: k, hash: s.keys.hash(k)}
	return !s.site.triedBeforeList(src, &names, loginName, e.User, now)
}

// classifyFailedLogin selects the scoring rule for a failed login, and stores it in o.
func (s *siteProfile) classifyFailedLogin(o *offence, src offenderState, e *maillog.Event) {
	o.rapidRetryRule = rules.RapidLoginRetry
	switch {
	case e.PasswordUnchecked:
		o.classifyAuthNotOffered(src, e)
	case e.User == 0:
		s.classifyNamelessFailure(o, src)
	default:
		s.classifyNamedFailure(o, src, e)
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
func (s *siteProfile) classifyNamelessFailure(o *offence, src offenderState) {
	o.rule = rules.FailedLoginNoName
	if !src.isActiveSender() && !s.hasUsers(src.key, src.sourceRecord) {
		o.rapidRetries = src.countRapidRetries(loginName, o.eventCount, src.secondsSinceOffence)
		return
	}

	a := s.recordAttempt(src, ruleName, uint64(rules.FailedLoginNoName)<<32)
	o.rapidRetries = a.countGuesses(a.repeats(o.eventCount))
	o.countOnce(a)
}

// classifyNamedFailure selects the scoring rule for a failed login whose name is logged.
func (s *siteProfile) classifyNamedFailure(o *offence, src offenderState, e *maillog.Event) {
	a := s.recordAttempt(src, loginName, e.User)
	src.history.countLoginName(a)
	s.recordReject(e.User, uint32(src.hash), src.updatedAt)

	network := s.keys.parentNets(src.key)[0].hash()
	o.loginRepeatedInNetwork = s.recordReject(e.User, network, src.updatedAt) || s.rejectedNames.isFull()
	o.loginNewToNetwork = !o.loginRepeatedInNetwork

	isUserOfNetwork := s.logins.has(s.loginKey(src.key, e.User), src.updatedAt)
	isKnown := isUserOfNetwork || s.isKnown(src)
	if isKnown {
		o.rapidRetries = a.countGuesses(a.repeats(o.eventCount))
	} else {
		o.rapidRetries = src.countRapidRetries(loginName, a.repeats(o.eventCount), src.secondsSinceOffence)
	}

	if !a.isRepeat && !isUserOfNetwork {
		o.multiplier = 1
		o.raisesFloor = true
		a.penalized = true
		return
	}

	o.rule = rules.RepeatedMistake
	if !isKnown && src.secondsSinceOffence >= burstGapSeconds {
		// A small penalty for each burst catches an attacker that pauses just long enough.
		o.rule = rules.FailedLoginNoName
	}
}

// countLoginName counts the name of a failed login, unless it has already failed in the current period of offences.
func (h *offenceHistory) countLoginName(a attempt) {
	hasLeftList := a.isRepeat && a.position < 0
	isCounted := a.counted || hasLeftList && h.loginNames > 0
	if !isCounted {
		addCapped(&h.loginNames, 1)
	}
	a.counted = true
}

// takePenalty reports whether a login name has added points that no successful login has cancelled yet. They then count
// as cancelled.
func (h *offenceHistory) takePenalty(name uint64, now uint32) bool {
	if h == nil {
		return false
	}

	i := h.names.index(loginName, uint32(name>>32), now)
	if i < 0 { // the name may have failed before the list was created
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
	before := r.scores[rules.CategoryBruteForce]
	if e.User != 0 && before > 0 && hist.takePenalty(e.User, r.updatedAt) {
		rs.applyRule(r, hist, rules.MistypedPassword, 1, decayFactor)
	}

	isNewName := r.addLoginName(e.User) && e.User != 0
	if isNewName || dailyUsers > 0 {
		rs.applyRule(r, hist, rules.LoginSuccess, float64(max(1, dailyUsers)), decayFactor)
	}

	rs.moveFloor(r, rules.CategoryBruteForce, r.scores[rules.CategoryBruteForce]-before)
	r.clearFloor(rules.CategoryProtocol)
}
