package flood

import (
	"net/netip"
	"time"
)

// This file tells a flooded server from a busy one. A large mailing fills a server too, but its sessions bring mail.
// The server is flooded only if most sessions are wasteful: they belong to unknown clients that do not pay for them,
// that is, have no message accepted and do not log in.

const (
	// An open session that is not paid for is wasteful once it has kept the server waiting for wastefulWait. So is one
	// that has lasted for longDialogue with more than maxDialogueReplies, as when the server tarpits a bot.
	wastefulWait       = 2 * time.Second
	longDialogue       = 10 * time.Second
	maxDialogueReplies = 12
)

// A usage counts the sessions that occupy a server's processes.
type usage struct {
	sessions int
	wasteful float64 // those of unknown clients that bring no mail, or are expected to bring none
}

func (u usage) isMostlyWasteful() bool { return 2*u.wasteful > float64(u.sessions) }

// isWasteful reports whether an open session has shown that it brings no mail. isPaid is the result of debts.isPaid.
//
// A session in postscreen's greet wait is always wasteful unless it is paid for. If such sessions fill postscreen, it
// is better to delay the SYNs of further clients than to let postscreen reject them.
func (s *session) isWasteful(isPaid bool) bool {
	if isPaid {
		return s.isStalled()
	}
	isEndless := s.SentSegments > maxDialogueReplies && s.lastSeen.Sub(s.firstSeen) >= longDialogue
	return s.screened || s.wasted() >= wastefulWait || isEndless
}

// awaitingSMTPD returns the sessions that have passed postscreen and wait for a free smtpd process. Like those in an
// accept queue, they occupy no process and cannot show whether they bring mail. They look like sessions whose smtpd is
// about to greet, so only as many are returned as exceed the process limit.
func (d *Detector) awaitingSMTPD(list []*session) (waiting []*session) {
	if !d.Screens {
		return nil
	}

	passed := 0
	for _, s := range list {
		if !s.Accepted || s.screened {
			continue
		}
		passed++
		if s.turn != clientTurn && s.SentSegments <= 1 { // at most postscreen's line of the greeting
			waiting = append(waiting, s)
		}
	}

	surplus := max(0, passed-d.ProcessLimit)
	return waiting[:min(len(waiting), surplus)]
}

// usage counts the accepted sessions of a sample. A session that has neither paid nor shown that it is wasteful is
// expected to end like the recent ones: if 80% of their time was unpaid, it counts as 0.8 wasteful sessions.
func (t *progressTracker) usage(list []*session, d *debts) (u usage) {
	unpaidShare := t.unpaidShare(d)
	for _, s := range list {
		if !s.Accepted {
			continue
		}
		u.sessions++

		isPaid := d.isPaid(s)
		switch {
		case s.class != unknownClient:
		case s.isWasteful(isPaid):
			u.wasteful++
		case !isPaid:
			u.wasteful += unpaidShare
		}
	}
	return u
}

// unpaidShare returns the part of the process time of the recently ended sessions that was not paid for. It returns 0
// if too few of them were unpaid to draw a conclusion.
func (t *progressTracker) unpaidShare(d *debts) float64 {
	var total, unpaid time.Duration
	unpaidSessions := 0
	for _, s := range t.open {
		if s.Accepted && s.turn == serverTurn && s.SentData { // it may be in a slow filter, and pay later
			total += s.silence()
		}
	}

	for _, s := range t.settled {
		duration := s.lastSeen.Sub(s.firstSeen) + SuspectedFloodInterval // one sample covers an interval
		total += duration
		if !d.isPaid(s) {
			unpaid += duration
			unpaidSessions++
		}
	}

	if unpaidSessions < minSignificantSessions {
		return 0
	}
	return float64(unpaid) / float64(total)
}

// isWasted reports whether the clients of this port group waste most of the server's processes. If all ports share the
// processes, most sessions of the whole server must be wasteful, and a third of those must be on this group's ports.
func (ctl *controller) isWasted() bool {
	all := ctl.usage
	if ctl.processLimit.SharedByAllPorts && ctl.other != nil {
		all.sessions = ctl.lastSnapshot.sessions
		all.wasteful += ctl.other.usage.wasteful
	}
	return all.isMostlyWasteful() && 3*ctl.usage.wasteful >= all.wasteful
}

// isBurstOfNewClients reports whether many different unknown clients have just filled a server that rejects further
// ones. A delay is better for those than a rejection, so admission control starts before the sessions have shown
// whether they bring mail.
func (ctl *controller) isBurstOfNewClients(list []*session, now time.Time) bool {
	sources := map[netip.Prefix]bool{}
	for _, s := range list {
		isNew := now.Sub(s.openedAt) < burstWindow && s.silence() < burstWindow
		if s.class == unknownClient && isNew && !ctl.priorities.debts.isPaid(s) {
			sources[s.source] = true
		}
	}

	areMany := float64(len(sources)) >= nearlyFullFraction*float64(ctl.processLimit.Limit)
	return ctl.processLimit.RejectsExcess && areMany
}
