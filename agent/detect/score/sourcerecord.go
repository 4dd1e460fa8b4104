package score

import (
	"slices"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A sourceRecord holds the scoring state of one source, which is an IPv4 address or an IPv6 network. Offences raise its
// scores, and accepted mail and logins lower them. A negative score is called credit.
//
// There may be a million records, so each occupies only 72 bytes and contains no pointers. What only offenders need is
// in a separate offenceHistory. Times are in Unix seconds.
type sourceRecord struct {
	key       uint64 // first 64 bits of the source's key
	updatedAt uint32 // time at which decay was last applied to the scores

	scores      [rules.NumCategories]float32 // penalty minus credit, by category; decays towards 0
	dnsblPoints float32                      // stored separately, so that a listing counts only once

	// These are bitmaps in which each name sets one bit, so they may mistake a new name for one that they have.
	triedNames    sketch.Hashes64  // approximates offenceHistory.names, in case the history is lost
	acceptedNames sketch.Hashes128 // recipients of accepted mail, and names that logged in

	decayFloorPercent     [2]uint8 // lower bounds for the decay of the protocol and brute-force scores
	namesClearedDay       uint8    // day on which triedNames and acceptedNames were last cleared, modulo 256
	priorBlocks           uint8    // number of earlier blocks
	burstLen              uint8    // number of rejections in the source's current burst of attempts
	mailAwaitingRecipient uint8    // messages accepted today whose recipients are not yet logged

	flags     uint8     // see the constants below
	countAges uint8     // see count_ages.go
	historyID historyID // the source's offenceHistory, or noHistory

	loginCount   uint16 // successful logins; the maximum means that many or more
	messageCount uint32 // accepted messages, less those that were then rejected or discarded
}

// These are the bits of sourceRecord.flags.
const (
	useMask              = 3      // the two bits that decide on eviction; see useIdle
	flagInStateFile      = 1 << 2 // the source is in the state file
	flagHadHistory       = 1 << 4 // the source has, or had, an offenceHistory
	flagMailToday        = 1 << 5 // mail from the source was accepted on the day of the record's last update
	flagLoginToday       = 1 << 6 // a user logged in from the source on the day of the record's last update
	flagHasStoredDetails = 1 << 7 // the state file has details for the source; see store_details.go
)

// mayHaveTriedNames reports whether the record shows that the source was rejected for a name.
func (r *sourceRecord) mayHaveTriedNames() bool {
	return r.triedNames != 0 || r.scores[rules.CategoryBruteForce] > 0
}

// addCapped adds n, which must not be negative, to a counter that stops at the highest value of its type.
func addCapped[N uint8 | uint16 | uint32](counter *N, n int) {
	highest := ^N(0)
	*counter = N(min(uint64(*counter)+uint64(n), uint64(highest)))
}

// addBounces records n rejected bounces or callouts that came gapSeconds after the source's previous event. It reports
// whether they arrive faster than an MTA would send them.
func (r *sourceRecord) addBounces(n int, gapSeconds int64) (isBurst bool) {
	if gapSeconds > 1 {
		r.burstLen = 0
	}
	addCapped(&r.burstLen, n)
	return r.burstLen > maxBounceBurst
}

// addLoginName records a login name that authenticated successfully, and reports whether it is new for the source. Once
// the bitmap of names is too full to distinguish them, every name counts as new.
func (r *sourceRecord) addLoginName(name uint64) (isNew bool) {
	hadName := r.acceptedNames.Has(name)
	r.acceptedNames.Add(name)
	return !hadName || r.acceptedNames.Len() >= saturatedRecipientBits
}

// addRecipient records the recipient of a message, and reports whether it is new. The event has the mailbox (User) and
// the address before alias expansion (OrigRecipient), and the recipient is new only if both are. All members of a
// mailing list therefore count as one recipient, as do all aliases of a mailbox. Once the bitmap is too full to
// distinguish recipients, every one counts as new.
func (r *sourceRecord) addRecipient(e *maillog.Event) (isNew bool) {
	hasOriginal := e.OrigRecipient != noName && r.acceptedNames.Has(e.OrigRecipient)
	if r.acceptedNames.Has(e.User) || hasOriginal {
		return r.acceptedNames.Len() >= saturatedRecipientBits
	}

	r.acceptedNames.Add(e.User)
	if e.OrigRecipient != noName {
		r.acceptedNames.Add(e.OrigRecipient)
	}
	return true
}

// addPoints adds points to the score of category c.
func (r *sourceRecord) addPoints(c rules.Category, points float64) {
	r.scores[c] = float32(min(max(float64(r.scores[c])+points, minScore), maxScore))
}

// highestScore returns the highest score of any category, or 0 if none is positive.
func (r *sourceRecord) highestScore() float32 {
	return max(0, slices.Max(r.scores[:]), r.dnsblPoints)
}

// eventCount returns the number of events that a log line represents.
func eventCount(e *maillog.Event) int { return min(max(e.Count, 1), maxEventsPerLine) }
