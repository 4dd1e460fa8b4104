package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/dnszone"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file connects package refusals: log lines go in, and whom the mail server refuses by a DNS list goes to the judge.

// RefusalsKey is where the state file has what is known of these lists.
const RefusalsKey = "refusals"

// NewRefusals returns nil if the config names its own lists, or wants none.
func NewRefusals(core *Pipeline, r dnslist.Resolver) *mtareject.Tracker {
	cfg := core.Config
	if !cfg.DNS.FindLists || cfg.Weights[maillog.DNSBLReject] == 0 {
		core.Table.SetRefusing(nil, time.Now())
		return nil
	}
	own := ""
	if cfg.DNS.Publish != nil {
		own = cfg.DNS.Publish.Zone
	}
	b := mtareject.New(mtareject.Options{
		Resolver: r, Private: cfg.Block.Private, Published: dnszone.TestEntry, Own: own, Saved: core.Keeper.Saved(RefusalsKey), Log: core.Log,
		Settings: mtareject.AskPostfix, Known: core.knownMailer, Confirmed: core.RefusedByList,
		Enforce: func(zones []string) {
			var numbers []uint16
			for _, z := range zones {
				numbers = append(numbers, dnslist.ListNumber(z))
			}
			core.Table.SetRefusing(numbers, time.Now())
		},
	})
	core.Keeper.Register(RefusalsKey, b.Save)
	return b
}

// knownMailer reports whether a source is known for good mail or for people who log in.
func (d *Pipeline) knownMailer(a netip.Addr) bool {
	now := time.Now()
	if d.Known.Of(a, d.Steady(now)).Known() {
		return true
	}
	d.Mu.Lock()
	defer d.Mu.Unlock()
	acc, ok := d.Scorer.Lookup(a, now)
	return ok && (acc.Evidence.Accepted > 0 || acc.Evidence.Logins > 0)
}

// RefusedByList passes a source to the judge that the mail server refuses by a DNS list, if the list confirms it.
func (d *Pipeline) RefusedByList(r mtareject.Refusal) {
	defer d.Mishaps.Recover("DNS answer", nil)
	now := time.Now()
	p := d.PrefixOf(r.Source)
	v := score.Verdict{Prefix: p, Source: p, Cause: block.DNSBL, Scope: block.ScopeMX, Since: now, Until: now.Add(mtareject.Lasts), List: dnslist.ListNumber(r.List)}
	v.Evidence = score.Evidence{Lists: r.Words, First: r.First, Last: r.Last}
	v.Evidence.Counts[maillog.DNSBLReject] = uint32(r.Sessions)
	d.Mu.Lock()
	defer d.Mu.Unlock()
	c := policy.Case{Verdict: &v, Source: r.Source, Now: now}
	d.judgedLocked(&c, d.Judges.Enter(&c))
}

// RefusalStatus adds the lists by which the mail server refuses.
func (d *Pipeline) RefusalStatus(s *control.Status, warnings map[string]string) {
	if d.Refusals == nil {
		return
	}
	if s.DNS == nil {
		s.DNS = &control.DNS{Lists: []control.DNSList{}}
	}
	for _, l := range d.Refusals.Status() {
		x := listStatus(&l.ZoneStatus)
		x.Refuses, x.Blocks, x.Reason = true, l.Blocks, l.Why
		if l.Trouble != "" {
			x.Reason, x.Hint = l.Trouble, l.Cure
			warnings["refusals "+l.Zone] = "the mail server refuses clients by the DNS list " + l.Zone + ", and mxshield blocks nobody more for it, because " + l.Trouble + control.InBrackets(l.Cure)
		}
		s.DNS.Lists = append(s.DNS.Lists, x)
	}
}
