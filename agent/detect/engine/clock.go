package engine

import (
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A Clock holds the time at which an input is processed. Blocks start and end by the system clock. The history of
// clients and accounts is dated and aged by the trusted clock (see block.Table.TrustedNow), so that a wrong system
// clock does not erase it. Normally, both show the same time.
type Clock struct {
	Now       time.Time // reading of the system clock
	Backfill  bool      // the line is from a rotated log that is read at the first start
	IsBacklog bool      // the line was already in its file when the agent began to read it

	Offset     time.Duration // trusted time minus Now
	FirstStart time.Time     // start time of the agent if it has never run before; otherwise zero
}

// maxLineSkew is how far the timestamp of a line may be ahead of the clock that is assumed to have produced it.
const maxLineSkew = 5 * time.Minute

// Trusted returns the time by the trusted clock.
func (c *Clock) Trusted() time.Time {
	if c.Offset == 0 {
		return c.Now
	}
	return c.Now.Round(0).Add(c.Offset) // Round(0) removes the monotonic reading
}

// LineTime converts the timestamp of a log line to the trusted clock.
//
// While the two clocks differ, a line may have been stamped before or after the system clock changed. It is attributed
// to the earlier of the two clocks, unless it lies in that clock's future. A line that is attributed to the system
// clock keeps its age, so that the backlog of a long downtime does not count as simultaneous. A line in the future of
// both clocks counts as written now.
//
// For example, suppose that the system clock has jumped from 12:00 to 15:00. A line stamped 11:58 was written before
// the jump and keeps its time. A line stamped 14:59 is in the future of the trusted clock, and becomes 11:59.
func (c *Clock) LineTime(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}

	trusted := c.Trusted()
	isAfter := func(clock time.Time) bool { return t.Unix()-clock.Unix() > int64(maxLineSkew/time.Second) }

	// Convert the timestamp if it comes from the system clock, whether that is ahead or behind.
	stampedAhead := c.Offset < 0 && isAfter(trusted)
	stampedBehind := c.Offset > 0 && !isAfter(c.Now)
	if stampedAhead || stampedBehind {
		t = t.Add(c.Offset)
	}

	if isAfter(trusted) {
		return trusted
	}
	return t
}

// DateEvent converts the time of an event to the trusted clock; see LineTime.
//
// A backlog whose time zone is ahead of the host's ends with hours of lines from the future, which LineTime would turn
// into one burst. Such an event therefore becomes harmless. It still earns credit, or revokes that of its message.
func (c *Clock) DateEvent(e *maillog.Event) {
	switch e.Kind {
	case maillog.Delivered, maillog.Recipient, maillog.AuthSuccess, maillog.OutboundDelivery:
	default: // even an event without points can be part of a storm
		if c.IsBacklog && c.Lead(e.Time) > maxLineSkew {
			e.Kind = maillog.Other
			e.Fault = maillog.NoFault
			e.ForeignRecipient = false
			e.Unexplained = false
			e.MentionsDNSBL = false
			e.Login = nil
		}
	}
	e.Time = c.LineTime(e.Time)
}

// Lead returns how far the timestamp of a log line is ahead of both clocks.
func (c *Clock) Lead(t time.Time) time.Duration { return min(t.Sub(c.Now), t.Sub(c.Trusted())) }

// Attacks within ongoingAttackWindow before the first start are assumed to be ongoing.
const ongoingAttackWindow = 10 * time.Minute

// IsStale reports whether an event at the trusted time t happened so long before the agent's first start that it must
// cause no block or alert. It compares the event's age with the agent's uptime rather than comparing timestamps,
// because the wall clock may have been wrong at startup, whereas the uptime comes from the monotonic clock.
func (c *Clock) IsStale(t time.Time) bool {
	if c.Backfill {
		return true
	}
	if c.FirstStart.IsZero() || t.IsZero() {
		return false
	}

	age := c.Trusted().Sub(t)
	uptime := c.Now.Sub(c.FirstStart)
	return age > uptime+ongoingAttackWindow
}
