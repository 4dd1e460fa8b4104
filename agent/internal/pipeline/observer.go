package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// An Observer is notified after the pipeline has done its own work. A panic in an observer is counted and has no other
// effect. The methods may be called with the pipeline's lock held, so they must be fast and must not call the Pipeline.
// Events are dated by the trusted clock; see Clock.LineTime.
type Observer interface {
	// OnLine receives each log line right after it was parsed. e is nil if the line is not an event. During the
	// backfill, OnLine and OnEvent are called from different goroutines.
	OnLine(parser *maillog.Parser, e *maillog.Event, at Clock)
	// OnEvent receives each scored event, and returns any sources that take part in a distributed brute-force attack.
	OnEvent(e *maillog.Event, at Clock) []BruteForcer
	// OnBlock is called for each automatic block that this node creates.
	OnBlock(v *score.Verdict, source netip.Addr, res *block.Result, now time.Time)
	// OnExempt is called when the policy decides not to block a source despite its score, at most once an hour per
	// source.
	OnExempt()
	// OnReset receives prefixes whose scores were reset by an unblock.
	OnReset(list []netip.Prefix)
	// OnRemote receives the blocks and self-service delistings that peers have replicated to this node. It reports
	// whether the observer has added an allowlist rule so that the peer's block does not apply on this host.
	OnRemote(e *block.Entry) (exempt bool)
}

// A BruteForcer is one of the many addresses that guess passwords for the same account in a distributed brute-force
// attack.
type BruteForcer struct {
	Addr          netip.Addr
	AttackerCount int       // number of addresses attacking the account
	Until         time.Time // expiry of the block
}

// Subscribe adds an observer.
func (p *Pipeline) Subscribe(o Observer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.observers = append(p.observers, o)
}

// notifyLocked calls f for each observer.
func (p *Pipeline) notifyLocked(f func(Observer)) { p.notify(p.observers, f) }

func (p *Pipeline) notify(observers []Observer, f func(Observer)) {
	for _, o := range observers {
		p.opts.Panics.Guard("notification", func() { f(o) })
	}
}

// notifyEventLocked passes an event to the observers, and blocks the brute-force sources that they return.
func (p *Pipeline) notifyEventLocked(e *maillog.Event, at Clock) {
	var guessers []BruteForcer
	p.notifyLocked(func(o Observer) { guessers = append(guessers, o.OnEvent(e, at)...) })
	for _, g := range guessers {
		if source := p.opts.Config.SourceOf(g.Addr); !p.opts.Table.Blocks(source, block.AuthBrute.Scope(), at.Now) {
			v := p.scorer.BruteForceVerdict(source, g.Addr, g.AttackerCount, g.Until, at.Now)
			p.EvaluateLocked(&v, g.Addr, at.Now)
		}
	}
}
