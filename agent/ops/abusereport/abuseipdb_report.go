package abusereport

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/ops/notify"
)

// This file connects the Reporter to AbuseIPDB, a public database of abusive IP addresses. When this host blocks a
// source for an attack, ReportBlock puts a report into the Outbox, and Run sends it a few minutes later. LookupScore
// fetches what others have reported about an address.

// openAbuseIPDB reads the API key and sets up the client. If there is no key, abuse reports by mail still work.
func (r *Reporter) openAbuseIPDB() {
	cfg := r.opts.AbuseIPDB
	if cfg.KeyFile == "" {
		return
	}

	key, err := privsep.ReadKeyFile(cfg.KeyFile)
	if err != nil {
		r.opts.Warnings.Warn("abuseipdb", "AbuseIPDB lookups and reports are disabled", err)
		return
	}
	r.abuseIPDB = NewAbuseIPDB(AbuseIPDBURL, key, control.AgentName())

	policy := Policy{
		MayReport:            r.mayReport,
		UnblockedSince:       r.unblockedSince,
		OnWithdrawalRejected: r.warnOfRejectedWithdrawal,
	}
	outbox := NewOutbox(r.abuseIPDB, policy, r.opts.State.TakePersistedValue(outboxKey))

	// An operator may turn reporting off because of wrong reports, which must still be withdrawn.
	if r.sendsReports() || outbox.mayNeedWithdrawals() {
		r.Outbox = outbox
		r.opts.State.Register(outboxKey, outbox.Save)
	}
}

// sendsReports reports whether new reports may go to AbuseIPDB.
func (r *Reporter) sendsReports() bool { return r.opts.AbuseIPDB.Report && !r.opts.DryRun }

func (r *Reporter) warnOfRejectedWithdrawal(addr netip.Addr) {
	text := fmt.Sprintf("AbuseIPDB rejected the withdrawal of the report about %s; "+
		"delete it in your account at abuseipdb.com", addr)
	r.opts.Warnings.WarnEvent("abuseipdb rejection", text, nil)
}

// mayReport reports whether a queued report may be sent. No operator reviews it, so it has more conditions than a mail.
func (r *Reporter) mayReport(ctx context.Context, addr netip.Addr) bool {
	now := time.Now()
	if !r.sendsReports() || r.opts.IsFilteringOff() || r.checkReportable(addr, now) != nil {
		return false
	}
	return !r.mayHaveStaleList(ctx, addr, now) && !r.IsKnownToPeer(ctx, addr)
}

// mayHaveStaleList reports whether a client is blocked for unknown recipients, but may be a mail server within its
// allowance. Such a client is expected to pass a trial.
//
// If the lookup of its name fails temporarily, the client is assumed to have verified reverse DNS.
func (r *Reporter) mayHaveStaleList(ctx context.Context, addr netip.Addr, now time.Time) bool {
	entries := r.opts.Table.CoveringEntries(netip.PrefixFrom(addr, addr.BitLen()))
	facts, decision := r.opts.Engine.AllowanceDecision(addr, now)
	switch {
	case FirstBlock(entries, now).Cause != block.Dictionary:
		return false
	case facts.IsMailServer():
		return !decision.IsBeyond()
	}

	// Not every log shows names, and the engine looks one up only beyond the smallest allowance.
	name := r.opts.Resolver.FCrDNS(ctx, addr).State
	return name == resolve.StateVerified || name == resolve.StateTemporary
}

// unblockedSince reports whether an operator has unblocked or allowlisted addr since the given time. It ignores
// delistings, which are the unblocks that a sender obtains without an operator, because an attacker can obtain one too.
func (r *Reporter) unblockedSince(addr netip.Addr, since time.Time) bool {
	entries := r.opts.Table.CoveringEntries(netip.PrefixFrom(addr, addr.BitLen()))
	return slices.ContainsFunc(entries, func(e block.Entry) bool {
		return e.CanUnblock() && !e.IsLift() && e.Stamp >= block.StampAt(since)
	})
}

// reportableCauses lists the block causes that are reported to third parties. Blocks based on DNSBLs and feeds are not
// first-hand evidence, and the evidence for the remaining causes is too weak.
var reportableCauses = []block.Cause{block.Dictionary, block.RelayProbe, block.AuthBrute, block.Trap}

// ReportBlock queues a report about a source that this host has just blocked, unless the block was only renewed or is
// based on old log lines.
func (r *Reporter) ReportBlock(verdict *score.Verdict, client netip.Addr, result *block.Result, now time.Time) {
	if r == nil || r.Outbox == nil || !r.sendsReports() || r.opts.IsFilteringOff() {
		return
	}
	if result.Already || !slices.Contains(reportableCauses, verdict.Cause) {
		return
	}

	isRecent := now.Sub(verdict.Evidence.Last) < notify.MaxAttackEventAge
	// The verdict may block a whole network, but a report names one client.
	isSingleClient := verdict.Prefix == verdict.Source && verdict.Source.Contains(client)
	if !isRecent || !isSingleClient || client.IsPrivate() {
		return
	}

	trustedNow := r.opts.Table.TrustedNow(now)
	observed := redactEvidence(client, evidence.ForAPI(verdict.Prefix, &verdict.Evidence, nil))
	if report := NewIPReport(observed, trustedNow); report != nil {
		r.Outbox.Add(report, trustedNow)
	}
}

// Run sends the queued reports and withdrawals to AbuseIPDB until ctx is done.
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
func (r *Reporter) Status(status *control.Status, warnings map[string]string) {
	if r.Outbox == nil {
		return
	}

	outbox := r.Outbox.Status(r.opts.Table.TrustedNow(time.Now()))
	status.AbuseIPDB = &outbox.AbuseIPDBStatus
	if outbox.Problem != "" && !outbox.RateLimited {
		warnings["abuseipdb reports"] = fmt.Sprintf(
			"cannot send reports to AbuseIPDB (%s queued, next attempt at %s): %s",
			hint.Count(outbox.Waiting, "report", "reports"), control.LocalTime(outbox.Next), outbox.Problem)
	}
	if outbox.WithdrawalsFail {
		warnings["abuseipdb withdrawals"] = fmt.Sprintf(
			"cannot withdraw reports from AbuseIPDB (%s queued, next attempt at %s): %s",
			hint.Count(len(outbox.Withdrawals), "withdrawal", "withdrawals"),
			control.LocalTime(outbox.NextWithdrawal), outbox.WithdrawalProblem)
	}
}

// LookupScore queries AbuseIPDB about an IP address for the lookup command. It returns nil if there is no API key.
func (r *Reporter) LookupScore(ctx context.Context, addr netip.Addr) *control.AbuseIPDB {
	if r == nil || r.abuseIPDB == nil || addr.IsPrivate() || !addr.IsGlobalUnicast() {
		return nil
	}

	found, err := r.abuseIPDB.Check(ctx, addr)
	if err != nil {
		return &control.AbuseIPDB{Problem: hint.Text(err)}
	}
	return &control.AbuseIPDB{
		Confidence: found.Confidence,
		Reports:    found.Reports,
		Reporters:  found.Reporters,
		Last:       found.LastReported,
	}
}
