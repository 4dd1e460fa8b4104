package score

import (
	"slices"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// maxUsersPerAddr limits the users that are counted for one source. Those beyond minSharedUsers only add to its credit.
const maxUsersPerAddr = 64

// An addrUser is an account that has logged in from a source. The fields are exported for package binary.
type addrUser struct {
	Name      uint32 // shortHash of the login name
	LocalPart uint32 // shortHash of the name without its domain, or 0 if it has none
	Period    uint16 // period of the last login; see sharedAddr.period
	IsPartial bool   // only the bits of partialNameMask are known of Name
}

// partialNameMask selects the bits of a name that a sketch.Hashes64 keeps.
const partialNameMask = 0x3f << 26

// hasName reports whether the user logs in under the name with the given shortHash, with or without a domain.
func (u addrUser) hasName(name uint32) bool {
	if u.IsPartial {
		return u.Name == name&partialNameMask
	}
	return u.Name == name || u.LocalPart == name
}

// isCurrent reports whether the user has logged in during the given period or the previous one.
func (u addrUser) isCurrent(period uint32) bool { return uint32(u.Period)+1 >= period }

// localUsers returns the number of users who have logged in to this node in the current and the previous period.
func (a *sharedAddr) localUsers() (n int) {
	for _, user := range a.logins {
		if user.isCurrent(a.period) {
			n++
		}
	}
	return n
}

// addUser records the user of a successful login in the given period. It reports whether the entry has changed.
//
// A name without a domain is the same account as that name with a domain. Names with different domains are different
// accounts.
func (a *sharedAddr) addUser(e *maillog.Event, period uint32) (changed bool) {
	a.logins = slices.DeleteFunc(a.logins, func(user addrUser) bool { return !user.isCurrent(a.period) })
	for i := range a.logins {
		a.logins[i].Period = min(a.logins[i].Period, uint16(a.period)) // the system clock may have been wrong
	}

	login := addrUser{Name: shortHash(e.User), LocalPart: shortHash(e.ShortUser), Period: uint16(period)}
	i := a.indexOfUser(login)
	if i < 0 {
		if len(a.logins) == maxUsersPerAddr {
			return false
		}
		a.logins = append(a.logins, login)
		return true
	}

	// Keep the form with the domain, because it distinguishes the account from those of other domains.
	known := a.logins[i]
	if known.LocalPart != 0 {
		login.Name = known.Name
		login.LocalPart = known.LocalPart
	}
	login.Period = max(login.Period, known.Period)
	a.logins[i] = login
	return login != known
}

// indexOfUser returns the position of a login's account in a.logins, or -1. It prefers a complete name to a partial
// one.
func (a *sharedAddr) indexOfUser(login addrUser) int {
	partial := -1
	for i, user := range a.logins {
		switch {
		case !user.hasName(login.Name) && (user.IsPartial || !login.hasName(user.Name)): // another account
		case user.IsPartial:
			partial = i
		default:
			return i
		}
	}
	return partial
}

// forgetUser removes the users with a login name, and reports whether there were any.
func (a *sharedAddr) forgetUser(name uint64) bool {
	before := len(a.logins)
	a.logins = slices.DeleteFunc(a.logins, func(user addrUser) bool { return user.hasName(shortHash(name)) })
	return len(a.logins) < before
}
