package score

import (
	"slices"

	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file stores the names, such as recipients and login names, for which a source (an IPv4 address or an IPv6
// network) has been rejected. A name adds points only the first time, so the scorer must recognize it when the source
// tries it again. The rules for that are in repeats.go.
//
// The scorer never sees the text of a name. It gets a 64-bit hash from the log parser, and stores the upper half.

// noName is the hash of a name that the log line does not contain.
const noName = 0

// shortHash returns the half of a name's hash that is stored.
func shortHash(name uint64) uint32 { return uint32(name >> 32) }

// asName returns a name whose shortHash is the given value.
func asName[N ~uint8 | ~uint32](value N) uint64 { return uint64(value) << 32 }

// A nameKind tells what a triedName identifies. The values are stored in the state file.
type nameKind uint8

const (
	recipientName       nameKind = iota // unknown recipient
	bounceRecipientName                 // unknown recipient of a bounce or a callout
	trapName                            // spamtrap that was scored as an unknown recipient
	domainName                          // domain to which relaying was denied
	loginName                           // login name that failed
	ruleName                            // the hash is the number of a Rule, for a mistake that involves no name
)

// retention returns the number of seconds after the last attempt for which a name is remembered.
func (k nameKind) retention() uint32 {
	if k == loginName {
		return loginRetentionDays * secondsPerDay
	}
	return nameRetentionDays * secondsPerDay
}

// A triedName is a name for which a source was rejected.
type triedName struct {
	hash         uint32 // result of shortHash
	triedAt      uint32 // time of the last attempt
	recipient    uint16 // for a domainName, part of the hash of the last recipient
	kind         nameKind
	runLen       uint8 // recent attempts that no pause has made up for; see recordRepeats
	penalized    bool  // a loginName has added points that a successful login can cancel
	counted      bool  // a loginName is included in offenceCounts.loginNames
	isAfterBlock bool  // the source has tried it after a block that it did not lift; see name_cycling.go
}

func (n *triedName) hasExpired(now uint32) bool { return hasAge(n.triedAt, n.kind.retention(), now) }

// maxTriedNames is the capacity of a nameList. It is twice the number of unknown recipients that cause a block.
const maxTriedNames = 20

// A nameList holds the names that a source has tried, most recent first.
type nameList struct {
	names [maxTriedNames]triedName
	len   uint8

	offendedInTrial bool // the source has offended in a trial, and has not delivered mail or logged in since

	// The list is incomplete for a while after these times, which are 0 if the event has not occurred.
	overflowedAt uint32 // a name was moved to siteProfile.rejectedNames, because the list was full
	replacedAt   uint32 // the list was created for a source whose earlier list was lost
	// earlierNames is the value of sourceRecord.triedNames at the time replacedAt.
	earlierNames sketch.Hashes64
}

// newNameList returns an empty list for a source that has no offenceHistory. If the source has lost one, the list
// notes that it is incomplete.
func newNameList(r *sourceRecord, now uint32) nameList {
	if r.flags&flagHadHistory != 0 || r.mayHaveTriedNames() {
		return nameList{replacedAt: now, earlierNames: r.triedNames}
	}
	return nameList{}
}

func (l *nameList) all() []triedName { return l.names[:l.len] }

// notInList is the position of a name that a nameList does not have.
const notInList = -1

// index returns the position of a name, which is the number of other names that were tried since, or notInList.
func (l *nameList) index(kind nameKind, hash, now uint32) int {
	for i, n := range l.all() {
		if n.hash == hash && n.kind == kind && !n.hasExpired(now) {
			return i
		}
	}
	return notInList
}

// count returns the number of names of one kind.
func (l *nameList) count(kind nameKind, now uint32) int {
	return l.countIf(kind, now, func(triedName) bool { return true })
}

// countIf is like count, for the names that match.
func (l *nameList) countIf(kind nameKind, now uint32, matches func(triedName) bool) (count int) {
	for _, n := range l.all() {
		if n.kind == kind && !n.hasExpired(now) && matches(n) {
			count++
		}
	}
	return count
}

// moveToFront makes the name at position i the most recent one.
func (l *nameList) moveToFront(i int) {
	n := l.names[i]
	copy(l.names[1:], l.names[:i])
	l.names[0] = n
}

// push adds a name as the most recent one. If the list is full, it removes and returns the least recent name.
func (l *nameList) push(n triedName) (removed triedName, wasFull bool) {
	if l.len == maxTriedNames {
		l.removeFunc(func(old triedName) bool { return old.hasExpired(n.triedAt) })
	}
	wasFull = l.len == maxTriedNames
	if !wasFull {
		l.len++
	}

	last := int(l.len) - 1
	removed = l.names[last]
	l.names[last] = n
	l.moveToFront(last)
	return removed, wasFull
}

// removeFunc removes the names for which remove returns true, and reports whether there were any.
func (l *nameList) removeFunc(remove func(triedName) bool) bool {
	before := l.len
	l.len = uint8(len(slices.DeleteFunc(l.all(), remove)))
	return l.len < before
}

// isWithin reports whether the time at is set, and less than the given number of seconds before now.
func isWithin(at, seconds, now uint32) bool { return at != 0 && !hasAge(at, seconds, now) }
