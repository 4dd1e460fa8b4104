package trials

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Only a rejection removes bad mail from a queue. An ordinary trial allows few rejections, so a queue can grow faster
// than such trials drain it, and its good mail would expire. A client that has delivered mail therefore also gets a
// daily trial, which opens the MX ports for long enough to retry every message. Some queues give up within hours,
// and others retry too rarely to meet one period, so further periods follow while the client stays within its limits.
//
// The two kinds of trial are independent. While the daily trial has the MX ports, the ordinary ones continue on the
// others, so that a mail server and the devices that share its address do not keep each other out.

const (
	dailyInterval   = 24 * time.Hour
	dailyPeriod     = 2 * time.Hour // Postfix retries each message within 72 minutes
	firstDailyDelay = time.Hour
	drainedAfter    = time.Hour // without an offence

	// maxDailyOffences limits the offences of a day, apart from new unknown recipients, which have their allowance. It
	// does not end the first period, so that any backlog can drain.
	maxDailyOffences = 500

	// The clients that are using their daily trials share half of the mail server's processes. A Postfix queue opens 20
	// connections for each domain, and defers all mail for a domain that gets none.
	maxDailyConnections     = 50
	defaultDailyConnections = 12 // if the limit is unknown; Exim accepts only 20 in all
	// minDailyUse is how long a client may use its share without a break before a waiting client can take it.
	minDailyUse = 5 * time.Minute

	// The closed connections of an ordinary trial may still log maxLateFailures failed logins, or maxLateMXFailures if
	// the log does not distinguish them from those on an MX port.
	maxLateFailures   = 60
	maxLateMXFailures = 10
)

// A dailyTrial is a Trial whose Points decide only whether it lifts the block.
type dailyTrial struct {
	Trial
	messages int // accepted, and not rejected afterwards
	day      dayCounts
}

// dayCounts covers all periods of a daily trial. It is stored in this form.
type dayCounts struct {
	Periods, Offences, Traps int32
}

// dailyDue returns the earliest start of the next period of a daily trial.
func (r *record) dailyDue() time.Time {
	t := &r.daily
	if t.Outcome != 0 && t.Outcome != Failed && t.day.Offences <= maxDailyOffences {
		return t.End
	}
	return r.nextDaily
}

// SetProcessLimit sets the number of clients that the mail server serves at a time. It is 0 if that is unknown.
func (s *Schedule) SetProcessLimit(limit int) {
	s.dailyConnections = min(cmp.Or((limit+1)/2, defaultDailyConnections), maxDailyConnections)
}

// hasDelivered reports whether the client has delivered mail, before or during any of its recorded blocks.
func (r *record) hasDelivered() bool { return !r.nextDaily.IsZero() }

// recordDelivery gives a client daily trials, unless it has them.
func (s *Schedule) recordDelivery(r *record) {
	if !r.hasDelivered() {
		r.nextDaily = r.since.Add(firstDailyDelay / s.speedup)
	}
}

// RevokeMessage records that an accepted message has bounced or been discarded, so that it passes no daily trial.
func (s *Schedule) RevokeMessage(client netip.Prefix) {
	if r, _ := s.records.get(client); r.daily.messages > 0 {
		r.daily.messages--
		s.records.put(client, r)
	}
}

// RevokeDaily ends the daily trials of a client that had no mail before its block, and all of whose accepted messages
// have since bounced or been discarded.
func (s *Schedule) RevokeDaily(client netip.Prefix, now time.Time) {
	r, _ := s.records.get(client)
	if r.HadMail {
		return
	}

	r.daily = dailyTrial{}
	r.nextDaily = time.Time{}
	s.records.put(client, r)
	if a := s.active[trialKey{client: client, isDaily: true}]; a != nil {
		s.cancel(a, now)
	}
}

// HasDelivered reports whether a client has delivered mail, before or during any of its recorded blocks.
func (s *Schedule) HasDelivered(client netip.Prefix) bool {
	r, _ := s.records.get(client)
	return r.hasDelivered()
}

// Backlog returns how many nonexistent recipients a queue within the allowance may have collected in its recent blocks.
func (s *Schedule) Backlog(client netip.Prefix, now time.Time) int {
	r, _ := s.records.get(client)
	if now.Sub(r.until) >= queueLifetime {
		return 0
	}

	blockedFor := min(now.Sub(r.since), r.until.Sub(r.since))
	days := max(0, blockedFor.Seconds()) / (dailyInterval / s.speedup).Seconds()
	return min(r.backlog+int(allowance.PerDay*days), allowance.MaxBacklog)
}

// getsDaily reports whether the client gets daily trials in the block b. The server would reject a listed client's mail.
func (r *record) getsDaily(b *Block) bool { return r.hasDelivered() && !b.IsListing && !b.IsFirewalled }

// renewDaily prepares a record for a period of a daily trial that starts now.
func (s *Schedule) renewDaily(a *access, r *record, now time.Time) {
	s.finishDaily(a, r, now) // a busy client returns before the next Expire

	day := r.daily.day
	if !now.Before(r.nextDaily) {
		day = dayCounts{}
		r.nextDaily = now.Add(dailyInterval / s.speedup)
	}
	day.Periods++
	r.daily = dailyTrial{day: day}
}

// admitDaily is Admit for a connection on which the daily trial decides.
func (s *Schedule) admitDaily(b *Block, r *record, phase Phase, c Connection, isOpen bool, now time.Time) {
	key := trialKey{client: b.Client, isDaily: true}
	a := s.active[key]

	// No ordinary trial takes the place of one that must wait, because nothing would limit their number. Nor does one
	// follow at once, because its log lines would count for the daily trial.
	hasShare := a != nil && a.isInUse(now)
	hasYielded := a != nil && a.hasYielded && phase == Open
	if !phase.Admits() || (!hasShare && !s.makeRoomForDaily(hasYielded, now)) {
		s.postpone(r, c, isOpen, recentTrialTime/2, now)
		return
	}

	a = s.activate(key)
	a.isPending = phase != Open
	a.expectLinesUntil(later(now, r.daily.End))
	a.hasYielded = hasYielded
	if !hasShare && !hasYielded {
		a.offeredAt = now
	}
	if ordinary := s.active[trialKey{client: b.Client}]; ordinary != nil {
		a.takeMXConnections(ordinary)
	}

	s.admit(a, r, c, isOpen, now)
}

// takeMXConnections moves the connections to the MX ports from another trial of the client to a.
func (a *access) takeMXConnections(from *access) {
	for c, deadline := range from.deadlines {
		if c.Service != maillog.ServiceMX {
			continue
		}
		a.deadlines[c] = deadline
		if from.open[c] {
			a.open[c] = true
		}
		delete(from.deadlines, c)
		delete(from.open, c)
	}
}

// isInUse reports whether a daily trial needs a share of the dailyConnections.
func (a *access) isInUse(now time.Time) bool {
	return len(a.open) > 0 || now.Sub(a.usedAt) < recentTrialTime
}

func (s *Schedule) dailyTrialsInUse(now time.Time) (list []*access) {
	for _, a := range s.active {
		if a.isDaily && a.isInUse(now) {
			list = append(list, a)
		}
	}
	return list
}

// makeRoomForDaily frees a share of the dailyConnections for one more client, and reports whether it has. If all shares
// are taken, the trial that has had its share for longest yields it, or bots could hold them all day. That trial
// then continues only while a share is free.
func (s *Schedule) makeRoomForDaily(hasYielded bool, now time.Time) bool {
	inUse := s.dailyTrialsInUse(now)
	if len(inUse) >= s.dailyConnections {
		oldest := slices.MinFunc(inUse, func(a, b *access) int {
			return cmp.Or(a.offeredAt.Compare(b.offeredAt), a.client.Compare(b.client))
		})
		if hasYielded || now.Sub(oldest.offeredAt) < minDailyUse/s.speedup {
			return false
		}

		s.revokeAll(oldest)
		oldest.hasYielded = true
		oldest.usedAt = time.Time{}
		return true
	}

	share := s.dailyConnections / (len(inUse) + 1)
	for _, a := range inUse {
		s.withdrawOffers(a)
		for c := range a.open {
			if len(a.open) > share {
				s.revoke(a, c)
			}
		}
	}
	return true
}

// accessFor returns the trial of an active client from which an event comes. The log does not always show the port of a
// login, so a login belongs to the ordinary trial as long as that can explain it.
func (s *Schedule) accessFor(b *Block, e *maillog.Event) *access {
	ordinary := s.active[trialKey{client: b.Client}]
	daily := s.active[trialKey{client: b.Client, isDaily: true}]
	if ordinary == nil || daily == nil {
		return cmp.Or(ordinary, daily)
	}

	isOrdinary := e.Service() != maillog.ServiceMX
	if e.Kind == maillog.AuthFailure || e.Kind == maillog.AuthSuccess {
		limit := maxLateMXFailures
		if isOrdinary { // Dovecot's auth process also checks the passwords of port 25, so there is still a limit
			limit = maxLateFailures
		}
		isOrdinary = b.AllPorts && ordinary.lateFailures < limit
	}
	if isOrdinary {
		return ordinary
	}
	return daily
}

// chargeDaily is Charge for a daily trial, which fails only for what would help an attacker: a failed login, the day's
// second spamtrap, or too many recipients or other offences.
func (s *Schedule) chargeDaily(b *Block, a *access, r *record, o Offence, now time.Time) {
	t := &r.daily
	cost := r.cost(o)
	t.Points += cost
	if cost > 0 {
		a.offendedAt = now
	}
	isNewRecipient := o.Kind == maillog.UnknownRecipient && !o.IsRepeat
	if cost > 0 && !isNewRecipient {
		t.day.Offences += int32(o.Count)
	}
	if o.Kind == maillog.Trap && cost >= Budget { // it costs less if the sender's mail excuses it
		t.day.Traps++
	}

	isGuess := o.Kind == maillog.AuthFailure && !a.excuseFailedLogin(b, o, now)
	hasTooMany := t.day.Periods > 1 && t.day.Offences > maxDailyOffences
	fails := isGuess || t.day.Traps > 1 || o.ExceedsAllowance || hasTooMany
	if !fails || t.Outcome == Failed {
		return
	}

	t.Outcome = Failed
	t.End = now
	t.Offence = o.Kind
	s.close(a, now)

	if !r.paysOnlyForNames() {
		r.pausePoints += Budget
	}
	r.pauseEnd = now.Add(s.pause(r.pausePoints, b))
}

// excuseFailedLogin reports whether a failed login in a daily trial may come from the users' ports, because they are
// open or have just been closed. The log may not show the port. If the logins go on, the score closes those ports.
func (a *access) excuseFailedLogin(b *Block, o Offence, now time.Time) bool {
	if !b.AllPorts {
		a.lateFailures = 0
		return !o.PasswordUnchecked || o.Submission
	}
	a.lateFailures++
	return now.Sub(b.ChangedAt) < lateLineTime && a.lateFailures <= maxLateMXFailures
}

// finishDaily records the outcome of a daily trial whose period is over, and decides on a lift. That needs accepted
// mail, and either few offences in the whole period, or a backlog that has drained. An earlier lift would allow a
// relapse, which would interrupt the queue.
func (s *Schedule) finishDaily(a *access, r *record, now time.Time) {
	t := &r.daily
	if t.Outcome != Running {
		return
	}

	isOver := !now.Before(t.End)
	isWithinBudget := t.Points < Budget
	lastOffence := later(a.offendedAt, r.since) // the offences that cause a relapse are not charged to the trial
	hasDrained := !isWithinBudget && now.Sub(lastOffence) >= max(drainedAfter/s.speedup, minPeriod)
	passes := t.messages > 0 && !r.needsLogin && (isOver && isWithinBudget || hasDrained)
	a.hasPassed = a.hasPassed || passes
	if !isOver {
		return
	}

	t.Outcome = Expired
	if passes {
		t.Outcome = Passed
	}
	s.records.put(a.client, *r)
}
