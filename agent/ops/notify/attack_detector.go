package notify

import (
	"maps"
	"net/netip"
	"slices"
	"time"
)

// This file notices when the host is under an unusually large attack, so that the operator can be told. It does not
// decide what is blocked.
//
// Every mail host blocks some clients all the time, so the last ten minutes are compared with the hourly totals of the
// past week, the baseline. An attack starts when the rate of blocks or of dropped packets is at least ten times the
// median, and at least twice the 95th percentile. For example, if a host usually blocks 60 clients an hour, 100 blocks
// in ten minutes start an attack. The attack continues while the rate is at least three times the median.

const (
	windowMinutes       = 10 // length of the recent period that is compared with the baseline
	minAttackFactor     = 10 // multiple of the median at which an attack starts
	ongoingAttackFactor = 3  // multiple of the median at which an attack continues

	// An attack also needs these numbers of events in the window to start, and half of them to continue. Until the
	// baseline is known, it needs noBaselineFactor times as many.
	minAttackBlocks         = 50
	minAttackDroppedPackets = 100_000
	noBaselineFactor        = 4

	minBaselineHours  = 24 // hours of data needed before the baseline is known
	hoursPerWeek      = 7 * 24
	maxAttackNetworks = 50_000 // limits the memory for counting the attacking networks
)

// attackDetector detects attacks by comparing the rates of blocks and dropped packets with their baselines. StartedAt
// is zero if there is no attack.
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

// recordBlock counts a newly blocked source, and records the /24 or /48 that it belongs to.
func (a *attackDetector) recordBlock(source netip.Prefix, now time.Time) {
	a.BlockRate.currentMinuteTotal++
	a.BlockedCount++

	bits := 24
	if source.Addr().Is6() {
		bits = 48
	}
	bits = min(bits, source.Bits())

	if a.lastBlockByNetwork == nil {
		a.lastBlockByNetwork = map[netip.Prefix]time.Time{}
	}
	network, err := source.Addr().Prefix(bits)
	if err == nil && len(a.lastBlockByNetwork) < maxAttackNetworks {
		a.lastBlockByNetwork[network] = now
	}
}

func (a *attackDetector) recordDrops(packets uint64) {
	a.DropRate.currentMinuteTotal += packets
	a.DroppedCount += packets
}

// evaluate advances the rate meters to now, starts or ends an attack, and reports whether one is in progress.
func (a *attackDetector) evaluate(now time.Time) (isUnderAttack bool) {
	elapsed := now.Sub(a.minuteStart)
	if elapsed < 0 || elapsed > windowMinutes*time.Minute { // first call, clock change or system suspend
		a.minuteStart = now
	}
	for now.Sub(a.minuteStart) >= time.Minute {
		a.BlockRate.advanceMinute()
		a.DropRate.advanceMinute()
		a.minuteStart = a.minuteStart.Add(time.Minute)
	}

	// Activity after a pause shorter than resolveTimeout belongs to the previous attack.
	hasRecentAttack := !a.StartedAt.IsZero() && now.Sub(a.LastActive) < resolveTimeout
	if !hasRecentAttack {
		a.forgetAttack(now)
		isStarting := a.BlockRate.exceedsBaseline(minAttackFactor, minAttackBlocks) ||
			a.DropRate.exceedsBaseline(minAttackFactor, minAttackDroppedPackets)
		if !isStarting {
			return false
		}
		a.startAttack(now)
	}

	// Lower rates suffice for an attack to continue.
	hasElevatedBlocks := a.BlockRate.exceedsBaseline(ongoingAttackFactor, minAttackBlocks/2)
	hasElevatedDrops := a.DropRate.exceedsBaseline(ongoingAttackFactor, minAttackDroppedPackets/2)
	if !hasElevatedBlocks && !hasElevatedDrops { // the attack has paused
		return false
	}

	a.LastActive = now
	if hasElevatedBlocks {
		a.PeakFactor = max(a.PeakFactor, a.BlockRate.peakFactor())
	}
	if hasElevatedDrops {
		a.PeakFactor = max(a.PeakFactor, a.DropRate.peakFactor())
	}
	return true
}

// forgetAttack ends the previous attack, if any, and keeps only the networks that were blocked within the window.
func (a *attackDetector) forgetAttack(now time.Time) {
	maps.DeleteFunc(a.lastBlockByNetwork, func(_ netip.Prefix, last time.Time) bool {
		return now.Sub(last) > windowMinutes*time.Minute
	})
	a.StartedAt = time.Time{}
}

// startAttack begins an attack, which includes the blocks and drops within the window.
func (a *attackDetector) startAttack(now time.Time) {
	a.StartedAt = now
	a.PeakFactor = 0
	a.BlockedCount = a.BlockRate.recentTotal()
	a.DroppedCount = a.DropRate.recentTotal()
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
func (m *rateMeter) baseline() (median, percentile95 uint64, known bool) {
	if len(m.HourlyTotals) < minBaselineHours {
		return 0, 0, false
	}
	totals := slices.Sorted(slices.Values(m.HourlyTotals))
	return totals[len(totals)/2], totals[len(totals)*95/100], true
}

// exceedsBaseline reports whether the last ten minutes had at least minCount events, at an hourly rate of at least
// factor times the median and twice the 95th percentile.
func (m *rateMeter) exceedsBaseline(factor, minCount uint64) bool {
	median, percentile95, known := m.baseline()
	if !known {
		return m.recentTotal() >= noBaselineFactor*minCount
	}
	hourlyRate := m.recentTotal() * 60 / windowMinutes
	return m.recentTotal() >= minCount && hourlyRate >= factor*median && hourlyRate >= 2*percentile95
}

// peakFactor returns how many times higher the recent rate is than the median rate, or 0 if the median is unknown or
// zero. An attack may be shorter than the window, so it examines each period that ends now and has at least three whole
// minutes, and uses the highest rate. The current minute counts as a whole one, so the result is a lower bound.
func (m *rateMeter) peakFactor() (factor uint64) {
	median, _, _ := m.baseline()
	if median == 0 {
		return 0
	}

	sum := m.currentMinuteTotal
	for i, count := range m.minuteTotals {
		sum += count
		if wholeMinutes := uint64(i + 1); wholeMinutes >= 3 {
			hourlyRate := sum * 60 / (wholeMinutes + 1)
			factor = max(factor, hourlyRate/median)
		}
	}
	return factor
}
