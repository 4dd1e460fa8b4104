package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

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
	if c := s.sharedAddrs.get(k); c != nil && c.priorityInPeriod(at/3600/sharedPeriodHours) > 0 {
		return c.countDistinct(distinctUsers)
	}
	return 0
}

// hasUsers reports whether a user has recently logged in from a source. It checks two places, because either can lose
// the information: failed logins use up the login credit, and a source with few users can be evicted from the table of
// shared addresses.
func (s *siteProfile) hasUsers(k sourceKey, r *sourceRecord) bool {
	return r.loginCredit() > 0 || s.userCount(k, r.updatedAt) > 0
}

// IsNewLoginName reports whether a failed login has a name that its source has not tried recently, and that has not
// logged in from the source's network. It must be called before the event is observed.
func (s *Scorer) IsNewLoginName(e *maillog.Event) bool {
	if e.User == 0 || e.PasswordUnchecked || s.site.legitimateClients.has(s.site.loginHash(e)) {
		return false
	}
	source := uint32(s.keys.hash(s.keys.sourceKey(e.Source)))
	return !s.site.rejectedNames.has(uint32(e.User>>32) ^ source)
}

// classifyFailedLogin selects the scoring rule for a failed login, and stores it in o.
func (s *siteProfile) classifyFailedLogin(o *offence, r offenderState, e *maillog.Event) {
	o.rapidRetryRule = ruleRapidLoginRetry
	switch {
	case e.PasswordUnchecked:
		o.classifyAuthNotOffered(r, e)
	case e.User == 0:
		s.classifyRepeatedFailure(o, r, ruleFailedLoginNoName)
	case s.legitimateClients.has(s.loginHash(e)):
		o.rule = ruleRepeatedMistake
	default:
		s.classifyNamedFailure(o, r, e)
	}
}

// classifyAuthNotOffered selects the scoring rule for an AUTH command that was sent although the server did not offer
// AUTH. No password was checked, so the attempt does not count as brute force, and a resulting block closes only port
// 25.
func (o *offence) classifyAuthNotOffered(r offenderState, e *maillog.Event) {
	if o.rule = ruleAuthNotOffered; e.Submission {
		o.rule = ruleAuthBeforeTLS
	}
	if !e.Submission && r.acceptedMessages() == 0 {
		o.raisesFloor = true
		// An isolated attempt probably comes from a mail client without TLS, or from a printer that shares its IP
		// address with a mail server, so it adds no points.
	} else if r.secondsSinceOffence >= burstGapSeconds {
		o.multiplier = 0
	}
}

// classifyNamedFailure selects the rule for a failed login under a name that has never logged in from the source's
// network.
func (s *siteProfile) classifyNamedFailure(o *offence, r offenderState, e *maillog.Event) {
	network := s.keys.parentNets(r.key)[0].hash()
	seen, seenInNetwork := s.recordReject(e.User, uint32(r.hash), r.updatedAt), s.recordReject(e.User, network, r.updatedAt)
	// A failed login name is always recorded in the Bloom filter for both the source and its network. If the name is
	// found for the source but not for the network, the match is a false positive.
	seen = seen && seenInNetwork
	// A full Bloom filter records no more names. Fall back to the source's own set of names, or each retry by a phone
	// with an outdated password would count as a new name.
	if s.rejectedNames.isFull() {
		seen, seenInNetwork = seen || r.hasTried(e.User), true
	}
	r.triedNames.Add(e.User)
	switch {
	case !seen:
		o.multiplier, o.raisesFloor, o.loginNewToNetwork = 1, true, !seenInNetwork
		if o.eventCount > 1 {
			o.rapidRetries = r.countRapidRetries(o.eventCount-1, r.secondsSinceOffence)
		}
	case r.secondsSinceOffence >= burstGapSeconds && !s.legitimateClients.has(network^loginSalt):
		s.classifyRepeatedFailure(o, r, ruleFailedLoginNoName)
	default:
		s.classifyRepeatedFailure(o, r, ruleRepeatedMistake)
	}
}

// classifyRepeatedFailure selects the scoring rule for a failed login whose name is repeated or not logged. The given
// rule applies if at most one user logs in from the source.
//
// If the source has several users, one misconfigured device must not lock out the others. A failure then adds the
// smallest penalty, and only if it closely follows the previous one: within 11 s for two users, 5 s for three, or 2 s
// for four.
func (s *siteProfile) classifyRepeatedFailure(o *offence, r offenderState, rule Rule) {
	switch users := s.userCount(r.key, r.updatedAt); {
	case users < 2:
		o.rule, o.rapidRetries = rule, r.countRapidRetries(o.eventCount, r.secondsSinceOffence)
	case r.secondsSinceOffence < int64(burstGapSeconds/(users*users)):
		o.rule = ruleFailedLoginNoName
	default:
		o.rule = ruleRepeatedMistake
	}
}

// creditLogin lowers a source's scores for a successful login. For the source's first login of the day, dailyUsers is
// the number of users who log in from it; otherwise it is 0. Further logins by the same user earn no credit, because an
// attacker with a valid account could otherwise offset each guess by logging in.
func (rs *ruleSet) creditLogin(r *sourceRecord, hist *offenceHistory, e *maillog.Event, dailyUsers int, decayFactor float64) {
	before := r.scores[CategoryBruteForce]
	if e.User != 0 && r.triedNames.Has(e.User) && r.scores[CategoryBruteForce] > 0 {
		r.triedNames.Remove(e.User)
		rs.applyRule(r, hist, ruleMistypedPassword, 1, decayFactor)
	}
	if isNew := r.addLoginName(e.User) && e.User != 0; isNew || dailyUsers > 0 {
		rs.applyRule(r, hist, ruleLoginSuccess, float64(max(1, dailyUsers)), decayFactor)
	}
	// Protocol violations before a successful login probably come from a user setting up a mail client.
	if r.scores[CategoryProtocol] >= 1 {
		rs.applyRule(r, hist, ruleViolationForgiven, float64(r.scores[CategoryProtocol]), 1)
	}
	rs.moveFloor(r, CategoryBruteForce, r.scores[CategoryBruteForce]-before)
	r.clearFloor(CategoryProtocol)
}
