package flood

import (
	"net/netip"
	"time"
)

// This file tells a flooded server from a busy one, by the share of its processes that bring no mail.

const (
	// An open session is wasteful once it has kept the server waiting for wastefulWait without paying, or has taken
	// more than maxDialogueReplies in longDialogue, as in a tarpit.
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

// isWasteful reports whether an open session has shown that it brings no mail. postscreen's greet wait brings none, and
// a client whose SYN is delayed does better than one that a full postscreen rejects.
func (s *session) isWasteful(isPaid bool) bool {
	if isPaid {
		return s.isStalled()
	}
	isEndless := s.SentSegments > maxDialogueReplies && s.lastSeen.Sub(s.firstSeen) >= longDialogue
	return s.screened || s.wasted() >= wastefulWait || isEndless
}

// usage counts the accepted sessions of a sample. Those that have shown nothing yet are expected to end like the
// recent ones.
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

// unpaidShare returns the part of the process time of the recently ended sessions that was not paid for.
func (t *progressTracker) unpaidShare(d *debts) float64 {
	var total, unpaid time.Duration
	count := 0
	for _, s := range t.open {
		if s.Accepted && s.turn == serverTurn && s.SentData { // it may be in a slow filter, and pay later
			total += s.silence()
		}
	}

	for _, s := range t.settled {
		duration := s.lastSeen.Sub(s.firstSeen) + SuspectedFloodInterval
		total += duration
		if !d.isPaid(s) {
			unpaid += duration
			count++
		}
	}

	if count < minSignificantSessions {
		return 0
	}
	return float64(unpaid) / float64(total)
}

// isWasted reports whether the clients of this port group waste the server's processes. If all ports share them, that
// takes most processes of the whole server, and a third of those on this group's ports.
func (ctl *controller) isWasted() bool {
	all := ctl.usage
	if ctl.processLimit.SharedByAllPorts && ctl.other != nil {
		all.sessions = ctl.lastSnapshot.sessions
		all.wasteful += ctl.other.usage.wasteful
	}
	return all.isMostlyWasteful() && 3*ctl.usage.wasteful >= all.wasteful
}

// isBurstOfNewClients reports whether many different unknown clients have just filled a server that rejects further
// ones. Delaying those is better for them, so admission control does not wait for the sessions to show their worth.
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
