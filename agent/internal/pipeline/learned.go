package pipeline

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip/replica"
)

// This file takes in what other members of the cluster have decided, and tells them of the scores here what they ask.

// sparedRules returns never-block rules for sources that many people or much mail of this node depend on, so that blocks of other
// nodes cannot stop them.
func (d *Pipeline) sparedRules() (list []block.Never) {
	if d.Config.Cluster == nil {
		return nil
	}
	d.Mu.Lock()
	defer d.Mu.Unlock()
	for _, s := range d.Scorer.Spared(time.Now()) {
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

// mailFrom returns how much mail of a source this node has accepted lately. A source with offences here gets NoMail.
func (d *Pipeline) mailFrom(p netip.Prefix) replica.Standing {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	a, ok := d.Scorer.Lookup(p.Addr(), time.Now())
	switch {
	case !ok || a.Evidence.Accepted == 0 || a.Evidence.Score >= a.Evidence.Threshold/4:
		return replica.NoMail
	case a.Evidence.Accepted >= muchMail:
		return replica.MuchMail
	}
	return replica.SomeMail
}

// senderCount returns how many sources have sent accepted mail.
func (d *Pipeline) senderCount() int {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	return d.Scorer.Senders()
}

// learned handles entries of other nodes after they are in the table: log, audit trail, scores and open sessions.
func (d *Pipeline) learned(list []block.Entry) {
	now := time.Now()
	suspended := d.Table.Suspended()
	d.Mu.Lock()
	defer d.Mu.Unlock()
	if s := now.Unix(); s != d.learnedAt {
		d.learnedAt, d.learnedN = s, 0
	}
	for i := range list {
		e := &list[i]
		if slices.Contains(suspended, e.Origin) {
			continue
		}
		switch e.Kind {
		case block.Block:
			if e.List != 0 && !d.Table.RefusesBy(e.List) {
				continue // it does not count here
			}
			if d.Desk.Elsewhere(e) {
				d.Never.Soon()
				continue
			}
			d.Ports.Blocked(e.Prefix)
			d.Parole.Consider(e, now)
			d.Book.Count(e.Prefix, now)
		case block.Clear:
			// Old evidence must not block again what a person has unblocked.
			switch {
			case e.OwnWish():
				d.Scorer.Halve(e.Prefix, now)
				if e.SelfService() {
					d.Desk.LetIn(e)
				}
			case d.Table.ClearedAt(e.Prefix) >= e.Stamp:
				d.clearedLocked(e.Prefix)
			}
		case block.OriginClear:
			if e.Target == d.Node { // at once, because the next offence would block it with the old evidence
				d.ResetLocked([]netip.Prefix{everything4, everything6})
				d.cleared = nil
			}
		}
		if e.Automatic() {
			continue
		}
		if d.learnedN++; d.learnedN <= cluster.MaxLearned {
			d.Keeper.Audit(learnedAudit(e, now))
		}
		if d.learnedN <= cluster.MaxLearnedLines {
			d.Log.Info("by another node", "node", e.Origin, "action", actionOf(e), "prefix", e.Prefix, "target", e.Target)
		}
	}
}

var everything4, everything6 = netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")

// maxCleared is how many prefixes can wait for resetCleared.
const maxCleared = 10_000

func (d *Pipeline) clearedLocked(p netip.Prefix) {
	if q := d.PrefixOf(p.Addr()); p.Bits() >= q.Bits() {
		d.ResetLocked([]netip.Prefix{p})
	} else if len(d.cleared) < maxCleared {
		d.cleared = append(d.cleared, p)
	} else {
		d.cleared = []netip.Prefix{everything4, everything6}
	}
}

// ResetCleared resets the scores in all prefixes that other nodes unblocked. It walks over the scores once for all of them.
func (d *Pipeline) ResetCleared() {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	if len(d.cleared) > 0 {
		d.ResetLocked(d.cleared)
		d.cleared = nil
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

// elsewhereLocked judges a source with what the other members have told about it.
func (d *Pipeline) elsewhereLocked(p netip.Prefix, now time.Time) {
	bad, good := d.Cluster.Elsewhere(p)
	if v, ok := d.Scorer.Elsewhere(p.Addr(), bad, good, now); ok {
		d.JudgeLocked(&v, p.Addr(), now)
	}
	for _, n := range d.Scorer.News() {
		d.Log.Warn(n.Text, "notice", n.Key)
	}
}

// OpenCluster creates the part that speaks with the other members.
func (d *Pipeline) OpenCluster(sockets *fdstore.Sockets) (err error) {
	d.Cluster, err = cluster.New(cluster.Options{
		Config: d.Config, Node: d.Node, Sockets: sockets, Table: d.Table, State: d.Keeper, Known: d.Known, Warnings: d.Alarms, Log: d.Log,
		Accepted: d.mailFrom, Senders: d.senderCount, Score: d.WithScores, Learned: d.learned, Blocked: d.Ports.BlockedAny,
		Judge:    func(p netip.Prefix) { d.Locked(func() { d.elsewhereLocked(p, time.Now()) }) },
		Reset:    func() { d.Locked(func() { d.ResetLocked([]netip.Prefix{everything4, everything6}); d.cleared = nil }) },
		NewRules: func() { d.Never.Soon() }, Guessed: d.Desk.Guessed, HeardGuessed: d.Desk.HeardGuessed,
	})
	return err
}
