package record

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// TimestampFunc parses the timestamp of a line. ref is the time at which the line was read, and its location is used
// for timestamps without a time zone. The result for such a timestamp must be in that location. The function must be
// safe for concurrent use.
type TimestampFunc func(line []byte, ref time.Time) (time.Time, bool)

// A ZoneDetector detects the time zone of timestamps that do not specify one. That zone can differ from the host's:
// containers use UTC, and a program may have started before the host's zone was set. Read in the wrong zone, lines
// would appear to be old or from the future.
//
// A line that was just written must show the current time. If its timestamp is off by a multiple of 15 minutes, it is
// in another zone. For example, if a line that says 08:00:01 appears at 10:00:02 on a host in UTC+2, it is in UTC.
// After zoneConfirmLines consecutive lines with the same offset, the zone is considered known, and it is persisted
// across restarts. Preexisting lines are not used as evidence, and neither are lines copied into the log in bulk: these
// arrive many at a time, and few of them are off by a multiple of 15 minutes.
//
// Each program has its own zone, because a syslog daemon may also write the lines of containers. Until a program's zone
// is known, the zone of the whole log applies.
//
// Lines that are read before the zone is known, or were written while the agent was down, may get a wrong time.
//
// The reader of a log calls RecordArrival after each read, and then ZoneForLine for each of its lines.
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
	maxEvidenceDelay = 3 * time.Second // a line logged with more delay is not used to confirm a time zone
	maxZonePrograms  = 64              // number of programs whose zones are tracked separately
	wholeLogKey      = "*"             // stands for the whole log in the result of Save
)

// A zone is an int that holds a fixed offset in seconds east of UTC, or hostZone.
const (
	zoneGranularity = 15 * 60
	minOffset       = -12 * 3600
	maxOffset       = 14 * 3600
	hostZone        = 1 << 20 // the host's zone, including its changes for daylight saving time
)

// NewZoneDetector returns a detector for one log. Without parseTimestamp, all lines are in the host's zone, which is
// time.Local if host is nil.
func NewZoneDetector(parseTimestamp TimestampFunc, host *time.Location) *ZoneDetector {
	return &ZoneDetector{
		parseTimestamp: parseTimestamp,
		hostLocation:   cmp.Or(host, time.Local),
		wholeLog:       zoneState{known: true, zone: hostZone},
		byProgram:      map[string]*zoneState{},
	}
}

// zoneState tracks the time zone detection for one program or for a whole log.
type zoneState struct {
	known         bool      // a zone has been confirmed
	zone          int       // the zone that was confirmed last
	candidateZone int       // zone of the most recent lines
	streak        int       // number of consecutive lines in the candidate zone
	prevStreak    int       // value of streak before the lines of the last read were counted
	lastRead      time.Time // time of the last read
	lastCountedAt time.Time // time at which streak was last incremented
}

// arrival describes the lines obtained by one read of the log. They were written between writtenAfter (zero if unknown)
// and readAt.
type arrival struct {
	writtenAfter, readAt time.Time
	lineCount            int
}

// isBulk reports whether the lines are so many that they may be a copy of old ones.
func (a *arrival) isBulk() bool { return a.lineCount > maxLiveLines }

// covers reports whether t can be the timestamp of one of the lines.
func (a *arrival) covers(t time.Time) bool {
	return !t.Before(a.writtenAfter.Add(-MaxLogDelay)) && !t.After(a.readAt.Add(MaxLogDelay))
}

// RecordArrival records that the lines in b, which are processed next, were written after writtenAfter and were read at
// readAt. writtenAfter is zero if the age of the lines is unknown.
func (z *ZoneDetector) RecordArrival(writtenAfter, readAt time.Time, b []byte) {
	z.arrival = arrival{writtenAfter: writtenAfter, readAt: readAt}
	if !writtenAfter.IsZero() {
		z.arrival.lineCount = bytes.Count(b, []byte("\n"))
	}
}

// IsLive reports whether the current lines are known to have been written since the previous read.
func (z *ZoneDetector) IsLive() bool { return !z.arrival.writtenAfter.IsZero() }

// ZoneForLine returns the time zone to use for the line's timestamp if that has no zone of its own. If the line was
// just written, it also counts as evidence for a zone.
func (z *ZoneDetector) ZoneForLine(line []byte) *time.Location {
	hasNoEvidence := !z.IsLive() && len(z.byProgram) == 0 && z.wholeLog.zone == hostZone
	if z.parseTimestamp == nil || hasNoEvidence {
		return z.hostLocation
	}

	program := z.stateForLine(line)
	zone := z.effectiveZone(program)
	loc := z.location(zone)
	if !z.IsLive() {
		return loc
	}

	// Check the assumed zone: the timestamp must show the time at which the line was written.
	at, ok := z.parseTimestamp(line, z.arrival.readAt.In(loc))
	if !ok {
		return loc
	}
	if !z.arrival.covers(at) {
		return cmp.Or(z.detectOtherZone(line, program), loc)
	}

	if mayLackZone := at.Location() == loc; mayLackZone {
		z.confirmZone(line, program, zone)
	}
	return loc
}

// detectZone is like RecordArrival and ZoneForLine, for one line that was written at the given time. It returns false
// if the line has no timestamp.
func (z *ZoneDetector) detectZone(line []byte, at time.Time) (*time.Location, bool) {
	if z.parseTimestamp == nil {
		return nil, false
	}

	// ZoneForLine usually parses the line in this zone too, and the parser remembers its last result.
	ref := at.In(z.location(z.wholeLog.zone))
	if _, ok := z.parseTimestamp(line, ref); !ok {
		return nil, false
	}

	z.arrival = arrival{writtenAfter: at, readAt: at}
	return z.ZoneForLine(line), true
}

// confirmZone counts a line whose timestamp is current in the given zone.
func (z *ZoneDetector) confirmZone(line []byte, program *zoneState, zone int) {
	isCandidate := program.candidateZone == zone && z.wholeLog.candidateZone == zone
	if isCandidate && min(program.streak, z.wholeLog.streak) >= zoneConfirmLines {
		return // the zone is already confirmed
	}

	// Of many lines that were read at once, it is enough to examine one.
	wasCounted := isCandidate && program.lastRead.Equal(z.arrival.readAt)
	if z.arrival.isBulk() && wasCounted {
		return
	}

	if z.lacksZone(line) {
		z.recordEvidence(program, zone)
	}
}

// detectOtherZone handles a line whose timestamp is not current in the assumed zone. It returns the zone in which it is
// current, and counts the line for that zone. It returns nil if the line is probably an old one.
func (z *ZoneDetector) detectOtherZone(line []byte, program *zoneState) *time.Location {
	offset, isPrompt, ok := z.measureOffset(line, program.candidateZone)
	if !ok { // the line fits no zone, which ends the run of consecutive lines
		program.streak = 0
		z.wholeLog.streak = 0
		return nil
	}

	zone := offset
	if offset == z.utcOffset(z.arrival.readAt) {
		zone = hostZone // when daylight saving time ends, the host's timestamps are ambiguous for an hour
	}
	if isPrompt {
		z.recordEvidence(program, zone)
	}

	// Many lines read at once may be a bulk copy of old lines. Apply the UTC offset just measured to them only if at
	// least two lines from earlier reads had the same offset.
	wasSeenBefore := program.candidateZone == zone && program.prevStreak >= 2
	if z.arrival.isBulk() && !wasSeenBefore {
		return nil
	}
	return fixedZone(offset)
}

// measureOffset returns the UTC offset at which the line's timestamp equals the current time. If several offsets
// qualify, it returns preferred if that is among them. isPrompt reports whether the line was logged promptly enough to
// help confirm that offset as the log's time zone.
func (z *ZoneDetector) measureOffset(line []byte, preferred int) (offset int, isPrompt, ok bool) {
	timestamp, ok := z.parseTimestamp(line, z.arrival.readAt.UTC())
	if !ok || !z.lacksZone(line) {
		return 0, false, false
	}

	// The offset is the number of seconds by which the timestamp is ahead of the time at which the line was written.
	// That time is known only roughly, so take the first multiple of zoneGranularity in the possible range.
	ahead := func(t time.Time) int { return int(timestamp.Sub(t) / time.Second) }
	low := ahead(z.arrival.readAt.Add(time.Second))
	high := ahead(z.arrival.writtenAfter.Add(-MaxLogDelay))
	offset = int(math.Ceil(float64(low)/zoneGranularity)) * zoneGranularity
	if offset > high || offset < minOffset || offset > maxOffset {
		return 0, false, false
	}

	isOffset := preferred != hostZone && preferred%zoneGranularity == 0
	if isOffset && low <= preferred && preferred <= high {
		offset = preferred
	}

	isPrompt = offset <= ahead(z.arrival.writtenAfter.Add(-maxEvidenceDelay))
	return offset, isPrompt, true
}

// lacksZone reports whether the line's timestamp has no time zone, in which case the parsed time depends on the
// location of the reference time.
func (z *ZoneDetector) lacksZone(line []byte) bool {
	inUTC, _ := z.parseTimestamp(line, z.arrival.readAt.UTC())
	anHourEast := fixedZone(3600)
	inOtherZone, _ := z.parseTimestamp(line, z.arrival.readAt.In(anHourEast))
	return !inUTC.Equal(inOtherZone)
}

// recordEvidence counts a freshly written line towards confirming the given time zone. A read of more than maxLiveLines
// lines counts as one line, and at most once per second, because a bulk copy of old lines may arrive in several reads.
func (z *ZoneDetector) recordEvidence(program *zoneState, zone int) {
	program.count(zone, &z.arrival)
	z.wholeLog.count(zone, &z.arrival)
}

// count adds a line to the streak of a zone.
func (s *zoneState) count(zone int, a *arrival) {
	if !s.lastRead.Equal(a.readAt) {
		s.lastRead = a.readAt
		s.prevStreak = s.streak
	}
	if s.candidateZone != zone {
		s.candidateZone = zone
		s.streak = 0
		s.prevStreak = 0
	}

	if !a.isBulk() || a.readAt.Sub(s.lastCountedAt) >= time.Second {
		s.streak = min(s.streak+1, zoneConfirmLines)
		s.lastCountedAt = a.readAt
	}
	if s.streak >= zoneConfirmLines {
		s.known = true
		s.zone = zone
	}
}

// effectiveZone returns the zone that is assumed for a program's lines.
func (z *ZoneDetector) effectiveZone(program *zoneState) int {
	if program.known {
		return program.zone
	}
	return z.wholeLog.zone
}

// stateForLine returns the state for the program that wrote line, keyed by host and program name. All lines without a
// syslog header share one state.
func (z *ZoneDetector) stateForLine(line []byte) *zoneState {
	name := hostAndProgram(SkipPRI(line))
	if state := z.byProgram[string(name)]; state != nil {
		return state
	}

	state := &zoneState{}
	if len(z.byProgram) < maxZonePrograms {
		z.byProgram[string(name)] = state
	}
	return state
}

// hostAndProgram extracts "host name" from a line of the form "Mmm dd HH:MM:SS host name[pid]: text".
func hostAndProgram(line []byte) []byte {
	const start, maxLen = len(time.Stamp) + 1, 80
	if len(line) <= start || line[len("Mmm")] != ' ' || line[start-1] != ' ' {
		return nil
	}
	line = line[start:min(len(line), start+maxLen)]

	hostLen := bytes.IndexByte(line, ' ')
	if hostLen <= 0 || line[hostLen-1] == ':' { // a file written directly by a program has no host field
		return nil
	}
	programLen := bytes.IndexAny(line[hostLen+1:], " [:/")
	if programLen <= 0 {
		return nil
	}
	return line[:hostLen+1+programLen]
}

// utcOffset returns the offset of the host's zone at time t, in seconds east of UTC.
func (z *ZoneDetector) utcOffset(t time.Time) int {
	_, offset := t.In(z.hostLocation).Zone()
	return offset
}

// fixedZones caches one Location per offset, because timestamp parsers compare locations by pointer.
var fixedZones = func() map[int]*time.Location {
	zones := map[int]*time.Location{}
	for offset := minOffset; offset <= maxOffset; offset += zoneGranularity {
		zones[offset] = time.FixedZone("", offset)
	}
	return zones
}()

func fixedZone(offset int) *time.Location {
	if loc := fixedZones[offset]; loc != nil {
		return loc
	}
	return time.FixedZone("", offset) // the host has a nonstandard UTC offset
}

func (z *ZoneDetector) location(zone int) *time.Location {
	if zone == hostZone {
		return z.hostLocation
	}
	return fixedZone(zone)
}

// Describe returns a description of the timestamps that are not in the host's time zone, or "" if there are none. For
// example: "timestamps are 2h behind this host's time zone and are read as UTC+00:00".
func (z *ZoneDetector) Describe(now time.Time) string {
	describe := func(subject string, zone int) string {
		difference := time.Duration(zone-z.utcOffset(now)) * time.Second
		side := "ahead of"
		if difference < 0 {
			side = "behind"
		}
		return fmt.Sprintf("%s %s %s this host's time zone and are read as UTC%s",
			subject, hint.Duration(difference.Abs()), side, now.In(fixedZone(zone)).Format("-07:00"))
	}

	if z.wholeLog.zone != hostZone {
		return describe("timestamps are", z.wholeLog.zone)
	}

	var list []string
	for name, program := range z.byProgram {
		if program.known && program.zone != hostZone {
			list = append(list, describe("timestamps of "+name+" are", program.zone))
		}
	}
	slices.Sort(list)
	return strings.Join(list, "; ")
}

// Save returns the detected time zones for storing in a checkpoint, or nil if all of them are the host's zone.
func (z *ZoneDetector) Save() map[string]int {
	zones := map[string]int{}
	hasOtherZone := z.wholeLog.zone != hostZone
	for name, program := range z.byProgram {
		if program.known {
			zones[name] = program.zone
			hasOtherZone = hasOtherZone || program.zone != hostZone
		}
	}

	if !hasOtherZone {
		return nil
	}
	zones[wholeLogKey] = z.wholeLog.zone
	return zones
}

// Load restores the time zones that Save has returned.
func (z *ZoneDetector) Load(zones map[string]int) {
	for name, zone := range zones {
		state := &zoneState{known: true, zone: zone, candidateZone: zone, streak: zoneConfirmLines}
		if name == wholeLogKey {
			z.wholeLog = *state
		} else {
			z.byProgram[name] = state
		}
	}
}

// ValidZones reports whether the time zones in a checkpoint have valid UTC offsets and are within the size limits.
func ValidZones(zones map[string]int) bool {
	const maxNameLen = 100
	for name, zone := range zones {
		isValid := zone == hostZone || fixedZones[zone] != nil
		if !isValid || len(name) > maxNameLen {
			return false
		}
	}
	return len(zones) <= maxZonePrograms+1
}
