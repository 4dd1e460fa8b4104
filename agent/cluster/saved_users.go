package cluster

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/gossip/replica"
)

// This file keeps the peers' counts of users across restarts. A node reads its logs before it reaches its peers, and
// would otherwise block an office for failed logins that these counts excuse.

const (
	// usersKey is the state file key of the counts. Its value lists, for each source, the address (16 bytes), the
	// number of users (1) and the hour of the report (4, big endian).
	usersKey       = "cluster users"
	savedCountSize = 16 + 1 + 4

	maxSavedCounts = 1 << 17 // as many sources as the scorer holds
	// The scorer uses a count for between one and two periods of this length.
	countPeriodHours = 64
	// saveTimePerCount determines the minimum time between two saves. It limits the writes to 21 kB a second.
	saveTimePerCount = time.Millisecond
)

// savedCount is the highest recent count that any peer has reported for a source.
type savedCount struct {
	users uint8
	hour  uint32 // hours since the Unix epoch, by the trusted time
}

func hourOf(t time.Time) uint32 { return uint32(t.Unix() / 3600) }

// savedUsers holds the counts for the state file. It is safe for concurrent use.
type savedUsers struct {
	mu        sync.Mutex
	counts    map[[16]byte]savedCount
	isUnsaved bool
	lastSave  time.Time
	lastSweep uint32 // hour in which the expired counts were last deleted
}

// loadUsers passes the saved counts to the scorer, with their original times, and arranges for changes to be saved.
func (c *Cluster) loadUsers() {
	c.users.counts = map[[16]byte]savedCount{}
	thisHour := hourOf(c.trustedNow())
	for b := range slices.Chunk(c.state.TakePersistedValue(usersKey), savedCountSize) {
		if len(b) < savedCountSize {
			break
		}

		count := replica.UserCount{Source: netip.AddrFrom16([16]byte(b)).Unmap(), Users: b[16]}
		hour := min(binary.BigEndian.Uint32(b[17:]), thisHour)
		const isNew = false
		c.setPeerUsers(count, isNew, time.Unix(int64(hour)*3600, 0))
	}

	c.state.Register(usersKey, func() ([]byte, bool) { return c.users.encodeIfDue(c.trustedNow()) })
}

// add records a count, unless a higher one still applies.
func (s *savedUsers) add(count replica.UserCount, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	next := savedCount{count.Users, hourOf(at)}
	old, exists := s.counts[count.Source.As16()]
	hasHigher := old.users > next.users && !old.hasExpired(next.hour)
	isFull := !exists && len(s.counts) >= maxSavedCounts
	if next == old || hasHigher || isFull {
		return
	}

	s.counts[count.Source.As16()] = next
	s.isUnsaved = true
}

func (c savedCount) hasExpired(hour uint32) bool {
	return c.hour/countPeriodHours+1 < hour/countPeriodHours
}

// remove deletes the count of a source, and from the state file with its next write.
func (s *savedUsers) remove(source netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if _, exists := s.counts[source.As16()]; exists {
		delete(s.counts, source.As16())
		s.isUnsaved = true
		s.lastSave = time.Time{}
	}
}

// clear deletes all counts, and from the state file with its next write.
func (s *savedUsers) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.counts)
	s.isUnsaved = true
}

// makeDue makes the next write of the state file include any changes.
func (s *savedUsers) makeDue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastSave = time.Time{}
}

// encodeIfDue deletes the expired counts. It returns the others if there are changes and it is time to save them.
func (s *savedUsers) encodeIfDue(now time.Time) (b []byte, isDue bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if hour := hourOf(now); hour != s.lastSweep {
		before := len(s.counts)
		maps.DeleteFunc(s.counts, func(_ [16]byte, count savedCount) bool { return count.hasExpired(hour) })
		s.isUnsaved = s.isUnsaved || len(s.counts) < before
		s.lastSweep = hour
	}

	if !s.isUnsaved || now.Sub(s.lastSave).Abs() < time.Duration(len(s.counts))*saveTimePerCount {
		return nil, false
	}
	s.isUnsaved = false
	s.lastSave = now

	b = slices.Grow(b, len(s.counts)*savedCountSize)
	for source, count := range s.counts {
		b = append(b, source[:]...)
		b = append(b, count.users)
		b = binary.BigEndian.AppendUint32(b, count.hour)
	}
	return b, true
}
