// Package anomaly detects compromised accounts by the mail that they send. It compares each account with its own
// baseline: the number of recipients per hour, the share of recipients that are new to this host, the share that fail,
// the networks that it logs in from, and the time of day.
//
//	d := anomaly.New(anomaly.Options{Seed: seed, Retention: 30 * 24 * time.Hour})
//	d.ObserveLogin(name, client, at)                       // for each login
//	if alarm, ok := d.ObserveDelivery(&out); ok { ... }    // for each delivery result of outgoing mail
//	d.Tick(now)                                            // every minute
//
// An account is a login, a machine that sends without authentication, such as a web server, or the local user of a
// program on this host. Each sign of compromise (signal) adds points to the account's score, and a score above a
// threshold raises an alarm. The scoring model is in signals.go.
//
// An account's data is deleted after Options.Retention. Its activity joins the baseline only on the next day, and not
// during an alarm.
//
// An alarm ends when the score has decayed, normally one to three days after the last suspicious message. If such mail
// continues for a week, it starts to join the baseline, which can also end the alarm. Package dispatch then closes the
// incident, unless a hook has locked the account or unlock_hook has yet to run.
package anomaly

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	secondsPerHour = 3600
	day            = 24 * secondsPerHour // in seconds
)

// Options configure a Detector.
type Options struct {
	Seed      uint64        // hash seed; must not change between Save and Restore
	Retention time.Duration // retention time of account data
}

// A Detector holds the baselines and anomaly scores of all accounts. It is safe for concurrent use.
type Detector struct {
	seed          uint64
	periodSeconds uint32 // length in seconds of each period into which an account's history is divided

	mu                 sync.Mutex
	accounts           accountSet
	siteBaseline       siteBaseline        // average of all accounts, which stands in for the baseline of a new one
	recipients         recipientSet        // the known recipients: those that any account has mailed before today
	rejections         domainRejections    // domains that reject the mail of all accounts
	deferredDeliveries recentSet           // hashes of message and recipient, for deliveries that were deferred
	failedRecipients   recentSet           // hashes of account and recipient, for deliveries that failed
	suspects           map[uint64]*suspect // details for an alarm about accounts with an elevated score, by account key
	forceSave          bool                // Save must write every change
}

// New returns an empty Detector.
func New(o Options) *Detector {
	retention := max(o.Retention, numPeriods*time.Hour)
	return &Detector{
		seed:          o.Seed,
		periodSeconds: uint32(retention / time.Second / numPeriods),
		accounts:      accountSet{shardCapacity: MaxAccounts / numShards},
		siteBaseline:  newSiteBaseline(),
		rejections:    domainRejections{},
		suspects:      map[uint64]*suspect{},
	}
}

// ObserveLogin records a successful login.
func (d *Detector) ObserveLogin(name string, client netip.Addr, at time.Time) {
	if name == "" || !client.IsValid() || at.Unix() <= 0 {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	now := uint32(at.Unix())
	a := d.activeAccount(d.accountKey(maillog.ByLogin, name), now)
	d.recordNetwork(a, client, now)
}

// ObserveDelivery records the delivery result for one recipient. It returns an alarm if this result shows that the
// account is compromised.
func (d *Detector) ObserveDelivery(out *maillog.Outgoing) (alarm Alarm, ok bool) {
	name := senderName(out)
	if name == "" || out.Time.Unix() <= 0 {
		return alarm, false
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	now := uint32(out.Time.Unix())
	d.recipients.advance(now, d.periodSeconds)
	key := d.accountKey(out.SenderKind, name)

	// A recipient that is deferred again has been scored already. The result only shows that the mail is still queued.
	isFirstResult := d.recordAttempt(out)
	if !isFirstResult && out.Result == maillog.Deferred {
		d.recordDeferred(key, out)
		return alarm, false
	}

	// Update the score.
	a := d.activeAccount(key, now)
	if a.sender == nil {
		d.initSender(a, now)
	}
	if out.SenderKind == maillog.ByLogin && out.Client.IsValid() {
		d.recordNetwork(a, out.Client, now)
	}
	isOwnersClient := a.recordMailClient(out, now)
	d.scoreDeliveryResult(key, a, out, now)
	if isFirstResult {
		d.scoreRecipient(a, out, now)
	}

	s := a.sender
	if !s.hasAlarm() && s.totalPoints() < minSuspectPoints {
		delete(d.suspects, key)
		return alarm, false
	}

	// The score is elevated, so collect the details that an alarm would report.
	details := d.trackSuspect(key, s, out, name)
	isNewRecipient := !d.recipients.isKnown(recipientHash(out))
	details.record(out, s, isFirstResult, isNewRecipient)

	// An account has one alarm at a time. A few messages from the owner's mail client raise none, because they may be a
	// mailing with many Bcc recipients.
	mayBeBccMailing := isOwnersClient && len(details.queueIDs) <= maxBccMessages
	if s.hasAlarm() || mayBeBccMailing {
		return alarm, false
	}

	// Owners send mailings to many new recipients too, so their own mail client needs more evidence for an alarm.
	threshold := d.alarmThreshold(a, out, now)
	if isOwnersClient && out.SenderKind == maillog.ByLogin && details.newRecipients <= maxMailingSize {
		threshold += knownClientMargin
	}
	if s.totalPoints() < threshold {
		return alarm, false
	}

	s.AlarmedAt = now
	details.submittedAt = out.SubmittedAt
	d.accounts.markUrgent(key)
	return details.buildAlarm(s), true
}

// recordMailClient records the mail client that sent a message, and reports whether it is presumably the owner's. The
// network of the message must have been scored already.
func (a *account) recordMailClient(out *maillog.Outgoing, now uint32) (isOwners bool) {
	today := uint16(now / day)
	isFirstClient := out.MUAHash != 0 && now-a.firstSeen > day && a.clients.noneUsedBefore(today)
	wasUsedBefore := a.clients.record(out.MUAHash, today)
	if isInternal(out.Client) { // via webmail, attackers and owners use the same mail client
		return false
	}

	// An established account may have no earlier client to compare with. Its first one is trusted, provided that the
	// account is used from its usual networks.
	isTrustedFirst := isFirstClient && a.sender.networkPoints() <= 0
	return wasUsedBefore || isTrustedFirst
}

// activeAccount returns the account with the given key, which it creates or advances to now, and marks it as seen.
func (d *Detector) activeAccount(key uint64, now uint32) *account {
	a := d.accounts.getOrCreate(key, now)
	d.advanceAccount(a, now)
	a.lastSeen = max(a.lastSeen, now)
	return a
}

// accountKey returns the seeded hash that identifies an account.
func (d *Detector) accountKey(kind maillog.SenderKind, name string) uint64 {
	prefix := binary.LittleEndian.AppendUint64([]byte{byte(kind)}, d.seed)
	sum := sha256.Sum256(append(prefix, strings.ToLower(name)...))
	return binary.LittleEndian.Uint64(sum[:])
}

// senderName returns the name of the account that sent a message, or "" if the message came from outside or the log
// does not name the account.
func senderName(out *maillog.Outgoing) string {
	switch {
	case out.SenderKind == maillog.ExternalSender:
		return ""
	case out.SenderKind == maillog.ByAddress && out.Client.IsValid():
		return out.Client.String()
	}
	return string(out.Name)
}

// initSender sets up the sending state of an account when it sends its first message. It also scores the networks of
// today's earlier logins, which could not be scored without that state.
func (d *Detector) initSender(a *account, now uint32) {
	a.sender = &sender{
		Day:       uint16(now / day),
		Period:    now / d.periodSeconds,
		Hour:      now / secondsPerHour,
		DecayedAt: now,
	}
	if d.siteBaseline.FirstMailAt == 0 {
		d.siteBaseline.FirstMailAt = now
	}
	for _, novelty := range a.networks.classifyTodaysNetworks(a.sender.Day) {
		d.scoreNetwork(a, now, novelty)
	}
}

// recordNetwork records the network from which an account is used. Internal networks never count as new, because a
// webmail server or an office changes its address for all users at once.
func (d *Detector) recordNetwork(a *account, client netip.Addr, now uint32) {
	isFirstToday, novelty := a.networks.record(networkOf(client), uint16(now/day))
	if isInternal(client) {
		novelty = knownNetwork
	}
	if isFirstToday && a.sender != nil {
		d.scoreNetwork(a, now, novelty)
	}
}

// isInternal reports whether addr is a loopback or private address.
func isInternal(addr netip.Addr) bool {
	addr = addr.Unmap()
	return addr.IsLoopback() || addr.IsPrivate()
}

// scoreNetwork updates the anomaly score when an account uses a network for the first time today. A new account, whose
// usual networks are still being learned, gets only a few points.
func (d *Detector) scoreNetwork(a *account, now uint32, novelty networkNovelty) {
	s := a.sender
	isNewProvider := novelty == networkOfNewProvider
	isNewNetwork := novelty == newNetworkOfKnownProvider

	if a.isLearning(now) {
		s.Today.Rates[sigNewProvider].recordObservation(isNewProvider)
		s.Today.Rates[sigNewNetwork].recordObservation(isNewNetwork)
		if isNewProvider {
			s.addPoints(sigNewProvider, learningNetworkPoints)
		}
		return
	}

	d.scoreSignal(s, sigNewProvider, isNewProvider)
	if !isNewProvider { // the second signal applies only to the networks of known providers
		d.scoreSignal(s, sigNewNetwork, isNewNetwork)
	}
}

// scoreDeliveryResult updates the account's delivery failure score with the result for one recipient. Only mail to new
// recipients is scored. Mail to known recipients serves to find the domains that reject everybody's mail.
func (d *Detector) scoreDeliveryResult(key uint64, a *account, out *maillog.Outgoing, now uint32) {
	if !isFinal(out) {
		return
	}

	failed := isDeliveryFailure(out)
	if d.recipients.isKnown(recipientHash(out)) {
		d.rejections.record(out.Domain, failed, now)
		return
	}

	// A failure is no evidence against the account if the domain rejects all mail, or if it was counted before.
	if failed {
		if d.rejections.rejectsAll(out.Domain, now) {
			return
		}
		if isRepeat := d.recordFailure(key, out); isRepeat {
			return
		}
	}
	d.scoreSignal(a.sender, sigDeliveryFailure, failed)
}

// isFinal reports whether a delivery result indicates whether the recipient exists.
func isFinal(out *maillog.Outgoing) bool {
	return out.Result != maillog.Deferred && out.Result != maillog.HostRejected
}

func isDeliveryFailure(out *maillog.Outgoing) bool {
	return out.Result == maillog.Bounced || out.Result == maillog.Rejected
}

// scoreRecipient updates the account's anomaly score for one more recipient, based on the time of day, the hourly
// volume and whether the recipient is new.
func (d *Detector) scoreRecipient(a *account, out *maillog.Outgoing, now uint32) {
	s := a.sender
	usual := s.baseline()
	lastHour, isFirstInHour := s.countRecipient(now)

	if isFirstInHour {
		hour := now / secondsPerHour
		if usual.ActiveHours != 0 { // without a history, no hour is unusual
			d.scoreSignal(s, sigUnusualHour, isUnusualHour(usual.ActiveHours, hour))
		}
		s.Today.ActiveHours |= 1 << (hour % 24)
	}

	s.scoreVolume(float64(lastHour) / d.usualPeakPerHour(&usual))

	// Each recipient is scored once a day.
	recipient := recipientHash(out)
	wideHash := uint64(recipient) << 32 // the set looks at the top bits
	if !s.RecipientsToday.Has(wideHash) {
		s.RecipientsToday.Add(wideHash)
		isNew := !d.recipients.isKnown(recipient)
		d.scoreSignal(s, sigNewRecipient, isNew)
		if s.isRoaming() && !a.isLearning(now) {
			d.scoreSignal(s, sigRoamingRecipient, isNew)
		}
	}

	// The recipients of probable spam must not become known recipients.
	if !s.hasAlarm() {
		d.recipients.add(recipient, uint16(now/day))
	}
}

// scoreSignal records whether a signal is present, and adjusts the sender's anomaly score accordingly.
func (d *Detector) scoreSignal(s *sender, sig signal, present bool) {
	s.Today.Rates[sig].recordObservation(present)

	// The account's usual rate is a weighted average of its own history and the rate of the whole site.
	total := signalModel[sig].priorWeight
	hits := signalModel[sig].priorWeight * d.siteBaseline.Rates[sig]
	for i := range s.History {
		rate := s.History[i].Rates[sig]
		total += float64(rate.Total)
		hits += float64(rate.Hits)
	}
	s.addPoints(sig, sig.points(present, hits/total))
}

// alarmThreshold returns the score at which the account raises an alarm.
func (d *Detector) alarmThreshold(a *account, out *maillog.Outgoing, now uint32) float64 {
	threshold := float64(alarmThresholdPoints)
	switch {
	case out.SenderKind != maillog.ByLogin:
		threshold -= programThresholdReduction
	case !a.isLearning(now): // the margin shrinks to zero as the account scores points for new networks
		threshold += usualNetworkMargin * max(0, 1-a.sender.networkPoints()/fullRoamingPoints)
	}

	if now-d.siteBaseline.FirstMailAt < warmupDays*day {
		threshold += warmupMargin
	}
	return threshold
}

// usualPeakPerHour returns the number of recipients per hour that is normal for an account with the given baseline.
func (d *Detector) usualPeakPerHour(usual *profile) float64 {
	if usual.PeakPerHour == 0 {
		return d.siteBaseline.PeakPerHour
	}
	return max(float64(usual.PeakPerHour), minPeakPerHour)
}

// advanceAccount updates an account to the current time. When a new day has begun, the previous day's activity is added
// to the baseline, unless the account is considered compromised.
func (d *Detector) advanceAccount(a *account, now uint32) {
	d.expire(a, now)
	s := a.sender
	if s == nil {
		return
	}

	s.decay(now)
	today := uint16(now / day)
	if today <= s.Day {
		return
	}

	period := uint32(s.Day) * day / d.periodSeconds // the period of the day that has ended
	periodsAgo := now/d.periodSeconds - period
	switch {
	case s.hasAlarm() && now-s.AlarmedAt < ignoredAlarmTimeout:
		a.forgetSinceAlarm()
	case periodsAgo < numPeriods: // the day is still within the retention time
		s.History[period%numPeriods].add(s.Today)
		d.siteBaseline.addDailyProfile(&s.Today)
	}

	s.Day = today
	s.Today = profile{}
	s.RecipientsToday = sketch.Hashes128{}
}

// expire deletes the account's data that is older than the retention time.
func (d *Detector) expire(a *account, now uint32) {
	if retention := numPeriods * d.periodSeconds; now > retention {
		oldestDay := uint16((now - retention + day - 1) / day) // rounded up
		a.networks.expire(oldestDay)
		a.clients.expire(oldestDay)
		a.firstSeen = max(a.firstSeen, now-retention)
	}
	if a.sender != nil {
		a.sender.expire(now / d.periodSeconds)
	}
}

// recipientHash returns a 32-bit hash of the recipient.
func recipientHash(out *maillog.Outgoing) uint32 { return uint32(out.To * hashMultiplier >> 32) }
