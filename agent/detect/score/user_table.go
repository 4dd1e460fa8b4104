package score

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file detects that the mail server rejects all recipients of a domain, as it does if its user table is down.
// During such an outage, the domain's unknown recipients do not count, because any of them may exist.
//
// The evidence is the rejection of lost recipients, which have had mail in recent weeks. A deleted mailbox is rejected
// in the same way, so four rules keep an attacker from faking or prolonging an outage:
//
//   - Only the rejections of known clients are evidence.
//   - A variant of an address is no evidence, because a working server may reject anna+x beside anna.
//   - A delivery to the domain ends the outage, and discards the evidence.
//   - A recipient that was rejected before such a delivery counts as deleted, until it has mail again.
//
// A domain that was removed has no further delivery. Its outage ends with the evidence, at the latest when its
// recipients are forgotten. The operator is warned for as long as any outage lasts.

const (
	// An outage begins when minOutageClients known clients have together been denied minOutageRecipients lost
	// recipients. Both numbers are chosen.
	minOutageClients    = 3
	minOutageRecipients = 5

	// outageEvidenceTTL is how long the evidence lasts after its latest rejection, in seconds. A small site may get
	// no mail from a known client for a whole night.
	outageEvidenceTTL = secondsPerDay

	maxSuspectDomains = 4096
	maxLostRecipients = 16_384
)

// outageDetector finds the domains whose user table is down. A domain is a maillog.HashDomain, and a recipient is
// a shortHash.
type outageDetector struct {
	domains    recent.LRU[uint32, suspectDomain]
	lostIn     recent.LRU[uint32, uint32] // for each lost recipient, the serial of the suspectDomain that first had it
	lastSerial uint32
	isUnsaved  bool // the detector has changed since it was saved
}

// A suspectDomain is a domain in which a lost recipient has been rejected since the last delivery.
type suspectDomain struct {
	serial      uint32
	firstReject uint32 // time of the first rejection, for any client

	// The remaining fields are the evidence. The slices grow only to the lengths that an outage needs.
	clients      []uint64
	recipients   []uint32
	lastEvidence uint32
}

// isDown reports whether the domain has an outage at the given time.
func (d *suspectDomain) isDown(at uint32) bool {
	hasEvidence := len(d.clients) >= minOutageClients && len(d.recipients) >= minOutageRecipients
	return hasEvidence && isCurrent(d.lastEvidence, outageEvidenceTTL, at)
}

// addEvidence records that a known client was denied a lost recipient.
func (d *suspectDomain) addEvidence(client uint64, recipient, at uint32) {
	if !isCurrent(d.lastEvidence, outageEvidenceTTL, at) {
		*d = suspectDomain{serial: d.serial, firstReject: min(d.firstReject, at)}
	}

	d.lastEvidence = max(d.lastEvidence, at)
	if len(d.clients) < minOutageClients && !slices.Contains(d.clients, client) {
		d.clients = append(d.clients, client)
	}
	if len(d.recipients) < minOutageRecipients && !slices.Contains(d.recipients, recipient) {
		d.recipients = append(d.recipients, recipient)
	}
}

// recordRejection records the rejection of a lost recipient. It returns the recipient's domain, or nil if the
// recipient counts as deleted.
func (o *outageDetector) recordRejection(e *maillog.Event, at uint32) *suspectDomain {
	domain := o.domains.Touch(e.UnknownDomain, maxSuspectDomains)
	if domain.serial == 0 {
		o.lastSerial++
		*domain = suspectDomain{serial: o.lastSerial, firstReject: at}
		o.isUnsaved = true
	}

	serial := o.lostIn.Touch(shortHash(e.User), maxLostRecipients)
	if *serial == 0 {
		*serial = domain.serial
		o.isUnsaved = true
	}
	if *serial != domain.serial {
		return nil
	}
	return domain
}

// recordDelivery records that a recipient has received a message, which ends the outage of its domain.
func (o *outageDetector) recordDelivery(e *maillog.Event, at uint32) {
	if recipient := shortHash(e.OrigRecipient); o.lostIn.Get(recipient) != nil {
		o.lostIn.Delete(recipient)
		o.isUnsaved = true
	}

	if e.DeliveredDomain == 0 && o.domains.Len() > 0 { // it may be any domain
		o.domains = recent.LRU[uint32, suspectDomain]{}
		o.isUnsaved = true
	}

	// A line that is read late says nothing about the time since the first rejection, unless the clock was set back.
	domain := o.domains.Get(e.DeliveredDomain)
	if domain != nil && (at >= domain.firstReject || at+maxClockSkew < domain.firstReject) {
		o.domains.Delete(e.DeliveredDomain)
		o.isUnsaved = true
	}
}

// isDown reports whether a domain has an outage at the given time.
func (o *outageDetector) isDown(domain, at uint32) bool {
	suspect := o.domains.Get(domain)
	return suspect != nil && suspect.isDown(at)
}

// notice returns the warning for the operator if any domain has an outage.
func (o *outageDetector) notice(at uint32) (n Notice, ok bool) {
	since := at
	for _, domain := range o.domains.All() {
		if domain.isDown(at) {
			since = min(since, domain.firstReject)
			ok = true
		}
	}

	return Notice{
		Key:   lostRecipientsKey,
		Since: timeFromUnix(since),
		Text: "recipients that received mail in recent weeks are now rejected, and their domain receives no mail; " +
			"check the user database and the list of domains " +
			"(until the domain's next delivery, none of its unknown recipients is penalized)",
	}, ok
}

// recordLostRecipient records that a source was denied a recipient that has recently had mail. It queues a notice if
// that begins an outage, unless the operator is already warned about lost recipients.
func (site *siteProfile) recordLostRecipient(src offenderState, e *maillog.Event) {
	if e.UnknownDomain == 0 || e.IsVariant {
		return
	}

	at := src.updatedAt
	tracker := &site.notices
	domain := tracker.outages.recordRejection(e, at)
	if domain == nil || !site.isKnown(src) {
		return
	}

	wasDown := domain.isDown(at)
	updated := *domain
	updated.addEvidence(src.hash, shortHash(e.User), at)
	isNewProblem := !wasDown && updated.isDown(at) && !tracker.warnsOfLostRecipients(at)
	*domain = updated
	tracker.outages.isUnsaved = true

	if isNewProblem {
		notice, _ := tracker.outages.notice(at)
		tracker.enqueue(notice)
	}
}

// IsUserTableDown reports whether the mail server rejects all recipients in a domain. The domain is given as in
// maillog.Event.UnknownDomain.
func (s *Scorer) IsUserTableDown(domain uint32, now time.Time) bool {
	return s.site.notices.outages.isDown(domain, s.clock.seconds(now))
}
