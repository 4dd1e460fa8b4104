package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// This file scores failed and successful logins.
//
// A failure under a new login name is strong evidence, because a device uses only one name. A repeated name, or a
// failure whose name is not logged, looks the same from a device with an outdated password as from an attacker, so only
// its rate counts. Each user of an address earns credit on each day with a login. That credit halves every week, so the
// number of failed names that an address is allowed is finite and proportional to its users.

// userCount returns the number of distinct users who have logged in from a source in the last three to five days.
func (s *siteProfile) userCount(k key, at uint32) int {
	if c := s.sharedAddrs.get(k); c != nil && c.priorityIn(at/3600/sharedPeriodHours) > 0 {
		return c.count(distinctUsers)
	}
	return 0
}

// hasUsers reports whether a user has recently logged in from a source. It checks both the login credit, which failed
// logins can use up, and the table of shared addresses, from which a small source can be evicted.
func (s *siteProfile) hasUsers(k key, r *record) bool {
	return r.loginCredit() > 0 || s.userCount(k, r.updatedAt) > 0
}

// classifyFailedLogin selects the rule for an AuthFailure event.
func (s *siteProfile) classifyFailedLogin(o *offence, r offender, e *maillog.Event) {
	o.rapidRule = ruleRapidLoginRetry
	switch {
	case e.PasswordUnchecked:
		o.classifyAuthNotOffered(r, e)
	case e.User == 0:
		s.classifyRepeatedFailure(o, r, ruleFailedLoginNoName)
	case s.legitimate.has(s.loginHash(e)):
		o.rule = ruleRepeatedMistake
	default:
		s.classifyNamedFailure(o, r, e)
	}
}

// classifyAuthNotOffered selects the rule for an AUTH command where AUTH is not offered. No password was checked, so
// the attempt does not count as brute force, and a block closes only port 25.
func (o *offence) classifyAuthNotOffered(r offender, e *maillog.Event) {
	if o.rule = ruleAuthNotOffered; e.Submission {
		o.rule = ruleAuthBeforeTLS
	}
	if !e.Submission && r.acceptedMessages() == 0 {
		o.raisesFloor = true
	} else if r.offenceGap >= burstGapSeconds { // probably a mail client without TLS, or a printer that shares a mail server's address
		o.times = 0
	}
}

// classifyNamedFailure selects the rule for a failed login under a name that has never logged in from the source's
// network.
func (s *siteProfile) classifyNamedFailure(o *offence, r offender, e *maillog.Event) {
	network := s.keys.parentNets(r.key)[0].hash()
	seen, seenInNetwork := s.recordReject(e.User, uint32(r.hash), r.updatedAt), s.recordReject(e.User, network, r.updatedAt)
	// Both keys are always added together, so a hit on only one is a false positive of the Bloom filter.
	seen = seen && seenInNetwork
	if s.rejected.isFull() { // without this fallback, each retry of a phone would count as a new name
		seen, seenInNetwork = seen || r.hasTried(e.User), true
	}
	r.triedNames.Add(e.User)
	switch {
	case !seen:
		o.times, o.raisesFloor, o.newToNetwork = 1, true, !seenInNetwork
		if o.count > 1 {
			o.rapidRetries = r.countRapidRetries(o.count-1, r.offenceGap)
		}
	case r.offenceGap >= burstGapSeconds && !s.legitimate.has(network^loginSalt):
		s.classifyRepeatedFailure(o, r, ruleFailedLoginNoName)
	default:
		s.classifyRepeatedFailure(o, r, ruleRepeatedMistake)
	}
}

// classifyRepeatedFailure scores a failed login by its rate. The given rule applies if the source has at most one user.
//
// If the source has several users, one misconfigured device must not lock out the others. A failure then counts only if
// it follows the previous one within 11 s for two users, 5 s for three or 2 s for four, and it adds the smallest
// penalty.
func (s *siteProfile) classifyRepeatedFailure(o *offence, r offender, rule Rule) {
	switch users := s.userCount(r.key, r.updatedAt); {
	case users < 2:
		o.rule, o.rapidRetries = rule, r.countRapidRetries(o.count, r.offenceGap)
	case r.offenceGap < int64(burstGapSeconds/(users*users)):
		o.rule = ruleFailedLoginNoName
	default:
		o.rule = ruleRepeatedMistake
	}
}

// creditLogin records a successful login. dailyUsers is the number of the source's users if this is its first login of
// the day, and 0 otherwise. Further logins by the same user earn no credit, because an attacker with a valid account
// could log in after each guess.
func (rs *ruleSet) creditLogin(r *record, hist *offenceHistory, e *maillog.Event, dailyUsers int, decayFactor float64) {
	before := r.scores[CategoryBruteForce]
	if e.User != 0 && r.triedNames.Has(e.User) && r.scores[CategoryBruteForce] > 0 {
		r.triedNames.Remove(e.User)
		rs.apply(r, hist, ruleMistypedPassword, 1, decayFactor)
	}
	if isNew := r.addLoginName(e.User) && e.User != 0; isNew || dailyUsers > 0 {
		rs.apply(r, hist, ruleLoginSuccess, float64(max(1, dailyUsers)), decayFactor)
	}
	if r.scores[CategoryProtocol] >= 1 { // these points probably come from setting up a mail client
		rs.apply(r, hist, ruleViolationForgiven, float64(r.scores[CategoryProtocol]), 1)
	}
	rs.moveFloor(r, CategoryBruteForce, r.scores[CategoryBruteForce]-before)
	r.clearFloor(CategoryProtocol)
}
