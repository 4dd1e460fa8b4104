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
	"github.com/mxshield/mxshield/agent/internal/detect/evidence"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
)

// This file reports locally blocked sources to AbuseIPDB and queries AbuseIPDB for the lookup command.

// openAbuseIPDB reads the API key and sets up the client. If there is no key, abuse reports by mail still work.
func (r *Reporter) openAbuseIPDB() {
	c := r.opts.AbuseIPDB
	if c.KeyFile == "" {
		return
	}

	key, err := privsep.ReadKeyFile(c.KeyFile)
	if err != nil {
		r.opts.Warnings.Warn("abuseipdb", "AbuseIPDB lookups and reports are disabled", err)
		return
	}
	r.abuseIPDB = NewAbuseIPDB(AbuseIPDBURL, key, control.AgentName())

	if !c.Report || r.opts.DryRun {
		return
	}
	policy := Policy{
		MayReport: func(a netip.Addr) bool {
			return !r.opts.IsFilteringOff() && r.checkReportable(a, time.Now()) == nil
		},
		UnblockedSince: r.unblockedSince,
	}
	r.Outbox = NewOutbox(r.abuseIPDB, policy, r.opts.State.TakePersistedValue(outboxKey))
	r.opts.State.Register(outboxKey, r.Outbox.Save)
}

// unblockedSince reports whether an operator has unblocked or allowlisted the address a since the given time.
// Self-service delisting does not count, because an attacker can use it too.
func (r *Reporter) unblockedSince(a netip.Addr, since time.Time) bool {
	return slices.ContainsFunc(r.opts.Table.CoveringEntries(netip.PrefixFrom(a, a.BitLen())), func(e block.Entry) bool {
		return e.CanUnblock() && !e.IsDelisting() && e.Stamp >= block.StampAt(since)
	})
}

// reportableCauses lists the block causes that are reported to third parties. Blocks based on DNSBLs and feeds are not
// first-hand evidence, and the evidence for the remaining causes is too weak.
var reportableCauses = []block.Cause{block.Dictionary, block.RelayProbe, block.AuthBrute, block.Trap}

// ReportBlock queues a report about a source that this host has just blocked, unless the block was only renewed or is
// based on old log lines.
func (r *Reporter) ReportBlock(v *score.Verdict, source netip.Addr, res *block.Result, now time.Time) {
	if r == nil || r.Outbox == nil || r.opts.IsFilteringOff() {
		return
	}
	if res.Already || !slices.Contains(reportableCauses, v.Cause) {
		return
	}
	isRecent := now.Sub(v.Evidence.Last) < notify.MaxAttackEventAge
	isSingleClient := v.Prefix == v.Source && v.Source.Contains(source)
	if !isRecent || !isSingleClient || source.IsPrivate() {
		return
	}

	trustedNow := r.opts.Table.TrustedNow(now)
	observed := redactEvidence(source, evidence.ForAPI(v.Prefix, &v.Evidence, nil))
	if report := NewIPReport(observed, trustedNow); report != nil {
		r.Outbox.Add(report, trustedNow)
	}
}

// Run sends the queued reports to AbuseIPDB until ctx is done.
func (r *Reporter) Run(ctx context.Context) {
	if r.Outbox == nil {
		return
	}

	const sendInterval = 5 * time.Second
	task.Every(ctx, sendInterval, func(time.Time) {
		if r.Outbox.ProcessNext(ctx, r.opts.Table.TrustedNow(time.Now())) {
			r.opts.State.ScheduleCommit()
		}
	})
}

// Status adds the state of the AbuseIPDB outbox to the agent's status and warnings.
func (r *Reporter) Status(to *control.Status, warnings map[string]string) {
	if r.Outbox == nil {
		return
	}

	s := r.Outbox.Status(r.opts.Table.TrustedNow(time.Now()))
	to.AbuseIPDB = &s.AbuseIPDBStatus
	if s.Problem != "" && !s.RateLimited {
		warnings["abuseipdb reports"] = fmt.Sprintf("cannot send reports to AbuseIPDB (%s queued, next attempt at %s): %s",
			hint.Count(s.Waiting, "report", "reports"), control.LocalTime(s.Next), s.Problem)
	}
}

// LookupScore queries AbuseIPDB about an IP address for the lookup command. It returns nil if there is no API key.
func (r *Reporter) LookupScore(ctx context.Context, a netip.Addr) *control.AbuseIPDB {
	if r == nil || r.abuseIPDB == nil || a.IsPrivate() || !a.IsGlobalUnicast() {
		return nil
	}

	s, err := r.abuseIPDB.Check(ctx, a)
	if err != nil {
		return &control.AbuseIPDB{Problem: hint.Text(err)}
	}
	return &control.AbuseIPDB{
		Confidence: s.Confidence,
		Reports:    s.Reports,
		Reporters:  s.Reporters,
		Last:       s.LastReported,
	}
}
