package tail

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Stamp reads when a line was written. ref is when it was read, in the time zone for a stamp that names none. Several goroutines
// may call it at the same time.
type Stamp func(line []byte, ref time.Time) (time.Time, bool)

// zones finds out the time zone of stamps that name none. It may not be the host's: containers have UTC, and a program may have
// been started before the host's zone was set. In the wrong zone lines would seem old, or from the future.
//
// A line that was just written must have the present time. If its stamp is off by whole quarters of an hour, it is in another
// zone. After zoneLines lines in a row with the same difference, the zone counts as known, also after a restart. Lines that were
// there before do not count, nor does a batch that somebody copies into the log: many of its lines come at once, and few are off
// by whole quarters of an hour.
//
// Each program has its own zone, because a syslog daemon may write the lines of containers. Until it is known, the zone of the
// whole log holds.
//
// The bad case: lines that are read before the zone is known, or that were written while the agent was down, may get a wrong time.
type zones struct {
	stamp   Stamp
	host    *time.Location // of this host
	all     program
	each    map[string]*program // by host and name
	arrived arrival
}

const (
	zoneLines   = 20
	fewLines    = 4                // more that come at once may be a copied batch
	zoneQuarter = 15 * 60          // seconds
	zoneSlack   = 10 * time.Second // a line is in the log so long after its stamp at most
	zoneNear    = 3 * time.Second  // the same for lines that show the zone
	maxPrograms = 64
	wholeLog    = "*"
	hostZone    = 1 << 20 // the zone of this host, whichever holds at the time; others are seconds east of UTC
)

// program is what is known of the stamps of one program, or of all of a log.
type program struct {
	known     bool
	zone      int
	seen      int       // the zone of the last lines
	lines     int       // how many of them in a row had it
	announced int       // the value of lines before the last read
	at        time.Time // of the last read
	counted   time.Time // when lines last rose
}

// arrival describes the lines that were read at once. They were written between since and read. since is zero if that is not known.
type arrival struct {
	since, read time.Time
	lines       int
}

func newZones(stamp Stamp, host *time.Location) *zones {
	if host == nil {
		host = time.Local
	}
	return &zones{stamp: stamp, host: host, all: program{known: true, zone: hostZone}, each: map[string]*program{}}
}

// arrive notes that the lines of b were read now. They come next.
func (z *zones) arrive(since, now time.Time, b []byte) {
	z.arrived = arrival{since: since, read: now}
	if !since.IsZero() {
		z.arrived.lines = bytes.Count(b, []byte("\n"))
	}
}

// of returns the zone that a line's stamp is in, if it names none.
func (z *zones) of(line []byte) *time.Location {
	if z.stamp == nil {
		return z.host
	}
	a := &z.arrived
	if a.since.IsZero() && len(z.each) == 0 && z.all.zone == hostZone {
		return z.host
	}
	p := z.program(line)
	zone := z.zoneOf(p)
	loc := z.location(zone)
	if a.since.IsZero() {
		return loc
	}
	at, ok := z.stamp(line, a.read.In(loc))
	if !ok {
		return loc
	}
	if !at.Before(a.since.Add(-zoneSlack)) && !at.After(a.read.Add(zoneSlack)) {
		// There is nothing new to learn if the zone is well known, or if one of many lines that came at once was counted.
		known := p.seen == zone && z.all.seen == zone && (p.lines >= zoneLines && z.all.lines >= zoneLines || a.lines > fewLines && p.at.Equal(a.read))
		if !known && z.zoneless(line) {
			z.saw(p, zone, true)
		}
		return loc
	}
	off, near, ok := z.measure(line, p.seen)
	if !ok {
		p.lines, z.all.lines = 0, 0 // in no zone is it the present time: somebody copies lines
		return loc
	}
	if off == z.utcOffset(a.read) {
		off = hostZone // at the end of summer time the host's own stamps mean two times for an hour
	}
	z.saw(p, off, near)
	// Many lines at once only count if single lines before them had the same zone.
	if a.lines > fewLines && (p.seen != off || p.announced < 2) {
		return loc
	}
	if off == hostZone {
		return fixed(z.utcOffset(a.read))
	}
	return fixed(off)
}

// measure finds the zone in which the stamp of a line is the present time. If there are several, it prefers the likely one.
func (z *zones) measure(line []byte, likely int) (off int, near, ok bool) {
	a := &z.arrived
	at, ok := z.stamp(line, a.read.UTC())
	if !ok || !z.zoneless(line) {
		return 0, false, false
	}
	ahead := func(t time.Time) int { return int(at.Sub(t) / time.Second) }
	low, high := ahead(a.read.Add(time.Second)), ahead(a.since.Add(-zoneSlack))
	first := floor(low+zoneQuarter-1, zoneQuarter)
	if first > high || first < -12*3600 || first > 14*3600 {
		return 0, false, false
	}
	if likely != hostZone && likely%zoneQuarter == 0 && likely >= low && likely <= high {
		first = likely
	}
	return first, first <= ahead(a.since.Add(-zoneNear)), true
}

// floor is the largest multiple of step that is not above n.
func floor(n, step int) int {
	if n < 0 {
		n -= step - 1
	}
	return n / step * step
}

// zoneless says whether the stamp of a line names no zone: then its time depends on that of ref.
func (z *zones) zoneless(line []byte) bool {
	x, _ := z.stamp(line, z.arrived.read.UTC())
	y, _ := z.stamp(line, z.arrived.read.In(fixed(3600)))
	return !x.Equal(y)
}

// saw counts a line that was just written. If many came at once, only one counts, and only once a second, because a large batch
// that somebody copies may be read in pieces.
func (z *zones) saw(p *program, zone int, near bool) {
	if !near {
		return
	}
	a := &z.arrived
	for _, p := range []*program{p, &z.all} {
		if !p.at.Equal(a.read) {
			p.at, p.announced = a.read, p.lines
		}
		if p.seen != zone {
			p.seen, p.lines, p.announced = zone, 0, 0
		}
		if a.lines <= fewLines || a.read.Sub(p.counted) >= time.Second {
			p.lines, p.counted = min(p.lines+1, zoneLines), a.read
		}
		if p.lines >= zoneLines {
			p.known, p.zone = true, zone
		}
	}
}

func (z *zones) zoneOf(p *program) int {
	if p.known {
		return p.zone
	}
	return z.all.zone
}

// program returns what is known of the program that wrote a line, by host and name. All lines without a syslog header are one program.
func (z *zones) program(line []byte) *program {
	name := programOf(skipPRI(line))
	p := z.each[string(name)]
	if p == nil {
		if len(z.each) >= maxPrograms {
			return &program{}
		}
		p = &program{}
		z.each[string(name)] = p
	}
	return p
}

// programOf cuts host and name out of "Mmm dd HH:MM:SS host name[pid]: text".
func programOf(line []byte) []byte {
	if len(line) < 17 || line[3] != ' ' || line[15] != ' ' {
		return nil
	}
	line = line[16:min(len(line), 16+80)]
	host := bytes.IndexByte(line, ' ')
	if host <= 0 || line[host-1] == ':' { // a program's own file has no host
		return nil
	}
	end := bytes.IndexAny(line[host+1:], " [:/")
	if end <= 0 {
		return nil
	}
	return line[:host+1+end]
}

func (z *zones) utcOffset(t time.Time) int {
	_, off := t.In(z.host).Zone()
	return off
}

// fixedZones are made once, because readers of stamps compare pointers.
var fixedZones = func() map[int]*time.Location {
	m := map[int]*time.Location{}
	for off := -12 * 3600; off <= 14*3600; off += zoneQuarter {
		m[off] = time.FixedZone("", off)
	}
	return m
}()

func fixed(off int) *time.Location {
	if l := fixedZones[off]; l != nil {
		return l
	}
	return time.FixedZone("", off) // of a host with a zone of its own making
}

func (z *zones) location(zone int) *time.Location {
	if zone == hostZone {
		return z.host
	}
	return fixed(zone)
}

// words tells people which stamps are in another zone than the host's. It is empty if none are.
func (z *zones) words(now time.Time) string {
	say := func(who string, zone int) string {
		off := time.Duration(zone-z.utcOffset(now)) * time.Second
		side := "ahead of"
		if off < 0 {
			side, off = "behind", -off
		}
		hours := strings.TrimSuffix(off.String(), "0s")
		if strings.HasSuffix(hours, "h0m") {
			hours = strings.TrimSuffix(hours, "0m")
		}
		return fmt.Sprintf("%s %s %s this host's time zone, and read so (UTC%s)", who, hours, side, now.In(fixed(zone)).Format("-07:00"))
	}
	if z.all.zone != hostZone {
		return say("its stamps are", z.all.zone)
	}
	var list []string
	for name, p := range z.each {
		if p.known && p.zone != hostZone {
			list = append(list, say("stamps of "+name+" are", p.zone))
		}
	}
	slices.Sort(list)
	return strings.Join(list, "; ")
}

// save returns the known zones for a checkpoint, nil if all are the host's.
func (z *zones) save() map[string]int {
	m := map[string]int{}
	other := z.all.zone != hostZone
	for name, p := range z.each {
		if p.known {
			m[name] = p.zone
			other = other || p.zone != hostZone
		}
	}
	if !other {
		return nil
	}
	m[wholeLog] = z.all.zone
	return m
}

func (z *zones) load(m map[string]int) {
	for name, zone := range m {
		p := &program{known: true, zone: zone, seen: zone, lines: zoneLines}
		if name == wholeLog {
			z.all = *p
		} else {
			z.each[name] = p
		}
	}
}

// validZones checks the zones in a checkpoint.
func validZones(m map[string]int) bool {
	for name, zone := range m {
		if len(name) > 100 || zone != hostZone && fixedZones[zone] == nil {
			return false
		}
	}
	return len(m) <= maxPrograms+1
}
