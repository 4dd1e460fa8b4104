package flood

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

const (
	strangerSessions = 2  // that a stranger may have at a time in a flood
	regularSessions  = 20 // that a known sender may have, or
	regularPart      = 10 // ... one process in so many

	longWait = 300 * time.Millisecond // in the queue
)

// silence is how long a stranger may be silent when strangers have many processes.
type silence struct {
	crowded time.Duration // ... so that fewer are let in
	wanted  time.Duration // ... more than they may have, and somebody waits
}

// Honest senders answer the greeting at once. Between two commands they may take a while: they call back to verify our address, or ask the DNS.
// Simulated with 300 clients who say nothing: when all had 5 and 2 seconds, a third of such slow senders lost their session, and with 10 and
// 2 a tenth. When all had ten, known senders had to wait for ten.
var (
	beforeHello = silence{3 * time.Second, time.Second}
	afterHello  = silence{10 * time.Second, 2 * time.Second}
)

func mayBeSilent(s sessions.Session) silence {
	if s.Spoke {
		return afterHello
	}
	return beforeHello
}

// mustGo returns the sessions that end in a flood, so that known senders find a free process:
//
//   - those above what a source may have. As many again may stay for as long as a message is under way,
//   - strangers who have waited for long, but for the first ones. The queue is served in its order, and known senders would wait behind them,
//   - strangers who have the word and say nothing, while others want their place.
func mustGo(bySource map[netip.Prefix]*guests, state State, wanted bool) (list []sessions.Session) {
	var strangers, queue []sessions.Session // who are served, and who have waited for long
	for _, g := range bySource {
		most := cmp.Or(g.places, strangerSessions)
		if g.kind == regular {
			most = max(regularSessions, state.Room/regularPart)
		}
		has := 0
		for _, s := range g.sessions {
			if s.Accepted {
				has++
			}
			switch {
			case s.Accepted && has > most && (g.kind == stranger || wanted) && (has > 2*most || !isBusy(s)):
				list = append(list, s)
			case g.kind == regular:
			case s.Accepted:
				strangers = append(strangers, s)
			case s.Queued >= longWait:
				queue = append(queue, s)
			}
		}
	}
	list = append(list, behind(queue, state.Queue())...)
	if len(strangers) <= state.Many() {
		return list
	}
	tooMany := 0
	if wanted {
		tooMany = len(strangers) - state.Most()
	}
	return append(list, tooSilent(strangers, tooMany)...)
}

// behind returns who stands behind the first n in the queue.
func behind(queue []sessions.Session, n int) []sessions.Session {
	slices.SortFunc(queue, func(a, b sessions.Session) int { return cmp.Compare(b.Queued, a.Queued) })
	return queue[min(n, len(queue)):]
}

// isBusy says whether a client is sending, or waits for the mail server's answer. Who loses his session then sends the message twice.
func isBusy(s sessions.Session) bool { return s.Spoke && s.Silent == 0 }

// tooSilent returns those who have been silent for too long. Of the others, so many must go as there are too many, if they are silent.
func tooSilent(strangers []sessions.Session, tooMany int) (list []sessions.Session) {
	slices.SortFunc(strangers, func(a, b sessions.Session) int {
		return cmp.Compare(b.Silent-mayBeSilent(b).wanted, a.Silent-mayBeSilent(a).wanted)
	})
	for i, s := range strangers {
		if p := mayBeSilent(s); s.Silent >= p.crowded || i < tooMany && s.Silent >= p.wanted {
			list = append(list, s)
		}
	}
	return list
}
