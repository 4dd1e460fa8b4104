package diagnose

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file gathers what concerns a sender apart from a current block: rejections for a DNSBL, a recent unblock, and a
// block that has ended.

// checkDNSBLRejections records which of the servers a mail server rejects because of a DNSBL.
func (l *lookup) checkDNSBLRejections(ctx context.Context) {
	// Any listed bot can use the domain in MAIL FROM. Such a host matters only if it has been unblocked.
	var clients []netip.Prefix
	for _, s := range l.servers {
		if s.tie <= inRange || !s.unblockTime(l.now).IsZero() {
			clients = append(clients, s.Prefix)
		}
	}
	if l.DNSBLRejections == nil || len(clients) == 0 {
		return
	}
	l.DNSBL = l.DNSBLRejections(ctx, clients)

	// The logs may show a delivery whose exact time the nodes do not remember.
	if accepted := l.Passed; accepted != nil {
		l.DNSBL.Rejections = slices.DeleteFunc(l.DNSBL.Rejections, func(r control.DNSBLRejection) bool {
			return r.Client.Contains(accepted.Source) && accepted.Time.Unix() > r.Time.Unix()
		})
	}
}

// applyUnblock removes the rejections that a recent unblock has made irrelevant from the logs' evidence. The unblock
// then replaces the logs' finding, unless they show mail since then, or mail that is still queued.
func (l *lookup) applyUnblock() {
	shown := l.logs.shown()
	accepted, rejected := shown.Accepted, shown.Rejected

	// If the log has a rejection, only the rejected server is considered.
	var unblocked server
	var at time.Time
	for _, s := range l.servers {
		isConsidered := rejected == nil || !rejected.Source.IsValid() || s.Prefix.Contains(rejected.Source)
		if isConsidered && s.unblockTime(l.now).After(at) {
			unblocked = s
			at = s.unblockTime(l.now)
		}
	}
	if at.IsZero() {
		return
	}

	if rejected != nil {
		// Both times have a resolution of one second. Within the same second, assume that the unblock came later.
		if rejected.Time.Truncate(time.Second).After(at) || l.mayRecur(shown, unblocked) {
			return
		}
		l.logs.own.Rejected = nil
		l.logs.others.Rejected = nil
		l.found, l.match = weigh(&l.logs)
	}
	if accepted != nil && (accepted.IsQueued || !accepted.Time.Before(at)) {
		return
	}

	why, _ := l.Blocklist.Why(unblocked.Prefix) // without entries on error
	l.unblocked = &unblocked
	l.endedEntries = why.Entries
	l.LetIn = at.UTC()
	l.found, l.match = foundNothing, nil
}

// mayRecur reports whether the mail server may repeat a rejection from before the unblock of a server. An unblock does
// not change what the mail server rejects, but the attempts that have led to the block are irrelevant to new mail.
func (l *lookup) mayRecur(mail logsearch.Latest, s server) bool {
	rejected := mail.Rejected
	switch {
	case s.hasPassedTrial() || l.DNSBL.Rejects(s.Prefix): // the answer reports a known listing by itself
		return false
	case rejected.Kind == maillog.DNSBLReject || rejected.DNSBLFailed: // after a restart, only the logs may show it
		return true
	}
	hasLedToBlock := isAboutOneAttempt(rejected) && l.hasBlockEntry(s.Prefix)
	return logsearch.Later(rejected, mail.Accepted) == rejected && !hasLedToBlock
}

// hasPassedTrial reports whether the block of a server was lifted because of its mail, and not at its request.
func (s server) hasPassedTrial() bool {
	lift := liftIn(s.decision)
	return lift != nil && !lift.SelfService()
}

// maxBounceDelay is slightly more than the longest retry period of an MTA that follows RFC 5321, section 4.5.4.1.
const maxBounceDelay = 7 * 24 * time.Hour

// findLastBlock records the last block of a server, if it is recent enough to have caused a pasted timeout.
func (l *lookup) findLastBlock() {
	for _, s := range l.servers[:min(len(l.servers), maxExplainedSenders)] {
		why, _ := l.Blocklist.Why(s.Prefix) // without a history on error
		for _, entry := range why.History {
			isRecent := l.now.Sub(entry.Time) < maxBounceDelay
			if entry.Action == "block" && isRecent && entry.Time.After(l.report.lastBlock.Time) {
				l.report.lastBlock = entry
			}
		}
	}
}
