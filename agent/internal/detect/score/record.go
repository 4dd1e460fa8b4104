package score

import (
	"math"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A record is what is remembered of one source. It has 64 bytes, one line of the processor's cache, and no pointers. Times are seconds
// since 1970.
type record struct {
	key     uint64              // the hi of the key
	at      uint32              // the time that the balances are for
	balance [numCharges]float32 // points against the source, less those for it; fades towards 0
	listed  float32             // points of DNS lists. They are no part of a balance, because a listing counts once, however often it is found
	names   sketch.Hashes64     // recipients, domains and login names that were refused to it
	readers sketch.Hashes128    // recipients who got mail from it, and names that logged in
	floors  [2]uint8            // of the balances NoServer and Passwords, see floor.go
	since   uint8               // the day on which the two sets above began, modulo 256
	repeat  uint8               // blocks so far
	row     uint8               // refusals without a pause, see tooManyInRow and rushes
	unnamed uint8               // accepted messages whose recipients the log has not named yet
	flags   uint8
}

const (
	flagUsed   = 3      // two bits: how many more times the clock hand of the table passes by
	flagStored = 1 << 2 // the store has this source
	flagOld    = 1 << 3 // the store has a record of this source in the format of 0.1.0
	flagLedger = 1 << 4 // it has, or had, a ledger
	flagMail   = 1 << 5 // mail was accepted on the day of at
	flagLogin  = 1 << 6 // somebody logged in on that day
	flagMixed  = 1 << 7 // some of its points are from an IPv6 address without mail or logins, see shared.go
)

// tried says whether a name was refused to the source before. After many names the set says so of nearly every name. Then nothing counts
// as tried.
func (r *record) tried(name uint64) bool { return r.names.Has(name) && r.names.Len() <= fewNames }

// trusted says whether the source has so much credit that an unknown recipient it writes to counts as somebody who was here once.
func (r *record) trusted() bool { return r.balance[Guesses] < -trustedCredit }

// brings says whether mail of the source was accepted lately. Unlike trusted, it does not ask to how many people it went: an alarm goes to one.
func (r *record) brings() bool { return r.balance[Spams] < -bringsCredit }

// tooManyInRow notes n refusals of a name that was refused before, and returns how many of them exceed what a misconfigured client does
// without a pause. gap is the time since the last event, in seconds.
func (r *record) tooManyInRow(n int, gap int64) int {
	if gap >= rowPause {
		r.row = 0
	}
	free := max(0, triesPerName*max(1, min(familyDevices, r.names.Len()))-int(r.row))
	r.row = uint8(min(math.MaxUint8, int(r.row)+n))
	return max(0, n-free)
}

// rushes notes n refused bounces or callbacks, and says whether they come faster than a mail server sends them.
func (r *record) rushes(n int, gap int64) bool {
	if gap > 1 {
		r.row = 0
	}
	r.row = uint8(min(math.MaxUint8, int(r.row)+n))
	return r.row > bouncesInRow
}

// addReader notes a recipient or a login, and says whether it is a new one. Once there are many, each counts as new: the set cannot tell
// them apart.
func (r *record) addReader(who uint64) (isNew bool) {
	had := r.readers.Has(who)
	r.readers.Add(who)
	return !had || r.readers.Len() >= manyReaders
}

// addRecipient notes the recipient of a message, and says whether it is a new one. All recipients behind a list are one, and so are all
// addresses of a mailbox.
func (r *record) addRecipient(e *maillog.Event) (isNew bool) {
	if r.readers.Has(e.User) || e.Asked != 0 && r.readers.Has(e.Asked) {
		return r.readers.Len() >= manyReaders
	}
	r.readers.Add(e.User)
	if e.Asked != 0 {
		r.readers.Add(e.Asked)
	}
	return true
}

// add adds points to the balance of a charge.
func (r *record) add(c Charge, points float64) {
	r.balance[c] = float32(min(max(float64(r.balance[c])+points, lowestBalance), 1e6))
}

// against is the balance of a charge, with the points of DNS lists.
func (r *record) against(c Charge) float64 {
	if c == Spams {
		return float64(r.balance[c] + r.listed)
	}
	return float64(r.balance[c])
}

// highest is the highest balance, 0 if none is against the source.
func (r *record) highest() (points float32) {
	for _, b := range r.balance {
		points = max(points, b)
	}
	return max(points, r.listed)
}

// eventTimes returns when an event happened and when it was read. An event that seems to come from the future happens now.
func eventTimes(e *maillog.Event, now time.Time) (at, nowSec uint32) {
	nowSec = unix(now)
	if !e.Time.IsZero() {
		if at = unix(e.Time); at <= nowSec+clockSlack {
			return at, nowSec
		}
	}
	return nowSec, nowSec
}

// unix returns t in whole seconds since 1970, kept inside what 32 bits hold.
func unix(t time.Time) uint32 { return uint32(min(max(t.Unix(), 1), math.MaxUint32-1<<20)) }

func when(sec uint32) time.Time {
	if sec == 0 {
		return time.Time{}
	}
	return time.Unix(int64(sec), 0).UTC()
}
