package maillog

import "time"

// stampKind is the shape of a line's time stamp.
type stampKind uint8

const (
	stampNone  stampKind = iota // no stamp (RFC 5424 "-"): the time is ref
	stampBSD                    // Mmm dd HH:MM:SS
	stampISO                    // YYYY-MM-DDTHH:MM:SS, or with a blank for the T and one before the zone
	stampUnix                   // seconds since 1970
	stampTAI                    // TAI64N: @ and 24 hex digits
	stampMicro                  // microseconds since 1970
)

// A clock converts stamps. It remembers the last second, because a busy log has many lines in each.
type clock struct {
	second, zone [19]byte  // as in the stamp
	n, nzone     int       // their lengths
	ref          time.Time // for which at holds
	at           time.Time
}

// stampLen is the length of an ISO 8601 stamp with blanks, which must be followed by a blank.
func stampLen(b []byte) int {
	if !shaped(b, "0000-00-00 00:00:00") {
		return 0
	}
	n := 19
	for n < len(b) && n < 30 && (b[n] == '.' || isDigit(b[n])) {
		n++
	}
	n += zoneLen(b[n:])
	if n >= len(b) || b[n] != ' ' {
		return 0
	}
	return n
}

// time converts the stamp of h.
func (c *clock) time(h *header) (time.Time, bool) {
	switch h.kind {
	case stampNone:
		return h.ref, true
	case stampTAI:
		return taiTime(h.stamp)
	case stampMicro:
		return microTime(h.stamp)
	case stampUnix:
		return unixTime(h.stamp)
	}
	n := len("Mmm dd HH:MM:SS")
	if h.kind == stampISO {
		n = len("YYYY-MM-DDTHH:MM:SS")
	}
	return c.split(h.stamp, n, h.ref)
}

// split reads SECOND[.f...][ZONE], where SECOND has n bytes.
func (c *clock) split(b []byte, n int, ref time.Time) (at time.Time, ok bool) {
	if len(b) < n {
		return ref, false
	}
	frac, width, ok := fraction(b[n:])
	if !ok {
		return ref, false
	}
	second, zone := b[:n], b[n+width:]
	if string(second) == string(c.second[:c.n]) && string(zone) == string(c.zone[:c.nzone]) && ref == c.ref {
		return c.at.Add(frac), true
	}
	if n == len("Mmm dd HH:MM:SS") {
		at, ok = bsdTime(second, ref)
		ok = ok && len(zone) == 0
	} else {
		at, ok = isoTime(second, zone, ref)
	}
	if !ok {
		return ref, false
	}
	if len(zone) <= len(c.zone) {
		c.n, c.nzone, c.ref, c.at = copy(c.second[:], second), copy(c.zone[:], zone), ref, at
	}
	return at.Add(frac), true
}

// bsdTime reads "Mmm dd HH:MM:SS". The year and the zone come from ref.
func bsdTime(b []byte, ref time.Time) (time.Time, bool) {
	month := monthOf(b)
	day, ok1 := 0, isDigit(b[5])
	if b[4] != ' ' {
		ok1 = ok1 && isDigit(b[4])
		day = int(b[4]-'0') * 10
	}
	day += int(b[5] - '0')
	hour, ok2 := two(b[7:])
	minute, ok3 := two(b[10:])
	second, ok4 := two(b[13:])
	if month == 0 || !ok1 || !ok2 || !ok3 || !ok4 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 60 {
		return ref, false
	}
	second = min(second, 59) // a leap second
	// The latest year that does not put the stamp more than a day ahead. 29 February may be eight years back.
	for y := ref.Year() + 1; y >= ref.Year()-8; y-- {
		at := time.Date(y, month, day, hour, minute, second, 0, ref.Location())
		if at.Sub(ref) <= 24*time.Hour && (at.Add(time.Hour).Day() == day || at.Day() == day) {
			return at, true
		}
	}
	return ref, false
}

const monthNames = "JanFebMarAprMayJunJulAugSepOctNovDec"

func monthOf(b []byte) time.Month {
	for i := 0; i < len(monthNames); i += 3 {
		if b[0] == monthNames[i] && b[1] == monthNames[i+1] && b[2] == monthNames[i+2] {
			return time.Month(i/3 + 1)
		}
	}
	return 0
}

// isoTime reads YYYY-MM-DDTHH:MM:SS and Z, +hh:mm or +hhmm. Without a zone it is ref's. The T may be a blank; then a blank may
// stand in front of the zone too.
func isoTime(b, zone []byte, ref time.Time) (time.Time, bool) {
	if len(zone) > 0 && zone[0] == ' ' && b[10] == ' ' {
		zone = zone[1:]
	}
	if len(zone) == 0 {
		return date(b, ref.Location())
	}
	offset, ok := zoneOffset(zone)
	if !ok {
		return ref, false
	}
	at, ok := date(b, time.UTC)
	return at.Add(-offset), ok
}

// date reads "YYYY-MM-DDTHH:MM:SS", or with a blank for the T.
func date(b []byte, zone *time.Location) (at time.Time, ok bool) {
	if b[4] != '-' || b[7] != '-' || b[10] != 'T' && b[10] != ' ' || b[13] != ':' || b[16] != ':' {
		return at, false
	}
	var v [7]int
	for i, at := range [...]int{0, 2, 5, 8, 11, 14, 17} {
		if v[i], ok = two(b[at:]); !ok {
			return time.Time{}, false
		}
	}
	year, month, day, hour, minute, second := v[0]*100+v[1], v[2], v[3], v[4], v[5], v[6]
	if month < 1 || month > 12 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 60 {
		return at, false
	}
	return time.Date(year, time.Month(month), day, hour, minute, second, 0, zone), true
}

// zoneOffset reads "Z", "+hhmm" or "+hh:mm", and the same with a minus.
func zoneOffset(z []byte) (time.Duration, bool) {
	if string(z) == "Z" {
		return 0, true
	}
	if len(z) != 5 && !(len(z) == 6 && z[3] == ':') || z[0] != '+' && z[0] != '-' {
		return 0, false
	}
	hours, ok1 := two(z[1:])
	minutes, ok2 := two(z[len(z)-2:])
	if !ok1 || !ok2 || hours > 23 || minutes > 59 {
		return 0, false
	}
	offset := time.Duration(hours)*time.Hour + time.Duration(minutes)*time.Minute
	if z[0] == '-' {
		return -offset, true
	}
	return offset, true
}

// taiTime reads @ and TAI64N. The programs that write it add 10 s to Unix time and count no leap seconds.
func taiTime(b []byte) (time.Time, bool) {
	sec, nano := int64(0), int64(0)
	for _, c := range b[1:17] {
		sec = sec<<4 | int64(unhex(c))
	}
	for _, c := range b[17:25] {
		nano = nano<<4 | int64(unhex(c))
	}
	sec -= 1<<62 + 10
	if sec < 0 || sec > 1<<40 || nano >= 1e9 {
		return time.Time{}, false
	}
	return time.Unix(sec, nano).UTC(), true
}

func microTime(b []byte) (time.Time, bool) {
	if len(b) < 15 || len(b) > 17 {
		return time.Time{}, false
	}
	v := int64(0)
	for _, c := range b {
		if !isDigit(c) {
			return time.Time{}, false
		}
		v = v*10 + int64(c-'0')
	}
	return time.UnixMicro(v).UTC(), true
}

func unixTime(b []byte) (time.Time, bool) {
	n, sec := 0, int64(0)
	for n < len(b) && isDigit(b[n]) && n < 11 {
		sec = sec*10 + int64(b[n]-'0')
		n++
	}
	frac, width, ok := fraction(b[n:])
	if !ok || n+width != len(b) || n < 9 {
		return time.Time{}, false
	}
	return time.Unix(sec, int64(frac)).UTC(), true
}

// fraction reads ".ffffff", up to nanoseconds, and returns how long that is; nothing is 0.
func fraction(b []byte) (frac time.Duration, width int, ok bool) {
	if len(b) == 0 || b[0] != '.' {
		return 0, 0, true
	}
	for width = 1; width < len(b) && isDigit(b[width]); width++ {
		if width > 9 {
			return 0, 0, false
		}
		frac = frac*10 + time.Duration(b[width]-'0')
	}
	return frac * nanos[width-1], width, width > 1
}

// nanos is how many nanoseconds the last of so many digits of a fraction counts.
var nanos = [...]time.Duration{1e9, 1e8, 1e7, 1e6, 1e5, 1e4, 1e3, 1e2, 1e1, 1}

func two(b []byte) (int, bool) {
	if !isDigit(b[0]) || !isDigit(b[1]) {
		return 0, false
	}
	return int(b[0]-'0')*10 + int(b[1]-'0'), true
}
