package pipeline

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file takes in what other members of the cluster have decided, and tells them of the scores here what they ask.

// SharedSourceRules returns never-block rules for sources that many people or much mail of this node depend on, so that blocks of other
// nodes cannot stop them.
func (p *Pipeline) SharedSourceRules() (list []block.Never) {
	if p.o.Config.Cluster == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.scorer.Spared(time.Now()) {
		n := block.Never{Prefix: s.Prefix, Rule: s.Why, Sender: true}
		if s.Logins {
			n.Ports = block.ScopeSubmission
		}
		list = append(list, n)
	}
	return list
}

// muchMail is how many accepted messages cannot be chance. The number of messages is halved every week.
const muchMail = 20

// AcceptedMail returns how much mail of a source this node has accepted lately. A source with offences here gets NoMail.
func (p *Pipeline) AcceptedMail(prefix netip.Prefix) replica.Standing {
	p.mu.Lock()
	defer p.mu.Unlock()
	a, ok := p.scorer.Lookup(prefix.Addr(), time.Now())
	switch {
	case !ok || a.Evidence.Accepted == 0 || a.Evidence.Score >= a.Evidence.Threshold/4:
		return replica.NoMail
	case a.Evidence.Accepted >= muchMail:
		return replica.MuchMail
	}
	return replica.SomeMail
}

// SenderCount returns how many sources have sent accepted mail.
func (p *Pipeline) SenderCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.scorer.Senders()
}

// OnRemoteEntries handles entries of other nodes after they are in the table: log, audit trail, scores and open sessions.
func (p *Pipeline) OnRemoteEntries(list []block.Entry) {
	now := time.Now()
	suspended := p.o.Table.Suspended()
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := now.Unix(); s != p.remoteAt {
		p.remoteAt, p.remoteCount = s, 0
	}
	for i := range list {
		e := &list[i]
		if slices.Contains(suspended, e.Origin) {
			continue
		}
		switch e.Kind {
		case block.Block:
			if e.List != 0 && !p.o.Table.RefusesBy(e.List) {
				continue // it does not count here
			}
			if p.notifyRemoteLocked(e) {
				p.o.RulesChanged()
				continue
			}
			p.o.Ports.Blocked(e.Prefix)
			p.o.Probation.Consider(e, now)
			p.o.Registry.Count(e.Prefix, now)
		case block.Clear:
			// Old evidence must not block again what a person has unblocked.
			switch {
			case e.OwnWish():
				p.scorer.Halve(e.Prefix, now)
				if e.SelfService() {
					p.notifyRemoteLocked(e)
				}
			case p.o.Table.ClearedAt(e.Prefix) >= e.Stamp:
				p.clearedLocked(e.Prefix)
			}
		case block.OriginClear:
			if e.Target == p.o.Node { // at once, because the next offence would block it with the old evidence
				p.resetAllLocked()
			}
		}
		if e.Automatic() {
			continue
		}
		if p.remoteCount++; p.remoteCount <= cluster.MaxLearned {
			p.o.State.Audit(learnedAudit(e, now))
		}
		if p.remoteCount <= cluster.MaxLearnedLines {
			p.o.Log.Info("by another node", "node", e.Origin, "action", actionOf(e), "prefix", e.Prefix, "target", e.Target)
		}
	}
}

var everything4, everything6 = netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")

// maxCleared is how many prefixes can wait for resetCleared.
const maxCleared = 10_000

func (p *Pipeline) clearedLocked(prefix netip.Prefix) {
	if q := p.o.Config.SourceOf(prefix.Addr()); prefix.Bits() >= q.Bits() {
		p.resetLocked([]netip.Prefix{prefix})
	} else if len(p.cleared) < maxCleared {
		p.cleared = append(p.cleared, prefix)
	} else {
		p.cleared = []netip.Prefix{everything4, everything6}
	}
}

// ResetCleared resets the scores in all prefixes that other nodes unblocked. It walks over the scores once for all of them.
func (p *Pipeline) ResetCleared() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.cleared) > 0 {
		p.resetLocked(p.cleared)
		p.cleared = nil
	}
}

func actionOf(e *block.Entry) string {
	switch e.Kind {
	case block.Clear:
		return "unblock"
	case block.OriginClear:
		return "origin clear"
	}
	return e.Kind.String()
}

// ByOwnWish is what the audit trail says of a blocked sender who let himself in.
const ByOwnWish = "let in by his own wish"

func learnedAudit(e *block.Entry, now time.Time) store.Audit {
	a := store.Audit{Time: now.UTC(), Who: "node " + e.Origin, Action: actionOf(e), Prefix: e.Prefix}
	switch {
	case e.Target != "":
		a.Detail = "all that host " + e.Target + " said"
	case e.SelfService(): // releases up to 0.3.0 do not mark the others
		a.Detail = ByOwnWish + ", or since his mail was accepted"
	case e.OwnWish():
		a.Detail = "its mail was accepted on probation, or a DNSBL no longer lists it"
	}
	return a
}

// applyRemoteLocked judges a source with what the other members have told about it.
func (p *Pipeline) applyRemoteLocked(prefix netip.Prefix, now time.Time) {
	bad, good := p.o.Cluster.Elsewhere(prefix)
	if v, ok := p.scorer.Elsewhere(prefix.Addr(), bad, good, now); ok {
		p.EvaluateLocked(&v, prefix.Addr(), now)
	}
	p.logNoticesLocked()
}

// ApplyRemote evaluates a source again, because other nodes have sent their scores for it.
func (p *Pipeline) ApplyRemote(source netip.Prefix) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applyRemoteLocked(source, time.Now())
}

// ResetAll resets the scores of all sources.
func (p *Pipeline) ResetAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resetAllLocked()
}

func (p *Pipeline) resetAllLocked() {
	p.resetLocked([]netip.Prefix{everything4, everything6})
	p.cleared = nil
}

// notifyRemoteLocked passes an entry of another node to the observers, and reports whether one exempts its source.
func (p *Pipeline) notifyRemoteLocked(e *block.Entry) (exempt bool) {
	p.notifyLocked(func(o Observer) { exempt = o.OnRemote(e) || exempt })
	return exempt
}
