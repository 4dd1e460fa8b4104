package dispatch

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An agent that was down may read about two thefts of an account before it learns of the clear between them. An account
// has one alarm at a time, so that clear would discard the evidence of both. This file therefore holds the delivery
// results that follow an alarm until the peers have been asked. Without a clear, they only add details to the alarm.

// maxHeldMail limits the held results of all accounts. The newest ones are kept, because they follow any clear.
const maxHeldMail = 10_000

// holdMail keeps a delivery result from the anomaly detector if it may belong to a second theft. It reports whether it
// has done so.
func (m *AccountMonitor) holdMail(mail maillog.Outgoing) bool {
	isFromDowntime := mail.SenderKind == maillog.ByLogin && mail.SubmittedAt.Before(m.opts.StartedAt)
	if !m.opts.IsClustered || !isFromDowntime {
		return false
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.hasAskedPeers || !m.opts.Anomalies.IsCompromised(mail.Time, string(mail.Name)) {
		return false
	}

	if len(m.heldMail) == maxHeldMail {
		m.observeHeldMail(&m.heldMail[0])
		m.heldMail = m.heldMail[1:]
	}

	// The parser reuses these buffers.
	mail.Name = bytes.Clone(mail.Name)
	mail.Path = bytes.Clone(mail.Path)
	mail.QueueID = bytes.Clone(mail.QueueID)
	m.heldMail = append(m.heldMail, mail)
	m.MustAskPeers.Notify()
	return true
}

// releaseMail passes all held results to the anomaly detector, and reports the alarms. The caller must hold m.mu, and
// must have applied the clears of the peers.
func (m *AccountMonitor) releaseMail(now time.Time) {
	for i := range m.heldMail {
		m.observeHeldMail(&m.heldMail[i])
	}
	m.heldMail = nil
	m.hasAskedPeers = true

	const peersAsked = true
	m.reportUpdatedAlarms(peersAsked, now)
}

// observeHeldMail passes a held result to the anomaly detector, which keeps any alarm for reportUpdatedAlarms.
func (m *AccountMonitor) observeHeldMail(mail *maillog.Outgoing) {
	if !m.applyClearToMail(mail) {
		m.opts.Anomalies.ObserveDelivery(mail)
	}
}

// dropHeldMail deletes the held results of a login, which must be in lower case. The caller must hold m.mu.
func (m *AccountMonitor) dropHeldMail(login string) {
	m.heldMail = slices.DeleteFunc(m.heldMail, func(mail maillog.Outgoing) bool {
		return strings.ToLower(string(mail.Name)) == login
	})
}
