package api

import (
	"context"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/ops/abusereport"
	"github.com/mxshield/mxshield/agent/ops/complaints"
	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/agent/ops/reputation"
)

// ReportOptions holds the dependencies of ReportHandler.
type ReportOptions struct {
	MXs        *allowlist.OwnMXs
	Alerts     *notify.Collector
	Status     *StatusHandler
	Reporter   *abusereport.Reporter
	Reputation *reputation.Monitor
	Inbox      *complaints.Inbox
}

// ReportHandler serves the API requests about the reputation of the operator's own addresses, test notifications, the
// weekly summary and abuse reports.
type ReportHandler struct{ opts ReportOptions }

// NewReportHandler returns a new ReportHandler that uses the dependencies in o.
func NewReportHandler(o ReportOptions) *ReportHandler { return &ReportHandler{o} }

// Reputation serves `mxshieldctl reputation`, for one or all of the operator's own addresses.
func (h *ReportHandler) Reputation(a netip.Addr, limit int) (control.Reputation, error) {
	return h.opts.Reputation.Report(a, limit)
}

// TestNotify serves `mxshieldctl notify test`.
func (h *ReportHandler) TestNotify(ctx context.Context) (control.NotifyTest, error) {
	return h.opts.Alerts.SendTest(ctx)
}

// Summary serves `mxshieldctl summary`.
func (h *ReportHandler) Summary() control.Summary {
	from := notify.Sources{Status: h.opts.Status.Collect, ListedAddresses: h.opts.Reputation.ListedAddresses}
	return h.opts.Alerts.Summary(from, time.Now())
}

// AboutOwn returns the DNS-based details about one of the operator's own addresses, for `mxshieldctl reputation ADDR`.
func (h *ReportHandler) AboutOwn(ctx context.Context, a netip.Addr) (control.OwnAddressDetails, error) {
	return h.opts.Reputation.InspectAddress(ctx, a)
}

// WriteReport serves `mxshieldctl report`, which drafts an abuse report about an address.
func (h *ReportHandler) WriteReport(ctx context.Context, a netip.Addr, to string) (control.AbuseReport, error) {
	return h.opts.Reporter.DraftReport(ctx, a, to, time.Now())
}

// WriteSpamReport serves `mxshieldctl report FILE`, which drafts an abuse report about a spam message.
func (h *ReportHandler) WriteSpamReport(ctx context.Context, text []byte, to string) (control.AbuseReport, error) {
	source, at, err := h.opts.Inbox.SenderOf(ctx, text)
	if err != nil {
		return control.AbuseReport{}, err
	}

	domains, _ := h.opts.MXs.DomainsAndAddrs()
	header := complaints.RedactedHeader(text, domains)
	return h.opts.Reporter.DraftSpamReport(ctx, source, at, header, to, time.Now())
}

// SendReport serves `mxshieldctl report --send`.
func (h *ReportHandler) SendReport(ctx context.Context, who, draft string) (control.AbuseReport, error) {
	return h.opts.Reporter.Send(ctx, who, draft, time.Now())
}
