package mtareject

import (
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/recent"
)

// rejectedSource is an IPv4 address or IPv6 /64 that the MTA has rejected because of a DNSBL.
type rejectedSource struct {
	last          loggedRejection
	confirmedBy   *trackedList // list that last confirmed a rejection
	lastLogged    int64        // Unix time of last
	firstRejected int64        // Unix time of the first rejection
	lastRejected  int64
	nextQueryAt   int64      // Unix time before which the source is not queried again
	blockedAddr   netip.Addr // address last confirmed as listed; the first block in a /64 covers only this address
	sessionCount  uint8      // number of sessions with a rejection
	sessionEnded  bool       // the last session with a rejection has ended
	accepted      bool       // the source delivered mail or logged in since its last rejection
	exempt        bool       // the MTA accepted the source between two rejections, so a block could lose mail

	// These fields ensure that the statistics count each source once.
	countedForLists, countedAsUnattributed, acceptanceUncounted bool
}

// sourceCache remembers rejected sources for 12 to 24 hours, or less if a generation fills up.
type sourceCache struct {
	records   recent.Map[uint64, *rejectedSource]
	rotatedAt int64
}

const (
	maxGenerationSize = 32_768
	generationSeconds = int64(12 * time.Hour / time.Second)
)

// get returns the record of a source, or nil.
func (s *sourceCache) get(a netip.Addr) *rejectedSource {
	if s.records.Len() == 0 {
		return nil
	}
	x, _ := s.records.Get(netkey.Of(a))
	return x
}

// getOrCreate returns the record of a source and creates it if necessary.
func (s *sourceCache) getOrCreate(a netip.Addr, at int64) *rejectedSource {
	// The age is negative if the clock was set back.
	if age := at - s.rotatedAt; age >= generationSeconds || age <= -generationSeconds {
		s.records.Rotate()
		s.rotatedAt = at
	}
	x := s.get(a)
	if x == nil {
		x = &rejectedSource{firstRejected: at}
	}
	if s.records.Put(netkey.Of(a), x, maxGenerationSize) {
		s.rotatedAt = at
	}
	return x
}

const (
	// sessionGapSeconds is the idle time that ends a session if the MTA does not log session ends, as with Exim and
	// Sendmail.
	sessionGapSeconds = 2
	// maxSessionIdleSeconds is the idle time after which any session counts as ended.
	maxSessionIdleSeconds = 600
	// requeryDelaySeconds is the delay before a source is queried again after a missing or negative answer.
	requeryDelaySeconds = 60
	// maxEventAgeSeconds is the maximum age of a logged rejection that still triggers a DNSBL query.
	maxEventAgeSeconds = 3600
)

// recordRejection records that the MTA rejected a client, and requests a confirmation if that may lead to a block.
// logsSessionEnd is true if the log reports the end of each session.
func (t *Tracker) recordRejection(a netip.Addr, r loggedRejection, logsSessionEnd bool, at, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	sec := at.Unix()
	s := t.sources.getOrCreate(a, sec)
	if r.kind == byPostscreen && r.name == "" && t.settings.postscreenLogsOnly {
		r.kind = postscreenIgnored
	}
	var lists []*trackedList
	if !t.opts.RecordOnly {
		lists = listsOf(t.attributeLocked(r))
	}
	r.name = dnsbl.ZoneWithoutKey(r.name)
	s.last = r
	s.lastLogged = sec
	switch r.kind {
	case deferral:
		t.lastDeferral = max(t.lastDeferral, sec)
		return
	case listError:
		for _, l := range lists {
			l.lastRejected = max(l.lastRejected, sec)
			l.stats.lastErrorAt = max(l.stats.lastErrorAt, sec)
		}
		return
	case noEvidence, postscreenIgnored:
		return
	}
	if s.accepted && !s.exempt {
		s.exempt = true
		s.acceptanceUncounted = true
	}
	s.accepted = false
	t.countRejectionLocked(s, lists, r.name, sec)
	idle := sec - s.lastRejected
	if s.sessionCount == 0 || s.sessionEnded || idle >= maxSessionIdleSeconds || !logsSessionEnd && idle >= sessionGapSeconds {
		s.sessionCount += min(1, 255-s.sessionCount)
	}
	s.lastRejected = max(s.lastRejected, sec)
	s.sessionEnded = false
	if s.blockedAddr.IsValid() && s.blockedAddr != a {
		s.blockedAddr = netip.Addr{}
		s.nextQueryAt = 0
	}
	// Until the MTA's settings have been read, any rejection may turn out to be by one of its lists.
	attributable := len(lists) > 0 || t.settings.zones == nil && !t.opts.RecordOnly
	if !attributable || s.sessionCount < 2 || s.exempt || sec < s.nextQueryAt || now.Unix()-sec > maxEventAgeSeconds {
		return
	}
	s.nextQueryAt = sec + requeryDelaySeconds
	select {
	case t.confirmRequests <- confirmRequest{a, r}:
	default:
		t.droppedRequests++
	}
}

// countRejectionLocked updates the statistics of all lists that can have caused a rejection. If there is none, a later
// line may still name one, as postscreen does after its "DNSBL rank" line.
func (t *Tracker) countRejectionLocked(s *rejectedSource, lists []*trackedList, name string, at int64) {
	if len(lists) == 0 {
		if !strings.Contains(name, ".") && !s.countedForLists {
			t.unattributed.last = max(t.unattributed.last, at)
			if !s.countedAsUnattributed {
				t.unattributed.sources++
			}
			s.countedAsUnattributed = true
		}
		return
	}
	if s.countedAsUnattributed {
		t.unattributed.sources = max(0, t.unattributed.sources-1)
	}
	if len(lists) == 1 {
		lists[0].lastRejected = max(lists[0].lastRejected, at)
	}
	for _, l := range lists {
		if !s.countedForLists {
			l.rejectedCount++
		}
		if s.acceptanceUncounted {
			l.acceptedCount++
		}
	}
	s.countedForLists = true
	s.countedAsUnattributed = false
	s.acceptanceUncounted = false
}

// RecordSessionEnd records that a session of a source has ended.
func (t *Tracker) RecordSessionEnd(a netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.sources.get(a); s != nil {
		s.sessionEnded = true
	}
}

// RecordAccepted records that a client delivered mail or logged in on port 25.
func (t *Tracker) RecordAccepted(a netip.Addr, login bool, at time.Time) {
	if !login {
		t.engine.RecordAccepted()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.sources.get(a); s != nil && s.sessionCount > 0 {
		s.accepted = true
	}
	if login && !a.IsPrivate() && !a.IsLoopback() {
		t.lastPort25Login = max(t.lastPort25Login, at.Unix())
	}
}

// port25LoginTTL is how long the tracker assumes, after a login on port 25, that users submit mail on that port.
const port25LoginTTL = 30 * 24 * time.Hour

func (t *Tracker) hasPort25UsersLocked() bool {
	return t.opts.Now().Unix()-t.lastPort25Login < int64(port25LoginTTL/time.Second)
}
