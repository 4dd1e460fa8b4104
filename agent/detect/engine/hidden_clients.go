package engine

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file reports attacks from a private or loopback address, which is exempt. Its score does not show them, because
// it gets the credit for the mail and the logins of all clients behind it. Its different offences are counted instead.
//
// Many offences cause a note: the address may be a tunnel or a proxy, but also webmail or a program with an old list.
// They cause a warning only if the address stands for all public clients: it has guessed many names by SMTP, it brings
// half of the mail, and the log has no public client. A NAT pool or a group of proxies spreads the clients over several
// addresses, so the mail of all addresses that have guessed many names is added up.

// These limits are chosen, not measured.
const (
	minHiddenOffences   = 20 // in hiddenClientsPeriod
	hiddenClientsPeriod = 24 * time.Hour
	maxHiddenOffences   = 500 // of one address
	maxInternalClients  = 128

	hiddenClientsCheckInterval = time.Hour // see checkHiddenClients
)

// An internalClient holds the last offences of an internal address.
type internalClient struct {
	// The key is the hash of the name, or the second of an offence that has no name. The guesses have a table of their
	// own, so that other offences cannot evict them.
	offences, guesses recent.LRU[uint64, time.Time]

	lastOffence  time.Time
	mostOffences int  // in any hiddenClientsPeriod
	wasAlone     bool // the log had no public client at the last offence, so the next one shows a corrected setup
}

// A HiddenAttack describes an internal address that has had many different offences in the last day.
type HiddenAttack struct {
	Offences int
	Note     score.Notice // without a key
	// Warning is nil unless the address stands for all public clients. The addresses of a pool share one warning.
	Warning *score.Notice
}

var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10") // RFC 6598, also used by VPNs

func isInternal(a netip.Addr) bool { return !isPublic(a) || sharedAddressSpace.Contains(a) }

// recordClient records the offences of an internal address, and when the log last had a public client on the MX ports.
func (e *Engine) recordClient(event *maillog.Event) {
	if isInternal(event.Source) {
		e.recordInternalClient(event)
		return
	}

	// A login may have used a submission port that the log does not name. A failed one is first reported as Other.
	mayBeLogin := event.Kind == maillog.AuthSuccess || event.Kind == maillog.AuthFailure || event.Kind == maillog.Other
	isOnMXPort := !event.Submission && !mayBeLogin && event.Service() == maillog.ServiceMX
	if isOnMXPort && event.Kind != maillog.OutboundDelivery {
		e.lastPublicClient = e.timeOf(event)
		if event.Source.Is4() {
			e.lastPublicIPv4Client = e.lastPublicClient
		}
	}
}

func (e *Engine) recordInternalClient(event *maillog.Event) {
	at := e.timeOf(event)
	now := e.at.Trusted()
	if !e.IsOffence(event.Kind) || now.Sub(at) >= hiddenClientsPeriod {
		return
	}

	a := event.Source
	client := e.internalClients.Touch(a, maxInternalClients)
	client.lastOffence = at
	client.wasAlone = !e.hasVisibleClient(a, at)

	key := cmp.Or(event.User, uint64(at.Unix()))
	*client.offences.Touch(key, maxHiddenOffences) = at
	e.reportWorstDay(a, client)

	wasGuessing := client.isGuessing(now)
	if isSMTPGuess(event) {
		*client.guesses.Touch(key, minHiddenOffences) = at
	}
	if client.isGuessing(now) {
		e.checkHiddenClients(at, !wasGuessing)
	}
}

// reportWorstDay sets Effects.HiddenAttack if an address has more offences in the last day than in any earlier one.
// The address may be allowlisted.
func (e *Engine) reportWorstDay(a netip.Addr, client *internalClient) {
	count := countRecent(&client.offences, e.at.Trusted())
	if count <= client.mostOffences {
		return
	}

	client.mostOffences = count
	if count >= minHiddenOffences && e.cannotBeBlocked(a, e.at.Now) {
		e.out.HiddenAttack = &HiddenAttack{Offences: count, Note: hiddenAttackNote(a, count, client.lastOffence)}
	}
}

// checkHiddenClients adds the warning to the effects, once for each attack. The check visits every internal address, so
// it does not run for each offence. HiddenAttacks is always up to date.
func (e *Engine) checkHiddenClients(at time.Time, hasNewGuesser bool) {
	isKnown := at.Sub(e.hiddenFoundAt) < hiddenClientsPeriod/4
	isDue := hasNewGuesser || at.Sub(e.hiddenCheckedAt) >= hiddenClientsCheckInterval
	if isKnown || !isDue {
		return
	}

	e.hiddenCheckedAt = at
	addrs := e.hidingAddrs(e.attackingAddrs(e.at), e.at)
	if len(addrs) == 0 {
		return
	}

	if at.Sub(e.hiddenFoundAt) > hiddenClientsPeriod {
		e.out.Notices = append(e.out.Notices, hiddenClientsWarning(addrs, at))
	}
	e.hiddenFoundAt = at
}

// isSMTPGuess reports whether an event may be an attacker's guess of a name. It excludes the mistakes of webmail users:
// webmail checks passwords with IMAP, and sends mail as an authenticated client.
func isSMTPGuess(event *maillog.Event) bool {
	if event.Kind == maillog.AuthFailure {
		return event.Service() != maillog.ServiceMailbox
	}
	return event.Kind == maillog.UnknownRecipient && !event.Submission
}

// hasVisibleClient reports whether the log has recently had a public client that the address a would have hidden. A
// tunnel for IPv4 often leaves IPv6 alone.
func (e *Engine) hasVisibleClient(a netip.Addr, now time.Time) bool {
	last := e.lastPublicClient
	if a.Is4() {
		last = e.lastPublicIPv4Client
	}
	return now.Sub(last) <= hiddenClientsPeriod
}

// isGuessing reports whether the address has guessed many names while the log had no public client.
func (c *internalClient) isGuessing(now time.Time) bool {
	return c.wasAlone && countRecent(&c.guesses, now) >= minHiddenOffences
}

// attackingAddrs returns the internal addresses with a current attack that cannot be blocked, although no operator has
// allowlisted them. The one with the latest offence comes last.
func (e *Engine) attackingAddrs(clock *Clock) (addrs []netip.Addr) {
	now := clock.Trusted()
	for a, client := range e.internalClients.All() {
		isCorrected := client.wasAlone && e.hasVisibleClient(a, now)
		hasManyOffences := countRecent(&client.offences, now) >= minHiddenOffences
		if hasManyOffences && !isCorrected && e.cannotBeBlocked(a, clock.Now) {
			addrs = append(addrs, a)
		}
	}
	if len(addrs) == 0 {
		return nil
	}

	rules := e.opts.Table.Never() // copies all rules, so it is called only once
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return e.isAllowlistedBy(rules, a, now) })
}

// hidingAddrs returns those of the attacking addresses that together stand for all public clients.
func (e *Engine) hidingAddrs(attacking []netip.Addr, clock *Clock) []netip.Addr {
	var guessing, major []netip.Addr
	for _, a := range attacking {
		if !e.internalClients.Get(a).isGuessing(clock.Trusted()) {
			continue
		}
		guessing = append(guessing, a)
		if e.opts.History.BringMostMail([]netip.Addr{a}, clock.Now) {
			major = append(major, a)
		}
	}

	switch {
	case len(major) == 1: // the others are probably programs beside it
		return major
	case e.opts.History.BringMostMail(guessing, clock.Now):
		return guessing
	}
	return nil
}

// countRecent returns the number of offences in the last hiddenClientsPeriod. It deletes the earlier ones, so that it
// need not visit the others. An offence that was read late is deleted together with those that were read before it.
func countRecent(offences *recent.LRU[uint64, time.Time], now time.Time) int {
	start := now.Add(-hiddenClientsPeriod)
	var expired []uint64
	for key, at := range offences.All() {
		if at.After(start) {
			break
		}
		expired = append(expired, key)
	}

	for _, key := range expired {
		offences.Delete(key)
	}
	return offences.Len()
}

// HiddenAttacks returns the current attacks from internal addresses that no operator has allowlisted.
func (e *Engine) HiddenAttacks(clock *Clock) (list []HiddenAttack) {
	e.mu.Lock()
	defer e.mu.Unlock()

	attacking := e.attackingAddrs(clock)
	hiding := e.hidingAddrs(attacking, clock)
	var warning score.Notice
	if len(hiding) > 0 {
		latest := e.internalClients.Get(hiding[len(hiding)-1])
		warning = hiddenClientsWarning(hiding, latest.lastOffence)
	}

	for _, a := range attacking {
		client := e.internalClients.Get(a)
		count := countRecent(&client.offences, clock.Trusted())
		attack := HiddenAttack{Offences: count, Note: hiddenAttackNote(a, count, client.lastOffence)}
		if slices.Contains(hiding, a) {
			attack.Warning = &warning
		}
		list = append(list, attack)
	}
	return list
}

const hiddenClientsRemedy = "; if a tunnel or proxy still hides the clients, pass on their addresses by routing " +
	"without source NAT, or with the PROXY protocol (see `mxshieldctl manual interfaces`); " +
	"if this is intended, run `mxshieldctl allow add %[1]s`"

func hiddenAttackNote(a netip.Addr, offences int, at time.Time) score.Notice {
	return score.Notice{
		Since: at.UTC(),
		Text: fmt.Sprintf("the internal address %s had at least %d offences in one day, and cannot be blocked"+
			hiddenClientsRemedy, a, offences),
		Client: a,
	}
}

// hiddenClientsWarning has no figure in its text, and names only the lowest address of a pool, so that the text stays
// the same during an attack.
func hiddenClientsWarning(addrs []netip.Addr, at time.Time) score.Notice {
	const consequence = ", which seems to hide the real clients, so they cannot be blocked" + hiddenClientsRemedy
	a := slices.MinFunc(addrs, netip.Addr.Compare)

	warning := score.Notice{Key: "hidden " + a.String(), Since: at.UTC(), Client: a}
	if len(addrs) == 1 {
		warning.Text = fmt.Sprintf("an attack came from the internal address %s"+consequence, a)
	} else {
		warning.Text = fmt.Sprintf("an attack came from a pool with the internal address %s"+consequence+
			", and likewise for the other addresses of the pool or for their network", a)
	}
	return warning
}

// IsAllowlisted reports whether an operator has allowlisted an address, even if it is exempt anyway.
func (e *Engine) IsAllowlisted(a netip.Addr, now time.Time) bool {
	return e.isAllowlistedBy(e.opts.Table.Never(), a, now)
}

// isAllowlistedBy is like IsAllowlisted, for a caller that has the table's never-block rules.
func (e *Engine) isAllowlistedBy(rules []block.Never, a netip.Addr, now time.Time) bool {
	entries := e.opts.Table.CoveringEntries(singleAddress(a))
	isInForce := func(allow block.Entry) bool {
		isRemoved := slices.ContainsFunc(entries, func(other block.Entry) bool { return other.Cancels(&allow) })
		return allow.Kind == block.Allow && !isRemoved && (allow.Until.IsZero() || allow.Until.After(now))
	}
	isInConfig := func(rule block.Never) bool { return rule.Config && rule.Prefix.Contains(a) }
	return slices.ContainsFunc(entries, isInForce) || slices.ContainsFunc(rules, isInConfig)
}
