package anomaly

import (
	"cmp"
	"math"
	"time"
)

// ClearAlarm ends the alarm about an account after an operator has reviewed it, and reports whether there was one. If
// owner is true, the legitimate user sent the mail, and the activity is added to the baseline immediately. Otherwise
// the networks first used since the alarm are discarded.
func (d *Detector) ClearAlarm(at time.Time, owner bool, names ...string) (cleared bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	now := uint32(at.Unix())
	for _, key := range d.accountKeys(names) {
		s := d.alarmedSender(key, now)
		if s == nil {
			continue
		}
		cleared = true

		if owner {
			d.adoptActivity(key, s, now)
		} else {
			d.accounts.find(key).forgetSinceAlarm()
		}

		s.Today = profile{}
		s.Points = [numSignals]float32{}
		s.AlarmedAt = 0
		delete(d.suspects, key)
		d.accounts.markUrgent(key)
	}
	return cleared
}

// adoptActivity adds the activity that raised an alarm to the sender's baseline, and makes its recipients known.
func (d *Detector) adoptActivity(key uint64, s *sender, now uint32) {
	details := cmp.Or(d.suspects[key], &suspect{}) // a restart loses the details
	s.History[now/d.periodSeconds%numPeriods].add(details.currentProfile(s.Today))
	for _, to := range details.alarmRecipients {
		d.recipients.add(to, uint16(now/day))
	}
}

// forgetSinceAlarm removes the networks and mail clients that the account first used on or after the day of its alarm.
func (a *account) forgetSinceAlarm() {
	alarmDay := uint16(a.sender.AlarmedAt / day)
	a.networks.forgetSince(alarmDay)
	a.clients.forget(0, alarmDay)
}

// currentProfile returns the account's sending behaviour since its anomaly score became elevated. After a restart, only
// today's behaviour is available.
func (sus *suspect) currentProfile(today profile) profile {
	if sus.recipientCount == 0 {
		return today
	}
	today.Rates[sigNewRecipient] = scaledRate(sus.newRecipients, sus.recipientCount)
	today.Rates[sigDeliveryFailure] = scaledRate(sus.failures, sus.finalResultCount)
	today.PeakPerHour = max(today.PeakPerHour, sus.peakPerHour)
	return today
}

// scaledRate returns a signalRate for the given counts, scaling them down if they do not fit in a uint8.
func scaledRate(hits, total int) signalRate {
	if total > math.MaxUint8 {
		hits = (hits*math.MaxUint8 + total - 1) / total
		total = math.MaxUint8
	}
	return signalRate{Total: uint8(total), Hits: uint8(hits)}
}
