package replica

import "time"

// Stats describes the replication. The counts begin with the start of the node.
type Stats struct {
	Sent, SentBytes         uint64 // messages handed to the network, and their bytes
	Received, ReceivedBytes uint64
	Unsent                  uint64 // messages that the network refused
	Dropped                 uint64 // bursts that were too long to send at once, and pulls that got no reply
	Merged                  uint64 // entries of other nodes that were merged into the table
	Early                   uint64 // merged entries with stamps ahead of the clock
	Refused                 uint64 // entries, epochs and jumps of numbers that were refused
	UnknownVersion          uint64 // messages
	UnknownKind             uint64 // messages
	UnknownRecords          uint64
	Malformed               uint64 // messages
	Pulls, Timeouts, Late   uint64 // pulls, pulls without a reply in time, and replies that came too late or twice
	Conflicts               uint64 // epochs begun because others knew numbers that this node never used
	Suspensions             uint64 // by the breaker
	EvidenceDropped         uint64 // evidence that was not sent or not stored
	Evidence                int    // records of evidence

	Offset  time.Duration // the median of the members' clocks, minus this node's
	Muted   string        // why this node tells others nothing new; empty if it does
	Origins []OriginStats
	Alarms  []Alarm
}

// OriginStats describes what this node has of one origin and epoch.
type OriginStats struct {
	Origin    string
	Epoch     uint64
	Live      int    // entries in the table
	Top       uint64 // the highest number that anybody mentioned
	Lag       uint64 // numbers that are missing here and that another node probably has
	Suspended bool
	LagSince  time.Time // since when the oldest of the missing numbers has been missing; zero: none is
}

// An Alarm tells people what is wrong. It ends ten minutes after it last happened.
type Alarm struct {
	Key         string
	Text        string
	First, Last time.Time
	Count       uint64
}

// maxAlarms bounds the alarms, since a bad node can invent names.
const maxAlarms = 256

// alarms are the present alarms by key.
type alarms map[string]Alarm

func (l alarms) raise(key, text string, now time.Time) {
	a, ok := l[key]
	if !ok && len(l) >= maxAlarms {
		return
	}
	if !ok {
		a = Alarm{Key: key, First: now}
	}
	a.Text, a.Last = text, now
	a.Count++
	l[key] = a
}

// Stats returns the figures.
func (n *Node) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	s, now := n.stats, n.o.Clock()
	s.Offset, s.Muted = n.clock.offset, n.clock.mute
	n.evidence.mu.Lock()
	s.Evidence, s.EvidenceDropped = len(n.evidence.recs)-n.evidence.unused, n.evidence.dropped
	n.evidence.mu.Unlock()
	suspended := map[string]bool{}
	for _, name := range n.table.Suspended() {
		suspended[name] = true
	}
	for _, l := range n.lanes.sorted() {
		o := OriginStats{Origin: l.origin, Epoch: l.epoch, Live: n.table.Live(l.origin, l.epoch), Top: max(l.latest, l.know.top()), Suspended: suspended[l.origin]}
		if o.Lag = n.missing(l, now).count(); o.Lag > 0 {
			o.LagSince = l.lag.since
		}
		if o.Live == 0 && o.Lag == 0 && (l.listed() || l.epoch != n.newest[l.origin]) {
			continue
		}
		s.Origins = append(s.Origins, o)
	}
	for _, k := range sortedKeys(n.alarms) {
		s.Alarms = append(s.Alarms, n.alarms[k])
	}
	return s
}
