package mtareject

import (
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file follows each client that the MTA rejects because of a DNSBL:
//
//	rejected in one session                 nothing happens, so that the sender gets its bounce
//	rejected in a second session            the agent queries the list itself, and blocks if it confirms the listing
//	rejected, accepted, and rejected again  the client is exempt, and counts as an exception from the list

// rejectedSource is an IPv4 address or IPv6 /64 that the MTA has rejected because of a DNSBL.
type rejectedSource struct {
	last        loggedRejection
	confirmedBy *trackedList // list that last confirmed a rejection
	lastLogged  int64        // Unix time of last

	firstRejected int64 // Unix time of the first rejection
	lastRejected  int64
	sessionStart  int64
	nextQueryAt   int64      // Unix time before which the source is not queried again
	blockedAddr   netip.Addr // address last confirmed as listed; the first block in a /64 covers only this address

	rejections    float64 // their decaying number; see config.RejectionRule
	servedDomain  uint32  // hash of a domain without rejections that has received the source's mail
	isResidential bool    // confirmedBy lists the source only as a residential address
	hasOpenRank   bool    // see settleRank

	processes []uint32 // server processes of the last session; see recordSession

	sessionCount uint8 // number of sessions with a rejection
	sessionEnded bool  // the last session with a rejection has ended
	accepted     bool  // the source delivered mail or logged in since its last rejection
	exempt       bool  // the MTA accepted the source between two rejections, so a block could lose mail

	// These fields ensure that the statistics count each source once.
	countedForLists       bool    // it is included in the Rejected count of its lists
	countedAsUnattributed bool    // it is included in Tracker.unattributed
	countedException      float32 // what it has added to the Accepted count of its lists
}

// sourceCache remembers rejected sources for 12 to 24 hours, or less if a generation fills up. It holds two generations
// of records, and each rotation discards the older one.
type sourceCache struct {
	records   recent.Map[uint64, *rejectedSource]
	rotatedAt int64
}

const (
	maxGenerationSize = 32_768
	generationSeconds = int64(12 * time.Hour / time.Second)
)

// get returns the record of a source, or nil.
func (c *sourceCache) get(a netip.Addr) *rejectedSource {
	if c.records.Len() == 0 {
		return nil
	}
	source, _ := c.records.Get(netkey.Of(a))
	return source
}

// getOrCreate returns the record of a source and creates it if necessary.
func (c *sourceCache) getOrCreate(a netip.Addr, at int64) *rejectedSource {
	// The age is negative if the clock was set back.
	if age := at - c.rotatedAt; age >= generationSeconds || age <= -generationSeconds {
		c.records.Rotate()
		c.rotatedAt = at
	}

	source := c.get(a)
	if source == nil {
		source = &rejectedSource{firstRejected: at}
	}
	rotated := c.records.Put(netkey.Of(a), source, maxGenerationSize)
	if rotated {
		c.rotatedAt = at
	}
	return source
}

const (
	// minSessions is the number of rejected sessions that a block needs.
	minSessions = 2
	// sessionGapSeconds is the idle time that ends a session if the MTA does not log session ends, as with Exim and
	// Sendmail.
	sessionGapSeconds = 2
	// maxGaplessSessionSeconds ends such a session even without a gap. It allows for a message with many recipients.
	maxGaplessSessionSeconds = 20
	// maxSessionSeconds is the time after which any session counts as ended.
	maxSessionSeconds = 600
	// maxParallelConnections is the number of connections that a mail queue may open at once. It is the default of
	// Postfix's initial_destination_concurrency.
	maxParallelConnections = 5
	// requeryDelaySeconds is the delay before a source is queried again after a missing or negative answer.
	requeryDelaySeconds = 60
	// maxEventAgeSeconds is the maximum age of a logged rejection that still triggers a DNSBL query.
	maxEventAgeSeconds = 3600
)

// recordRejection records that the MTA rejected a client, and requests a confirmation if that may lead to a block.
func (t *Tracker) recordRejection(e *maillog.Event, rejection loggedRejection, at, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()

	loggedAt := at.Unix()
	source := t.sources.getOrCreate(e.Source, loggedAt)
	rejection = t.settings.interpret(rejection)
	if named := t.findNamedLocked(rejection.name); named != nil {
		rejection.name = named.Zone
	}

	// A rejection that may have had another cause must not make the first one for a listing count as the second.
	if rejection.kind == awaitsListings && source.last.isEvidence() && !source.last.isUnexplained() {
		return
	}
	if source.last.kind == awaitsListings && !rejection.isUnexplained() {
		*source = rejectedSource{firstRejected: loggedAt}
	}

	sites := t.attributeLocked(rejection).sites // the lists that can have caused the rejection
	for _, site := range sites {
		site.list.lastUsedAt = now.Unix()
	}

	// Record the log line, without the access key. Some kinds of rejection need nothing more.
	rejection.name = dnsbl.ZoneWithoutKey(rejection.name)
	source.last = rejection
	source.lastLogged = loggedAt
	switch rejection.kind {
	case deferral:
		t.lastDeferral = max(t.lastDeferral, loggedAt)
		return
	case listError:
		for _, site := range sites {
			site.list.LastRejected = max(site.list.LastRejected, loggedAt)
			site.list.lastErrorAt = max(site.list.lastErrorAt, loggedAt)
		}
		return
	case noEvidence, postscreenIgnored:
		return
	}

	// The MTA both accepts and rejects this source, so a block could lose mail.
	if source.accepted && !source.exempt {
		source.nextQueryAt = 0 // its listings tell whether that is an exception
	}
	source.exempt = source.exempt || source.accepted
	source.accepted = false
	if rejection.isEvidence() {
		t.countRejectionLocked(source, sites, rejection.name, loggedAt)
	}
	hasEnoughRejections := source.addRejection(t.opts.Rule, loggedAt)
	source.recordSession(e, loggedAt)

	// Until the MTA's settings have been read, any rejection may turn out to be by one of its lists.
	isAttributable := len(sites) > 0 || t.settings.zones == nil
	isTooOld := now.Unix()-loggedAt > maxEventAgeSeconds
	if !isAttributable || isTooOld || !hasEnoughRejections || !source.needsQuery(loggedAt) {
		return
	}

	source.nextQueryAt = loggedAt + requeryDelaySeconds
	select {
	case t.confirmRequests <- confirmRequest{e.Source, rejection}:
	default: // the queue is full; a later rejection repeats the request
	}
}

// addRejection counts a rejection, and reports whether the source has as many as the rule asks for.
func (s *rejectedSource) addRejection(rule config.RejectionRule, at int64) bool {
	if rule.MinRejections == 0 {
		return true
	}

	halfLives := float64(max(0, at-s.lastRejected)) / rule.HalfLife.Seconds()
	s.rejections = s.rejections*math.Exp2(-halfLives) + 1
	return math.Round(s.rejections) >= rule.MinRejections
}

// recordSession records a rejection and counts a new session if the previous one has ended, or if another server
// process has logged it. The connections that a mail queue opens at once count as one session, because a block could
// interrupt them before the sender has the reason.
func (s *rejectedSource) recordSession(e *maillog.Event, at int64) {
	logsSessionEnd := e.MTA == maillog.Postfix || e.MTA == maillog.OpenSMTPD
	isOver := at-s.sessionStart >= maxSessionSeconds
	if !logsSessionEnd {
		isOver = at-s.lastRejected >= sessionGapSeconds || at-s.sessionStart >= maxGaplessSessionSeconds
	}
	if len(s.processes) > 0 && s.isNewProcess(e.Process) {
		isParallel := at-s.sessionStart < sessionGapSeconds && len(s.processes) < maxParallelConnections
		isOver = isOver || !isParallel
	}

	if isOver || s.sessionEnded {
		s.processes = s.processes[:0]
		s.sessionStart = at
		s.sessionCount = min(s.sessionCount, math.MaxUint8-1) + 1
	}
	if s.isNewProcess(e.Process) {
		s.processes = append(s.processes, e.Process)
	}
	s.lastRejected = max(s.lastRejected, at)
	s.sessionEnded = false

	// The block of another address in the same /64 does not cover this one.
	if s.blockedAddr.IsValid() && s.blockedAddr != e.Source {
		s.blockedAddr = netip.Addr{}
		s.nextQueryAt = 0
	}
}

func (s *rejectedSource) isNewProcess(process uint32) bool {
	return process != 0 && !slices.Contains(s.processes, process)
}

// needsQuery reports whether a confirmed listing would lead to a block or show an exception from the list, and the
// source is due for a query.
func (s *rejectedSource) needsQuery(at int64) bool {
	matters := !s.exempt || s.last.kind == awaitsListings && !s.last.isSpam
	return s.sessionCount >= minSessions && matters && at >= s.nextQueryAt
}

// countRejectionLocked updates the statistics of all lists that can have caused a rejection. If there is none, a later
// line may still name one, as postscreen does after its "DNSBL rank" line.
func (t *Tracker) countRejectionLocked(source *rejectedSource, sites []weightedSite, name string, at int64) {
	if len(sites) == 0 {
		namesNoList := !strings.Contains(name, ".")
		if namesNoList && !source.countedForLists {
			t.unattributed.last = max(t.unattributed.last, at)
			if !source.countedAsUnattributed {
				t.unattributed.sources++
			}
			source.countedAsUnattributed = true
		}
		return
	}

	// The lists are known now, so the source no longer counts as unattributed.
	if source.countedAsUnattributed {
		t.unattributed.sources = max(0, t.unattributed.sources-1)
	}
	if len(sites) == 1 && sites[0].list.isBlamedBy(name) {
		sites[0].list.LastRejected = max(sites[0].list.LastRejected, at)
	}

	exception := max(source.countedException, t.exceptionWeightLocked(source))
	isByMTA := source.last.kind != byFilter && source.last.kind != unexplained
	for _, site := range sites {
		if !isByMTA && t.isUsedByMTA(site.list) {
			continue // the rejection says nothing about how the MTA applies its own list
		}
		if !source.countedForLists {
			site.list.Rejected++
		}
		site.list.Accepted += exception - source.countedException
	}

	source.countedForLists = true
	source.countedAsUnattributed = false
	source.countedException = exception
}

// RecordSessionEnd records that a session of a source has ended.
func (t *Tracker) RecordSessionEnd(a netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.sources.get(a); s != nil {
		s.sessionEnded = true
	}
}

// RecordAccepted records that a client delivered mail or, if isLogin is true, logged in on port 25.
func (t *Tracker) RecordAccepted(a netip.Addr, isLogin bool, at time.Time) {
	if !isLogin {
		t.engine.RecordAccepted()
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.sources.get(a); s != nil && s.sessionCount > 0 {
		s.accepted = true
	}
	if isLogin && !a.IsPrivate() && !a.IsLoopback() {
		t.lastPort25Login = max(t.lastPort25Login, at.Unix())
	}
}
