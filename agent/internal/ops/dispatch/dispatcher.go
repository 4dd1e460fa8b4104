// Package dispatch passes events from the log-processing pipeline to features such as alerts, abuse reports and account
// monitoring. Dispatcher is the pipeline's observer. AccountMonitor combines the login tracker (accounts.go), the
// detector of compromised accounts (accounts_anomaly.go) and the peers' failure counts (accounts_cluster.go), and
// raises alerts about accounts.
package dispatch

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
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
func (d *Dispatcher) OnLine(parser *maillog.Parser, e *maillog.Event, at pipeline.Clock) {
	if e != nil && e.Kind == maillog.Recipient {
		d.opts.UserEstimator.RecordDelivery(e.User, e.Time)
	}
	d.opts.Accounts.observeLine(parser, e, at)
	if e != nil && !at.Backfill && d.opts.CountOwnMail != nil {
		d.opts.CountOwnMail(e)
	}
}

// OnEvent records login events and returns the sources to block for brute force.
func (d *Dispatcher) OnEvent(e *maillog.Event, at pipeline.Clock) []pipeline.BruteForcer {
	return d.opts.Accounts.observeEvent(e, at)
}

// OnBlock forwards a block to the alert collector and the abuse reporter.
func (d *Dispatcher) OnBlock(v *score.Verdict, source netip.Addr, res *block.Result, now time.Time) {
	if !res.Already {
		d.opts.Alerts.RecordBlock(v, &res.Entry, now)
	}
	d.opts.Reporter.ReportBlock(v, source, res, now)
}

// OnExempt counts a source that was exempted from a block, for the weekly summary notification.
func (d *Dispatcher) OnExempt() { d.opts.Alerts.RecordExemption() }

// OnReset discards the spam complaints about sources that were unblocked.
func (d *Dispatcher) OnReset(list []netip.Prefix) { d.opts.Complaints.Forget(list) }

// OnRemote handles a blocklist entry received from a peer. It records a self-service unblock. For a brute-force block
// of a source in a network from which local users log in, it exempts the source and returns true.
func (d *Dispatcher) OnRemote(e *block.Entry) (exempt bool) {
	if e.Kind == block.Clear {
		d.opts.Page.RecordRemoteDelisting(e)
		return false
	}
	return d.opts.Accounts.exemptions.add(e, d.opts.Accounts.opts.Logins)
}
