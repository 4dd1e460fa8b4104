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
// program on this host. The scoring model is in signals.go.
//
// An account's data is deleted after Options.Retention. Its activity joins the baseline only on the next day, and not
// during an alarm.
package anomaly

import (
	"crypto/sha256"
	"encoding/binary"
	"math"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const day = 24 * 3600 // in seconds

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
	siteBaseline       siteBaseline
	recipients         recipientSet
	rejections         domainRejections
	deferredDeliveries recentSet // hashes of message and recipient, for deliveries that were deferred
	failedRecipients   recentSet // hashes of account and recipient, for deliveries that failed
	suspects           map[uint64]*suspect
	forceSave          bool // Save must write every change
}

// New returns an empty Detector.
func New(o Options) *Detector {
	keep := max(o.Retention, numPeriods*time.Hour)
	return &Detector{
		seed:          o.Seed,
		periodSeconds: uint32(keep / time.Second / numPeriods),
		accounts:      accountSet{shardCapacity: MaxAccounts / numShards},
		siteBaseline:  newSiteBaseline(),
		rejections:    domainRejections{},
		suspects:      map[uint64]*suspect{},
	}
}

// accountKey returns the seeded hash that identifies an account.
func (d *Detector) accountKey(kind maillog.SenderKind, name string) uint64 {
	prefix := binary.LittleEndian.AppendUint64([]byte{byte(kind)}, d.seed)
	sum := sha256.Sum256(append(prefix, strings.ToLower(name)...))
	return binary.LittleEndian.Uint64(sum[:])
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
	first := d.isFirstDeliveryResult(out)
	key := d.accountKey(out.SenderKind, name)
	if !first && out.Result == maillog.Deferred {
		d.recordDeferred(key, out)
		return alarm, false
	}

	a := d.activeAccount(key, now)
	if a.sender == nil {
		d.initSender(a, now)
	}
	if out.SenderKind == maillog.ByLogin && out.Client.IsValid() {
		d.recordNetwork(a, out.Client, now)
	}

	today := uint16(now / day)
	isFirstClient := out.MUAHash != 0 && now-a.firstSeen > day && a.clients.noneUsedBefore(today)
	knownClient := a.clients.record(out.MUAHash, today)

	d.scoreDeliveryResult(key, a, out, now)
	if first {
		d.scoreRecipient(a, out, now)
	}

	// If no mail client was recorded on an earlier day, treat this one as known, provided that the account is used from
	// its usual networks.
	s := a.sender
	if isFirstClient && s.networkPoints() <= 0 {
		knownClient = true
	}
	if isInternal(out.Client) { // via webmail, attackers and owners use the same mail client
		knownClient = false
	}

	details := d.suspectFor(key, s, out, name)
	details.record(out, s, first, !d.recipients.isKnown(recipientHash(out)))

	limit := d.alarmThreshold(a, out, now)
	if knownClient && out.SenderKind == maillog.ByLogin && details.newRecipients <= maxMailingSize {
		limit += knownClientMargin
	}
	mayBeBccMailing := knownClient && len(details.queueIDs) <= maxBccMessages
	if s.AlarmedAt != 0 || s.totalPoints() < limit || mayBeBccMailing {
		return alarm, false
	}

	s.AlarmedAt = now
	d.accounts.markUrgent(key)
	return details.buildAlarm(s), true
}

// activeAccount returns the account with the given key, which it creates or advances to now, and marks it as seen.
func (d *Detector) activeAccount(key uint64, now uint32) *account {
	a := d.accounts.getOrCreate(key, now)
	d.advanceAccount(a, now)
	a.lastSeen = max(a.lastSeen, now)
	return a
}

// senderName returns the name of the account that sent a message.
func senderName(o *maillog.Outgoing) string {
	switch {
	case o.SenderKind == maillog.ExternalSender:
		return ""
	case o.SenderKind == maillog.ByAddress && o.Client.IsValid():
		return o.Client.String()
	}
	return string(o.Name)
}

// initSender sets up the sending state of an account when it sends its first message. It also scores the networks of
// today's earlier logins, which could not be scored without that state.
func (d *Detector) initSender(a *account, now uint32) {
	a.sender = &sender{Day: uint16(now / day), Period: now / d.periodSeconds, Hour: now / 3600, DecayedAt: now}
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
	first, novelty := a.networks.record(networkOf(client), uint16(now/day))
	if isInternal(client) {
		novelty = knownNetwork
	}
	if first && a.sender != nil {
		d.scoreNetwork(a, now, novelty)
	}
}

// isInternal reports whether a is a loopback or private address.
func isInternal(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsLoopback() || a.IsPrivate()
}

// scoreNetwork updates the anomaly score when an account uses a network for the first time today. A new account, whose
// usual networks are still being learned, gets only a few points.
func (d *Detector) scoreNetwork(a *account, now uint32, novelty networkNovelty) {
	s := a.sender
	if !a.isLearning(now) {
		d.scoreSignal(s, sigNewProvider, novelty == networkOfNewProvider)
		if novelty != networkOfNewProvider {
			d.scoreSignal(s, sigNewNetwork, novelty == newNetworkOfKnownProvider)
		}
		return
	}

	s.Today.Rates[sigNewProvider].recordObservation(novelty == networkOfNewProvider)
	s.Today.Rates[sigNewNetwork].recordObservation(novelty == newNetworkOfKnownProvider)
	if novelty == networkOfNewProvider {
		s.addPoints(sigNewProvider, learningNetworkPoints)
	}
}

// scoreDeliveryResult updates the account's delivery failure score with the result for one recipient.
func (d *Detector) scoreDeliveryResult(key uint64, a *account, o *maillog.Outgoing, now uint32) {
	if o.Result == maillog.Deferred || o.Result == maillog.HostRejected {
		return // neither result indicates whether the recipient exists
	}

	fails := isDeliveryFailure(o)
	if d.recipients.isKnown(recipientHash(o)) {
		d.rejections.record(o.Domain, fails, now)
		return
	}
	isExplained := fails && (d.rejections.rejectsAll(o.Domain, now) || d.isRepeatedFailure(key, o))
	if !isExplained {
		d.scoreSignal(a.sender, sigDeliveryFailure, fails)
	}
}

func isDeliveryFailure(o *maillog.Outgoing) bool {
	return o.Result == maillog.Bounced || o.Result == maillog.Rejected
}

// scoreRecipient updates the account's anomaly score for one more recipient, based on the time of day, the hourly
// volume and whether the recipient is new.
func (d *Detector) scoreRecipient(a *account, o *maillog.Outgoing, now uint32) {
	s := a.sender
	usual := s.baseline()
	lastHour, first := s.countRecipient(now)

	if first {
		if usual.ActiveHours != 0 {
			d.scoreSignal(s, sigUnusualHour, isUnusualHour(usual.ActiveHours, now/3600))
		}
		s.Today.ActiveHours |= 1 << (now / 3600 % 24)
	}

	s.scoreVolume(float64(lastHour) / d.usualPeakPerHour(&usual))
	to := recipientHash(o)
	if bit := uint64(to) << 32; !s.RecipientsToday.Has(bit) { // each recipient counts once a day
		s.RecipientsToday.Add(bit)
		isNew := !d.recipients.isKnown(to)
		d.scoreSignal(s, sigNewRecipient, isNew)
		if s.isRoaming() && !a.isLearning(now) {
			d.scoreSignal(s, sigRoamingRecipient, isNew)
		}
	}

	if s.AlarmedAt == 0 {
		d.recipients.add(to, uint16(now/day))
	}
}

// scoreSignal records whether the sign of compromise sig is present, and adjusts the sender's anomaly score accordingly.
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
func (d *Detector) alarmThreshold(a *account, o *maillog.Outgoing, now uint32) float64 {
	limit := float64(alarmThresholdPoints)
	switch {
	case o.SenderKind != maillog.ByLogin:
		limit -= programThresholdReduction
	case !a.isLearning(now):
		limit += usualNetworkMargin * max(0, 1-a.sender.networkPoints()/fullRoamingPoints)
	}

	if now-d.siteBaseline.FirstMailAt < warmupDays*day {
		limit += warmupMargin
	}
	return limit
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

	period := uint32(s.Day) * day / d.periodSeconds
	switch {
	case s.AlarmedAt != 0 && now-s.AlarmedAt < ignoredAlarmTimeout:
		a.forgetSinceAlarm()
	case now/d.periodSeconds-period < numPeriods:
		s.History[period%numPeriods].add(s.Today)
		d.siteBaseline.addDailyProfile(&s.Today)
	}

	s.Day = today
	s.Today = profile{}
	s.RecipientsToday = sketch.Hashes128{}
}

// expire deletes the account's data that is older than the retention time.
func (d *Detector) expire(a *account, now uint32) {
	if keep := numPeriods * d.periodSeconds; now > keep {
		oldest := uint16((now - keep + day - 1) / day)
		a.networks.expire(oldest)
		a.clients.forget(oldest, math.MaxUint16)
		a.firstSeen = max(a.firstSeen, now-keep)
	}
	if a.sender != nil {
		a.sender.expire(now / d.periodSeconds)
	}
}

// recipientHash returns a 32-bit hash of the recipient.
func recipientHash(o *maillog.Outgoing) uint32 { return uint32(o.To * hashMultiplier >> 32) }
