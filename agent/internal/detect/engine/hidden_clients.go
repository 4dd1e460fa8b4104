package engine

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/recent"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file reports attacks from a private or loopback address, which is exempt. Its score does not show them, because
// it gets the credit for the mail and the logins of all clients behind it. Its different offences are counted instead.
//
// Many offences cause a note: the address may be a tunnel or a proxy, but also webmail or a program with an old list.
// They cause a warning only if the address stands for all public clients: it has guessed many names by SMTP, it brings
// half of the mail, and the log has no public client.

// These limits are chosen, not measured.
const (
	minHiddenOffences   = 20 // in hiddenClientsPeriod
	hiddenClientsPeriod = 24 * time.Hour
	maxHiddenOffences   = 500 // of one address
	maxInternalClients  = 16
)

// An internalClient holds the last offences of an internal address.
type internalClient struct {
	// The key is the hash of the name, or the second of an offence that has no name. The guesses have a table of their
	// own, so that other offences cannot evict them.
	offences, guesses recent.LRU[uint64, time.Time]

	lastOffence time.Time
	warnedAt    time.Time // of the last offence that justified the warning
	wasAlone    bool      // the log had no public client at the last offence, so the next one shows a corrected setup
}

// A HiddenAttack describes an internal address that has had many different offences in the last day.
type HiddenAttack struct {
	Offences int
	Note     score.Notice  // without a key
	Warning  *score.Notice // nil unless the address stands for all public clients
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
	if !e.IsOffence(event.Kind) {
		return
	}

	a := event.Source
	at := e.timeOf(event)
	client := e.internalClients.Touch(a, maxInternalClients)
	client.lastOffence = at
	client.wasAlone = !e.hasVisibleClient(a, at)

	key := cmp.Or(event.User, uint64(at.Unix()))
	*client.offences.Touch(key, maxHiddenOffences) = at
	if isSMTPGuess(event) {
		*client.guesses.Touch(key, minHiddenOffences) = at
	}

	if e.hidesAllClients(a, client, e.at) {
		if at.Sub(client.warnedAt) > hiddenClientsPeriod && e.isExemptByDefault(a, e.at) {
			e.out.Notices = append(e.out.Notices, hiddenClientsWarning(a, at))
		}
		client.warnedAt = at
	}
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

// hidesAllClients reports whether the offences of an address justify the warning.
func (e *Engine) hidesAllClients(a netip.Addr, client *internalClient, clock *Clock) bool {
	return client.wasAlone && countRecent(&client.guesses, clock.Trusted()) >= minHiddenOffences &&
		e.opts.History.BringsMostMail(a, clock.Now)
}

// countRecent returns the number of offences in the last hiddenClientsPeriod.
func countRecent(offences *recent.LRU[uint64, time.Time], now time.Time) (n int) {
	start := now.Add(-hiddenClientsPeriod)
	for _, at := range offences.All() {
		if at.After(start) {
			n++
		}
	}
	return n
}

// HiddenAttacks returns the current attacks from internal addresses that no operator has allowlisted.
func (e *Engine) HiddenAttacks(clock *Clock) (list []HiddenAttack) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for a, client := range e.internalClients.All() {
		count := countRecent(&client.offences, clock.Trusted())
		isCorrected := client.wasAlone && e.hasVisibleClient(a, clock.Trusted())
		if count < minHiddenOffences || isCorrected || !e.isExemptByDefault(a, clock) {
			continue
		}

		attack := HiddenAttack{Offences: count, Note: score.Notice{
			Since: client.lastOffence.UTC(),
			Text: fmt.Sprintf("the internal address %s had at least %d offences in one day, and cannot be blocked"+
				hiddenClientsRemedy, a, count),
			Client: a,
		}}
		if e.hidesAllClients(a, client, clock) {
			attack.Warning = new(hiddenClientsWarning(a, client.lastOffence))
		}
		list = append(list, attack)
	}
	return list
}

const hiddenClientsRemedy = "; if a tunnel or proxy still hides the clients, pass on their addresses by routing " +
	"without source NAT, or with the PROXY protocol (see `mxshieldctl manual interfaces`); " +
	"if this is intended, run `mxshieldctl allow add %[1]s`"

// hiddenClientsWarning has no figure in its text, so that the text stays the same during an attack.
func hiddenClientsWarning(a netip.Addr, at time.Time) score.Notice {
	return score.Notice{
		Key:   "hidden " + a.String(),
		Since: at.UTC(),
		Text: fmt.Sprintf("an attack came from the internal address %s, which seems to hide the real clients, so "+
			"they cannot be blocked"+hiddenClientsRemedy, a),
		Client: a,
	}
}

// isExemptByDefault reports whether an address cannot be blocked, although no operator has allowlisted it.
func (e *Engine) isExemptByDefault(a netip.Addr, clock *Clock) bool {
	return e.cannotBeBlocked(a, clock.Now) && !e.IsAllowlisted(a, clock.Trusted())
}

// IsAllowlisted reports whether an operator has allowlisted an address, even if it is exempt anyway.
func (e *Engine) IsAllowlisted(a netip.Addr, now time.Time) bool {
	entries := e.opts.Table.CoveringEntries(singleAddress(a))
	isInForce := func(allow block.Entry) bool {
		isRemoved := slices.ContainsFunc(entries, func(other block.Entry) bool { return other.Cancels(&allow) })
		return allow.Kind == block.Allow && !isRemoved && (allow.Until.IsZero() || allow.Until.After(now))
	}
	isInConfig := func(rule block.Never) bool { return rule.Config && rule.Prefix.Contains(a) }
	return slices.ContainsFunc(entries, isInForce) || slices.ContainsFunc(e.opts.Table.Never(), isInConfig)
}
