package score

import (
	"github.com/mxshield/mxshield/agent/config/rules"
)

// This file tells a repeated mistake from a new offence. A phone with an outdated password fails under one login name
// all day, whereas an attacker tries many names, or one name very fast.
//
// A name, such as a recipient or a login name, therefore counts once, however often a source (an IPv4 address or an
// IPv6 network) repeats it. The repeats add points only if they are rapid. What is rapid depends on whether the source
// is known, which means that it has had accepted mail or logins:
//
//   - An unknown source may retry each name six times in a burst, which a pause of 45 seconds ends.
//   - A known source may repeat each mistake 40 times, and its pauses gradually restore that allowance.
//
// A repeat is harmless only among few names; see name_cycling.go.

const (
	// maxRetriesPerName is the number of retries of one name that an unknown source may make in one burst.
	maxRetriesPerName = 6
	// maxDevicesPerSource limits how many names of one source each get that allowance. It is 4, because a household may
	// have four misconfigured phones.
	maxDevicesPerSource = 4
	burstGapSeconds     = 45 // seconds without an event that end a burst of retries

	// A device of a known source may open many connections at once, but it pauses between its polls. It may repeat a
	// mistake maxRunLen times, and a pause of at least minPauseSeconds allows one more repeat for each secondsPerRetry.
	maxRunLen       = 40
	minPauseSeconds = 10
	secondsPerRetry = 3
)

// An attempt is the result of recording that a source has tried a name.
type attempt struct {
	*triedName        // valid until the next name is recorded
	isRepeat   bool   // the source has tried the name before
	position   int    // number of other names that it has tried since, or notInList
	pause      uint32 // seconds since it last tried the name, if the name was in its list

	countsAgain bool // the source goes round its names after a block; see name_cycling.go
}

func (a attempt) wasInList() bool { return a.position != notInList }

// recordAttempt records that a source has tried a name, of which the upper 32 bits are used. If the source has lost its
// nameList, a new recipient or domain may be mistaken for a repeat.
func (site *siteProfile) recordAttempt(src offenderState, kind nameKind, name uint64) attempt {
	list := &src.history.names
	hash := shortHash(name)
	now := src.updatedAt

	// Both branches leave the name at the front of the list.
	a := attempt{triedName: &list.names[0], position: list.index(kind, hash, now)}
	if a.wasInList() {
		list.moveToFront(a.position)
		a.isRepeat = true
		a.pause = now - min(now, a.triedAt)
		a.triedAt = now
	} else {
		a.isRepeat = site.triedBeforeList(src, list, kind, name, now)
		removed, wasFull := list.push(triedName{hash: hash, kind: kind, triedAt: now})
		if wasFull {
			list.overflowedAt = now

			// The name that had to leave the list is remembered in a set that all sources share. The names of a source
			// that is over the threshold are not, because a dictionary attack would only fill that set.
			if !src.isOverThreshold {
				site.recordReject(asName(removed.hash), uint32(src.hash), now)
			}
		}
	}

	if kind == recipientName || kind == domainName || kind == loginName {
		src.triedNames.Add(name)
		a.countsAgain = src.recordAfterBlock(a) && a.isAmongManyNames()
	}
	return a
}

// triedBeforeList reports whether a source has probably tried a name that is missing from its nameList. The name may
// have overflowed into the shared set rejectedNames. If the source has lost an earlier list, only the bitmap
// earlierNames is left of it, which is useless once too many of its bits are set.
func (site *siteProfile) triedBeforeList(
	src offenderState, list *nameList, kind nameKind, name uint64, now uint32,
) bool {
	hasOverflowed := isWithin(list.overflowedAt, kind.retention(), now)
	wasReplaced := isWithin(list.replacedAt, kind.retention(), now)
	key := pairKey(name, uint32(src.hash))

	mayBeIncomplete := hasOverflowed || wasReplaced
	if kind == loginName && mayBeIncomplete {
		return site.rejectedNames.has(key, now) // the set has every failed login name
	}
	if mayBeIncomplete && !src.isOverThreshold && site.rejectedNames.has(key, now) {
		return true
	}
	return wasReplaced && list.earlierNames.Has(name) && list.earlierNames.Len() <= maxTriedNameBits
}

// repeats returns how many of the n events of an attempt repeat an earlier one.
func (a attempt) repeats(n int) int {
	if a.isRepeat {
		return n
	}
	return n - 1
}

// countOnce adjusts an offence so that only the first attempt with a name adds the points of its rule.
func (o *offence) countOnce(a attempt) {
	if a.isRepeat {
		o.rule = rules.RepeatedMistake
	} else {
		o.multiplier = 1
	}
}

// recordRepeats records the repeats among the events of an attempt by a known source, and returns how many of them were
// as fast as password guessing. The name's runLen is the part of the allowance of maxRunLen repeats that is used up.
func (a attempt) recordRepeats(eventCount int) (rapid int) {
	run := int(a.runLen)
	if a.pause >= minPauseSeconds {
		run -= min(run, int(a.pause/secondsPerRetry))
	}

	run += a.repeats(eventCount)
	a.runLen = uint8(min(run, maxRunLen))
	return max(0, run-maxRunLen)
}

// recordBurst records n repeats of a name by an unknown source, and returns how many of them exceed its allowance
// for one burst. gapSeconds is the time since the source's previous attempt.
func (src offenderState) recordBurst(kind nameKind, n int, gapSeconds int64) (rapid int) {
	if gapSeconds >= burstGapSeconds {
		src.burstLen = 0
	}

	devices := min(max(src.history.names.count(kind, src.updatedAt), 1), maxDevicesPerSource)
	allowanceLeft := max(0, maxRetriesPerName*devices-int(src.burstLen))
	addCapped(&src.burstLen, n)
	return max(0, n-allowanceLeft)
}
