package engine

import (
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A Probation describes the trials of a client whose block comes from scoring.
type Probation struct {
	trials.Block
	trials.Status
	NeedsServerName bool // the client gets trials only if it has a mail server's name
	// OtherNode is the node that made the block, if this node gives no trials for it.
	OtherNode string
}

// probationOf returns the probation of an address, without its Status. It returns false if the address is not blocked,
// or if a block that does not come from scoring closes the ports in scope.
func (e *Engine) probationOf(a netip.Addr, scope block.Scope, now time.Time) (p Probation, ok bool) {
	table, single := e.opts.Table, singleAddress(a)
	decision := table.Decide(single, now)
	by := decision.By
	if !decision.Drop || by == nil || !isScored(by) {
		return p, false
	}
	client := e.opts.Config.SourceOf(a)
	if by.Prefix.Bits() > client.Bits() {
		client = by.Prefix
	}
	if table.OverlapsManual(client, now) {
		return p, false
	}
	installed := e.opts.History.InstallTime()
	p.Block = trials.Block{
		Client:       client,
		Prefix:       by.Prefix,
		Since:        by.Since,
		Until:        by.Until,
		AllPorts:     decision.Scope == block.ScopeAll,
		NeedsLogin:   by.Cause == block.AuthBrute,
		KnownOnly:    e.opts.Config.Block.Probation == config.ProbationKnown,
		IsNewInstall: !installed.IsZero() && table.TrustedNow(now).Sub(installed) < score.NewInstallPeriod,
	}
	cleared := table.ClearedAt(single)
	for _, other := range table.CoveringEntries(single) { // a lift would end all of them
		isActive := other.Automatic() && other.Stamp > cleared && (other.Until.IsZero() || other.Until.After(now))
		isUnusedList := other.List != 0 && !table.RejectsByList(other.List)
		switch {
		case !isActive || isUnusedList || other.Scope&scope == 0:
		case !isScored(&other):
			return p, false
		case other.Cause == block.Trap || other.Cause == block.DNSBL:
			p.KnownOnly = true
		}
	}
	p.NeedsServerName = isForStalling(by)
	// A node that has never rejected a recipient may be a backup MX that accepts all mail, which would prove nothing.
	if by.Origin != e.opts.Node && !p.NeedsLogin && !e.checksRecipients {
		p.OtherNode = by.Origin
	}
	return p, true
}

// isScored reports whether a block comes from scoring, and not from an operator, a feed or a DNSBL alone.
func isScored(b *block.Entry) bool {
	return b.Automatic() && b.Cause != block.Feed && b.List == 0 && !b.Local
}

// isForStalling reports whether a block is for stalled sessions. The mail server's rate limits have the same cause.
func isForStalling(b *block.Entry) bool {
	if b.Cause != block.Flood {
		return false
	}
	summary, _ := score.DecodeSummary(b.Grounds)
	return !strings.HasPrefix(summary.Reason(), maillog.RateLimit.Info().Rule)
}

func pastOf(s history.Standing, blockedAt time.Time) trials.Past {
	return trials.Past{HadMail: s.HadMailBefore(blockedAt), HadLogin: s.HadLoginBefore(blockedAt), Blocks: s.PriorBlocks}
}

// ProbationOf returns the probation of a blocked address. It returns false if its block gets no trials.
func (e *Engine) ProbationOf(a netip.Addr, now time.Time) (Probation, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	scope := block.ScopeMX
	if e.opts.Table.Blocks(singleAddress(a), block.ScopeAll, now) {
		scope = block.ScopeSubmission
	}
	p, ok := e.probationOf(a, scope, now)
	if ok {
		p.Status = e.opts.Trials.Status(&p.Block, pastOf(e.opts.History.Standing(a, now), p.Since), now)
	}
	return p, ok && e.opts.Config.GivesTrials()
}

// IsTrialDue reports whether the next connection of a blocked address will be admitted, or one has been admitted.
func (e *Engine) IsTrialDue(a netip.Addr, now time.Time) bool {
	p, ok := e.ProbationOf(a, now)
	isDue := ok && p.Denial == 0 && p.OtherNode == "" && !p.NeedsServerName && !p.Next.After(now)
	return isDue || e.HasTrialConnection(a, now)
}

// Attempt is the input for a connection attempt of a blocked client. Effects.Admission has the answer.
type Attempt struct {
	trials.Connection
	IsOpen        bool // the connection has taken an offer; otherwise its SYN was dropped
	HasServerName bool
}

func (in Attempt) apply(e *Engine) {
	a, scope := in.Peer.Addr(), block.ScopeSubmission
	if in.Service == maillog.ServiceMX {
		scope = block.ScopeMX
	}
	answer := e.opts.Trials.NoTrial(in.Connection, in.IsOpen)
	p, ok := e.probationOf(a, scope, e.at.Now)
	if ok && p.OtherNode == "" && (in.HasServerName || !p.NeedsServerName) {
		answer = e.opts.Trials.Admit(&p.Block, pastOf(e.standing(a), p.Since), in.Connection, in.IsOpen, e.at.Now)
	}
	e.out.Admission = &answer
}

// runningTrial returns the block of an address if a log line about it may come from a trial, and otherwise nil.
func (e *Engine) runningTrial(a netip.Addr, now time.Time) *trials.Block {
	if e.opts.Trials.IsIdle() {
		return nil
	}
	if b := e.opts.Trials.Running(singleAddress(a), now); b != nil || a.Is4() {
		return b
	}
	return e.opts.Trials.Running(e.opts.Config.SourceOf(a), now)
}

// HasTrialConnection reports whether a connection of a blocked address is admitted now.
func (e *Engine) HasTrialConnection(a netip.Addr, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	b := e.runningTrial(a, now)
	return b != nil && e.opts.Trials.IsOpen(b.Client, now)
}

// HasOpenTrials reports whether a trial connection of any client is admitted now.
func (e *Engine) HasOpenTrials(now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.opts.Trials.AnyOpen(now)
}

// SaveTrials saves the changes to the schedule of trials.
func (e *Engine) SaveTrials(put func(name string, value []byte)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.opts.Trials.Save(put)
}

// observeTrial applies an event to the trial that it comes from, if any, and reports whether the event may enter the
// history. In a trial only failures may, so that a client cannot become known there.
func (e *Engine) observeTrial(event *maillog.Event) (countsForHistory bool) {
	now := e.at.Now
	b := e.runningTrial(event.Source, now)
	if b == nil {
		e.countLateNames(event)
		return true
	}
	if event.Kind == maillog.OutboundDelivery || !b.AllPorts && event.Service() != maillog.ServiceMX {
		return true
	}
	e.out.InTrial = true
	isRankOnly := event.FromPostscreen && event.DNSBLZone == nil // postscreen may still pass the client
	if e.opts.Config.Weights[event.Kind] > 0 && !isRankOnly {
		e.out.Revoked = e.opts.Trials.Fail(b.Client, e.newLoginNames(event), now)
		return true
	}
	if e.opts.Trials.Observe(b.Client, event, now) {
		e.passTrial(b.Client, event)
	}
	return false
}

// newLoginNames returns the number of new login names that may have failed in an event.
func (e *Engine) newLoginNames(event *maillog.Event) int {
	if event.Kind != maillog.AuthFailure || !e.opts.History.IsNewLoginName(event) {
		return 0
	}
	return event.Count // a line for several attempts has only the last name
}

// countLateNames counts the failed logins of a client that has been blocked again after a lift.
func (e *Engine) countLateNames(event *maillog.Event) {
	if event.Kind != maillog.AuthFailure {
		return
	}
	a := event.Source
	if !e.opts.Trials.WasLifted(singleAddress(a)) && !e.opts.Trials.WasLifted(e.opts.Config.SourceOf(a)) {
		return
	}
	if p, ok := e.probationOf(a, block.ScopeSubmission, e.at.Now); ok && p.NeedsLogin && e.opts.Trials.WasLifted(p.Client) {
		e.opts.Trials.AddLateNames(&p.Block, e.newLoginNames(event), e.at.Now)
	}
}

func (e *Engine) passTrial(client netip.Prefix, event *maillog.Event) {
	reason := "client whose mail was accepted on probation"
	if event.Kind == maillog.AuthSuccess {
		reason = "client that logged in on probation"
	}
	by := e.opts.Table.Decide(singleAddress(event.Source), e.at.Now).By
	if by != nil && isScored(by) && e.lift(client, by.Cause, reason) {
		Delisted(client).apply(e)
		// Withdraw the remaining offers.
		e.out.Admission = &trials.Admission{Connection: trials.Connection{Peer: netip.AddrPortFrom(event.Source, 0)}}
	}
}
