package api

import (
	"context"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
)

// ReportOptions holds the dependencies of ReportHandler.
type ReportOptions struct {
	MXs        *allowlist.OwnMXs
	Alerts     *notify.Collector
	Reporter   *abusereport.Reporter
	Reputation *reputation.Monitor
	Inbox      *complaints.Inbox
}

// ReportHandler serves reputation, notification tests, abuse reports and complaints.
type ReportHandler struct{ o ReportOptions }

// NewReportHandler returns a handler that uses the components in o.
func NewReportHandler(o ReportOptions) *ReportHandler { return &ReportHandler{o} }

// Reputation answers `reputation`, for one own address or for all.
func (h *ReportHandler) Reputation(a netip.Addr, limit int) (control.Reputation, error) {
	return h.o.Reputation.About(a, limit)
}

// TestNotify answers `notify test`.
func (h *ReportHandler) TestNotify(ctx context.Context) (control.NotifyTest, error) {
	return h.o.Alerts.Test(ctx)
}

// AboutOwn answers the part of `reputation ADDR` for which the DNS must be asked.
func (h *ReportHandler) AboutOwn(ctx context.Context, a netip.Addr) (control.AboutOwn, error) {
	return h.o.Reputation.AboutOne(ctx, a)
}

// WriteReport answers `report`.
func (h *ReportHandler) WriteReport(ctx context.Context, a netip.Addr, to string) (control.AbuseReport, error) {
	return h.o.Reporter.Write(ctx, a, to, time.Now())
}

// WriteSpamReport answers `report FILE`.
func (h *ReportHandler) WriteSpamReport(ctx context.Context, text []byte, to string) (control.AbuseReport, error) {
	source, at, err := h.o.Inbox.SenderOf(ctx, text)
	if err != nil {
		return control.AbuseReport{}, err
	}
	domains, _ := h.o.MXs.Ours()
	return h.o.Reporter.WriteSpam(ctx, source, at, complaints.ForOutside(text, domains), to, time.Now())
}

// SendReport answers `report --send`.
func (h *ReportHandler) SendReport(ctx context.Context, who, name string) (control.AbuseReport, error) {
	return h.o.Reporter.Send(ctx, who, name, time.Now())
}

// Complain answers `complain`.
func (h *ReportHandler) Complain(ctx context.Context, who string, r control.Complaint) (control.Complained, error) {
	return h.o.Inbox.Complain(ctx, who, r)
}
