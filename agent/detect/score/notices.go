package score

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// A Notice is a warning for the operator about a likely misconfiguration (see misconfig.go), or about an offending
// source that is exempt from blocks (see exemptions.go).
//
// Each notice is available in two ways. DrainNotices returns it once, when the problem is detected, and Notices returns
// it for as long as the problem lasts.
type Notice struct {
	Key   string    `json:"key"` // stable identifier of the problem that the notice describes
	Text  string    `json:"text"`
	Since time.Time `json:"since"`

	ExemptSource netip.Prefix `json:"-"` // set if the notice is about a source that is exempt
	Client       netip.Addr   `json:"-"` // set if it asks the operator to decide on a client
}

// maxQueuedNotices limits the operator warnings that can wait for the next call of DrainNotices.
const maxQueuedNotices = 100

// noticeTracker detects problems that the operator must be warned about, and queues a Notice for each.
type noticeTracker struct {
	queued         []Notice // notices raised since the last call of Scorer.DrainNotices
	lostRecipients lostRecipientMonitor
	outages        outageDetector
	strayDomain    strayDomainMonitor
	exemptions     recentExemptions
	fullSince      uint32 // when a recentSet was first found full; 0 if none is
}

func (t *noticeTracker) enqueue(n Notice) {
	if len(t.queued) < maxQueuedNotices {
		t.queued = append(t.queued, n)
	}
}

// DrainNotices returns the notices raised since the last call, oldest first. Most calls return nil.
func (s *Scorer) DrainNotices() []Notice {
	n := s.site.notices.queued
	s.site.notices.queued = nil
	return n
}

// Notices returns the current warnings for the operator. They report likely misconfigurations of this host, and sources
// that were exempted from a block in the last 24 hours.
func (s *Scorer) Notices(now time.Time) (list []Notice) {
	tracker := &s.site.notices
	at := s.clock.seconds(now)

	if notice, ok := tracker.outages.notice(at); ok {
		list = append(list, notice)
	} else if isCurrent(tracker.lostRecipients.lastDetected, lostRecipientsNoticeTTL, at) {
		list = append(list, tracker.lostRecipients.buildNotice())
	}
	if tracker.strayDomain.hasEnoughSenders() && isCurrent(tracker.strayDomain.lastReject, strayNoticeTTL, at) {
		list = append(list, tracker.strayDomain.buildNotice())
	}

	if notice, ok := s.site.fullSetNotice(at); ok {
		list = append(list, notice)
	}

	for _, exempt := range tracker.exemptions {
		if !isCurrent(exempt.last, exemptionNoticeTTL, at) {
			continue
		}
		if why := s.exemption(exempt.key, at).explanation; why != "" {
			list = append(list, exemptionNotice(s.keys.prefix(exempt.key), exempt.since, why))
		}
	}
	return list
}

// fullSetNotice returns a notice if one of the site's sets takes no more keys.
func (site *siteProfile) fullSetNotice(at uint32) (Notice, bool) {
	if !slices.ContainsFunc(site.fillableSets(), (*recentSet).isFull) {
		return Notice{}, false
	}

	return Notice{
		Key:   "full",
		Since: timeFromUnix(cmp.Or(site.notices.fullSince, at)),
		Text: "a table that detection needs is full, so new recipients, logins or senders are not remembered; " +
			"old entries expire within four weeks",
	}, true
}

// checkFullSets queues a notice if a set has become full since the last call.
func (site *siteProfile) checkFullSets(at uint32) {
	notice, isFull := site.fullSetNotice(at)
	switch {
	case !isFull:
		site.notices.fullSince = 0
	case site.notices.fullSince == 0:
		site.notices.fullSince = at
		site.notices.enqueue(notice)
	}
}

// isCurrent reports whether the time at is set, is less than ttl seconds ago, and does not come from a clock that was
// ahead.
func isCurrent(at, ttl, now uint32) bool { return at != 0 && at+ttl > now && at <= now+maxClockSkew }

// exemptionNoticeTTL is how long the notice about an exempt source is shown after its last verdict, in seconds.
const exemptionNoticeTTL = secondsPerDay

// recentExemptions holds the last 16 sources that were exempted from a block because it would have affected third
// parties.
type recentExemptions [16]exemptSource

type exemptSource struct {
	key         sourceKey
	since, last uint32 // times of the first and the last exemption
}

// add records that a source was exempted from a block, and reports whether this is its first exemption in 24 hours. A
// new source replaces the one whose last exemption is the oldest.
func (recent *recentExemptions) add(k sourceKey, now uint32) (isNew bool) {
	oldest := 0
	for i := range recent {
		if recent[i].key == k && isCurrent(recent[i].last, exemptionNoticeTTL, now) {
			recent[i].last = max(recent[i].last, now)
			return false
		}
		if recent[i].last < recent[oldest].last {
			oldest = i
		}
	}

	recent[oldest] = exemptSource{key: k, since: now, last: now}
	return true
}

// exemptionNotice returns the notice that source p has been exempt since the given time, for the reason why.
func exemptionNotice(p netip.Prefix, since uint32, why string) Notice {
	source := p.String()
	if p.IsSingleIP() {
		source = p.Addr().String()
	}
	return Notice{
		Key:   "share " + p.String(),
		Since: timeFromUnix(since),
		Text:  fmt.Sprintf("%s reached the block threshold but is exempt from automatic blocks: %s", source, why),

		ExemptSource: p,
	}
}

// GatewayNotice returns the notice that source p is let through although it has exceeded its allowance.
func GatewayNotice(p netip.Prefix, since time.Time) Notice {
	return Notice{
		Key:   "gateway " + p.String(),
		Since: since.UTC(),
		Text: fmt.Sprintf("%[1]s has exceeded its allowance of unknown recipients, which is not enforced because "+
			"it may be a gateway for your mail; if it is an attacker, run `mxshieldctl block %[1]s`; "+
			"if it is your gateway, run `mxshieldctl allow add %[1]s`", control.ShortPrefix(p)),

		Client: p.Addr(),
	}
}
