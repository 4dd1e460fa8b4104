package anomaly

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file holds the Detector's methods other than those that observe the log: queries, deletion and periodic expiry.
// An account has an alarm while it appears to be compromised, because its anomaly score has exceeded a threshold.
// Scores decay lazily, so each query first advances the account to the current time.

// MailStats returns the sending statistics of an account, or nil if it has sent no mail. Each name is a login, an IP
// address or a local user name.
func (d *Detector) MailStats(at time.Time, names ...string) *control.AccountMail {
	d.mu.Lock()
	defer d.mu.Unlock()

	now := uint32(at.Unix())
	for _, key := range d.accountKeys(names) {
		if s := d.currentSender(key, now); s != nil {
			return s.mailStats(now)
		}
	}
	return nil
}

func (s *sender) mailStats(now uint32) *control.AccountMail {
	stats := &control.AccountMail{
		Usual:  int(s.baseline().PeakPerHour), // recipients per hour
		Points: int(s.totalPoints()),
		Limit:  alarmThresholdPoints,
	}
	if now/secondsPerHour == s.Hour { // otherwise the count is from an earlier hour
		stats.Hour = int(s.RecipientsThisHour)
	}

	for sig, points := range s.Points {
		if points >= 1 {
			stats.Signs = append(stats.Signs, control.MailSign{Sign: signalModel[sig].name, Points: int(points)})
		}
	}
	return stats
}

// IsCompromised reports whether an account currently appears to be compromised.
func (d *Detector) IsCompromised(at time.Time, names ...string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	return slices.ContainsFunc(d.accountKeys(names), func(key uint64) bool {
		return d.alarmedSender(key, uint32(at.Unix())) != nil
	})
}

// alarmedSender is like currentSender, but returns nil unless the sender has an active alarm.
func (d *Detector) alarmedSender(key uint64, now uint32) *sender {
	if s := d.currentSender(key, now); s != nil && s.hasAlarm() {
		return s
	}
	return nil
}

// currentSender advances an account to now, which may end its alarm, and returns its sending state. It returns nil if
// the account is unknown or has sent no mail.
func (d *Detector) currentSender(key uint64, now uint32) *sender {
	a := d.accounts.find(key)
	if a == nil || a.sender == nil {
		return nil
	}
	d.advanceAccount(a, now)
	return a.sender
}

// Forget deletes all records of the named accounts.
func (d *Detector) Forget(names ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, key := range d.accountKeys(names) {
		d.accounts.remove(key)
		delete(d.suspects, key)
	}
}

// UpdatedAlarms returns the active alarms that have changed since the last call. An alarm that was raised before a
// restart has an empty text.
func (d *Detector) UpdatedAlarms(at time.Time) (alarms []Alarm) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for key, details := range d.suspects {
		if !details.updated {
			continue
		}
		if s := d.alarmedSender(key, uint32(at.Unix())); s != nil {
			details.updated = false
			alarms = append(alarms, details.buildAlarm(s))
		}
	}
	return alarms
}

// shardsPerTick is the number of shards that Tick sweeps, chosen to cover all of them in about a quarter of an hour.
const shardsPerTick = numShards / 16

// Tick deletes expired data. Call it once a minute.
func (d *Detector) Tick(at time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()

	now := uint32(at.Unix())
	d.recipients.advance(now, d.periodSeconds)

	for range shardsPerTick {
		s := &d.accounts.shards[d.accounts.nextShardToSweep]
		d.accounts.nextShardToSweep = (d.accounts.nextShardToSweep + 1) % numShards

		// Delete the accounts that were idle for the whole retention time. Other idle accounts are advanced here,
		// because no event of their own expires their data.
		for key, a := range s.accounts {
			idleSeconds := now - a.lastSeen
			switch {
			case now > a.lastSeen && idleSeconds >= numPeriods*d.periodSeconds:
				delete(s.accounts, key)
				delete(d.suspects, key)
				s.dirty = true
			case idleSeconds > day:
				if changed := d.advanceIdleAccount(a, now); changed {
					s.dirty = true
				}
			}
		}
	}
}

// advanceIdleAccount advances an idle account to now and reports whether that changed it.
func (d *Detector) advanceIdleAccount(a *account, now uint32) bool {
	oldNetworks := a.networks
	var oldSender sender
	if a.sender != nil {
		oldSender = *a.sender
	}

	d.advanceAccount(a, now)
	senderChanged := a.sender != nil && *a.sender != oldSender
	return senderChanged || a.networks != oldNetworks
}

// senderKinds lists the kinds of account that a name can refer to.
var senderKinds = [...]maillog.SenderKind{maillog.ByLogin, maillog.ByAddress, maillog.ByProgram}

// accountKeys returns the keys of all accounts that could have one of the given names.
func (d *Detector) accountKeys(names []string) (keys []uint64) {
	for _, name := range names {
		for _, kind := range senderKinds {
			keys = append(keys, d.accountKey(kind, name))
		}
	}
	return keys
}
