package diagnose

import (
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
)

// checkDNSBLRejections adds to the answer which of its senders a mail server rejects because of a DNSBL.
func (inq *inquiry) checkDNSBLRejections() {
	if inq.DNSBLRejections == nil {
		return
	}

	// Any listed bot can use the domain in MAIL FROM. Such a host matters only if it has been unblocked.
	var clients []netip.Prefix
	for _, s := range inq.answer.Senders {
		decision := inq.Blocklist.Decide(s.Prefix)
		if !s.Claimed() || !control.RecentUnblockTime(&decision, inq.now).IsZero() {
			clients = append(clients, s.Prefix)
		}
	}
	if len(clients) == 0 {
		return
	}
	report := inq.DNSBLRejections(inq.ctx, clients)

	// The logs may show a delivery whose exact time the nodes do not remember.
	if accepted := inq.answer.Passed; accepted != nil {
		report.Rejections = slices.DeleteFunc(report.Rejections, func(r control.DNSBLRejection) bool {
			return r.Client.Contains(accepted.Source) && accepted.Time.Unix() > r.Time.Unix()
		})
	}
	inq.answer.DNSBL = report
}

// addDNSBLWarning ends the summary with the DNSBL rejections. They decide the result, unless a sender is blocked or
// mail was accepted after them.
func (inq *inquiry) addDNSBLWarning() {
	answer := &inq.answer
	warning := answer.DNSBL.Warning()
	if warning == "" {
		return
	}
	inq.statement.Add("DNSBL", warning)

	isLatest := func(r control.DNSBLRejection) bool { return answer.Passed == nil || r.Time.After(answer.Passed.Time) }
	if answer.Result == control.ResultFree && slices.ContainsFunc(answer.DNSBL.Rejections, isLatest) {
		answer.Result = control.ResultRefused
	}
}
