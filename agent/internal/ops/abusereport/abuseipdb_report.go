package abusereport

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
)

// This file reports to AbuseIPDB what this host blocks, and asks there for lookup.

// openAbuseIPDB reads the key. Without one everything else works.
func (r *Reporter) openAbuseIPDB() {
	c, k := r.o.Config.AbuseIPDB, r.o.State
	if c.KeyFile == "" {
		return
	}
	key, err := privsep.ReadKeyFile(c.KeyFile)
	if err != nil {
		r.o.Warnings.Warn("abuseipdb", "AbuseIPDB is neither asked nor told", err)
		return
	}
	r.service = NewAbuseIPDB(AbuseIPDBURL, key, control.AgentName())
	if c.Report && !r.o.Config.DryRun {
		may := func(a netip.Addr) bool { return !r.o.Off() && r.mayReport(a, false, time.Now()) == nil }
		r.Outbox = NewOutbox(r.service, Rules{May: may, Undone: r.undone}, k.Saved(outboxKey))
		k.Register(outboxKey, r.Outbox.Save)
	}
}

// undone says whether a person has let a source in after a time. A sender who ended his block himself may be an attacker all the same.
func (r *Reporter) undone(a netip.Addr, since time.Time) bool {
	return slices.ContainsFunc(r.o.Table.About(netip.PrefixFrom(a, a.BitLen())), func(e block.Entry) bool {
		return e.Opens() && !e.OwnWish() && e.Stamp >= block.StampAt(since)
	})
}

// reported says which causes strangers hear of. DNS lists and feeds are no evidence of ours, and the others are too weak.
var reported = map[block.Cause]bool{block.Dictionary: true, block.RelayProbe: true, block.AuthBrute: true, block.Trap: true}

// Blocked reports a source that this host has just blocked, unless the block was only renewed or the log is old. The core's lock is
// held.
func (r *Reporter) Blocked(v *score.Verdict, source netip.Addr, res *block.Result, now time.Time) {
	switch {
	case r == nil || r.Outbox == nil || r.o.Off() || res.Already || !reported[v.Cause] || v.Evidence.Accepted > 0:
		return
	case now.Sub(v.Evidence.Last) >= notify.Backlog || v.Prefix != v.Source || !v.Source.Contains(source) || source.IsPrivate():
		return
	}
	if n := NoticeOf(outsideEvidence(source, policy.Evidence(v.Prefix, &v.Evidence, nil)), now); n != nil {
		r.Outbox.Add(n, now)
	}
}

// Run sends what waits for AbuseIPDB until ctx ends.
func (r *Reporter) Run(ctx context.Context) {
	if r.Outbox == nil {
		return
	}
	const pace = 5 * time.Second
	task.Every(ctx, pace, func(time.Time) {
		if r.Outbox.Step(ctx, time.Now()) {
			r.o.State.ScheduleCommit()
		}
	})
}

// Status adds how the reports fare.
func (r *Reporter) Status(to *control.Status, warnings map[string]string) {
	if r.Outbox == nil {
		return
	}
	s := r.Outbox.State(time.Now())
	to.AbuseIPDB = &control.Reported{Sent: s.Sent, Waiting: s.Waiting, Problem: s.Problem, Next: s.Next}
	if s.Problem != "" && !s.Limit {
		warnings["abuseipdb reports"] = fmt.Sprintf("%s for AbuseIPDB until %s: %s", hint.Count(s.Waiting, "report waits", "reports wait"), control.LocalTime(s.Next), s.Problem)
	}
}

// Score asks AbuseIPDB about an address, for lookup. It returns nil without a key.
func (r *Reporter) Score(ctx context.Context, a netip.Addr) *control.AbuseIPDB {
	if r == nil || r.service == nil || a.IsPrivate() || !a.IsGlobalUnicast() {
		return nil
	}
	s, err := r.service.Check(ctx, a)
	if err != nil {
		return &control.AbuseIPDB{Problem: hint.Text(err)}
	}
	return &control.AbuseIPDB{Confidence: s.Confidence, Reports: s.Reports, Reporters: s.Reporters, Last: s.Last}
}
