package score

import "github.com/mxshield/mxshield/agent/config/rules"

// A source's numbers of blocks, messages and logins are each forgotten two to three months after the last one, even if
// the source stays active in other ways. Its address may have a new holder by then.
//
// A sourceRecord has no room for three dates. Time is therefore divided into intervals, and sourceRecord.countAges has
// a few bits for each count, which tell how many intervals have begun since it was last raised.

const countRetentionSeconds = 88 * secondsPerDay

// A countAge is a bit field of sourceRecord.countAges.
type countAge struct{ shift, highest uint8 }

var (
	blocksAge      = countAge{0, 0b11}
	inboundMailAge = countAge{2, 0b111}
	loginsAge      = countAge{5, 0b111}
)

// renew records that a count has just been raised.
func (r *sourceRecord) renew(c countAge) { r.countAges &^= c.highest << c.shift }

// age returns the number of intervals that have begun since a count was last raised.
func (r *sourceRecord) age(c countAge) uint8 { return r.countAges >> c.shift & c.highest }

// advance brings an age from the record's last update to a later time, and reports whether its count has expired.
func (r *sourceRecord) advance(c countAge, at uint32) (hasExpired bool) {
	highest := uint32(c.highest)
	interval := countRetentionSeconds / (highest + 1)
	before := uint32(r.age(c))
	age := before + at/interval - r.updatedAt/interval

	r.renew(c)
	r.countAges |= uint8(min(age, highest)) << c.shift

	// A source that has been idle since keeps the count for as long as its record.
	isKept := before == 0 && at-r.updatedAt < scoreRetentionSeconds
	return age > highest && !isKept
}

// ageCounts clears the counts that have expired by a later time than that of the record. It also clears the rest of
// their credit, which would otherwise keep the source a known client.
func (r *sourceRecord) ageCounts(at uint32) {
	clearCredit := func(c rules.Category) { r.scores[c] = max(0, r.scores[c]) }

	if r.advance(blocksAge, at) {
		r.priorBlocks = 0
	}
	if r.advance(loginsAge, at) {
		r.loginCount = 0
		clearCredit(rules.CategoryBruteForce)
	}
	if r.advance(inboundMailAge, at) {
		clearCredit(rules.CategoryDictionary)
		clearCredit(rules.CategorySpam)
		if r.loginCount == 0 { // the count includes the mail of users
			r.messageCount = 0
		}
	}
}
