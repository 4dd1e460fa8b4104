package engine

import (
	"cmp"
	"encoding/binary"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file keeps the ledgers of package allowance, from this node's events and the reports of its peers. sanctions.go
// acts on them. Most bots are blocked after a few misses, and most senders have none, so neither needs a ledger. A new
// ledger takes over the scorer's estimates.

// The scorer's estimates are good up to these numbers.
const (
	maxEstimatedHits   = 100
	maxEstimatedMisses = 30
)

func (e *Engine) ledgerOf(a netip.Addr) *allowance.Ledger {
	return e.opts.Trials.Allowances.Get(e.sourceOf(a), e.at.Trusted())
}

// cannotBeBlocked reports whether a client is allowlisted, or in the grace period of an unblock.
func (e *Engine) cannotBeBlocked(a netip.Addr, now time.Time) bool {
	_, isAllowlisted := e.opts.Allowlist.Covers(a)
	gate, _ := gateOf(e.opts.Table.CheckExemption(singleAddress(a), now))
	return isAllowlisted || gate == GateNever || gate == GateUnblocked
}

// changesHits reports whether an event is about an accepted message or one of its recipients.
func changesHits(event *maillog.Event) bool {
	isMail := event.Kind == maillog.Delivered || event.Kind == maillog.Recipient
	return isMail || event.RevokesDelivery || event.Pending != 0
}

// prepareLedger opens a ledger for the client of an event if it now needs one. The scorer must not have seen the event.
func (e *Engine) prepareLedger(event *maillog.Event) {
	isMiss := event.Kind == maillog.UnknownRecipient
	if !isMiss && !changesHits(event) || event.Submission || e.ledgerOf(event.Source) != nil {
		return
	}

	n := e.opts.History.Recipients(event.Source)
	misses := n.Guesses + n.Bounces
	var isNeeded bool
	switch {
	case e.out.InTrial, n.Hits >= maxEstimatedHits, misses >= maxEstimatedMisses:
		isNeeded = true
	case event.RevokesDelivery: // the history loses the day of its other messages
		isNeeded = n.Hits > 1
	case isMiss:
		isNeeded = n.Hits > 0 || e.hasPast(event.Source)
	default:
		isNeeded = misses > 0 && event.Kind == maillog.Recipient && event.User != 0
	}
	if isNeeded {
		e.openLedger(event.Source, event)
	}
}

// hasPast reports whether the site has had mail or logins from a client, as far as this node or its trials know.
func (e *Engine) hasPast(a netip.Addr) bool {
	_, getsDailyTrials := e.findClient(a, e.opts.Trials.HasDelivered)
	activity := e.activity(a)
	return getsDailyTrials || activity.HasDelivered() || activity.IsKnownSender()
}

// openLedger gives a client a ledger, for an event of this node or, if that is nil, for a peer's report or block. It
// returns nil for a client that cannot be blocked.
func (e *Engine) openLedger(a netip.Addr, event *maillog.Event) *allowance.Ledger {
	if e.cannotBeBlocked(a, e.at.Now) {
		return nil
	}
	event = cmp.Or(event, &maillog.Event{Source: a})

	schedule := e.opts.Trials
	l := schedule.Allowances.Open(e.sourceOf(a), e.at.Trusted())
	l.Backlog = float64(max(schedule.Backlog(singleAddress(a), e.at.Now), schedule.Backlog(e.sourceOf(a), e.at.Now)))
	e.recordHistory(a, l, e.timeOf(event))

	n := e.opts.History.Recipients(a)
	u := e.newUpdate(event)
	u.Hits = int16(min(n.Hits, allowance.Large))
	e.updateLedger(l, u)

	l.Awaited = n.Awaited
	l.Greylisted = float64(n.Greylisted)
	if !event.Temporary && event.Kind != maillog.None { // the peers report the same deferred recipients
		l.Guesses = allowance.WeightAt(u.Age) * float64(min(n.Guesses, maxEstimatedMisses))
		l.Bounces = allowance.WeightAt(u.Age) * float64(min(n.Bounces, maxEstimatedMisses))
	}
	return l
}

func (e *Engine) timeOf(event *maillog.Event) time.Time { return cmp.Or(event.Time, e.at.Trusted()) }

// newUpdate returns an update without counts for an event.
func (e *Engine) newUpdate(event *maillog.Event) allowance.LocalUpdate {
	u := allowance.LocalUpdate{Addr: event.Source, IsOld: e.isOld(event) || e.at.IsStale(event.Time)}
	if u.IsOld {
		u.Age = e.at.Trusted().Sub(e.timeOf(event))
	}
	return u
}

// recordHistory records what this node knows in favor of a client whose misses may begin at the trusted time t.
func (e *Engine) recordHistory(a netip.Addr, l *allowance.Ledger, t time.Time) {
	e.opts.Trials.Allowances.StartComparison(l, t)
	if !l.NeedsHistory(t) {
		return
	}

	isExempt, domains := e.opts.History.Role(a, t.Round(0)) // without a monotonic reading, it is not converted again
	hadHitsHere := l.Hits > 0 && l.IsNewDay(t) && e.opts.History.Recipients(a).Hits > 0
	var u allowance.Update
	if isExempt || hadHitsHere || e.opts.History.Senders.IsEstablished(a, t) {
		u.Traits = allowance.Established
	}

	l.WasExempt = isExempt
	l.HistoryAt = t.Unix()
	l.Domains |= domains
	e.updateLedger(l, allowance.LocalUpdate{Addr: a, Update: u, IsOld: true})
}

// updateLedger applies an update of this node, and queues it for the peers. They need not know the rest of the batch for
// which a bot without mail is blocked.
func (e *Engine) updateLedger(l *allowance.Ledger, u allowance.LocalUpdate) {
	if l.Domains.Len() > 1 {
		u.Traits |= allowance.SeveralDomains
	}

	forPeers, ok := e.opts.Trials.Allowances.Record(e.sourceOf(u.Addr), u, e.at.Trusted())
	if ok && e.opts.Clustered && (u.Misses == 0 || l.Hits+l.Greylisted > 0 || e.out.InTrial || !e.hasVerdict(u.Addr)) {
		e.queueReport(u.Addr, forPeers)
	}
}

// hasVerdict reports whether a client is blocked, or about to be.
func (e *Engine) hasVerdict(a netip.Addr) bool {
	_, isDeferred := e.deferred.byPrefix[e.sourceOf(a)]
	return isDeferred || e.isBlockedOnMX(a)
}

func (e *Engine) queueReport(a netip.Addr, u allowance.Update) {
	if e.opts.Clustered && e.SharesScoreOf(a) && len(e.reports) < allowance.MaxReports {
		e.reports = append(e.reports, allowance.Report{Addr: a.As16(), Update: u})
	}
}

// countRecipients enters a scored event in its client's ledger, and adds the result to o.
func (e *Engine) countRecipients(o *trials.Offence) {
	if o.Submission {
		return
	}
	a := o.Source
	l := e.ledgerOf(a)
	if o.Kind == maillog.Delivered && isPublic(a) {
		isOtherMail := e.opts.Trials.Allowances.CountMessages(l, o.Count, e.timeOf(o.Event))
		if isOtherMail {
			e.names.otherSender = a
		}
	}
	if l == nil || e.cannotBeBlocked(a, e.at.Now) {
		return
	}

	if o.Kind == maillog.Delivered {
		l.Domains.Add(o.User)
	}
	if changesHits(o.Event) {
		u := e.newUpdate(o.Event)
		u.Hits = l.CountHits(o.Event)
		if !o.MTA.LogsSenderDomains() {
			u.Traits = allowance.SeveralDomains
		}
		e.updateLedger(l, u)
	}

	switch {
	case o.Recipient.IsMiss():
		e.countMiss(o, l)
	case o.Recipient == score.GreylistedHit:
		l.Greylisted++
	case o.MTA == maillog.Postfix && (o.Kind == maillog.Recipient || o.IsFruitlessSession()):
		l.LastMiss.HasMessageEnded = true // other servers do not show that a message has no further recipients
	}
}

func (e *Engine) countMiss(o *trials.Offence, l *allowance.Ledger) {
	hasWaitedLong := time.Duration(o.QueuedSeconds)*time.Second > 24*time.Hour // as for a mail store that was down
	u := e.newUpdate(o.Event)
	u.IsOld = u.IsOld || hasWaitedLong
	u.IsRepeat = o.IsRepeat
	u.Update = allowance.Update{
		Recipient:  e.hashRecipient(o.Event),
		Misses:     uint16(min(o.Count, math.MaxUint16)),
		IsBounce:   o.AutomatedSender,
		IsDeferred: o.Temporary,
	}

	if o.HasVerifiedName {
		u.Traits = allowance.VerifiedName
	}
	isRepeat := o.IsRepeat || l.HasCounted(u.Recipient)
	if l.Hits > 0 { // repeats cost less in a trial, which only a mail queue needs
		o.IsRepeat = isRepeat
	}
	if !isRepeat && u.Recipient != 0 {
		u.Misses = 1 // the line may stand for several attempts
	}

	wasFrozen := l.IsFrozen() // a name ends that
	e.recordHistory(o.Source, l, e.timeOf(o.Event))
	e.updateLedger(l, u)

	isFree := u.IsOld || isRepeat && u.IsFreeIfRepeated()
	if !isFree {
		e.recordSite(o.Event, l)
	}
	switch {
	case isFree || !l.IsExceeded() && !wasFrozen:
	case !e.out.InTrial && e.hasVerdict(o.Source): // this is the rest of a batch, and nothing is urgent
		e.scheduleReview(o.Source)
	default:
		o.ExceedsAllowance = e.enforceAllowance(o.Source, l)
	}
}

func (e *Engine) recordSite(miss *maillog.Event, l *allowance.Ledger) {
	direct := e.directDomains
	if !isPublic(miss.Source) {
		direct = nil // the MX records do not show a proxy on this host's own network
	}
	e.opts.Trials.Allowances.RecordSite(l, miss.UnknownDomain, direct)
}

// DirectDomains is the input that lists the local domains whose MX records name only this host and its peers.
type DirectDomains []string

func (in DirectDomains) apply(e *Engine) {
	e.directDomains = map[uint32]bool{}
	for _, domain := range in {
		e.directDomains[maillog.HashDomain([]byte("@"+domain))] = true
	}
}

// hashRecipient returns a hash of an unknown recipient that is, if possible, the same on all nodes.
func (e *Engine) hashRecipient(event *maillog.Event) uint32 {
	if event.UnloggedRecipient {
		return 0
	}
	if event.PortableRecipient == 0 || e.opts.HashName == nil {
		return uint32(event.User >> 32)
	}
	hash := e.opts.HashName(string(binary.BigEndian.AppendUint64(nil, event.PortableRecipient)))
	return binary.BigEndian.Uint32(hash[:])
}

// TakeAllowanceReports returns the changes of ledgers since its last call, which the driver must send to all peers.
func (e *Engine) TakeAllowanceReports() []allowance.Report {
	e.mu.Lock()
	defer e.mu.Unlock()

	list := e.reports
	e.reports = nil
	return list
}

// AllowanceReports is the input for the reports of a peer. They cause no block until the client has a miss here.
type AllowanceReports []allowance.Report

func (in AllowanceReports) apply(e *Engine) {
	for _, report := range in {
		a := netip.AddrFrom16(report.Addr).Unmap()
		if !e.SharesScoreOf(a) {
			continue
		}
		l := e.ledgerOf(a)
		if l == nil {
			l = e.openLedger(a, nil)
		}
		if l == nil {
			continue
		}
		if report.IsMailServer() && l.IsFrozen() {
			e.scheduleReview(a)
		}

		if report.Misses > 0 {
			e.recordHistory(a, l, e.at.Trusted())
			if !report.Has(l.Traits) { // the peer has missed an earlier report
				e.queueReport(a, allowance.Update{Traits: l.Traits})
			}
		}
		e.opts.Trials.Allowances.Merge(e.sourceOf(a), report.Update, e.at.Trusted())
	}
}

// AllowanceOf returns the counts in a client's ledger. It returns false if the client has none.
func (e *Engine) AllowanceOf(a netip.Addr, now time.Time) (allowance.Counts, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()

	l := e.opts.Trials.Allowances.Get(e.sourceOf(a), e.opts.Table.TrustedNow(now))
	if l == nil {
		return allowance.Counts{}, false
	}
	return l.Counts, true
}
