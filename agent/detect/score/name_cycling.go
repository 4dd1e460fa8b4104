package score

import "net/netip"

// A name normally counts once (see repeats.go), but an attacker can go round a list of names. This file decides when a
// repeat counts as a new name. The source must have tried at least maxDeviceNames other names since it last tried this
// one, so the retries of a few devices never qualify. In addition, one of these must hold:
//
//   - The source has failed under guesserNames login names. A name that has logged in on this site is exempt, because
//     an office whose passwords were reset has as many.
//   - The source has offended in the trials of a block, and has gone on with more than maxDeviceNames names after it.
//
// The callers exempt the login names of an address with users, and the retries of an unknown recipient that gets
// a 4xx reply.

const (
	// maxDeviceNames is the number of names that the devices of a household may keep repeating. One more new login
	// name causes a block.
	maxDeviceNames = 6
	// guesserNames is more failing login names than the devices of a small office explain.
	guesserNames = 15
	// maxOfficeNames is the most failing login names that are attributed to an office at an address with logins.
	maxOfficeNames = 120
)

// isAmongManyNames reports whether the name of an attempt is new, or has followed more names than a household has.
func (a attempt) isAmongManyNames() bool { return !a.wasInList() || a.position >= maxDeviceNames }

// recordAfterBlock marks the name of an attempt if its source goes on after a block that it has not lifted. It reports
// whether the source has done so with many names.
func (src offenderState) recordAfterBlock(a attempt) (isPersistent bool) {
	list := &src.history.names
	if !list.offendedInTrial {
		return false
	}

	// The attempts in a trial are not after the block. They count only to keep up a list that is already marked.
	a.isAfterBlock = a.isAfterBlock || !src.isBlocked
	marked := list.countIf(a.kind, src.updatedAt, func(n triedName) bool { return n.isAfterBlock })
	isPersistent = marked > maxDeviceNames
	a.isAfterBlock = a.isAfterBlock || isPersistent
	return isPersistent
}

// hasGuessedNames reports whether a source has failed under so many login names that a further one is a guess, unless
// it is that of an account.
func (src offenderState) hasGuessedNames() bool {
	// Other kinds of names may have displaced the login names from the list, and the counter restarts with a history.
	names := max(src.history.names.count(loginName, src.updatedAt), int(src.history.loginNames))
	return names >= guesserNames
}

// hasTriedTooManyAccounts reports whether a source with logins has failed under more than maxOfficeNames names. Its
// repeats are free, so lenient trials for any number of accounts would soon let it guess without a limit.
func (s *Scorer) hasTriedTooManyAccounts(k sourceKey) bool {
	_, r, hist := s.sources.get(k)
	return hist != nil && hist.loginNames > maxOfficeNames && s.site.hasHadUsers(k, r)
}

// RecordTrialOffence records that the source of an address has offended in a trial.
func (s *Scorer) RecordTrialOffence(a netip.Addr) {
	slot, _, hist := s.sources.get(s.keys.sourceKey(a))
	if hist != nil && !hist.names.offendedInTrial {
		hist.names.offendedInTrial = true
		s.sources.dirty.add(slot)
	}
}

// clearOffendedInTrial makes all repeats harmless again, for a source that has shown that it is legitimate. h may be
// nil.
func (h *offenceHistory) clearOffendedInTrial() {
	if h == nil || !h.names.offendedInTrial {
		return
	}

	h.names.offendedInTrial = false
	for i := range h.names.all() {
		h.names.names[i].isAfterBlock = false
	}
}
