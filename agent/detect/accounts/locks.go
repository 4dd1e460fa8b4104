package accounts

import (
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// When an account is found to be compromised, a case is opened for the operator to review. The operator's account_hook
// may lock the account, and unlock_hook unlocks it after the case is closed. This file records the outcome in the case,
// so that the operator can see whether the account is really locked. A successful login can contradict the record:
//
//	recorded state     after a later login
//	LockConfirmed      LockUsed: the lock has no effect, or was removed by other means
//	LockUnlockFailed   no record: the account evidently works again
//
// Copies of a case share its Locks, so that slice is replaced and never modified.

// noLock is the state that makes setLock remove the record of a lock.
const noLock = ""

// A login shortly after a lock is no evidence against the lock. An MTA logs the login name with every message, also in
// a session that began earlier, so its lines get more time than Dovecot's.
const (
	loginGraceSeconds   = 2
	sessionGraceSeconds = 60
)

// RecordLock records the result of account_hook for a login, unless the case has been closed in the meantime.
func (tr *Tracker) RecordLock(login, state string, now time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	latestCase := tr.discardLocks(login)
	if latestCase != nil && !latestCase.Done {
		tr.setLock(latestCase, login, state, now)
	}
}

// RecordUnlock records the result of unlock_hook for a login.
func (tr *Tracker) RecordUnlock(login string, succeeded bool, now time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	latestCase := tr.discardLocks(login)
	if latestCase == nil && !succeeded { // the closed case has expired while the hook was running
		tr.openCase(control.AccountCase{Login: login, Kind: control.CaseHacked, Since: now.UTC(), Done: true})
		latestCase = tr.discardLocks(login)
	}
	if latestCase != nil && latestCase.Done && !succeeded {
		tr.setLock(latestCase, login, control.LockUnlockFailed, now)
	}
}

// discardLocks removes the locks of a login from all cases, and returns the latest case about its compromise, or nil.
func (tr *Tracker) discardLocks(login string) (latest *control.AccountCase) {
	name := tr.canonicalName(login)
	for i := range tr.cases {
		c := &tr.cases[i]
		tr.setLock(c, login, noLock, time.Time{}) // the login may be an alias whose account has expired
		if c.Kind == control.CaseHacked && c.Of == "" && tr.canonicalName(c.Login) == name {
			latest = c
		}
	}
	return latest
}

// setLock replaces the record of the lock of a login.
func (tr *Tracker) setLock(c *control.AccountCase, login, state string, now time.Time) {
	c.Locks = slices.DeleteFunc(slices.Clone(c.Locks), func(l control.AccountLock) bool {
		return strings.EqualFold(l.Login, login)
	})
	if state != noLock {
		lock := control.AccountLock{Login: login, State: state, Time: now.UTC().Truncate(time.Second)}
		c.Locks = append(c.Locks, lock)
	}
	tr.metadataDirty = true
}

// reviseLocks updates the locks of a login that has succeeded at the given time. The account was then unlocked by other
// means, or its lock is not effective.
func (tr *Tracker) reviseLocks(login string, loggedBy maillog.MTA, at uint32) {
	grace := uint32(sessionGraceSeconds)
	if loggedBy == maillog.Dovecot {
		grace = loginGraceSeconds
	}

	for i := range tr.cases {
		c := &tr.cases[i]
		for _, lock := range c.Locks {
			isAfterLock := at > unixSeconds(lock.Time)+grace
			if !isAfterLock || tr.canonicalName(lock.Login) != tr.canonicalName(login) {
				continue
			}

			switch {
			case lock.State == control.LockConfirmed:
				tr.setLock(c, lock.Login, control.LockUsed, lock.Time)
			case lock.State == control.LockUnlockFailed && strings.EqualFold(lock.Login, login):
				tr.setLock(c, lock.Login, noLock, lock.Time)
			}
		}
	}
}
