package score

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// lostRecipients detects that the MTA is rejecting many recipients that recently received mail, which suggests a local
// misconfiguration.
type lostRecipients struct {
	window       uint32          // index of the current ten-minute window since the Unix epoch
	recipients   sketch.Hashes64 // recently valid recipients rejected in this window
	lostCount    int             // number of rejections of recently valid recipients
	rejectCount  int             // number of all rejections in this window
	lastDetected uint32          // when the condition was last detected
}

const (
	lostWindowSeconds = 600 // length of the counting window, in seconds
	minLostRecipients = 16  // distinct recipients required for a notice
	// lostRejectRatio requires that one in this many rejections is for a recently valid recipient. One in twenty random
	// recipients looks valid because of false positives in the Bloom filter.
	lostRejectRatio = 5
)

// addReject records a rejected recipient and whether it recently received mail. It reports whether a new notice is due.
func (l *lostRecipients) addReject(recipient uint64, gotMail bool, at uint32) (isNew bool) {
	if period := at / lostWindowSeconds; period != l.window {
		*l = lostRecipients{window: period, lastDetected: l.lastDetected}
	}
	l.rejectCount++
	if !gotMail {
		return false
	}
	l.lostCount++
	l.recipients.Add(recipient)
	if l.recipients.Len() < minLostRecipients || l.lostCount*lostRejectRatio < l.rejectCount {
		return false
	}
	isNew = l.lastDetected+3600 < at || l.lastDetected > at+maxClockSkew // a time in the future means that the clock was wrong
	l.lastDetected = at
	return isNew
}

func (l *lostRecipients) notice() Notice {
	return Notice{Key: "lost recipients", Since: timeFromUnix(l.lastDetected), Text: "recipients who got mail here in the last weeks are refused, or are traps now: are the user database, the list of domains and the traps right? It counts against nobody"}
}

// strayDomain detects a domain to which several known senders try to relay through this host, although the host does
// not accept its mail. Only known senders count, so that an unknown client cannot trigger the notice.
type strayDomain struct {
	domain      uint32 // hash of the domain name
	firstReject uint32
	lastReject  uint32
	senders     sketch.Hashes64
}

const (
	minStraySenders = 3     // known senders required for a notice
	strayNoticeTTL  = 86400 // seconds for which the notice stays after the last rejection
)

// addReject records that a known sender was denied relaying to domain. It reports whether a new notice is due.
func (d *strayDomain) addReject(domain uint32, sender uint64, at uint32) (isNew bool) {
	if d.domain != domain {
		if d.lastReject+strayNoticeTTL > at && d.lastReject <= at+maxClockSkew && (d.hasEnoughSenders() || d.lastReject+queueRetrySeconds > at) {
			return false // another domain is still being tracked
		}
		*d = strayDomain{domain: domain, firstReject: at}
	}
	before := d.hasEnoughSenders()
	d.lastReject = at
	d.senders.Add(sender)
	return d.hasEnoughSenders() && !before
}

func (d *strayDomain) hasEnoughSenders() bool { return d.senders.Len() >= minStraySenders }

func (d *strayDomain) notice() Notice {
	return Notice{Key: fmt.Sprintf("stray %08x", d.domain), Since: timeFromUnix(d.firstReject), Text: fmt.Sprintf("known senders are refused because this host does not relay to one and the same domain (since %s; look for relay in the log): either its mail is to be taken here, or its MX record still names this host. It counts against nobody", timeFromUnix(d.firstReject).Format("2006-01-02 15:04 MST"))}
}
