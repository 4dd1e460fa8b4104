// Package dispatch passes events from the log-processing pipeline to features such as alerts, abuse reports and account
// monitoring. Dispatcher is the pipeline's observer. AccountMonitor raises alerts about accounts that are under attack
// or compromised, and runs the hooks that lock them.
package dispatch

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/ops/abusereport"
	"github.com/mxshield/mxshield/agent/ops/complaints"
	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/agent/ops/responder"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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

// OnLine counts local recipients and the mail from the site's own addresses, and checks for compromised accounts. It is
// called for each log line that parser has parsed. event is nil if the line yields no event.
func (d *Dispatcher) OnLine(parser *maillog.Parser, event *maillog.Event, clock *engine.Clock) {
	if event != nil && event.Kind == maillog.Recipient && event.User != 0 {
		d.opts.UserEstimator.RecordDelivery(event.User, event.Time)
	}
	d.opts.Accounts.observeLine(parser, event, clock)
	if event != nil && !clock.Backfill && d.opts.CountOwnMail != nil {
		d.opts.CountOwnMail(event)
	}
}

// OnCase forwards an incident about an account to the alert collector.
func (d *Dispatcher) OnCase(incident *control.AccountCase, now time.Time) {
	d.opts.Alerts.ReportAccountCase(incident, now)
}

// OnBlock forwards a block to the alert collector, unless the client was blocked already and keeps its trials. It
// forwards the block to the abuse reporter too, unless the client may be legitimate.
func (d *Dispatcher) OnBlock(decision *engine.Decision, now time.Time) {
	if decision.Verdict.Evidence.IsMailServer {
		return // it only ends a firewall
	}

	if !decision.Result.Already || decision.Verdict.Evidence.IsFirewalled {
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

// OnPeerUnblock counts a peer's unblock for the weekly summary.
func (d *Dispatcher) OnPeerUnblock(e *block.Entry) { d.opts.Alerts.RecordPeerUnblock(e, time.Now()) }

// OnReset discards the spam complaints about sources that were unblocked.
func (d *Dispatcher) OnReset(unblocked []netip.Prefix) { d.opts.Complaints.Forget(unblocked) }

// OnPeerSelfServiceLift is called when a sender has unblocked itself on the self-service page of another host in the
// cluster. That counts against the limits of this host's page too.
func (d *Dispatcher) OnPeerSelfServiceLift(e *block.Entry) { d.opts.Page.RecordRemoteDelisting(e) }
