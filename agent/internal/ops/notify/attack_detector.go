package notify

import (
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
	m.HourlyTotals = m.HourlyTotals[max(0, len(m.HourlyTotals)-hoursPerWeek):]
	m.CurrentHourTotal = 0
	m.ElapsedMinutes = 0
}

// recentTotal returns the number of events in the current minute and the ten minutes before it.
func (m *rateMeter) recentTotal() uint64 {
	n := m.currentMinuteTotal
	for _, count := range m.minuteTotals {
		n += count
	}
	return n
}

// baseline returns the median and the 95th percentile of the hourly totals. It returns known = false until there is
// enough data.
func (m *rateMeter) baseline() (median, busy uint64, known bool) {
	if len(m.HourlyTotals) < minBaselineHours {
		return 0, 0, false
	}
	totals := slices.Sorted(slices.Values(m.HourlyTotals))
	return totals[len(totals)/2], totals[len(totals)*19/20], true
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
func (m *rateMeter) peakFactor() (factor uint64) {
	median, _, known := m.baseline()
	if !known || median == 0 {
		return 0
	}

	sum := m.currentMinuteTotal
	for i, count := range m.minuteTotals {
		sum += count
		if i >= 2 {
			factor = max(factor, sum*60/uint64(i+2)/median)
		}
	}
	return factor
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

// evaluate advances the rate meters to now, starts or ends an attack, and reports whether one is in progress.
func (a *attackDetector) evaluate(now time.Time) (isUnderAttack bool) {
	passed := now.Sub(a.minuteStart)
	if passed < 0 || passed > windowMinutes*time.Minute { // first call, clock change or system suspend
		a.minuteStart = now
	}
	for now.Sub(a.minuteStart) >= time.Minute {
		a.BlockRate.advanceMinute()
		a.DropRate.advanceMinute()
		a.minuteStart = a.minuteStart.Add(time.Minute)
	}

	if !a.isOngoing(now) {
		return false
	}

	a.LastActive = now
	if a.hasElevatedBlocks() {
		a.PeakFactor = max(a.PeakFactor, a.BlockRate.peakFactor())
	}
	if a.hasElevatedDrops() {
		a.PeakFactor = max(a.PeakFactor, a.DropRate.peakFactor())
	}
	return true
}

// alert returns the alert about the ongoing attack. passReason explains why the packets of blocked sources are not
// dropped, and is empty if they are. A typical subject and text are:
//
//	under attack: 40 times the usual rate, from 3 networks; mitigated, no action needed
//	Under attack: 600 clients blocked, 40 times the usual rate. Mail from other clients is not blocked.
func (a *attackDetector) alert(passReason string) Alert {
	blocked := formatQuantity(a.BlockedCount, "client", "clients") + " blocked"
	dropped := formatQuantity(a.DroppedCount, "packet", "packets") + " dropped"

	subject := blocked
	if a.BlockedCount < minAttackBlocks/2 {
		subject = dropped
	}
	text := "Under attack: " + blocked
	if a.DroppedCount > 0 {
		text += ", " + dropped
	}

	// Compare the attack with the usual rate. If that is possible, the subject gives the factor instead of a count.
	switch {
	case a.PeakFactor > 0:
		subject = formatCount(roundToTwoDigits(a.PeakFactor)) + " times the usual rate"
		text += ", " + subject + "."
	case len(a.BlockRate.HourlyTotals) < minBaselineHours:
		text += ". There is no baseline to compare with yet; mxshield needs one day of data."
	default:
		text += ". The usual rate is close to zero."
	}

	if n := len(a.lastBlockByNetwork); n > 1 {
		subject += ", from " + formatCount(uint64(n)) + " networks"
	}
	if passReason == "" {
		subject += "; mitigated, no action needed"
		text += " Mail from other clients is not blocked."
	} else {
		text += " However, " + passReason + "."
	}
	return Alert{Topic: attackTopic, Text: text, Subject: "under attack: " + subject, Since: a.StartedAt}
}

// hasElevatedBlocks reports whether the rate of blocks is high enough for an attack to continue.
func (a *attackDetector) hasElevatedBlocks() bool {
	return a.BlockRate.exceedsBaseline(ongoingAttackFactor, minAttackBlocks/2)
}

// hasElevatedDrops reports whether the rate of dropped packets is high enough for an attack to continue.
func (a *attackDetector) hasElevatedDrops() bool {
	return a.DropRate.exceedsBaseline(ongoingAttackFactor, minAttackDroppedPackets/2)
}

// isOngoing reports whether an attack is in progress. Activity after a short pause belongs to the same attack.
func (a *attackDetector) isOngoing(now time.Time) bool {
	if !a.StartedAt.IsZero() && now.Sub(a.LastActive) < resolveTimeout {
		return a.hasElevatedBlocks() || a.hasElevatedDrops()
	}

	maps.DeleteFunc(a.lastBlockByNetwork, func(_ netip.Prefix, last time.Time) bool {
		return now.Sub(last) > windowMinutes*time.Minute
	})
	a.StartedAt = time.Time{}

	isStarting := a.BlockRate.exceedsBaseline(minAttackFactor, minAttackBlocks) ||
		a.DropRate.exceedsBaseline(minAttackFactor, minAttackDroppedPackets)
	if !isStarting {
		return false
	}

	a.StartedAt = now
	a.PeakFactor = 0
	a.BlockedCount = a.BlockRate.recentTotal()
	a.DroppedCount = a.DropRate.recentTotal()
	return true
}
