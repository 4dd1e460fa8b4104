package anomaly

import (
	"math"
	"time"
)

// ClearAlarm ends the alarm about an account after an operator has reviewed it, and reports whether there was one. If
// owner is true, the legitimate user sent the mail, and the activity is added to the baseline immediately. Otherwise
// the networks first used since the alarm are discarded.
func (d *Detector) ClearAlarm(at time.Time, owner bool, names ...string) (was bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := uint32(at.Unix())
	for _, key := range d.accountKeys(names) {
		s := d.alarmedSender(key, now)
		if s == nil {
			continue
		}
		was = true
		if x := d.suspects[key]; owner {
			if x == nil {
				x = &suspect{}
			}
			h := x.currentProfile(&s.Today)
			s.History[now/d.periodSeconds%numPeriods].add(&h)
			for _, to := range x.alarmRecipients {
				d.recipients.add(to, uint16(now/day))
			}
		} else {
			a := d.accounts.find(key)
			a.networks.forgetSince(uint16(s.AlarmedAt / day))
			a.clients.forget(0, uint16(s.AlarmedAt/day))
		}
		s.Today = profile{}
		s.Points = [numSignals]float32{}
		s.AlarmedAt = 0
		delete(d.suspects, key)
		d.accounts.markUrgent(key)
	}
	return was
}

// currentProfile returns the account's sending behaviour since its anomaly score became elevated. After a restart, only
// today's behaviour is available.
func (x *suspect) currentProfile(today *profile) profile {
	h := *today
	if x.recipientCount == 0 {
		return h
	}
	h.Rates[sigNewRecipient], h.Rates[sigDeliveryFailure] = scaledRate(x.newRecipients, x.recipientCount), scaledRate(x.failures, x.finalResultCount)
	h.PeakPerHour = max(h.PeakPerHour, x.peakPerHour)
	return h
}

// scaledRate returns a signalRate for the given counts, scaling them down if they do not fit in a uint8.
func scaledRate(hits, total int) signalRate {
	if total > math.MaxUint8 {
		hits = (hits*math.MaxUint8 + total - 1) / total
		total = math.MaxUint8
	}
	return signalRate{uint8(total), uint8(hits)}
}
