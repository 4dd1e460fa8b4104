// Package score keeps a reputation score for each source and decides when one should be blocked. It consumes the events
// of package maillog, DNS results, complaints and the scores of peers, and returns a Verdict. Package policy decides
// whether a verdict becomes a block.
//
//	event -> rule (offence.go, credit.go) -> points (rules.go) -> scores (ruleset.go) -> Verdict (score.go)
//
// A source is an IPv4 address or, by default, an IPv6 /64. It has one score for each Category. Offences raise a score,
// accepted mail and logins lower it, and it decays exponentially. A verdict is returned when a score reaches the
// threshold. The code in site.go detects sources whose block would cause collateral damage.
package score

import (
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Config configures a Scorer. Start from DefaultConfig. A zero field selects the default, except for Weights and Seed.
type Config struct {
	Threshold        float64                   // score at which a source is blocked
	HalfLife         time.Duration             // half-life of penalty points
	BlockDuration    time.Duration             // duration of a source's first block
	MaxBlockDuration time.Duration             // limit for the duration, which doubles with each block
	IPv6Prefix       int                       // prefix length of an IPv6 source, 16 to 128
	Weights          [maillog.NumKinds]float64 // scale the rules by event kind, relative to DefaultWeights
	Points           map[string]float64        // overrides the points of rules, by rule name
	MaxSources       int                       // capacity of the table; each source takes about 70 bytes
	Seed             uint64                    // hash seed; secret, so that attackers cannot force collisions
	// Blocked, if not nil, reports whether a source is already blocked on the ports of scope.
	Blocked func(source netip.Prefix, scope block.Scope, now time.Time) bool
	// AwaitPeers, if not nil, reports whether the verdict on a source must wait until the peers have sent their scores.
	// SetPeerScore then evaluates the source. AwaitPeers is not called for brute-force attacks, because peers do not
	// share those scores.
	AwaitPeers func(source netip.Prefix, now time.Time) bool
	// OnNetworkSuppressed, if not nil, is called for a network that would be blocked if the installation were not new.
	OnNetworkSuppressed func(network netip.Prefix)
}

// DefaultConfig returns the default scoring configuration.
func DefaultConfig() Config {
	return Config{Threshold: 100, HalfLife: 90 * time.Minute, BlockDuration: 72 * time.Hour, MaxBlockDuration: 168 * time.Hour, IPv6Prefix: 64,
		Weights: DefaultWeights(), MaxSources: 1 << 20}
}

// setDefaults replaces missing and invalid values with their defaults.
func (cfg *Config) setDefaults() {
	d := DefaultConfig()
	if !(cfg.Threshold > 0) {
		cfg.Threshold = d.Threshold
	}
	if cfg.HalfLife < time.Second {
		cfg.HalfLife = d.HalfLife
	}
	if cfg.BlockDuration < time.Second {
		cfg.BlockDuration = d.BlockDuration
	}
	if cfg.MaxBlockDuration < cfg.BlockDuration {
		cfg.MaxBlockDuration = max(d.MaxBlockDuration, cfg.BlockDuration)
	}
	if cfg.IPv6Prefix == 0 {
		cfg.IPv6Prefix = d.IPv6Prefix
	}
	cfg.IPv6Prefix = min(max(cfg.IPv6Prefix, 16), 128)
	if cfg.MaxSources <= 0 {
		cfg.MaxSources = d.MaxSources
	}
	cfg.MaxSources = min(cfg.MaxSources, 1<<24)
	for k, w := range cfg.Weights {
		if !(w > 0) || w > 1e6 {
			cfg.Weights[k] = 0
		}
	}
}

// blockSeconds returns the duration of a block in seconds, given the duration d of the first block and the number of
// earlier blocks.
func (cfg *Config) blockSeconds(d time.Duration, repeat uint8) uint32 {
	for ; repeat > 0 && d < cfg.MaxBlockDuration; repeat-- {
		d *= 2
	}
	return uint32(min(d, cfg.MaxBlockDuration) / time.Second)
}

// isTooOld reports whether an event that occurred at the time at is too old to cause a verdict at now.
func (cfg *Config) isTooOld(at, now uint32) bool {
	return now > at && time.Duration(now-at)*time.Second > cfg.HalfLife
}

const (
	creditHalfLife   = 7 * 24 * time.Hour // half-life of credit points
	maxClockSkew     = 300                // seconds that a timestamp may be ahead before the clock counts as wrong
	maxEventsPerLine = 1e5                // events that one log line may represent
)

// A Verdict is the scorer's request to block Prefix on the ports of Scope until the time Until.
type Verdict struct {
	Prefix      netip.Prefix `json:"prefix"` // a source, or a /24, /56 or /48 with many offending sources
	Source      netip.Prefix `json:"source"` // the source whose offence triggered the verdict
	Cause       block.Cause  `json:"cause"`
	Scope       block.Scope  `json:"scope"`
	Since       time.Time    `json:"since"`
	Until       time.Time    `json:"until"`         // expiry, in whole seconds
	PriorBlocks int          `json:"repeat"`        // earlier blocks of this source that are still on record
	List        uint16       `json:"list,omitzero"` // see block.Entry.List; if set, the verdict is not score-based
	Evidence    Evidence     `json:"evidence"`
	// Shortened reports that the block lasts only three hours because the installation is new.
	Shortened bool `json:"shortened,omitempty"`
}

// A Scorer keeps the scores of all sources. It is not safe for concurrent use.
type Scorer struct {
	cfg         Config
	keys        keyCodec
	rules       ruleSet
	sources     sourceTable    // scores of individual sources
	networks    networkTable   // scores of networks with offending sources
	site        siteProfile    // local recipients, correspondents and shared addresses
	peers       peerScoreTable // scores reported by peers
	complaints  complaintTable // complaints from local users
	firstOfDay  bool           // result of WasFirstOfDay
	installedAt uint32         // see SetInstallTime; 0 means that the installation is not new
}

// New returns an empty scorer. Its memory use grows with the number of sources, up to cfg.MaxSources.
func New(cfg Config) *Scorer {
	cfg.setDefaults()
	s := &Scorer{cfg: cfg, keys: keyCodec{cfg.Seed, cfg.IPv6Prefix}}
	s.rules.init(&s.cfg)
	s.sources.init(s.keys, cfg.MaxSources)
	s.networks.init(s.keys, &s.rules, cfg.MaxSources)
	s.site.init(s.keys)
	s.peers.rules, s.complaints.rules = &s.rules, &s.rules
	return s
}

// Len returns the number of sources in the table.
func (s *Scorer) Len() int { return s.sources.used }

// Observe scores one event that was read at now. It returns a verdict if the source or its network has reached the
// threshold.
func (s *Scorer) Observe(e *maillog.Event, now time.Time) (v Verdict, ok bool) {
	ok = s.ObserveInto(e, now, &v)
	return v, ok
}

// IsRelevant reports whether events of kind k can affect the scorer. The result does not apply to events with Undone
// set.
func (s *Scorer) IsRelevant(k maillog.Kind) bool {
	switch k {
	case maillog.None:
		return false
	case maillog.Delivered, maillog.AuthSuccess, maillog.Recipient, maillog.OutboundDelivery:
		return true
	}
	return k < maillog.NumKinds && (s.rules.affectsScore(k) || countIndex[k] > 0)
}

// ObserveInto is like Observe, but faster for callers with many events. Verdicts are large and rare, so it writes to v
// only if there is one.
func (s *Scorer) ObserveInto(e *maillog.Event, now time.Time, v *Verdict) bool {
	if e.Kind == maillog.None || e.Kind >= maillog.NumKinds || !e.Source.IsValid() {
		return false
	}
	at, nowSec := eventTimes(e, now)
	s.installedAt = min(s.installedAt, at)
	k := s.keys.sourceKey(e.Source)
	h := s.keys.hash(k)
	switch e.Kind {
	case maillog.Delivered, maillog.AuthSuccess, maillog.Recipient:
		s.observeCredit(k, h, e, at, nowSec)
		return false
	case maillog.OutboundDelivery:
		s.site.recordOutbound(h, e, at)
		return false
	}
	if e.RevokesDelivery && !e.Submission {
		s.revokeCredit(k, h, at, nowSec)
	}
	if !s.rules.affectsScore(e.Kind) {
		s.sources.countUnscored(k, h, e)
		return false
	}
	if s.keys.isMultiAddress(k) && s.isBlockedIndividually(k, e, now) {
		return false
	}
	slot, r, isNew := s.sources.getOrCreate(k, h, at, false)
	src := offender{record: r, key: k, hash: h, gap: int64(at) - int64(r.updatedAt)}
	if isNew {
		src.gap = math.MaxInt32
	}
	if src.offenceGap = src.gap; e.Kind == maillog.AuthFailure {
		if hist := s.sources.history(slot, h, r); hist != nil {
			src.offenceGap = max(src.gap, int64(at)-int64(hist.lastOffence)) // the history's timestamp may come from a wrong clock
		}
	}
	decayed := r.highestScore() * float32(s.rules.penaltyDecay.factor(uint32(max(0, src.gap)))) // ignores the decay floors
	decayFactor := s.rules.penaltyDecay.factor(s.rules.decay(r, at, nowSec))
	before := r.highestScore()
	o := s.site.classify(src, e, s.cfg.Weights[e.Kind])
	hist := s.sources.histories.getOrCreate(slot, h, r, at)
	hist.addEvents(e.Kind, o.count)
	oldScores := r.scores
	category := s.rules.apply(r, hist, o.rule, o.times, decayFactor)
	if o.raisesFloor && category >= CategoryProtocol { // a rule configured with zero points has no category
		s.rules.moveFloor(r, category, r.scores[category]-oldScores[category])
	}
	if o.rapidRetries > 0 {
		category = s.rules.apply(r, hist, o.rapidRule, float64(o.rapidRetries), decayFactor)
	}
	if s.keys.isMultiAddress(k) && s.isPenalizedForNeighbors(r, e.Source, before) {
		return false
	}
	more := networkPoints(decayed, r.highestScore()-before, o.newToNetwork)
	return s.evaluateNetworks(k, r, hist, more, at, nowSec, now, v) || s.evaluate(k, r, hist, category, at, nowSec, now, v)
}

// evaluate writes a verdict to v and returns true if the source has reached the threshold. category is that of its last
// offence.
func (s *Scorer) evaluate(k key, r *record, hist *offenceHistory, category Category, at, nowSec uint32, now time.Time, v *Verdict) bool {
	category, points := s.decidingScore(k, r, category)
	if !s.rules.reachesThreshold(points) || s.cfg.isTooOld(at, nowSec) {
		return false
	}
	cause, p := s.blockCause(k, r, hist, category), s.keys.prefix(k)
	if s.cfg.Blocked != nil && s.cfg.Blocked(p, cause.Scope(), now) {
		return false
	}
	if category != CategoryBruteForce && s.cfg.AwaitPeers != nil && s.cfg.AwaitPeers(p, now) {
		return false
	}
	*v = Verdict{Prefix: p, Source: p, Cause: cause, Scope: cause.Scope(), Since: now, PriorBlocks: int(r.priorBlocks)}
	seconds := s.cfg.blockSeconds(s.cfg.BlockDuration, r.priorBlocks)
	if limit := uint32(NewInstallBlockDuration / time.Second); s.isNewInstall(nowSec) && seconds > limit {
		seconds, v.Shortened = limit, true
	}
	v.Until = timeFromUnix(nowSec + seconds)
	s.fillEvidence(k, r, hist, &v.Evidence)
	return true
}

// A new installation does not yet know where its users log in from, so a password change looks like an attack. During
// NewInstallPeriod it therefore blocks no networks, and blocks a source only for NewInstallBlockDuration. Such a block
// does not lengthen later ones.
const (
	NewInstallPeriod        = 3 * 24 * time.Hour
	NewInstallBlockDuration = 3 * time.Hour
)

func (s *Scorer) isNewInstall(now uint32) bool {
	return s.installedAt > 0 && (now < s.installedAt || time.Duration(now-s.installedAt)*time.Second < NewInstallPeriod)
}

// SetInstallTime sets the time at which the scorer's history starts. Events from older logs move that time back.
func (s *Scorer) SetInstallTime(at time.Time) { s.installedAt = unixSeconds(at) }

// InstallTime returns the time at which the scorer's history starts, or the zero time if SetInstallTime was not called.
func (s *Scorer) InstallTime() time.Time { return timeFromUnix(s.installedAt) }

// decidingScore returns the category by which a source is evaluated, and its points. It prefers first if that reaches
// the threshold, then any other category that does, and otherwise the one with the most points.
func (s *Scorer) decidingScore(k key, r *record, first Category) (Category, float64) {
	best, points := first, s.categoryPoints(k, r, first)
	for c := Category(0); c < numCategories && !s.rules.reachesThreshold(points); c++ {
		if p := s.categoryPoints(k, r, c); p > points {
			best, points = c, p
		}
	}
	if best != CategoryBruteForce && points > 0 {
		points += s.peers.points(k, r.updatedAt)
	}
	if p := s.untrustedComplaintPoints(k, r); p > max(0, points) {
		return CategorySpam, p
	}
	return best, points
}

// RecordBlock records that a verdict has led to a block, so that the next block lasts longer. It ignores a source that
// merely failed on an account under a distributed brute-force attack, because that may have been the account's owner.
func (s *Scorer) RecordBlock(v *Verdict) {
	if v.Evidence.BruteForceSources > 0 || v.List != 0 {
		return
	}
	if v.Prefix != v.Source {
		s.networks.recordBlock(v.Prefix)
		return
	}
	k := s.keys.sourceKey(v.Prefix.Addr())
	slot, ok := s.sources.lookup(k)
	if !ok {
		return
	}
	r := s.sources.recordAt(slot)
	if r.priorBlocks < math.MaxUint8 && !v.Shortened {
		r.priorBlocks++
	}
	if v.Prefix.Bits() > s.keys.sourceBits(v.Prefix) {
		s.rules.halve(r) // other addresses in the source must not be blocked for the same offences
	} else {
		s.rules.setFloorsAfterBlock(r, s.site.hasUsers(k, r), v.Shortened)
	}
	s.sources.dirty.add(slot)
}
