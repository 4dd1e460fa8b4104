package notify

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// These constants tune attack detection. An attack begins when the hourly rate of blocks or dropped packets is at least
// ten times the median of the past week, and at least twice the 95th percentile.
const (
	minAttackFactor = 10
	windowMinutes   = 10 // length of the recent period that is compared with the usual rate
	// minAttackBlocks is the minimum number of blocks within ten minutes that counts as an attack. Until the usual
	// block rate is known, four times as many are required.
	minAttackBlocks         = 50
	minAttackDroppedPackets = 100_000
	noBaselineFactor        = 4
	minBaselineHours        = 24 // hours of data needed before the usual rate is known
	hoursPerWeek            = 7 * 24
	maxAttackNetworks       = 50_000
	// ongoingAttackFactor determines when an attack is over: it continues while the rate of blocks or dropped packets
	// is at least this many times the usual rate.
	ongoingAttackFactor = 3
)

// rateMeter counts events and learns their usual hourly rate.
type rateMeter struct {
	HourlyTotals     []uint64 `json:"hours,omitempty"` // hourly totals for the last week of agent uptime
	CurrentHourTotal uint64   `json:"part,omitempty"`  // total for the current, incomplete hour
	ElapsedMinutes   int      `json:"passed,omitempty"`

	minuteTotals       [windowMinutes]uint64 // per-minute totals, newest first
	currentMinuteTotal uint64
}

// advanceMinute closes the current minute and, after 60 minutes, the current hour.
func (m *rateMeter) advanceMinute() {
	copy(m.minuteTotals[1:], m.minuteTotals[:])
	m.minuteTotals[0] = m.currentMinuteTotal
	m.CurrentHourTotal += m.currentMinuteTotal
	m.currentMinuteTotal = 0
	m.ElapsedMinutes++
	if m.ElapsedMinutes < 60 {
		return
	}
	m.HourlyTotals = append(m.HourlyTotals, m.CurrentHourTotal)
	if n := len(m.HourlyTotals) - hoursPerWeek; n > 0 {
		m.HourlyTotals = slices.Delete(m.HourlyTotals, 0, n)
	}
	m.CurrentHourTotal = 0
	m.ElapsedMinutes = 0
}

// recentTotal returns the number of events in the current minute and the ten minutes before it.
func (m *rateMeter) recentTotal() uint64 {
	n := m.currentMinuteTotal
	for _, x := range m.minuteTotals {
		n += x
	}
	return n
}

// baseline returns the median and the 95th percentile of the hourly totals. It returns known = false until there is
// enough data.
func (m *rateMeter) baseline() (median, busy uint64, known bool) {
	if len(m.HourlyTotals) < minBaselineHours {
		return 0, 0, false
	}
	h := slices.Sorted(slices.Values(m.HourlyTotals))
	return h[len(h)/2], h[len(h)*19/20], true
}

// exceedsBaseline reports whether the last ten minutes had at least minCount events, at an hourly rate of at least
// factor times the median and twice the 95th percentile.
func (m *rateMeter) exceedsBaseline(factor, minCount uint64) bool {
	median, busy, known := m.baseline()
	if !known {
		return m.recentTotal() >= noBaselineFactor*minCount
	}
	hourly := m.recentTotal() * 60 / windowMinutes
	return m.recentTotal() >= minCount && hourly >= factor*median && hourly >= 2*busy
}

// peakFactor returns how many times higher the recent rate is than the median rate, or 0 if the median is unknown. It
// examines each period of three or more minutes that ends now, and uses the highest rate. The result is a lower bound.
func (m *rateMeter) peakFactor() (n uint64) {
	median, _, known := m.baseline()
	if !known || median == 0 {
		return 0
	}
	sum := m.currentMinuteTotal
	for i, x := range m.minuteTotals {
		sum += x
		if i >= 2 {
			n = max(n, sum*60/uint64(i+2)/median)
		}
	}
	return n
}

// attackDetector detects attacks by comparing the rates of blocks and dropped packets with their baselines.
type attackDetector struct {
	BlockRate    rateMeter `json:"blocks"` // sources blocked by this host
	DropRate     rateMeter `json:"drops"`  // dropped packets
	StartedAt    time.Time `json:"since,omitzero"`
	LastActive   time.Time `json:"last,omitzero"`     // when the attack was last seen
	BlockedCount uint64    `json:"blocked,omitempty"` // sources blocked since the attack started
	DroppedCount uint64    `json:"dropped,omitempty"`
	PeakFactor   uint64    `json:"times,omitempty"` // peak rate of the attack as a multiple of the usual rate

	minuteStart        time.Time                  // start of the current minute
	lastBlockByNetwork map[netip.Prefix]time.Time // time of the last block in each source network
}

// recordBlock counts a newly blocked source.
func (a *attackDetector) recordBlock(p netip.Prefix, now time.Time) {
	a.BlockRate.currentMinuteTotal++
	a.BlockedCount++
	bits := min(p.Bits(), 24)
	if p.Addr().Is6() {
		bits = min(p.Bits(), 48)
	}
	if a.lastBlockByNetwork == nil {
		a.lastBlockByNetwork = map[netip.Prefix]time.Time{}
	}
	if n, err := p.Addr().Prefix(bits); err == nil && len(a.lastBlockByNetwork) < maxAttackNetworks {
		a.lastBlockByNetwork[n] = now
	}
}

func (a *attackDetector) recordDrops(packets uint64) {
	a.DropRate.currentMinuteTotal += packets
	a.DroppedCount += packets
}

// evaluate advances the rate meters to now and returns a description of the ongoing attack. The text is empty if there
// is no attack.
func (a *attackDetector) evaluate(now time.Time) (text, subject string, since time.Time) {
	switch passed := now.Sub(a.minuteStart); {
	case passed < 0 || passed > windowMinutes*time.Minute: // first call, clock change or system suspend
		a.minuteStart = now
	default:
		for ; now.Sub(a.minuteStart) >= time.Minute; a.minuteStart = a.minuteStart.Add(time.Minute) {
			a.BlockRate.advanceMinute()
			a.DropRate.advanceMinute()
		}
	}
	if !a.isOngoing(now) {
		return "", "", time.Time{}
	}
	a.LastActive = now
	if a.BlockRate.exceedsBaseline(ongoingAttackFactor, minAttackBlocks/2) {
		a.PeakFactor = max(a.PeakFactor, a.BlockRate.peakFactor())
	}
	if a.DropRate.exceedsBaseline(ongoingAttackFactor, minAttackDroppedPackets/2) {
		a.PeakFactor = max(a.PeakFactor, a.DropRate.peakFactor())
	}
	subject = fmt.Sprintf("%s blocked", formatQuantity(a.BlockedCount, "client", "clients"))
	if a.BlockedCount < minAttackBlocks/2 {
		subject = fmt.Sprintf("%s dropped", formatQuantity(a.DroppedCount, "packet", "packets"))
	}
	text = fmt.Sprintf("Under attack: %s blocked", formatQuantity(a.BlockedCount, "client", "clients"))
	if a.DroppedCount > 0 {
		text += fmt.Sprintf(", %s dropped", formatQuantity(a.DroppedCount, "packet", "packets"))
	}
	switch {
	case a.PeakFactor > 0:
		subject = fmt.Sprintf("%s times the usual rate", FormatCount(roundToTwoDigits(a.PeakFactor)))
		text += fmt.Sprintf(", %s times the usual rate.", FormatCount(roundToTwoDigits(a.PeakFactor)))
	case len(a.BlockRate.HourlyTotals) < minBaselineHours:
		text += ". There is no baseline to compare with yet; mxshield needs one day of data."
	default:
		text += ". The usual rate is close to zero."
	}
	if n := len(a.lastBlockByNetwork); n > 1 {
		subject += fmt.Sprintf(", from %s networks", FormatCount(uint64(n)))
	}
	return text, "under attack: " + subject, a.StartedAt
}

// isOngoing reports whether an attack is in progress. Activity after a short pause belongs to the same attack.
func (a *attackDetector) isOngoing(now time.Time) bool {
	if !a.StartedAt.IsZero() && now.Sub(a.LastActive) < resolveTimeout {
		return a.BlockRate.exceedsBaseline(ongoingAttackFactor, minAttackBlocks/2) || a.DropRate.exceedsBaseline(ongoingAttackFactor, minAttackDroppedPackets/2)
	}
	maps.DeleteFunc(a.lastBlockByNetwork, func(_ netip.Prefix, last time.Time) bool {
		return now.Sub(last) > windowMinutes*time.Minute
	})
	a.StartedAt = time.Time{}
	if !a.BlockRate.exceedsBaseline(minAttackFactor, minAttackBlocks) && !a.DropRate.exceedsBaseline(minAttackFactor, minAttackDroppedPackets) {
		return false
	}
	a.StartedAt, a.PeakFactor, a.BlockedCount, a.DroppedCount = now, 0, a.BlockRate.recentTotal(), a.DropRate.recentTotal()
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

// formatQuantity is like hint.Count, but formats the number with FormatCount.
func formatQuantity(n uint64, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return FormatCount(n) + " " + plural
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
