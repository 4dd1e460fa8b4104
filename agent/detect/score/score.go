package score

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	creditHalfLife   = 7 * 24 * time.Hour // half-life of credit points
	maxClockSkew     = 300                // seconds that a timestamp may be ahead before the clock counts as wrong
	maxEventsPerLine = 1e5                // maximum number of events that one log line may represent
)

// A Verdict is the scorer's request to block a prefix on a set of ports until a given time.
type Verdict struct {
	Prefix      netip.Prefix `json:"prefix"` // a source, or a /24, /56 or /48 with many offending sources
	Source      netip.Prefix `json:"source"` // the source whose offence triggered the verdict
	Cause       block.Cause  `json:"cause"`
	Scope       block.Scope  `json:"scope"`
	Since       time.Time    `json:"since"`
	Until       time.Time    `json:"until"`  // when the block expires, in whole seconds
	PriorBlocks int          `json:"repeat"` // earlier blocks of this source that are still on record

	// List is nonzero if the verdict is based on a DNSBL listing instead of a score. See block.Entry.List.
	List     uint16   `json:"list,omitzero"`
	Evidence Evidence `json:"evidence"`

	// Offender is the address in Source that the verdict is about. Only SetPeerScore sets it.
	Offender netip.Addr `json:"-"`
	// IsRelapse reports that the block resumes a lifted one, so that it does not count as another block.
	IsRelapse bool `json:"-"`
	// IsUnconfirmed reports that the verdict is based on the DNSBL listing of an address that may be spoofed.
	IsUnconfirmed bool `json:"-"`
}

// IsListing reports whether the verdict is based on a DNSBL listing instead of a score.
func (v *Verdict) IsListing() bool { return v.List != 0 || v.IsUnconfirmed }

// A Scorer keeps the scores of all sources. It is not safe for concurrent use.
type Scorer struct {
	cfg   Config
	clock clock
	keys  keyCodec
	rules ruleSet

	sources  sourceTable  // scores of individual sources
	networks networkTable // scores of networks with offending sources
	site     siteProfile  // local recipients, correspondents and shared addresses

	migration migration // stored records that must still be replaced; see migrate.go

	peerScores map[sourceKey]peerScore       // what peers report about sources that this node tracks
	complaints map[sourceKey]complaintRecord // complaints from local users within the last day

	pendingCredit recent.LRU[sourceKey, owedCredit]
	exemptTallies recent.LRU[netip.Addr, exemptTally]

	lastEventAt uint32 // time of the last log event
	installedAt uint32 // install time in Unix seconds; if 0, the installation never counts as new

	oldEvents []uint32 // times of the events before installedAt, in order
}

// New returns an empty scorer. Its memory use grows with the number of sources, up to cfg.MaxSources.
func New(cfg Config) *Scorer {
	s := &Scorer{
		cfg:        cfg,
		clock:      clock{trustedNow: cfg.TrustedNow},
		keys:       keyCodec{seed: cfg.Seed, ipv6Bits: cfg.IPv6Prefix},
		peerScores: map[sourceKey]peerScore{},
		complaints: map[sourceKey]complaintRecord{},
	}

	s.rules.init(&s.cfg)
	s.sources.init(s.keys, cfg.MaxSources)
	s.networks.init(s.keys, &s.rules, cfg.MaxSources)
	s.site.init(s.keys, &cfg)
	return s
}

// Len returns the number of tracked sources.
func (s *Scorer) Len() int { return s.sources.usedSlots }

// An Observation is the result of scoring one log event.
type Observation struct {
	Penalty       float64 // points of the event, if it is an offence
	HasVerdict    bool    // the source or its network has reached the block threshold
	IsServerFault bool    // the server has deferred a recipient that has recently had mail, or called it unknown
	IsRepeat      bool    // the offence counts as a repeated mistake
	IsAccount     bool    // the name of a failed login has logged in on this host
	Login         LoginClass
	Recipient     RecipientClass

	// IsBlockPrevented reports that an IPv6 address has reached the block threshold, but is exempt while the rest of
	// its source is not. There is no verdict, because its offences are not scored.
	IsBlockPrevented bool
	// IsFirstOfDay reports that the event is its source's first accepted message or first login of the day, or a login
	// under a name that is new for the source. Callers that count a source's active days can skip the others.
	IsFirstOfDay bool
	// IsNewlyKnown reports that the event has made its source a known sender. Package history sets it.
	IsNewlyKnown bool
	// IsFromLocalUser reports that the event is the outbound delivery of a message from a local user.
	IsFromLocalUser bool
}

// ObserveInto scores one log event; now is the time at which it was read. If the source or its network has reached the
// block threshold, it writes the verdict to v. Returning the verdict would copy a large struct for every event.
func (s *Scorer) ObserveInto(e *maillog.Event, now time.Time, v *Verdict) (result Observation) {
	if e.Kind == maillog.None || e.Kind >= maillog.NumKinds || !e.Source.IsValid() {
		return result
	}

	t := s.clock.timingOf(e, now)
	if t.at != s.lastEventAt { // at most once a second
		s.site.checkFullSets(t.at)
	}
	s.lastEventAt = t.at
	if t.at < s.installedAt {
		s.recordOldEvent(t.at)
	}
	k := s.keys.sourceKey(e.Source)

	if e.Pending != 0 {
		s.observePending(k, e, t)
		if e.Kind == maillog.Recipient && e.User == noName {
			result.HasVerdict = s.evaluateSettled(k, e, t, v)
			return result // no mailbox has received the message
		}
	}

	switch e.Kind {
	case maillog.Delivered, maillog.AuthSuccess, maillog.Recipient:
		result = s.observeCredit(k, e, t)
		result.HasVerdict = s.evaluateSettled(k, e, t, v)
		return result
	case maillog.OutboundDelivery:
		result.IsFromLocalUser = s.site.observeOutbound(k, e, t.at)
		return result
	}

	if e.Kind == maillog.UnknownRecipient && e.RejectedDomain != 0 && !e.Submission {
		s.site.domains.add(checkedDomainKey(e.RejectedDomain), t.at)
	}
	isGreylistedHit := mayBeGreylisting(e) && s.observeGreylisted(k, e, t) // also an offence if it has a weight
	if e.DeferredRecipients > 0 {
		s.observeDeferredMessage(k, e, isGreylistedHit, t)
	}

	// The event may reject or discard a message that was accepted before.
	if e.RevokesDelivery && e.Submission {
		s.countMessage(e) // lowers the count; a user's message has earned no credit
	} else if e.RevokesDelivery {
		s.revokeCredit(k, e, t)
	}

	switch {
	case !s.rules.offences[e.Kind]:
		s.sources.countUnscoredEvent(k, e)
	case s.isExemptIndividually(k, e.Source, now):
		result.IsBlockPrevented = s.tallyExemptOffence(e, t)
	default:
		result = s.observeOffence(k, e, t, v)
	}

	if e.WithoutValidRecipient > 0 && !result.HasVerdict && !s.isExemptIndividually(k, e.Source, now) {
		penalty, hasVerdict := s.chargeFullPoints(k, e, t, v)
		result.Penalty += penalty
		result.HasVerdict = hasVerdict
	}
	if isGreylistedHit {
		result.Recipient = GreylistedHit
	}
	result.IsServerFault = result.IsServerFault || e.Temporary && s.site.hasRecipient(e.OrigRecipient, t.at)
	result.IsAccount = e.Kind == maillog.AuthFailure && s.site.isAccount(e, t.at) && !s.hasTriedTooManyAccounts(k)
	return result
}

// observeOffence scores an offending log event. If that leads to a verdict, it writes the verdict to v.
func (s *Scorer) observeOffence(k sourceKey, e *maillog.Event, t timing, v *Verdict) Observation {
	slot, r, isNew := s.sources.getOrCreate(k, t.at)
	src := offenderState{sourceRecord: r, key: k, hash: s.keys.hash(k), history: s.sources.history(r), addr: e.Source}

	// Measure the time since the record's last update, before decay overwrites that.
	src.measurePauses(t.at, isNew)

	// Some points decay slowly (see slow_decay.go). For the source's networks, all of them decay at the usual rate.
	pause := uint32(max(0, src.secondsSinceEvent))
	fullyDecayed := r.highestScore() * float32(s.rules.penaltyDecay.factor(pause))

	// Bring the record up to the time of the event.
	secondsLate := s.rules.decay(r, t)
	src.history = s.recordOffence(slot, t.at)
	began := unixSeconds(timeFromUnix(t.at).Add(-time.Duration(e.Seconds) * time.Second))
	src.history.firstOffence = min(src.history.firstOffence, began)
	src.scoreBefore = r.highestScore()
	src.isOverThreshold = s.rules.reachesThreshold(float64(src.scoreBefore))
	src.isBlocked = src.history.names.offendedInTrial && s.isBlocked(k, e.Source, scopeToBlock(e), t.systemNow)

	// Select the rule.
	o := s.site.classify(src, e, s.cfg.Weights[e.Kind])
	result := Observation{
		Penalty:       s.rules.penalty(o.rule, o.multiplier) + s.rules.penalty(o.rapidRetryRule, float64(o.rapidRetries)),
		IsServerFault: o.rule == rules.RecentRecipient,
		IsRepeat:      o.rule == rules.RepeatedMistake,
		Login:         o.login,
	}
	result.Recipient = classOfRejection(e, o.rule, result.Penalty)
	if s.isBlockedIndividually(k, e, t.systemNow) {
		src.history.addBlockedOffence(e.Kind, &o)
		return result // the offence counts in the address's trial, but not against its neighbors
	}

	// Add its points.
	s.recordPortableName(src, e)
	src.history.addEvents(e.Kind, o.eventCount)
	decayFactor := s.rules.penaltyDecay.factor(secondsLate) * s.lateBounceFactor(src, e, result.Penalty, t)
	category := s.addPenalty(src, &o, decayFactor, t.systemNow)

	if s.keys.isMultiAddress(k) {
		if s.hasPointsOfNeighbor(src) {
			return result
		}
		src.history.setOffender(e.Source)
	}

	// Pass the points on to the source's networks. A verdict on a network takes the place of one on the source.
	var forNetwork float32
	if !o.loginRepeatedInNetwork {
		increase := r.highestScore() - src.scoreBefore
		forNetwork = networkPoints(fullyDecayed, increase, o.loginNewToNetwork)
	}
	result.HasVerdict = s.scoreNetworks(src, forNetwork, o.name, t, v)
	if !result.HasVerdict {
		result.HasVerdict = s.evaluate(src, category, t, v)
	}
	return result
}

// addPenalty adds the points of an offence to the scores of its source, and returns their category. The points are
// multiplied by decayFactor, which is below 1 for an event that is older than the source's last one.
func (s *Scorer) addPenalty(src offenderState, o *offence, decayFactor float64, now time.Time) rules.Category {
	r := src.sourceRecord
	oldScores := r.scores
	category := s.rules.applyRule(r, src.history, o.rule, o.multiplier, decayFactor)

	// Some offences also raise the decay floor, below which the score does not decay (see slow_decay.go). Only the
	// protocol and the brute-force score have a floor. A rule that is configured with zero points yields neither of
	// these categories. The offences of a blocked source, as in its trial connections, leave the floor as it is.
	raisesFloor := o.raisesFloor && category >= rules.CategoryProtocol
	if raisesFloor && !s.isBlocked(src.key, src.addr, defaultCause[category].Scope(), now) {
		s.rules.moveFloor(r, category, r.scores[category]-oldScores[category])
	}

	if o.rapidRetries > 0 {
		category = s.rules.applyRule(r, src.history, o.rapidRetryRule, float64(o.rapidRetries), decayFactor)
	}
	return category
}

func (s *Scorer) isPrefixBlocked(p netip.Prefix, scope block.Scope, now time.Time) bool {
	return s.cfg.Blocked != nil && s.cfg.Blocked(p, scope, now)
}

func (s *Scorer) isExempt(p netip.Prefix, now time.Time) bool {
	return s.cfg.Exempt != nil && s.cfg.Exempt(p, now)
}

// evaluate checks whether a source has reached the block threshold. If so, it writes the verdict to v and returns true.
// The category argument is the category of the source's latest offence.
func (s *Scorer) evaluate(src offenderState, category rules.Category, t timing, v *Verdict) bool {
	r := src.sourceRecord
	sum := s.tally(src.key, r, category)
	if !s.rules.reachesThreshold(sum.total()) || s.cfg.isTooOld(t) {
		return false
	}

	cause := s.blockCause(&sum, src.history)
	scope := src.history.blockScope(cause)
	if s.isBlocked(src.key, src.addr, scope, t.systemNow) {
		return false
	}

	*v = s.newVerdict(src.key, r, cause, scope, t)
	s.fillEvidence(&sum, r, src.history, &v.Evidence)
	return true
}

func (s *Scorer) newVerdict(k sourceKey, r *sourceRecord, cause block.Cause, scope block.Scope, t timing) Verdict {
	prefix := s.keys.prefix(k)
	return Verdict{
		Prefix:      prefix,
		Source:      prefix,
		Cause:       cause,
		Scope:       scope,
		Since:       t.systemNow,
		Until:       s.cfg.blockEnd(t.systemNow, s.cfg.Duration, r.priorBlocks),
		PriorBlocks: int(r.priorBlocks),
	}
}

// NewInstallPeriod is the time in which a new installation blocks no networks, because it has not yet learned where its
// mail comes from and where its users log in.
const NewInstallPeriod = 3 * 24 * time.Hour

func (s *Scorer) isNewInstall(now uint32) bool {
	if s.installedAt == 0 {
		return false
	}
	return now < s.installedAt || time.Duration(now-s.installedAt)*time.Second < NewInstallPeriod
}

// SetInstallTime sets the time from which NewInstallPeriod is measured. Old logs move it back; see recordOldEvent.
func (s *Scorer) SetInstallTime(at time.Time) { s.installedAt = unixSeconds(at) }

// recordOldEvent moves the install time back to the sixth oldest event, because a few stray lines are no history.
func (s *Scorer) recordOldEvent(at uint32) {
	const ignoredEvents = 5 // about those of one session
	s.oldEvents = append(s.oldEvents, at)
	slices.Sort(s.oldEvents)

	if len(s.oldEvents) > ignoredEvents {
		s.installedAt = s.oldEvents[ignoredEvents]
		s.oldEvents = s.oldEvents[:ignoredEvents]
	}
}

// InstallTime returns the time at which the scorer's history starts, or the zero time if SetInstallTime was not called.
func (s *Scorer) InstallTime() time.Time { return timeFromUnix(s.installedAt) }

// RecordBlock records that a verdict has led to a block, so that the source's next block lasts longer.
//
// It ignores a block for a DNSBL listing. It also ignores a block whose only reason is a failed login to an account
// under a distributed brute-force attack, because that login may have come from the account's owner.
func (s *Scorer) RecordBlock(v *Verdict) {
	if v.Evidence.BruteForceSources > 0 || v.IsListing() {
		return
	}
	if isNetwork := v.Prefix != v.Source; isNetwork {
		s.networks.recordBlock(v.Prefix)
		return
	}

	slot, r, _ := s.sources.get(s.keys.sourceKey(v.Prefix.Addr()))
	if r == nil {
		return
	}

	if !v.IsRelapse {
		addCapped(&r.priorBlocks, 1)
	}
	r.renew(blocksAge)
	r.lowerFloorsAfterBlock()
	if v.Prefix.Bits() > s.keys.sourceBits(v.Prefix) {
		// Only part of the source was blocked. Halve its score, so that its other addresses are not blocked for the
		// same offences.
		s.rules.scaleScores(r, 0.5)
	}
	s.sources.dirty.add(slot)
}
