package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
)

// This file scores spam complaints from local users about the mail of a source (an IPv4 address or an IPv6 network).
// By default, each complaint adds 5 points to the source's spam score, and a score of 100 leads to a block.
//
// Complaint points are stored separately from the category scores. Users read their mail hours after it arrives, so
// complaints count for a full day.
//
// A source is trusted if it is a known sender from earlier days, or if few of its messages draw a complaint. Complaints
// about a trusted source add to other evidence, but never cause a block alone. Complaints about any other source are
// not offset by its credit for accepted mail, because a spammer that reaches many mailboxes has earned a lot of such
// credit.

// A complaintRecord summarizes the user complaints about one source.
type complaintRecord struct {
	reporterCount uint32
	weight        float32 // multiplier for the points of the complaint rule
	trusted       bool    // complaints alone cannot block the source
	updatedAt     uint32  // time of the last complaint
}

const (
	// complaintTTL is how long the complaints about a source affect its score, in seconds after the latest complaint.
	complaintTTL = secondsPerDay
	// maxTrustedComplaintPenalty caps the points that complaints add to a trusted source, as a fraction of the block
	// threshold.
	maxTrustedComplaintPenalty = 0.5
	maxComplaintSources        = 1 << 14

	// messagesPerComplaint defines an acceptable complaint rate: a source that draws fewer than one complaint per 300
	// messages is trusted. This protects a mailing list server that moves to a new address, sends thousands of messages
	// on its first day, and inevitably draws a few complaints. Google's sender guidelines (2024) also require a rate
	// below 0.3%.
	messagesPerComplaint = 300
)

// HasLowComplaintRate reports whether a source has sent so many messages that complaints alone must not block it.
func HasLowComplaintRate(messages, reporters int) bool {
	return messages > reporters*messagesPerComplaint
}

// RecentMessages returns the number of a source's messages with which its complaints are compared.
func (s *Scorer) RecentMessages(source netip.Addr, now time.Time) int {
	return int(s.site.volume.shareOf(s.keys.sourceKey(source), s.clock.timingAt(now).at).fromSource)
}

// complaintsAbout returns the complaints about a source at the given time, and the points that they add.
func (s *Scorer) complaintsAbout(k sourceKey, at uint32) (c complaintRecord, points float32) {
	c, ok := s.complaints[k]
	if !ok || at > c.updatedAt+complaintTTL {
		return complaintRecord{}, 0
	}

	points = c.weight * s.rules.defs[rules.Complaint].Points[rules.CategorySpam]
	if c.trusted {
		points = min(points, maxTrustedComplaintPenalty*float32(s.cfg.Threshold))
	}
	return c, points
}

// SetComplaints sets the number of users who complained about a source within the last day, replacing the previous
// value. It returns a verdict if the source has reached the block threshold.
//
// The weight argument is the effective number of complaints. It is lower than reporters if some of the users complain
// about everything, and higher on a host with few users. Set isKnownSender if the source is a known sender from earlier
// days.
func (s *Scorer) SetComplaints(
	source netip.Addr, reporters int, weight float64, isKnownSender bool, now time.Time,
) (v Verdict, ok bool) {
	if !source.IsValid() {
		return v, false
	}
	t := s.clock.timingAt(now)
	k := s.keys.sourceKey(source)
	if reporters <= 0 {
		delete(s.complaints, k)
		return v, false
	}

	messages := int(s.site.volume.shareOf(k, t.at).fromSource)
	trusted := isKnownSender || HasLowComplaintRate(messages, reporters)
	if trusted { // the complaints of a few users must not outweigh the many users who want this mail
		weight = min(weight, float64(reporters))
	}

	makeRoom(s.complaints, k, maxComplaintSources, func(c complaintRecord) uint32 { return c.updatedAt })
	s.complaints[k] = complaintRecord{
		reporterCount: uint32(min(reporters, maxEventsPerLine)),
		weight:        float32(min(max(weight, 0), maxEventsPerLine)),
		trusted:       trusted,
		updatedAt:     t.at,
	}

	// Restored complaints may be older than the record. That must not pass for a clock that was set back, or the scores
	// would decay a second time.
	_, r, _ := s.sources.getOrCreate(k, t.at)
	t.now = max(t.now, r.updatedAt)
	s.rules.decay(r, t)
	src := offenderState{sourceRecord: r, key: k, history: s.sources.history(r), addr: source}
	ok = s.evaluate(src, rules.CategorySpam, t, &v)
	return v, ok
}
