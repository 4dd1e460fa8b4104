package record

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// TimestampFunc parses the timestamp of a line. ref is the time at which the line was read, and its location is used
// for timestamps without a time zone. The function must be safe for concurrent use.
type TimestampFunc func(line []byte, ref time.Time) (time.Time, bool)

// A ZoneDetector detects the time zone of timestamps that do not specify one. That zone can differ from the host's:
// containers use UTC, and a program may have started before the host's zone was set. Read in the wrong zone, lines
// would appear to be old or from the future.
//
// A line that was just written must show the current time. If its timestamp is off by a multiple of 15 minutes, it is
// in another zone. After zoneConfirmLines consecutive lines with the same offset, the zone is considered known, and it
// is persisted across restarts. Preexisting lines are not used as evidence, and neither are lines copied into the log
// in bulk: these arrive many at a time, and few of them are off by a multiple of 15 minutes.
//
// Each program has its own zone, because a syslog daemon may also write the lines of containers. Until a program's zone
// is known, the zone of the whole log applies.
//
// Lines that are read before the zone is known, or were written while the agent was down, may get a wrong time.
type ZoneDetector struct {
	parseTimestamp TimestampFunc
	hostLocation   *time.Location // time zone of this host
	wholeLog       zoneState
	byProgram      map[string]*zoneState // keyed by host name and program name
	arrival        arrival
}

// MaxLogDelay is the maximum delay between a line's timestamp and its appearance in the log.
const MaxLogDelay = 10 * time.Second

const (
	zoneConfirmLines = 20
	maxLiveLines     = 4               // a read with more lines may be a bulk copy of old lines, not live logging
	zoneGranularity  = 15 * 60         // granularity of time zone offsets, in seconds
	maxEvidenceDelay = 3 * time.Second // a line logged with more delay is not used to confirm a time zone
	maxZonePrograms  = 64
	wholeLogKey      = "*"
	hostZone         = 1 << 20 // sentinel for the host's zone; other values are seconds east of UTC
)

// zoneState tracks the time zone detection for one program or for a whole log.
type zoneState struct {
	known         bool
	zone          int
	candidateZone int       // zone of the most recent lines
	streak        int       // number of consecutive lines in the candidate zone
	prevStreak    int       // value of streak before the lines of the last read were counted
	lastRead      time.Time // time of the last read
	lastZonedRead time.Time // time of the last read in which a timestamp had its own zone
	lastCountedAt time.Time // time at which streak was last incremented
}

// arrival describes the lines obtained by one read of the log. They were written between writtenAfter (zero if unknown)
// and readAt.
type arrival struct {
	writtenAfter, readAt time.Time
	lineCount            int
}

// NewZoneDetector returns a detector for one log. Without parseTimestamp, all lines are in the host's zone, which is
// time.Local if host is nil.
func NewZoneDetector(parseTimestamp TimestampFunc, host *time.Location) *ZoneDetector {
	if host == nil {
		host = time.Local
	}
	return &ZoneDetector{
		parseTimestamp: parseTimestamp,
		hostLocation:   host,
		wholeLog:       zoneState{known: true, zone: hostZone},
		byProgram:      map[string]*zoneState{},
	}
}

// RecordArrival records that the lines in b, which are processed next, were read at time now.
func (z *ZoneDetector) RecordArrival(since, now time.Time, b []byte) {
	z.arrival = arrival{writtenAfter: since, readAt: now}
	if !since.IsZero() {
		z.arrival.lineCount = bytes.Count(b, []byte("\n"))
	}
}

// IsLive reports whether the current lines are known to have been written since the previous read.
func (z *ZoneDetector) IsLive() bool { return !z.arrival.writtenAfter.IsZero() }

// zoneAt is like ZoneForLine, for a line that was written at the given time. It returns false if the line has no
// timestamp.
func (z *ZoneDetector) zoneAt(line []byte, at time.Time) (*time.Location, bool) {
	if z.parseTimestamp == nil {
		return nil, false
	}
	if _, ok := z.parseTimestamp(line, at); !ok {
		return nil, false
	}

	z.arrival = arrival{writtenAfter: at, readAt: at}
	return z.ZoneForLine(line), true
}

// ZoneForLine returns the time zone to use for the line's timestamp if that has no zone of its own.
func (z *ZoneDetector) ZoneForLine(line []byte) *time.Location {
	if z.parseTimestamp == nil {
		return z.hostLocation
	}
	a := &z.arrival
	if a.writtenAfter.IsZero() && len(z.byProgram) == 0 && z.wholeLog.zone == hostZone {
		return z.hostLocation
	}
	p := z.stateForLine(line)
	zone := z.effectiveZone(p)
	loc := z.location(zone)
	if a.writtenAfter.IsZero() {
		return loc
	}
	at, ok := z.parseTimestamp(line, a.readAt.In(loc))
	if !ok {
		return loc
	}
	if !at.Before(a.writtenAfter.Add(-MaxLogDelay)) && !at.After(a.readAt.Add(MaxLogDelay)) {
		// Skip recordEvidence if the time zone is already confirmed, or if this read returned many lines and one of
		// them has already been counted or has its own zone.
		known := p.candidateZone == zone && z.wholeLog.candidateZone == zone && (p.streak >= zoneConfirmLines && z.wholeLog.streak >= zoneConfirmLines || a.lineCount > maxLiveLines && p.lastRead.Equal(a.readAt))
		switch {
		case known || a.lineCount > maxLiveLines && p.lastZonedRead.Equal(a.readAt):
		case z.lacksZone(line):
			z.recordEvidence(p, zone, true)
		default:
			p.lastZonedRead = a.readAt
		}
		return loc
	}
	off, near, ok := z.measureOffset(line, p.candidateZone)
	if !ok {
		p.streak, z.wholeLog.streak = 0, 0 // the timestamp is not current in any zone, so the line is an old one
		return loc
	}
	if off == z.utcOffset(a.readAt) {
		off = hostZone // when daylight saving time ends, the host's timestamps are ambiguous for an hour
	}
	z.recordEvidence(p, off, near)
	// Many lines read at once may be a bulk copy of old lines. Apply the UTC offset just measured to them only if lines
	// from earlier reads had the same offset.
	if a.lineCount > maxLiveLines && (p.candidateZone != off || p.prevStreak < 2) {
		return loc
	}
	if off == hostZone {
		return fixedZone(z.utcOffset(a.readAt))
	}
	return fixedZone(off)
}

// measureOffset returns the UTC offset at which the line's timestamp equals the current time. If several offsets
// qualify, it returns preferredOffset if that is among them. near reports whether the line was logged promptly enough
// to help confirm that offset as the log's time zone.
func (z *ZoneDetector) measureOffset(line []byte, preferredOffset int) (off int, near, ok bool) {
	a := &z.arrival
	at, ok := z.parseTimestamp(line, a.readAt.UTC())
	if !ok || !z.lacksZone(line) {
		return 0, false, false
	}
	ahead := func(t time.Time) int { return int(at.Sub(t) / time.Second) }
	low := ahead(a.readAt.Add(time.Second))
	high := ahead(a.writtenAfter.Add(-MaxLogDelay))
	first := floorToMultiple(low+zoneGranularity-1, zoneGranularity)
	if first > high || first < -12*3600 || first > 14*3600 {
		return 0, false, false
	}
	if preferredOffset != hostZone && preferredOffset%zoneGranularity == 0 && preferredOffset >= low && preferredOffset <= high {
		first = preferredOffset
	}
	return first, first <= ahead(a.writtenAfter.Add(-maxEvidenceDelay)), true
}

// floorToMultiple returns the largest multiple of step that does not exceed n.
func floorToMultiple(n, step int) int {
	if n < 0 {
		n -= step - 1
	}
	return n / step * step
}

// lacksZone reports whether the line's timestamp has no time zone, in which case the parsed time depends on the
// location of the reference time.
func (z *ZoneDetector) lacksZone(line []byte) bool {
	x, _ := z.parseTimestamp(line, z.arrival.readAt.UTC())
	y, _ := z.parseTimestamp(line, z.arrival.readAt.In(fixedZone(3600)))
	return !x.Equal(y)
}

// recordEvidence counts a freshly written line towards confirming the given time zone. A read of more than maxLiveLines
// lines counts as one line, and at most once per second, because a bulk copy of old lines may arrive in several reads.
func (z *ZoneDetector) recordEvidence(p *zoneState, zone int, near bool) {
	if !near {
		return
	}
	a := &z.arrival
	for _, p := range []*zoneState{p, &z.wholeLog} {
		if !p.lastRead.Equal(a.readAt) {
			p.lastRead = a.readAt
			p.prevStreak = p.streak
		}
		if p.candidateZone != zone {
			p.candidateZone = zone
			p.streak = 0
			p.prevStreak = 0
		}
		if a.lineCount <= maxLiveLines || a.readAt.Sub(p.lastCountedAt) >= time.Second {
			p.streak = min(p.streak+1, zoneConfirmLines)
			p.lastCountedAt = a.readAt
		}
		if p.streak >= zoneConfirmLines {
			p.known = true
			p.zone = zone
		}
	}
}

func (z *ZoneDetector) effectiveZone(p *zoneState) int {
	if p.known {
		return p.zone
	}
	return z.wholeLog.zone
}

// stateForLine returns the state for the program that wrote line, keyed by host and program name. All lines without a
// syslog header share one state.
func (z *ZoneDetector) stateForLine(line []byte) *zoneState {
	name := hostAndProgram(SkipPRI(line))
	p := z.byProgram[string(name)]
	if p == nil {
		if len(z.byProgram) >= maxZonePrograms {
			return &zoneState{}
		}
		p = &zoneState{}
		z.byProgram[string(name)] = p
	}
	return p
}

// hostAndProgram extracts "host name" from a line of the form "Mmm dd HH:MM:SS host name[pid]: text".
func hostAndProgram(line []byte) []byte {
	if len(line) < 17 || line[3] != ' ' || line[15] != ' ' {
		return nil
	}
	line = line[16:min(len(line), 16+80)]
	host := bytes.IndexByte(line, ' ')
	if host <= 0 || line[host-1] == ':' { // a file written directly by a program has no host field
		return nil
	}
	end := bytes.IndexAny(line[host+1:], " [:/")
	if end <= 0 {
		return nil
	}
	return line[:host+1+end]
}

func (z *ZoneDetector) utcOffset(t time.Time) int {
	_, off := t.In(z.hostLocation).Zone()
	return off
}

// fixedZones caches one Location per offset, because timestamp parsers compare locations by pointer.
var fixedZones = func() map[int]*time.Location {
	m := map[int]*time.Location{}
	for off := -12 * 3600; off <= 14*3600; off += zoneGranularity {
		m[off] = time.FixedZone("", off)
	}
	return m
}()

func fixedZone(off int) *time.Location {
	if l := fixedZones[off]; l != nil {
		return l
	}
	return time.FixedZone("", off) // the host has a nonstandard UTC offset
}

func (z *ZoneDetector) location(zone int) *time.Location {
	if zone == hostZone {
		return z.hostLocation
	}
	return fixedZone(zone)
}

// Describe returns a human-readable description of the timestamps that are not in the host's time zone, or "" if there
// are none.
func (z *ZoneDetector) Describe(now time.Time) string {
	format := func(subject string, zone int) string {
		off := time.Duration(zone-z.utcOffset(now)) * time.Second
		side := "ahead of"
		if off < 0 {
			side = "behind"
			off = -off
		}
		return fmt.Sprintf("%s %s %s this host's time zone and are read as UTC%s", subject, hint.Duration(off), side, now.In(fixedZone(zone)).Format("-07:00"))
	}
	if z.wholeLog.zone != hostZone {
		return format("timestamps are", z.wholeLog.zone)
	}
	var list []string
	for name, p := range z.byProgram {
		if p.known && p.zone != hostZone {
			list = append(list, format("timestamps of "+name+" are", p.zone))
		}
	}
	slices.Sort(list)
	return strings.Join(list, "; ")
}

// Save returns the detected time zones for storing in a checkpoint, or nil if all of them are the host's zone.
func (z *ZoneDetector) Save() map[string]int {
	m := map[string]int{}
	other := z.wholeLog.zone != hostZone
	for name, p := range z.byProgram {
		if p.known {
			m[name] = p.zone
			other = other || p.zone != hostZone
		}
	}
	if !other {
		return nil
	}
	m[wholeLogKey] = z.wholeLog.zone
	return m
}

// Load restores the time zones that Save has returned.
func (z *ZoneDetector) Load(m map[string]int) {
	for name, zone := range m {
		p := &zoneState{known: true, zone: zone, candidateZone: zone, streak: zoneConfirmLines}
		if name == wholeLogKey {
			z.wholeLog = *p
		} else {
			z.byProgram[name] = p
		}
	}
}

// ValidZones reports whether the time zones in a checkpoint have valid UTC offsets and are within the size limits.
func ValidZones(m map[string]int) bool {
	for name, zone := range m {
		if len(name) > 100 || zone != hostZone && fixedZones[zone] == nil {
			return false
		}
	}
	return len(m) <= maxZonePrograms+1
}
