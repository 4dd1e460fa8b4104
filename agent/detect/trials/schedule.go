// Package trials decides when a blocked client gets a trial, and whether it has passed. A trial is a period in which
// the client may connect until its offences have used up a budget. Package engine selects the blocks that get trials
// and lifts them. The manual describes trials in scoring.md and rules.md.
//
//	phase.go        the states of a trial, and their transitions; start here
//	schedule.go     what is remembered about a client, and its pauses
//	retry.go        the retry that an unknown client needs for a trial
//	connections.go  the connections that a trial admits; access.go tracks and ends them
//	budget.go       the log events that pass or fail a trial
//	daily.go        the daily trial, in which a mail queue can drain
//	records.go      the records in memory; store.go saves them
//
// A trial starts only when the client tries to connect, so a block whose client stays silent has no record.
package trials

import (
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Trials are separated by pauses. The first pause begins with the block and lasts basePause. Each Budget of points that
// the client spends on offences doubles it, up to maxPause.
//
// A passed trial lifts the block. If the client is blocked again before the original block would have ended, that is a
// relapse: the client keeps its record, and its pause usually doubles. A later block starts with basePause again.

const (
	basePause          = 15 * time.Minute
	maxPause           = 16 * time.Hour
	maxNewInstallPause = 3 * time.Hour
	// maxAccountPause limits the pause after a failed login of a real account, whose password may be corrected at any
	// time. Beyond it, the trials get shorter instead of rarer.
	maxAccountPause = time.Hour
	// complaintPause delays all trials of a block for complaints. Its client's mail is accepted anyway, so the next spam
	// would lift the block.
	//
	// If the same node later blocks the client for brute force, that block replaces the one for complaints. It has the
	// usual trials.
	complaintPause = 24 * time.Hour
)

// A Block describes the block of one client.
type Block struct {
	Client        netip.Prefix // what a passed trial unblocks
	Prefix        netip.Prefix // the client or its network
	Since, Until  time.Time
	ChangedAt     time.Time // when the block was made or last extended
	ComplaintAt   time.Time // start of its block for complaints; zero if it has none
	AllPorts      bool      // the block also closes the submission and mailbox ports
	NeedsLogin    bool      // only a login lifts the block
	NeedsDelivery bool      // the block is a peer's, so an accepted message alone does not lift it; see engine.Delivery
	IsListing     bool      // the block is for the mail server's DNSBL rejections
	KnownOnly     bool      // an unknown client gets no ordinary trials
	HasDelivered  bool      // the site has accepted mail from the client
	NeedsNoRetry  bool      // the client gets an ordinary trial at its first attempt after the pause
	IsNewInstall  bool      // the installation is new, which limits the pauses
	IsFirewalled  bool      // the client gets no trials on the MX ports
	LoginOnly     bool      // another block, which gets no trials, closes the MX ports
}

// A Past holds what a client did before a block.
type Past struct{ HadMail, HadLogin bool }

// A later block adds to a client's Past only after minTimeUnblocked. An attacker that keeps offending must not become
// known by the mail or login with which it has passed a trial.
const minTimeUnblocked = 24 * time.Hour

// An Outcome tells how a trial has ended. The values are stored in the state file.
type Outcome uint8

// These are the outcomes. The zero value means that there is no trial on record.
const (
	Running Outcome = iota + 1
	Expired         // its period ended without a lift
	Failed          // its offences ended it early
	Passed
)

// A Trial describes one trial of a client.
type Trial struct {
	Outcome Outcome
	End     time.Time    // in the future while the trial is running
	Points  float64      // the part of the Budget that has been used
	Offence maillog.Kind // kind of the last event that cost points
}

func (t *Trial) isRunning(now time.Time) bool { return t.Outcome == Running && now.Before(t.End) }

// end records the outcome of a trial, unless it has one.
func (t *Trial) end(outcome Outcome, now time.Time) {
	if t.isRunning(now) {
		t.End = now
	}
	if t.Outcome == Running {
		t.Outcome = outcome
	}
}

// at returns the trial with the outcome Expired if its period is over, even if Expire has not recorded that yet.
func (t Trial) at(now time.Time) Trial {
	if !t.isRunning(now) {
		t.end(Expired, now)
	}
	return t
}

// A record holds what is remembered about a client. The record of a blocked network has only until and the pause.
type record struct {
	Past
	createdAt time.Time
	daily     dailyTrial // the latest one
	nextDaily time.Time  // zero if the client has delivered no mail
	backlog   int        // the part of Schedule.Backlog that comes from earlier blocks

	// These fields describe the latest block, which includes its lifts and relapses.
	since        time.Time // start of the block or of its latest relapse
	until        time.Time // a block that starts earlier continues this one; see isForListing
	needsLogin   bool
	isLifted     bool // the block is lifted now
	wasLifted    bool // stays set after a relapse
	trials       int
	last         Trial
	pausePoints  float64   // points that lengthen the pause
	pauseEnd     time.Time // end of the pause
	recipients   []uint32  // hashes of the recipients that have been charged
	attempts     attempts
	triesAccount bool // the last failed login was that of a real account
}

// isKnown reports whether the client has a legitimate past. If only a login lifts its block, only a login counts.
func (r *record) isKnown() bool {
	if r.needsLogin {
		return r.HadLogin
	}
	return r.HadLogin || r.HadMail
}

// isForListing reports whether the latest block is a DNSBL block. Its record ends at once, because a listing must not
// count against the client in a later block.
func (r *record) isForListing() bool { return r.until.Equal(r.since) }

// paysOnlyForNames reports whether only new login names lengthen the pause. A device with an outdated password would
// otherwise keep the other users of its address out for longer and longer.
func (r *record) paysOnlyForNames() bool { return r.HadLogin && r.needsLogin }

// A Schedule holds the trials and pauses of all blocked clients. It is not safe for concurrent use.
type Schedule struct {
	Allowances *allowance.Table // they grow at the speed of the schedule

	speedup time.Duration
	records recordSet
	active  map[trialKey]*access // trials that are offered, are running or have just ended
	changes Changes              // what TakeChanges returns next

	dailyConnections    int // of all daily trials together
	missedAttemptsUntil time.Time

	obsoleteKeys []string // keys of the state file that the next Save deletes
}

// New returns an empty Schedule. Its pauses are divided by speedup, which is 1 except in tests.
func New(speedup int) *Schedule {
	factor := time.Duration(max(1, speedup))
	return &Schedule{
		Allowances:       allowance.NewTable(dailyInterval / factor),
		speedup:          factor,
		active:           map[trialKey]*access{},
		dailyConnections: defaultDailyConnections,
	}
}

// updatedRecord returns the record of a blocked client, updated if b is a new block or a relapse. It stores nothing.
func (s *Schedule) updatedRecord(b *Block, past Past, now time.Time) record {
	r, found := s.records.get(b.Client)

	// A block is new if it began after the recorded one ended. The record of a DNSBL block ends as it begins, so such a
	// block is recognized by its start.
	isNew := !b.Since.Before(r.until)
	until := b.Until
	if b.IsListing {
		isNew = !b.Since.Equal(r.since)
		until = b.Since
	}

	followsListing := isNew && r.isForListing()
	if !found || followsListing {
		r.Past = past
	} else if b.Since.Sub(r.until) >= minTimeUnblocked {
		r.HadMail = r.HadMail || past.HadMail
		r.HadLogin = r.HadLogin || past.HadLogin
	}
	if r.createdAt.IsZero() {
		r.createdAt = b.Since
	}
	if isNew && b.Since.Sub(r.createdAt) > retention && !s.IsActive(b.Client) {
		r.forgetUnconfirmed(b, past)
	}
	r.needsLogin = b.NeedsLogin

	// Times that are further ahead than any pause or block were recorded while the system clock was wrong.
	clockWasAhead := r.pauseEnd.Sub(now) > 3*maxPause || r.last.End.Sub(now) > maxPause || r.until.Sub(now) > retention
	switch {
	case clockWasAhead || isNew:
		old := r
		r = record{
			Past:       old.Past,
			createdAt:  old.createdAt,
			daily:      old.daily,
			nextDaily:  old.nextDaily,
			backlog:    s.Backlog(b.Client, b.Since),
			needsLogin: b.NeedsLogin,
			attempts:   attempts{last: b.Since},
		}
		if r.hasDelivered() {
			r.recipients = old.recipients // its queue still holds those that were deferred
		}
		r.pauseEnd = b.Since.Add(s.pause(0, b))
	case r.isLifted && b.Since.After(r.since): // a relapse
		r.backlog = s.Backlog(b.Client, b.Since)
		r.attempts = attempts{last: b.Since}
		if !r.paysOnlyForNames() {
			r.pausePoints += Budget
		}
		r.pauseEnd = b.Since.Add(s.pause(r.pausePoints, b))
	}

	r.isLifted = false
	r.since = later(r.since, b.Since)
	r.until = later(r.until, until)

	// The daily trials start over if no block has held up the queue for a day, or if the clock was wrong.
	wasFree := r.hasDelivered() && r.since.Sub(r.nextDaily) > dailyInterval
	if wasFree || r.nextDaily.Sub(now) > dailyInterval+time.Hour {
		r.daily = dailyTrial{}
		r.nextDaily = b.Since.Add(firstDailyDelay / s.speedup)
	}
	if b.HasDelivered {
		s.recordDelivery(&r)
	}
	return r
}

// forgetUnconfirmed removes the mail and logins that the client's history no longer has when the block b begins. One
// block after another would otherwise preserve them for years. A lift may have been for mail or a login on a peer.
func (r *record) forgetUnconfirmed(b *Block, past Past) {
	if r.wasLifted {
		return
	}

	r.HadMail = r.HadMail && past.HadMail
	r.HadLogin = r.HadLogin && past.HadLogin
	if !b.HasDelivered {
		r.daily = dailyTrial{}
		r.nextDaily = time.Time{}
	}
}

// pause returns the time from a client's last offence to its next trial, given the points that it has spent.
func (s *Schedule) pause(spent float64, b *Block) time.Duration {
	if b.IsListing {
		return block.DNSBLTrialInterval / s.speedup
	}

	limit := maxPause
	if b.IsNewInstall {
		limit = maxNewInstallPause
	}
	pause := min(float64(basePause)*math.Exp2(spent/Budget), float64(limit))
	return time.Duration(pause) / s.speedup
}

// firstTrial returns the end of the pause for complaints. For any other block, it returns a time in the past.
func (s *Schedule) firstTrial(b *Block) time.Time {
	return b.ComplaintAt.Add(complaintPause / s.speedup)
}

// IsTooEarly reports whether it is too early for any trial to lift a block.
func (s *Schedule) IsTooEarly(b *Block, now time.Time) bool { return now.Before(s.firstTrial(b)) }

// networkRecord returns the record of the blocked network. It is zero if b blocks only the client, or is a new block.
func (s *Schedule) networkRecord(b *Block) record {
	r, _ := s.records.get(b.Prefix)
	if b.Prefix == b.Client || !b.Since.Before(r.until) {
		return record{}
	}
	return r
}

// A Status describes the probation of a blocked client.
type Status struct {
	Ordinary, Daily Phase

	Next    time.Time // start of the next trial; not after now if a trial is due or running
	RetryBy time.Time // a later attempt is dropped, and must be repeated; zero if there is no such limit
	Trials  int       // ordinary trials during this block
	Last    Trial     // the latest of them
	IsKnown bool

	NextDaily time.Time // earliest start of the next daily trial; zero if the client gets none
	LastDaily Trial
}

// Status returns the status of a blocked client.
func (s *Schedule) Status(b *Block, past Past, now time.Time) Status {
	r := s.updatedRecord(b, past, now)
	return s.status(b, &r, now)
}

func (s *Schedule) status(b *Block, r *record, now time.Time) Status {
	status := Status{
		Daily:   s.dailyPhase(b, r, now),
		Next:    r.pauseEnd,
		Trials:  r.trials,
		Last:    r.last.at(now),
		IsKnown: r.isKnown(),
	}
	if r.getsDaily(b) {
		status.NextDaily = later(r.dailyDue(), s.firstTrial(b))
		status.LastDaily = r.daily.at(now)
	}

	if !r.isKnown() {
		status.Next = later(r.pauseEnd, s.networkRecord(b).pauseEnd)
	}
	limit := later(r.since, r.last.End).Add(maxAccountPause / s.speedup)
	if r.triesAccount && status.Next.After(limit) {
		status.Next = limit
	}
	if r.last.isRunning(now) {
		status.Next = now
	} else if s.mustRetry(b, r, now) {
		from, until := s.retryWindow(r.attempts)
		status.Next = later(status.Next, from)
		status.RetryBy = until
	}

	status.Next = later(status.Next, s.firstTrial(b))
	status.Ordinary = s.ordinaryPhase(b, r, &status, now)
	return status
}

// RecordLift records that the block b has been lifted, on this node or on a peer.
func (s *Schedule) RecordLift(b *Block, past Past, now time.Time) {
	r := s.updatedRecord(b, past, now)
	r.isLifted = true
	r.wasLifted = true
	if !b.AllPorts {
		s.recordDelivery(&r) // a login lifts no such block
	}
	s.records.put(b.Client, r)

	for _, a := range s.accessesOf(b.Client) {
		s.cancel(a, now) // its connections must not pass a relapse
	}
}

// Forget ends the trials of the clients in the given prefixes, which an operator has unblocked, and deletes what is
// remembered about them.
func (s *Schedule) Forget(list []netip.Prefix, now time.Time) {
	s.records.removeWithin(list)
	for _, a := range s.active {
		if _, found := s.records.get(a.client); !found {
			s.cancel(a, now)
		}
	}
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
