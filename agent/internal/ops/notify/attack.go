package notify

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// What is an attack: at least leastTimes as much as usual, and more than twice of what the busiest hours have.
const (
	leastTimes  = 10
	window      = 10 // minutes that are compared with the usual
	leastBlocks = 50 // blocks in a window; on a host that does not know the usual yet it takes newTimes as many
	leastDrops  = 100_000
	newTimes    = 4
	enoughHours = 24 // from when on the usual is known
	weekHours   = 7 * 24
	maxNetworks = 50_000
	calmTimes   = 3 // an attack pauses when there is less than that many times the usual
)

// meter learns how much of something is usual in an hour.
type meter struct {
	Hours  []uint64 `json:"hours,omitempty"` // of the last week: only time in which the agent ran counts
	Part   uint64   `json:"part,omitempty"`  // in the hour that is not full yet
	Passed int      `json:"passed,omitempty"`

	minutes [window]uint64 // the last ones, the newest first
	now     uint64
}

// minute ends a minute.
func (m *meter) minute() {
	copy(m.minutes[1:], m.minutes[:])
	m.minutes[0] = m.now
	m.Part += m.now
	m.now = 0
	if m.Passed++; m.Passed < 60 {
		return
	}
	m.Hours = append(m.Hours, m.Part)
	if n := len(m.Hours) - weekHours; n > 0 {
		m.Hours = slices.Delete(m.Hours, 0, n)
	}
	m.Part, m.Passed = 0, 0
}

// recent counts the last minutes.
func (m *meter) recent() uint64 {
	n := m.now
	for _, x := range m.minutes {
		n += x
	}
	return n
}

// usual returns what half of the hours had at most, and what all but a twentieth had. It is not known on a new host.
func (m *meter) usual() (median, busy uint64, known bool) {
	if len(m.Hours) < enoughHours {
		return 0, 0, false
	}
	h := slices.Sorted(slices.Values(m.Hours))
	return h[len(h)/2], h[len(h)*19/20], true
}

// over says whether the last minutes had more than some times the usual, and at least so much.
func (m *meter) over(times, least uint64) bool {
	median, busy, known := m.usual()
	if !known {
		return m.recent() >= newTimes*least
	}
	hourly := m.recent() * 60 / window
	return m.recent() >= least && hourly >= times*median && hourly >= 2*busy
}

// times is how many times the usual came at least, in the fastest three or more of the last minutes; 0 if that is not known.
func (m *meter) times() (n uint64) {
	median, _, known := m.usual()
	if !known || median == 0 {
		return 0
	}
	sum := m.now
	for i, x := range m.minutes {
		if sum += x; i >= 2 {
			n = max(n, sum*60/uint64(i+2)/median)
		}
	}
	return n
}

// attacks tells an attack from a usual day.
type attacks struct {
	Blocks  meter     `json:"blocks"` // sources that this host blocked
	Drops   meter     `json:"drops"`  // packets
	Since   time.Time `json:"since,omitzero"`
	Last    time.Time `json:"last,omitzero"`     // when it went on
	Blocked uint64    `json:"blocked,omitempty"` // since then
	Dropped uint64    `json:"dropped,omitempty"`
	Times   uint64    `json:"times,omitempty"` // the most that it was

	began    time.Time                  // the minute
	networks map[netip.Prefix]time.Time // of blocked sources, with the time of the last block
}

// block counts a source that was blocked.
func (a *attacks) block(p netip.Prefix, now time.Time) {
	a.Blocks.now++
	a.Blocked++
	bits := min(p.Bits(), 24)
	if p.Addr().Is6() {
		bits = min(p.Bits(), 48)
	}
	if a.networks == nil {
		a.networks = map[netip.Prefix]time.Time{}
	}
	if n, err := p.Addr().Prefix(bits); err == nil && len(a.networks) < maxNetworks {
		a.networks[n] = now
	}
}

func (a *attacks) drop(packets uint64) {
	a.Drops.now += packets
	a.Dropped += packets
}

// look returns the attack that goes on, if there is one.
func (a *attacks) look(now time.Time) (text, subject string, since time.Time) {
	switch passed := now.Sub(a.began); {
	case passed < 0 || passed > window*time.Minute: // at the start, and after the host slept
		a.began = now
	default:
		for ; now.Sub(a.began) >= time.Minute; a.began = a.began.Add(time.Minute) {
			a.Blocks.minute()
			a.Drops.minute()
		}
	}
	if !a.goesOn(now) {
		return "", "", time.Time{}
	}
	a.Last = now
	if a.Blocks.over(calmTimes, leastBlocks/2) {
		a.Times = max(a.Times, a.Blocks.times())
	}
	if a.Drops.over(calmTimes, leastDrops/2) {
		a.Times = max(a.Times, a.Drops.times())
	}
	subject = fmt.Sprintf("%s sources blocked", Number(a.Blocked))
	if a.Blocked < leastBlocks/2 {
		subject = fmt.Sprintf("%s packets dropped", Number(a.Dropped))
	}
	text = fmt.Sprintf("Under attack: %s sources blocked", Number(a.Blocked))
	if a.Dropped > 0 {
		text += fmt.Sprintf(", %s packets dropped", Number(a.Dropped))
	}
	switch {
	case a.Times > 0:
		subject = fmt.Sprintf("%s times the usual", Number(round(a.Times)))
		text += fmt.Sprintf(", %s times the usual.", Number(round(a.Times)))
	case len(a.Blocks.Hours) < enoughHours:
		text += ". What is usual here is not known yet: mxshield learns that in a day."
	default:
		text += ". Usually there is next to nothing."
	}
	if n := len(a.networks); n > 1 {
		subject += fmt.Sprintf(", from %s networks", Number(uint64(n)))
	}
	return text, "under attack: " + subject, a.Since
}

// goesOn says whether there is an attack now. After a short pause it is the same one.
func (a *attacks) goesOn(now time.Time) bool {
	if !a.Since.IsZero() && now.Sub(a.Last) < calm {
		return a.Blocks.over(calmTimes, leastBlocks/2) || a.Drops.over(calmTimes, leastDrops/2)
	}
	for n, last := range a.networks {
		if now.Sub(last) > window*time.Minute {
			delete(a.networks, n)
		}
	}
	a.Since = time.Time{}
	if !a.Blocks.over(leastTimes, leastBlocks) && !a.Drops.over(leastTimes, leastDrops) {
		return false
	}
	a.Since, a.Times, a.Blocked, a.Dropped = now, 0, a.Blocks.recent(), a.Drops.recent()
	return true
}

// round leaves the first two digits of a number: more would be no truth.
func round(n uint64) uint64 {
	unit := uint64(1)
	for n/unit >= 100 {
		unit *= 10
	}
	return n / unit * unit
}

// Number writes a number for people: 1,234 or 5.6 million.
func Number(n uint64) string {
	switch {
	case n >= 1e9:
		return fmt.Sprintf("%.1f billion", float64(n)/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.1f million", float64(n)/1e6)
	case n >= 1000:
		return fmt.Sprintf("%d,%03d", n/1000, n%1000)
	}
	return fmt.Sprint(n)
}
