package pipeline

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// The points for the reverse name of a source. They are few, because honest hosts may have none.
const (
	pointsNoName    = 5 // no PTR record
	pointsOtherName = 3 // the names do not lead back to the address
)

// manyWaiting is how many sources may wait for DNS lists before status warns.
const manyWaiting = 5000

// dnsLists asks DNS lists about sources, and looks up their reverse names.
type dnsLists struct {
	core   *Pipeline
	log    *slog.Logger
	alarms *health.Warnings
	some   atomic.Bool        // whether lists are configured; without them only names are looked up
	Engine *dnslist.Engine    // nil if neither lists nor names are needed
	seen   *dnslist.Collector // guarded by the core's lock
}

// NewDNSLists creates the engine only if the config has lists or an allow by domain.
func NewDNSLists(core *Pipeline, r dnslist.Resolver) *dnsLists {
	l := &dnsLists{core: core, log: core.Log, alarms: core.Alarms}
	cfg, saved := core.Config, core.Keeper.Saved(budgetsKey)
	if len(cfg.DNS.Lists) == 0 && !core.Names.ByName() {
		return l
	}
	l.some.Store(len(cfg.DNS.Lists) > 0)
	l.Engine = dnslist.NewEngine(dnslist.Options{
		Lists: l.withKeys(cfg.DNS.Lists), Saved: saved, Resolver: r, Found: l.found, Known: core.KnownSender, Skip: core.neverBlocked, Private: cfg.Block.Private, Log: l.log,
	})
	l.seen = l.Engine.NewCollector()
	core.Keeper.Register(budgetsKey, l.Engine.Save)
	return l
}

// withKeys loads the keys of lists and returns those that can be asked.
func (l *dnsLists) withKeys(all []dnslist.List) []dnslist.List {
	lists := make([]dnslist.List, 0, len(all))
	for _, x := range all {
		if err := x.LoadKey(); err != nil {
			// If the key of one list is missing, the other lists and the shield must work all the same.
			l.alarms.Warn("list "+x.Name, "the DNS list "+x.Name+" is not asked", err)
			continue
		}
		l.alarms.Clear("list " + x.Name)
		lists = append(lists, x)
	}
	return lists
}

// Reload applies the lists of a new config, and changed keys. It returns false if the agent started without lists and so has
// no engine for them.
func (l *dnsLists) Reload(lists []dnslist.List) bool {
	if l.Engine == nil {
		return len(lists) == 0
	}
	l.Engine.SetLists(l.withKeys(lists))
	l.some.Store(len(lists) > 0)
	return true
}

// budgetsKey is where the state file has the number of queries of the day.
const budgetsKey = "dns_budgets"

// Listed reports whether any lists are configured. Without lists only reverse names are looked up.
func (l *dnsLists) Listed() bool { return l.some.Load() }

// Run asks until ctx ends.
func (l *dnsLists) Run(ctx context.Context) error {
	if l.Engine == nil {
		<-ctx.Done()
		return nil
	}
	return l.Engine.Run(ctx)
}

// noTime is the time of an event without a stamp, in seconds.
var noTime = time.Time{}.Unix()

// queueLocked queues the source of an event for the lists, without waiting. It returns true if the event needs no more
// work: a refusal of the mail server because of a list counts only if the list confirms it to us.
func (l *dnsLists) queueLocked(e *maillog.Event, now time.Time) (done bool) {
	if l.Engine == nil || e.Submission { // home users are on these lists, and they log in
		return false
	}
	// A line that is older than the window is history. An agent that reads a log from its beginning must not use up the day's
	// queries. The times are compared in seconds, because subtracting two time.Time would cost more than the rest of this
	// function.
	second, at := now.Unix(), e.Time.Unix()
	old := second-at > int64(l.core.Config.Block.HalfLife/time.Second) && at != noTime
	if e.Kind != maillog.DNSBLReject {
		if e.Kind != maillog.Disconnect && !old {
			l.seen.Add(e.Source, second)
		}
		return false
	}
	// The mail server may query a list for bounces only, so a rejected bounce does not count.
	if !old && !e.Automatic && l.Listed() && l.Engine.Rejected(e.Source, e.Count) {
		l.confirmedLocked(e.Source, e.Count, now)
	}
	return true
}

// confirmedLocked counts refusals by the mail server that our own query has confirmed.
func (l *dnsLists) confirmedLocked(a netip.Addr, n int, now time.Time) {
	if v, ok := l.core.Scorer.Confirmed(a, n, l.core.Config.Weights[maillog.DNSBLReject], now); ok {
		l.core.JudgeLocked(&v, a, now)
	}
}

// found handles the answers of the lists about a source.
func (l *dnsLists) found(f dnslist.Finding) {
	defer l.core.Mishaps.Recover("DNS answer", nil) // recovers after the lock below has been released
	now := time.Now()
	l.core.Waiting.learn(&f)
	if !l.Listed() {
		return // the names were looked up to spare the source, not to accuse it
	}
	l.core.Mu.Lock()
	defer l.core.Mu.Unlock()
	switch f.RDNS {
	case resolve.StateNone:
		if v, ok := l.core.Scorer.Nameless(f.Source, pointsNoName, now); ok {
			l.core.JudgeLocked(&v, f.Source, now)
		}
	case resolve.StateMismatch:
		if v, ok := l.core.Scorer.Nameless(f.Source, pointsOtherName, now); ok {
			l.core.JudgeLocked(&v, f.Source, now)
		}
	}
	if f.Sum > 0 {
		if v, ok := l.core.Scorer.Listed(f.Source, f.Sum, f.Words(), now); ok {
			l.core.JudgeLocked(&v, f.Source, now)
		}
	}
	if f.Rejects > 0 && f.Listed() {
		l.confirmedLocked(f.Source, f.Rejects, now)
	}
	for _, n := range l.core.Scorer.News() {
		l.log.Warn(n.Text, "notice", n.Key)
	}
}

// recent returns the latest answers about a source.
func (l *dnsLists) recent(a netip.Addr) (f dnslist.Finding, ok bool) {
	if l.Engine == nil {
		return f, false
	}
	return l.Engine.Recent(a)
}

// askLists is the gate of the lists. It adds their answers to the verdict. If they recommend the source, more points are needed to
// block it.
func (l *dnsLists) askLists(c *policy.Case) (a policy.Answer) {
	f, ok := l.recent(c.Source)
	if !ok || !l.Listed() {
		return a
	}
	v := c.Verdict
	v.Evidence.ListNumbers = f.Numbers()
	if v.Evidence.Lists == "" {
		v.Evidence.Lists = f.Words()
	}
	t := l.core.Config.Block.Threshold
	if f.Sum >= 0 || v.Prefix != v.Source || v.Cause == block.Trap || v.Evidence.Score >= t+min(-f.Sum, t) { // a welcome never more than doubles the threshold
		return a
	}
	a.Spared = "welcome lists speak for it: " + f.Words()
	return a
}

// DeafLong is how long no DNS server may answer before status warns. At boot they come later than the agent.
const DeafLong = 5 * time.Minute

// Status adds the DNS part to the status, with a warning for each suspended list.
func (l *dnsLists) Status(s *control.Status, warnings map[string]string) {
	if l.Engine == nil {
		return
	}
	r, e := l.core.Resolver.Status(), l.Engine.Status()
	st := &control.DNS{Asked: e.Asked, Dropped: e.Dropped, Waiting: e.Waiting, Queries: r.Queries, Lists: []control.DNSList{}}
	for _, v := range r.Servers {
		st.Resolvers = append(st.Resolvers, control.DNSServer{Server: v.Server.String(), Down: v.Down, Why: v.Why, Failures: v.Failures, Millis: v.Millis})
	}
	if len(r.Servers) > 0 && l.core.Resolver.DeafFor() >= DeafLong {
		warnings["resolvers"] = fmt.Sprintf("no DNS server answers (%s: %s): DNS lists are not asked, and allows by name keep what they have", r.Servers[0].Server, r.Servers[0].Why)
	}
	if e.Waiting > manyWaiting {
		warnings["dns queue"] = fmt.Sprintf("DNS lists answer more slowly than sources come: %d wait, the newest are asked about first. A resolver on this host helps (dns.resolvers)", e.Waiting)
	}
	if r.Problem != "" {
		warnings["resolv.conf"] = "resolv.conf: " + r.Problem
	}
	for _, z := range e.Zones {
		x := listStatus(&z)
		for i, f := range []dnslist.FamilyStatus{z.IPv4, z.IPv6} {
			if f.State != dnslist.Suspended || i == 1 && f.Reason == z.IPv4.Reason {
				continue
			}
			x.Reason, x.Hint = f.Reason, f.Hint
			warnings[fmt.Sprintf("list %s %d", z.Zone, i)] = fmt.Sprintf("the DNS list %s is suspended since %s: %s%s; it is tested again at %s", z.Zone, control.LocalTime(f.Since), f.Reason, control.InBrackets(f.Hint), control.LocalTime(f.Next))
		}
		st.Lists = append(st.Lists, x)
	}
	s.DNS = st
}

func listStatus(z *dnslist.ZoneStatus) control.DNSList {
	return control.DNSList{
		Zone: z.Zone, IPv4: string(z.IPv4.State), IPv6: string(z.IPv6.State), Asked: z.Asked, Listed: z.Listed, Welcomed: z.Welcomed,
		Errors: z.Errors, Skipped: z.Skipped, Left: z.Left, Millis: z.Millis,
	}
}

// Why returns what the lists say about a source, for why.
func (l *dnsLists) Why(a netip.Addr) string {
	f, ok := l.recent(a)
	if !ok {
		return ""
	}
	s := "reverse name " + f.RDNS.String()
	if w := f.Words(); w != "" {
		s = fmt.Sprintf("%s (%+g points together); ", w, f.Sum) + s
	}
	return s
}

// NewFirstLook creates the part that asks the lists before a source is accepted; nil without dns.before_accept.
func (d *Pipeline) NewFirstLook() *preaccept.Checker {
	return preaccept.New(preaccept.Options{
		Config: d.Config, Shield: d.Shield, Lists: d.Lists.Engine, Resolver: d.Resolver, Names: d.Names, Table: d.Table, State: d.Keeper, Warnings: d.Alarms, Log: d.Log,
		Off: func() bool { return d.Power.Off() != nil }, Blocked: d.Ports.Blocked, Score: d.WithScores,
		Spared:      func(a netip.Addr) bool { return d.neverBlocked(a) || d.KnownSender(a) },
		HoldsOwn:    func(p netip.Prefix) (own bool) { d.Locked(func() { own = d.holdsOwnLocked(p) }); return own },
		LookUpAgain: func(a netip.Addr) { d.Locked(func() { d.Waiting.lookUpAgainLocked(a, 0, time.Now()) }) },
	})
}
