// Package dispatch passes events from the log-processing pipeline to features such as alerts, abuse reports and account
// monitoring. Dispatcher is the pipeline's observer. AccountMonitor raises alerts about accounts that are under attack
// or compromised, and runs the hooks that lock them.
package dispatch

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Options lists the components to which a Dispatcher forwards events.
type Options struct {
	Accounts      *AccountMonitor
	Alerts        *notify.Collector
	Reporter      *abusereport.Reporter
	Complaints    *complaints.Counter
	UserEstimator *complaints.UserEstimator
	Page          *responder.Page      // nil unless blocked_page is configured
	CountOwnMail  func(*maillog.Event) // counts mail from the site's own addresses; nil unless dns.own is configured
}

// A Dispatcher forwards log events and new blocks to the components in Options. It implements pipeline.Observer.
type Dispatcher struct{ opts Options }

// New returns a Dispatcher that forwards events to the components in o.
func New(o Options) *Dispatcher { return &Dispatcher{o} }

// OnLine counts local recipients and outgoing mail, and checks for compromised accounts.
func (d *Dispatcher) OnLine(parser *maillog.Parser, e *maillog.Event, at *engine.Clock) {
	if e != nil && e.Kind == maillog.Recipient {
		d.opts.UserEstimator.RecordDelivery(e.User, e.Time)
	}
	d.opts.Accounts.observeLine(parser, e, at)
	if e != nil && !at.Backfill && d.opts.CountOwnMail != nil {
		d.opts.CountOwnMail(e)
	}
}

// OnCase forwards an incident about an account to the alert collector.
func (d *Dispatcher) OnCase(c *control.AccountCase, now time.Time) {
	d.opts.Alerts.ReportAccountCase(c, now)
}

// OnBlock forwards a block to the alert collector and the abuse reporter.
func (d *Dispatcher) OnBlock(decision *engine.Decision, now time.Time) {
	if !decision.Result.Already {
		d.opts.Alerts.RecordBlock(&decision.Verdict, &decision.Result.Entry, decision.MayBeLegitimate, now)
	}
	if !decision.MayBeLegitimate {
		d.opts.Reporter.ReportBlock(&decision.Verdict, decision.Client, &decision.Result, now)
	}
}

// OnExempt counts a source that was exempted from a block, for the weekly summary notification.
func (d *Dispatcher) OnExempt() { d.opts.Alerts.RecordExemption() }

// OnLift counts a lifted block for the weekly summary.
func (d *Dispatcher) OnLift() { d.opts.Alerts.RecordLift() }

// OnReset discards the spam complaints about sources that were unblocked.
func (d *Dispatcher) OnReset(list []netip.Prefix) { d.opts.Complaints.Forget(list) }

// OnPeerDelisting counts a peer's self-service delisting against the limits of this node's page.
func (d *Dispatcher) OnPeerDelisting(e *block.Entry) { d.opts.Page.RecordRemoteDelisting(e) }
