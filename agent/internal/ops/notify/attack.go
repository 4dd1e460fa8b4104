package notify

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// An attack is a rate of at least minAttackFactor times the hourly median and at least twice that of the busiest hours.
const (
	minAttackFactor     = 10
	windowMinutes       = 10 // length of the period that is compared with the baseline
	minAttackBlocks     = 50 // per window; multiplied by noBaselineFactor until a baseline exists
	minAttackDrops      = 100_000
	noBaselineFactor    = 4
	minBaselineHours    = 24 // hours of data needed for a baseline
	hoursPerWeek        = 7 * 24
	maxNetworks         = 50_000
	ongoingAttackFactor = 3 // an attack pauses when the rate falls below this multiple of the baseline
)

// rateMeter counts events and learns their usual hourly rate.
type rateMeter struct {
	Hours          []uint64 `json:"hours,omitempty"` // hourly totals for the last week of agent uptime
	CurrentHour    uint64   `json:"part,omitempty"`  // total for the current, incomplete hour
	ElapsedMinutes int      `json:"passed,omitempty"`

	minutes       [windowMinutes]uint64 // per-minute totals, newest first
	currentMinute uint64
}

// advanceMinute closes the current minute and, after 60 minutes, the current hour.
func (m *rateMeter) advanceMinute() {
	copy(m.minutes[1:], m.minutes[:])
	m.minutes[0] = m.currentMinute
	m.CurrentHour += m.currentMinute
	m.currentMinute = 0
	if m.ElapsedMinutes++; m.ElapsedMinutes < 60 {
		return
	}
	m.Hours = append(m.Hours, m.CurrentHour)
	if n := len(m.Hours) - hoursPerWeek; n > 0 {
		m.Hours = slices.Delete(m.Hours, 0, n)
	}
	m.CurrentHour, m.ElapsedMinutes = 0, 0
}

// recentTotal returns the number of events in the window, including the current minute.
func (m *rateMeter) recentTotal() uint64 {
	n := m.currentMinute
	for _, x := range m.minutes {
		n += x
	}
	return n
}

// baseline returns the median and the 95th percentile of the hourly totals. known is false until there is enough data.
func (m *rateMeter) baseline() (median, busy uint64, known bool) {
	if len(m.Hours) < minBaselineHours {
		return 0, 0, false
	}
	h := slices.Sorted(slices.Values(m.Hours))
	return h[len(h)/2], h[len(h)*19/20], true
}

// exceedsBaseline reports whether the window has at least minCount events and at least factor times the usual rate.
func (m *rateMeter) exceedsBaseline(factor, minCount uint64) bool {
	median, busy, known := m.baseline()
	if !known {
		return m.recentTotal() >= noBaselineFactor*minCount
	}
	hourly := m.recentTotal() * 60 / windowMinutes
	return m.recentTotal() >= minCount && hourly >= factor*median && hourly >= 2*busy
}

// peakFactor returns a lower bound for the recent rate as a multiple of the median. It uses the trailing period of
// three or more minutes with the highest rate, and returns 0 if there is no baseline.
func (m *rateMeter) peakFactor() (n uint64) {
	median, _, known := m.baseline()
	if !known || median == 0 {
		return 0
	}
	sum := m.currentMinute
	for i, x := range m.minutes {
		if sum += x; i >= 2 {
			n = max(n, sum*60/uint64(i+2)/median)
		}
	}
	return n
}

// attackDetector detects attacks by comparing the rates of blocks and dropped packets with their baselines.
type attackDetector struct {
	Blocks     rateMeter `json:"blocks"` // sources blocked by this host
	Drops      rateMeter `json:"drops"`  // dropped packets
	Since      time.Time `json:"since,omitzero"`
	LastActive time.Time `json:"last,omitzero"`     // when the attack was last seen
	Blocked    uint64    `json:"blocked,omitempty"` // sources blocked since the attack started
	Dropped    uint64    `json:"dropped,omitempty"`
	PeakFactor uint64    `json:"times,omitempty"` // highest multiple of the baseline during the attack

	minuteStart time.Time                  // start of the current minute
	networks    map[netip.Prefix]time.Time // time of the last block in each source network
}

// recordBlock counts a newly blocked source.
func (a *attackDetector) recordBlock(p netip.Prefix, now time.Time) {
	a.Blocks.currentMinute++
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

func (a *attackDetector) recordDrops(packets uint64) {
	a.Drops.currentMinute += packets
	a.Dropped += packets
}

// evaluate advances the meters and describes the ongoing attack. text is empty if there is none.
func (a *attackDetector) evaluate(now time.Time) (text, subject string, since time.Time) {
	switch passed := now.Sub(a.minuteStart); {
	case passed < 0 || passed > windowMinutes*time.Minute: // first call, clock change or system suspend
		a.minuteStart = now
	default:
		for ; now.Sub(a.minuteStart) >= time.Minute; a.minuteStart = a.minuteStart.Add(time.Minute) {
			a.Blocks.advanceMinute()
			a.Drops.advanceMinute()
		}
	}
	if !a.isOngoing(now) {
		return "", "", time.Time{}
	}
	a.LastActive = now
	if a.Blocks.exceedsBaseline(ongoingAttackFactor, minAttackBlocks/2) {
		a.PeakFactor = max(a.PeakFactor, a.Blocks.peakFactor())
	}
	if a.Drops.exceedsBaseline(ongoingAttackFactor, minAttackDrops/2) {
		a.PeakFactor = max(a.PeakFactor, a.Drops.peakFactor())
	}
	subject = fmt.Sprintf("%s sources blocked", FormatCount(a.Blocked))
	if a.Blocked < minAttackBlocks/2 {
		subject = fmt.Sprintf("%s packets dropped", FormatCount(a.Dropped))
	}
	text = fmt.Sprintf("Under attack: %s sources blocked", FormatCount(a.Blocked))
	if a.Dropped > 0 {
		text += fmt.Sprintf(", %s packets dropped", FormatCount(a.Dropped))
	}
	switch {
	case a.PeakFactor > 0:
		subject = fmt.Sprintf("%s times the usual", FormatCount(roundToTwoDigits(a.PeakFactor)))
		text += fmt.Sprintf(", %s times the usual.", FormatCount(roundToTwoDigits(a.PeakFactor)))
	case len(a.Blocks.Hours) < minBaselineHours:
		text += ". What is usual here is not known yet: mxshield learns that in a day."
	default:
		text += ". Usually there is next to nothing."
	}
	if n := len(a.networks); n > 1 {
		subject += fmt.Sprintf(", from %s networks", FormatCount(uint64(n)))
	}
	return text, "under attack: " + subject, a.Since
}

// isOngoing reports whether an attack is in progress. Activity after a short pause belongs to the same attack.
func (a *attackDetector) isOngoing(now time.Time) bool {
	if !a.Since.IsZero() && now.Sub(a.LastActive) < resolveTimeout {
		return a.Blocks.exceedsBaseline(ongoingAttackFactor, minAttackBlocks/2) || a.Drops.exceedsBaseline(ongoingAttackFactor, minAttackDrops/2)
	}
	for n, last := range a.networks {
		if now.Sub(last) > windowMinutes*time.Minute {
			delete(a.networks, n)
		}
	}
	a.Since = time.Time{}
	if !a.Blocks.exceedsBaseline(minAttackFactor, minAttackBlocks) && !a.Drops.exceedsBaseline(minAttackFactor, minAttackDrops) {
		return false
	}
	a.Since, a.PeakFactor, a.Blocked, a.Dropped = now, 0, a.Blocks.recentTotal(), a.Drops.recentTotal()
	return true
}

// roundToTwoDigits rounds n down to two significant digits, because more would overstate its precision.
func roundToTwoDigits(n uint64) uint64 {
	unit := uint64(1)
	for n/unit >= 100 {
		unit *= 10
	}
	return n / unit * unit
}

// FormatCount formats n for display, such as 1,234 or 5.6 million.
func FormatCount(n uint64) string {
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
