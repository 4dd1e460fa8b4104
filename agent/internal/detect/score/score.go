// Package score adds up what each source does, and says when one is to be blocked. It gets the events of package maillog and what others
// know of a source, and returns a Verdict. It blocks nothing: whether there is a block is for package policy.
//
//	event -> rule (offence.go, credit.go) -> points (rules.go) -> balances of the source (rulebook.go) -> Verdict (score.go)
//
// A source is an IPv4 address or, by default, an IPv6 /64. It has a balance for each Charge. Offences raise it, accepted mail and
// logins lower it, and it fades. The source is blocked when a balance reaches the threshold. What others would lose by a block is
// in site.go.
package score

import (
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Config is what New needs. Start from DefaultConfig. The zero value of a field means its default, but for Weights and Seed.
type Config struct {
	Threshold  float64                   // points
	HalfLife   time.Duration             // of points against a source
	For        time.Duration             // how long the first block lasts
	Max        time.Duration             // how long the longest block lasts; each repetition doubles For up to this
	IPv6Prefix int                       // bits, 16 to 128
	Weights    [maillog.NumKinds]float64 // by kind of event, as 0.1.0 had them; one that differs from DefaultWeights scales its rules
	Points     map[string]float64        // by name of a rule
	Sources    int                       // how many sources are remembered; each takes about 70 bytes
	Seed       uint64                    // of the table; keep it secret, or an attacker can choose addresses that collide
	// Blocked says whether packets of a source to the ports of a scope are dropped already. nil: never.
	Blocked func(source netip.Prefix, scope block.Scope, now time.Time) bool
	// Wait says that a source must not be judged before the other nodes of the cluster have answered. Elsewhere judges it then. Wait is not
	// called for login attacks, of which other nodes say nothing. nil: never.
	Wait func(source netip.Prefix, now time.Time) bool
	// HeldBack, if not nil, is called for a network that would be blocked if the installation were not new.
	HeldBack func(network netip.Prefix)
}

// DefaultConfig returns the defaults.
func DefaultConfig() Config {
	return Config{Threshold: 100, HalfLife: 90 * time.Minute, For: 72 * time.Hour, Max: 168 * time.Hour, IPv6Prefix: 64,
		Weights: DefaultWeights(), Sources: 1 << 20}
}

// complete sets what is missing or impossible to its default.
func (cfg *Config) complete() {
	d := DefaultConfig()
	if !(cfg.Threshold > 0) {
		cfg.Threshold = d.Threshold
	}
	if cfg.HalfLife < time.Second {
		cfg.HalfLife = d.HalfLife
	}
	if cfg.For < time.Second {
		cfg.For = d.For
	}
	if cfg.Max < cfg.For {
		cfg.Max = max(d.Max, cfg.For)
	}
	if cfg.IPv6Prefix == 0 {
		cfg.IPv6Prefix = d.IPv6Prefix
	}
	cfg.IPv6Prefix = min(max(cfg.IPv6Prefix, 16), 128)
	if cfg.Sources <= 0 {
		cfg.Sources = d.Sources
	}
	cfg.Sources = min(cfg.Sources, 1<<24)
	for k, w := range cfg.Weights {
		if !(w > 0) || w > 1e6 {
			cfg.Weights[k] = 0
		}
	}
}

// term is how many seconds a block lasts after so many repetitions, if the first one lasted d.
func (cfg *Config) term(d time.Duration, repeat uint8) uint32 {
	for ; repeat > 0 && d < cfg.Max; repeat-- {
		d *= 2
	}
	return uint32(min(d, cfg.Max) / time.Second)
}

// tooOld says whether something that happened at a time and is read now is too old for a verdict.
func (cfg *Config) tooOld(at, now uint32) bool {
	return now > at && time.Duration(now-at)*time.Second > cfg.HalfLife
}

const (
	creditHalfLife = 7 * 24 * time.Hour // of points for a source
	clockSlack     = 300                // seconds that a time may be ahead of now; beyond that a clock was wrong
	maxCount       = 1e5                // events that one line may stand for
)

// Verdict says: block Prefix on the ports of Scope until Until, because of Cause.
type Verdict struct {
	Prefix   netip.Prefix `json:"prefix"` // a source, or a /24, /56 or /48 in which many sources offended
	Source   netip.Prefix `json:"source"` // the source whose offence led to it
	Cause    block.Cause  `json:"cause"`
	Scope    block.Scope  `json:"scope"`
	Since    time.Time    `json:"since"`
	Until    time.Time    `json:"until"`         // whole seconds
	Repeat   int          `json:"repeat"`        // earlier blocks of this source, as far as they are remembered
	List     uint16       `json:"list,omitzero"` // see block.Entry.List; such a verdict is not of the score
	Evidence Evidence     `json:"evidence"`
	// Shortened reports that the block lasts only three hours because the installation is new.
	Shortened bool `json:"shortened,omitempty"`
}

// Scorer keeps the balances of all sources. It is for one goroutine at a time.
type Scorer struct {
	cfg        Config
	keys       keys
	rules      rulebook
	sources    table      // what is known of each source
	networks   networks   // ... and of the networks in which sources offended
	site       site       // whom we write to, who gets mail, and which blocks would hurt
	peers      peers      // what other nodes know of sources
	complaints complaints // what users have against sources
	first      bool       // see SpeaksFirst
	began      uint32     // see Installed; 0: long ago
}

// New returns a scorer that knows nothing yet. Its memory grows with the number of sources, up to cfg.Sources.
func New(cfg Config) *Scorer {
	cfg.complete()
	s := &Scorer{cfg: cfg, keys: keys{cfg.Seed, cfg.IPv6Prefix}}
	s.rules.init(&s.cfg)
	s.sources.init(s.keys, cfg.Sources)
	s.networks.init(s.keys, &s.rules, cfg.Sources)
	s.site.init(s.keys)
	s.peers.rules, s.complaints.rules = &s.rules, &s.rules
	return s
}

// Len returns how many sources are known.
func (s *Scorer) Len() int { return s.sources.used }

// Observe takes in one event, read at now. It returns a verdict if there is one to give.
func (s *Scorer) Observe(e *maillog.Event, now time.Time) (v Verdict, ok bool) {
	ok = s.ObserveInto(e, now, &v)
	return v, ok
}

// Minds says whether events of a kind can change anything. It does not speak of events that are Undone.
func (s *Scorer) Minds(k maillog.Kind) bool {
	switch k {
	case maillog.None:
		return false
	case maillog.Delivered, maillog.AuthSuccess, maillog.Recipient, maillog.Written:
		return true
	}
	return k < maillog.NumKinds && (s.rules.weighs(k) || countSlot[k] > 0)
}

// ObserveInto is Observe for callers with many events. Verdicts are large and rare, so it writes to v only if there is one.
func (s *Scorer) ObserveInto(e *maillog.Event, now time.Time, v *Verdict) bool {
	if e.Kind == maillog.None || e.Kind >= maillog.NumKinds || !e.Source.IsValid() {
		return false
	}
	at, nowSec := eventTimes(e, now)
	s.began = min(s.began, at)
	k := s.keys.of(e.Source)
	h := s.keys.hash(k)
	switch e.Kind {
	case maillog.Delivered, maillog.AuthSuccess, maillog.Recipient:
		s.credit(k, h, e, at, nowSec)
		return false
	case maillog.Written:
		s.site.noteWritten(h, e, at)
		return false
	}
	if e.Undone && !e.Submission {
		s.takeBack(k, h, at, nowSec)
	}
	if !s.rules.weighs(e.Kind) {
		s.sources.count(k, h, e)
		return false
	}
	if s.keys.coversMany(k) && s.blockedAlone(k, e, now) {
		return false
	}
	slot, r, isNew := s.sources.open(k, h, at, false)
	who := offender{record: r, key: k, hash: h, gap: int64(at) - int64(r.at)}
	if isNew {
		who.gap = math.MaxInt32
	}
	if who.offenceGap = who.gap; e.Kind == maillog.AuthFailure {
		if l := s.sources.ledger(slot, h, r); l != nil {
			who.offenceGap = max(who.gap, int64(at)-int64(l.last)) // l.last may be from a wrong clock
		}
	}
	decayed := r.highest() * float32(s.rules.badFades.left(uint32(max(0, who.gap)))) // as if it had no floors
	worth := s.rules.badFades.left(s.rules.forward(r, at, nowSec))
	before := r.highest()
	o := s.site.offence(who, e, s.cfg.Weights[e.Kind])
	l := s.sources.ledgers.open(slot, h, r, at)
	l.count(e.Kind, o.count)
	balance := r.balance
	charge := s.rules.apply(r, l, o.rule, o.times, worth)
	if o.raisesFloor && charge >= NoServer { // the config can set the rule to no points, and so to no charge
		s.rules.moveFloor(r, charge, r.balance[charge]-balance[charge])
	}
	if o.hammers > 0 {
		charge = s.rules.apply(r, l, o.hammerRule, float64(o.hammers), worth)
	}
	if s.keys.coversMany(k) && s.blamesNeighbor(r, e.Source, before) {
		return false
	}
	more := networkPoints(decayed, r.highest()-before, o.newToNetwork)
	return s.judgeNetworks(k, r, l, more, at, nowSec, now, v) || s.judge(k, r, l, charge, at, nowSec, now, v)
}

// judge gives the verdict on a source if it has reached the threshold. charge is that of its last offence.
func (s *Scorer) judge(k key, r *record, l *ledger, charge Charge, at, nowSec uint32, now time.Time, v *Verdict) bool {
	charge, points := s.score(k, r, charge)
	if !s.rules.enough(points) || s.cfg.tooOld(at, nowSec) {
		return false
	}
	cause, p := s.cause(k, r, l, charge), s.keys.prefix(k)
	if s.cfg.Blocked != nil && s.cfg.Blocked(p, cause.Scope(), now) {
		return false
	}
	if charge != Passwords && s.cfg.Wait != nil && s.cfg.Wait(p, now) {
		return false
	}
	*v = Verdict{Prefix: p, Source: p, Cause: cause, Scope: cause.Scope(), Since: now, Repeat: int(r.repeat)}
	term := s.cfg.term(s.cfg.For, r.repeat)
	if limit := uint32(NewInstallFor / time.Second); s.young(nowSec) && term > limit {
		term, v.Shortened = limit, true
	}
	v.Until = when(nowSec + term)
	s.evidence(k, r, l, &v.Evidence)
	return true
}

// A new installation does not yet know where its users log in from, and a change of passwords looks like an attack. In
// its first days it therefore blocks no network, and a source only for NewInstallFor. Such a block is not counted as a repeat.
const (
	NewInstallPeriod = 3 * 24 * time.Hour
	NewInstallFor    = 3 * time.Hour
)

func (s *Scorer) young(now uint32) bool {
	return s.began > 0 && (now < s.began || time.Duration(now-s.began)*time.Second < NewInstallPeriod)
}

// Installed says that the score knows nothing from before a time. Events from older logs move it back.
func (s *Scorer) Installed(at time.Time) { s.began = unix(at) }

// Began returns that time, zero if Installed was not called.
func (s *Scorer) Began() time.Time { return when(s.began) }

// score returns the charge by which a source is judged, and its points. It is first if that reaches the threshold, else another
// one that does, else the one with the most points.
func (s *Scorer) score(k key, r *record, first Charge) (Charge, float64) {
	best, points := first, s.against(k, r, first)
	for c := Charge(0); c < numCharges && !s.rules.enough(points); c++ {
		if p := s.against(k, r, c); p > points {
			best, points = c, p
		}
	}
	if best != Passwords && points > 0 {
		points += s.peers.points(k, r.at)
	}
	if p := s.complaintsAlone(k, r); p > max(0, points) {
		return Spams, p
	}
	return best, points
}

// Entered notes that the block of a verdict was made. The next one lasts longer, unless the source has failed only once or a few times on an
// account that others guess: that may have been its owner.
func (s *Scorer) Entered(v *Verdict) {
	if v.Evidence.GuessedFrom > 0 || v.List != 0 {
		return
	}
	if v.Prefix != v.Source {
		s.networks.entered(v.Prefix)
		return
	}
	k := s.keys.of(v.Prefix.Addr())
	slot, ok := s.sources.lookup(k)
	if !ok {
		return
	}
	r := s.sources.rec(slot)
	if r.repeat < math.MaxUint8 && !v.Shortened {
		r.repeat++
	}
	if v.Prefix.Bits() > s.keys.width(v.Prefix) {
		s.rules.halve(r) // the other addresses of the source must earn a block of their own
	} else {
		s.rules.floorsAfterBlock(r, s.site.hasUsers(k, r), v.Shortened)
	}
	s.sources.changed.add(slot)
}
