package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// This file scores failed and successful logins.
//
// A new login name is strong evidence, because a device has only one. A repeated name, or a failure whose name is not
// logged, looks the same from a device with an old password as from an attacker, so only its rate counts. Each user of
// an address earns credit on each day with a login. That credit halves every week, so the number of failed names that
// an address may have is finite and proportional to its users.

// users returns how many different users have logged in from a source in the last three to five days.
func (x *site) users(k key, at uint32) int {
	if c := x.crowds.of(k); c != nil && c.sizeIn(at/3600/crowdSpan) > 0 {
		return c.count(crowdUser)
	}
	return 0
}

// hasUsers reports whether a user has recently logged in from a source. Failed logins can use up the credit, and a
// small source can be evicted from the table of crowds, so either is enough.
func (x *site) hasUsers(k key, r *record) bool { return r.logins() > 0 || x.users(k, r.at) > 0 }

// failedLogin selects the rule for an AuthFailure.
func (x *site) failedLogin(o *offence, r offender, e *maillog.Event) {
	o.hammerRule = hammersName
	switch {
	case e.Untried:
		o.uncheckedLogin(r, e)
	case e.User == 0:
		x.repeatedLogin(o, r, wrongLoginNameless)
	case x.goodNetworks.has(x.loginHash(e)):
		o.rule = again
	default:
		x.namedLogin(o, r, e)
	}
}

// uncheckedLogin selects the rule for AUTH where it is not offered. No password was checked, so neither rule counts as
// brute force, and a block closes port 25 only.
func (o *offence) uncheckedLogin(r offender, e *maillog.Event) {
	if o.rule = loginNotOffered; e.Submission {
		o.rule = loginTooEarly
	}
	if !e.Submission && r.messages() == 0 {
		o.raisesFloor = true
	} else if r.offenceGap >= rowPause { // a mail client without TLS, or a printer next to a mail server
		o.times = 0
	}
}

// namedLogin selects the rule for a failure under a name that has not logged in from the source's network.
func (x *site) namedLogin(o *offence, r offender, e *maillog.Event) {
	network := x.keys.levels(r.key)[0].hash()
	seen, seenInNetwork := x.repeats(e.User, uint32(r.hash), r.at), x.repeats(e.User, network, r.at)
	seen = seen && seenInNetwork // both are always added together, so one without the other is a false positive of the filter
	if x.rejected.full() {       // or each retry of a phone would count as a new name
		seen, seenInNetwork = seen || r.tried(e.User), true
	}
	r.names.Add(e.User)
	switch {
	case !seen:
		o.times, o.raisesFloor, o.newToNetwork = 1, true, !seenInNetwork
		if o.count > 1 {
			o.hammers = r.tooManyInRow(o.count-1, r.offenceGap)
		}
	case r.offenceGap >= rowPause && !x.goodNetworks.has(network^loginSalt):
		x.repeatedLogin(o, r, wrongLoginNameless)
	default:
		x.repeatedLogin(o, r, again)
	}
}

// repeatedLogin scores a failure by its rate. rule applies to a source with at most one user.
//
// At a source with several users, one misconfigured device must not lock out the others. A failure counts there only
// if it follows the last one within 11 s for two users, 5 s for three or 2 s for four, and then with the least points.
func (x *site) repeatedLogin(o *offence, r offender, rule Rule) {
	switch users := x.users(r.key, r.at); {
	case users < 2:
		o.rule, o.hammers = rule, r.tooManyInRow(o.count, r.offenceGap)
	case r.offenceGap < int64(rowPause/(users*users)):
		o.rule = wrongLoginNameless
	default:
		o.rule = again
	}
}

// creditLogin records a successful login. dailyUsers is the number of the source's users if this is its first login of
// the day, and else 0. Further logins of the same user earn nothing, or an attacker with an account would log in after
// each guess.
func (b *rulebook) creditLogin(r *record, l *ledger, e *maillog.Event, dailyUsers int, worth float64) {
	before := r.balance[Passwords]
	if e.User != 0 && r.names.Has(e.User) && r.balance[Passwords] > 0 {
		r.names.Remove(e.User)
		b.apply(r, l, mistyped, 1, worth)
	}
	if isNew := r.addReader(e.User) && e.User != 0; isNew || dailyUsers > 0 {
		b.apply(r, l, login, float64(max(1, dailyUsers)), worth)
	}
	if r.balance[NoServer] >= 1 { // from setting up a mail client
		b.apply(r, l, forgiven, float64(r.balance[NoServer]), 1)
	}
	b.moveFloor(r, Passwords, r.balance[Passwords]-before)
	r.clearFloor(NoServer)
}
