package maillog

import "time"

// timestampKind is the format of a line's timestamp.
type timestampKind uint8

const (
	timestampNone timestampKind = iota // no timestamp (RFC 5424 "-"), so the read time is used
	timestampBSD                       // RFC 3164 format, Mmm dd HH:MM:SS
	timestampISO                       // YYYY-MM-DDTHH:MM:SS, optionally with spaces for the T and before the zone
	timestampUnix                      // seconds since the Unix epoch
	timestampTAI                       // TAI64N format, an @ and 24 hex digits
)

// A timestampParser converts timestamps to times. It caches the most recent second, because a busy log has many lines
// per second.
type timestampParser struct {
	// secondText and zoneText hold the cached timestamp's date and time, without fractional seconds, and its time zone.
	secondText, zoneText [19]byte
	secondLen, zoneLen   int       // number of bytes used in the two cached text buffers
	refTime              time.Time // reference time that supplied the year and zone of the cached result
	cachedTime           time.Time
}

// isoTimestampLen returns the length of a leading "YYYY-MM-DD HH:MM:SS" with optional fraction and zone. It returns 0
// unless a space follows.
func isoTimestampLen(b []byte) int {
	if !matchesLayout(b, "0000-00-00 00:00:00") {
		return 0
	}
	n := 19
	for n < len(b) && n < 30 && (b[n] == '.' || isDigit(b[n])) {
		n++
	}
	n += timeZoneLen(b[n:])
	if n >= len(b) || b[n] != ' ' {
		return 0
	}
	return n
}

// parse converts the timestamp of h to a time.
func (c *timestampParser) parse(h *header) (time.Time, bool) {
	switch h.timestampKind {
	case timestampNone:
		return h.readTime, true
	case timestampTAI:
		return parseTAITime(h.timestamp)
	case timestampUnix:
		return parseUnixTime(h.timestamp)
	}
	n := len("Mmm dd HH:MM:SS")
	if h.timestampKind == timestampISO {
		n = len("YYYY-MM-DDTHH:MM:SS")
	}
	return c.parseCached(h.timestamp, n, h.readTime)
}

// parseCached parses a timestamp with an optional fraction and zone. The first n bytes of b hold the date and the time
// in whole seconds. If those bytes and the zone are the same as in the previous call, the cached result is reused.
func (c *timestampParser) parseCached(b []byte, n int, ref time.Time) (at time.Time, ok bool) {
	if len(b) < n {
		return ref, false
	}
	frac, width, ok := parseFraction(b[n:])
	if !ok {
		return ref, false
	}
	second, zone := b[:n], b[n+width:]
	if string(second) == string(c.secondText[:c.secondLen]) && string(zone) == string(c.zoneText[:c.zoneLen]) && ref == c.refTime {
		return c.cachedTime.Add(frac), true
	}
	if n == len("Mmm dd HH:MM:SS") {
		at, ok = parseBSDTime(second, ref)
		ok = ok && len(zone) == 0
	} else {
		at, ok = parseISOTime(second, zone, ref)
	}
	if !ok {
		return ref, false
	}
	if len(zone) <= len(c.zoneText) {
		c.secondLen, c.zoneLen, c.refTime, c.cachedTime = copy(c.secondText[:], second), copy(c.zoneText[:], zone), ref, at
	}
	return at.Add(frac), true
}

// parseBSDTime parses "Mmm dd HH:MM:SS", taking the year and time zone from ref.
func parseBSDTime(b []byte, ref time.Time) (time.Time, bool) {
	month := parseMonth(b)
	day, ok1 := 0, isDigit(b[5])
	if b[4] != ' ' {
		ok1 = ok1 && isDigit(b[4])
		day = int(b[4]-'0') * 10
	}
	day += int(b[5] - '0')
	hour, ok2 := parseTwoDigits(b[7:])
	minute, ok3 := parseTwoDigits(b[10:])
	second, ok4 := parseTwoDigits(b[13:])
	if month == 0 || !ok1 || !ok2 || !ok3 || !ok4 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 60 {
		return ref, false
	}
	second = min(second, 59) // clamp a leap second
	// The timestamp has no year, so choose the latest year that puts it at most one day after ref. The search goes back
	// eight years, because that is the longest gap between two leap days.
	for y := ref.Year() + 1; y >= ref.Year()-8; y-- {
		at := time.Date(y, month, day, hour, minute, second, 0, ref.Location())
		if at.Sub(ref) <= 24*time.Hour && (at.Add(time.Hour).Day() == day || at.Day() == day) {
			return at, true
		}
	}
	return ref, false
}

const monthNames = "JanFebMarAprMayJunJulAugSepOctNovDec"

func parseMonth(b []byte) time.Month {
	for i := 0; i < len(monthNames); i += 3 {
		if b[0] == monthNames[i] && b[1] == monthNames[i+1] && b[2] == monthNames[i+2] {
			return time.Month(i/3 + 1)
		}
	}
	return 0
}

// parseISOTime parses YYYY-MM-DDTHH:MM:SS with the zone Z, +hh:mm or +hhmm, or in ref's zone if there is none. If a
// space replaces the T, a space may also precede the zone.
func parseISOTime(b, zone []byte, ref time.Time) (time.Time, bool) {
	if len(zone) > 0 && zone[0] == ' ' && b[10] == ' ' {
		zone = zone[1:]
	}
	if len(zone) == 0 {
		return parseDateTime(b, ref.Location())
	}
	offset, ok := parseZoneOffset(zone)
	if !ok {
		return ref, false
	}
	at, ok := parseDateTime(b, time.UTC)
	return at.Add(-offset), ok
}

// parseDateTime parses "YYYY-MM-DDTHH:MM:SS" or "YYYY-MM-DD HH:MM:SS".
func parseDateTime(b []byte, zone *time.Location) (at time.Time, ok bool) {
	if b[4] != '-' || b[7] != '-' || b[10] != 'T' && b[10] != ' ' || b[13] != ':' || b[16] != ':' {
		return at, false
	}
	var v [7]int
	for i, at := range [...]int{0, 2, 5, 8, 11, 14, 17} {
		if v[i], ok = parseTwoDigits(b[at:]); !ok {
			return time.Time{}, false
		}
	}
	year, month, day, hour, minute, second := v[0]*100+v[1], v[2], v[3], v[4], v[5], v[6]
	if month < 1 || month > 12 || day < 1 || day > 31 || hour > 23 || minute > 59 || second > 60 {
		return at, false
	}
	return time.Date(year, time.Month(month), day, hour, minute, second, 0, zone), true
}

// parseZoneOffset parses "Z", "+hhmm", "+hh:mm" or the corresponding negative offsets.
func parseZoneOffset(z []byte) (time.Duration, bool) {
	if string(z) == "Z" {
		return 0, true
	}
	if len(z) != 5 && !(len(z) == 6 && z[3] == ':') || z[0] != '+' && z[0] != '-' {
		return 0, false
	}
	hours, ok1 := parseTwoDigits(z[1:])
	minutes, ok2 := parseTwoDigits(z[len(z)-2:])
	if !ok1 || !ok2 || hours > 23 || minutes > 59 {
		return 0, false
	}
	offset := time.Duration(hours)*time.Hour + time.Duration(minutes)*time.Minute
	if z[0] == '-' {
		return -offset, true
	}
	return offset, true
}

// parseTAITime parses an @ followed by a TAI64N label. The programs that write it add 10 s to Unix time and ignore leap
// seconds.
func parseTAITime(b []byte) (time.Time, bool) {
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

func parseUnixTime(b []byte) (time.Time, bool) {
	n, sec := 0, int64(0)
	for n < len(b) && isDigit(b[n]) && n < 11 {
		sec = sec*10 + int64(b[n]-'0')
		n++
	}
	frac, width, ok := parseFraction(b[n:])
	if !ok || n+width != len(b) || n < 9 {
		return time.Time{}, false
	}
	return time.Unix(sec, int64(frac)).UTC(), true
}

// parseFraction parses an optional ".ffffff" with up to nanosecond precision. width is its length, or 0 if it is
// absent.
func parseFraction(b []byte) (frac time.Duration, width int, ok bool) {
	if len(b) == 0 || b[0] != '.' {
		return 0, 0, true
	}
	for width = 1; width < len(b) && isDigit(b[width]); width++ {
		if width > 9 {
			return 0, 0, false
		}
		frac = frac*10 + time.Duration(b[width]-'0')
	}
	return frac * fractionScale[width-1], width, width > 1
}

// fractionScale[n] is the value in nanoseconds of the last digit of an n-digit fraction.
var fractionScale = [...]time.Duration{1e9, 1e8, 1e7, 1e6, 1e5, 1e4, 1e3, 1e2, 1e1, 1}

func parseTwoDigits(b []byte) (int, bool) {
	if !isDigit(b[0]) || !isDigit(b[1]) {
		return 0, false
	}
	return int(b[0]-'0')*10 + int(b[1]-'0'), true
}
