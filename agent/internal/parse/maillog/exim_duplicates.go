package maillog

import "github.com/mxshield/mxshield/agent/internal/lib/recent"

// Exim writes each rejection to both its main log and its reject log. With syslog, both lines go to the same log unless
// syslog_duplication is off. This file detects the duplicates so that they are not counted.

// mayBeInRejectLog reports whether Exim may write an event to both its main log and its reject log.
func mayBeInRejectLog(e *Event) bool {
	switch e.Kind {
	case Connect, Disconnect, Delivered, AuthSuccess, LostConnection, Other:
		return e.Fault == ClientFault
	}
	return true
}

// isDuplicate reports whether another line has already recorded this rejection.
func (p *eximParser) isDuplicate(h *header, msg []byte, e *Event) bool {
	sum := max(1, hash(p.seed, truncate(msg, 512))^hash(^p.seed, h.pid))
	if h.mta == Exim {
		return p.seenInOtherFile(sum, h.logID, e.Time.Unix())
	}
	return p.syslogDuplicates.checkAndAdd(sum, e.Time.Unix())
}

// A duplicateFilter detects the second of two identical syslog messages within one second. It remembers up to
// maxSessions messages, and forgets a message once its duplicate has been seen.
type duplicateFilter struct {
	loggedAt recent.LRU[uint64, int64] // Unix times, by the hash of the message
}

func (f *duplicateFilter) checkAndAdd(sum uint64, now int64) bool {
	if at := f.loggedAt.Get(sum); at != nil && isWithin(1, *at, now) {
		f.loggedAt.Delete(sum)
		return true
	}

	*f.loggedAt.Touch(sum, maxSessions) = now
	return false
}

// duplicateTTLSeconds is how long the saved parser state keeps an Exim rejection that has appeared in only one of
// Exim's log files so far. The time is measured by log timestamps.
const duplicateTTLSeconds = 60

// seenInOtherFile reports whether another of Exim's log files had the same rejection within one second. Each duplicate
// cancels one original, so a rejection that appears twice in each of two logs counts twice. If one file is read more
// than Options.MaxPending rejections ahead of the other, the excess rejections are counted once per file.
func (p *eximParser) seenInOtherFile(sum uint64, log uint32, now int64) bool {
	table := &p.fileDuplicates
	earlier := table.get(sum)
	if earlier == nil || !isWithin(1, earlier.addedAt, now) {
		table.addCountPair(sum, 1, log, now)
		return false
	}

	unmatched, earlierLog := earlier.countPair()
	switch {
	case earlierLog == log:
		table.addCountPair(sum, unmatched+1, log, now)
		return false
	case unmatched <= 1:
		table.remove(sum)
	default:
		earlier.setCountPair(unmatched-1, earlierLog)
	}
	return true
}
