package maillog

import (
	"strconv"
	"time"
)

// This file converts the timestamps of log lines to times. Many lack a year or a zone, as "Mar  2 10:00:00" does. The
// missing parts come from the reference time, ref, which is when the line was read or its file was last written.

// timestampKind is the format of a line's timestamp.
type timestampKind uint8

const (
	timestampNone timestampKind = iota // no timestamp (RFC 5424 "-"), so the read time is used
	timestampBSD                       // RFC 3164 format, Mmm dd HH:MM:SS
	timestampISO                       // YYYY-MM-DDTHH:MM:SS, optionally with spaces for the T and before the zone
	timestampUnix                      // seconds since the Unix epoch
	timestampTAI                       // TAI64N format, an @ and 24 hex digits
)

// A timestampParser converts timestamps to times. It remembers the most recent second, because a busy log has many
// lines per second.
type timestampParser struct {
	head, zone string    // the timestamp before and after its fraction
	ref        time.Time // reference time that supplied the year and zone
	second     time.Time
}

// isoTimestampLen returns the length of a leading "YYYY-MM-DD HH:MM:SS" with optional fraction and zone. It returns 0
// unless a space follows.
func isoTimestampLen(text []byte) int {
	if !matchesLayout(text, "0000-00-00 00:00:00") {
		return 0
	}

	isFractionByte := func(c byte) bool { return c == '.' || isDigit(c) }
	n := len(time.DateTime)
	n += countLeading(text[n:], isFractionByte, 11)
	n += timeZoneLen(text[n:])
	if !hasPrefix(text[n:], " ") {
		return 0
	}
	return n
}

// parse converts the timestamp of h to a time.
func (p *timestampParser) parse(h *header) (time.Time, bool) {
	if h.timestampKind == timestampNone {
		return h.readTime, true
	}

	head, fraction, zone := cutFraction(h.timestamp)
	isCached := p.head != "" && p.head == string(head) && p.zone == string(zone) && p.isValidFor(h.readTime)
	if !isCached {
		second, ok := parseWholeSeconds(h.timestampKind, string(head)+string(zone), h.readTime)
		if !ok {
			return time.Time{}, false
		}
		*p = timestampParser{head: string(head), zone: string(zone), ref: h.readTime, second: second}
	}
	return p.second.Add(fraction), true
}

// isValidFor reports whether ref supplies the same year and zone as p.ref did. Each record of Docker or the journal has
// a reference time of its own, which is close to its timestamp.
func (p *timestampParser) isValidFor(ref time.Time) bool {
	if ref == p.ref {
		return true
	}
	return ref.Location() == p.ref.Location() && ref.Sub(p.second).Abs() < time.Hour
}

// cutFraction splits a timestamp around the fraction of its seconds. If there is none, head is all of b.
func cutFraction(b []byte) (head []byte, fraction time.Duration, zone []byte) {
	head, rest, _ := cut(b, ".")
	digits, zone := cutLeading(rest, isDigit, len(rest))

	unit := time.Second
	for _, digit := range digits {
		unit /= 10
		fraction += time.Duration(digit-'0') * unit
	}
	return head, fraction, zone
}

// parseWholeSeconds parses a timestamp that has no fraction.
func parseWholeSeconds(kind timestampKind, s string, ref time.Time) (time.Time, bool) {
	switch kind {
	case timestampBSD:
		return parseBSDTime(s, ref)
	case timestampISO:
		return parseISOTime(s, ref)
	case timestampTAI:
		return parseTAITime(s)
	}

	const maxBits, minDigits = 36, 9 // other numbers are not plausible as Unix times
	sec, err := strconv.ParseUint(s, 10, maxBits)
	return time.Unix(int64(sec), 0).UTC(), err == nil && len(s) >= minDigits
}

// parseBSDTime parses "Mmm dd HH:MM:SS", taking the year and time zone from ref.
func parseBSDTime(s string, ref time.Time) (time.Time, bool) {
	t, err := time.Parse(time.Stamp, clampLeapSecond(s, len(time.Stamp)))
	if err != nil {
		return time.Time{}, false
	}
	_, month, day := t.Date()
	hour, minute, second := t.Clock()

	// The timestamp has no year, so choose the latest year that puts it at most one day after ref. The search goes back
	// eight years, because that is the longest gap between two leap days.
	for year := ref.Year() + 1; year >= ref.Year()-8; year-- {
		at := time.Date(year, month, day, hour, minute, second, 0, ref.Location())
		dayExists := at.Day() == day || at.Add(time.Hour).Day() == day // midnight may be skipped for DST
		if dayExists && at.Sub(ref) <= 24*time.Hour {
			return at, true
		}
	}
	return time.Time{}, false
}

const monthNames = "JanFebMarAprMayJunJulAugSepOctNovDec"

// noMonth is the result for a word that is not the name of a month.
const noMonth = 0

// parseMonth returns the month whose English abbreviation begins b, or noMonth.
func parseMonth(b []byte) time.Month {
	for i := 0; i < len(monthNames); i += 3 {
		if hasPrefix(b, monthNames[i:i+3]) {
			return time.Month(i/3 + 1)
		}
	}
	return noMonth
}

// isoLayouts are the layouts of timestampISO.
var isoLayouts = []string{
	time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04:05Z0700",
	time.DateTime, time.DateTime + " Z0700", time.DateTime + " Z07:00",
	time.DateTime + "Z0700", time.DateTime + "Z07:00",
}

// parseISOTime parses a timestamp in one of isoLayouts. The result is in UTC if the timestamp has a zone, and otherwise
// in the zone of ref.
func parseISOTime(s string, ref time.Time) (time.Time, bool) {
	const separator = len(time.DateOnly) // offset of the T or space between the date and the time
	s = clampLeapSecond(s, len(time.DateTime))

	for _, layout := range isoLayouts {
		if len(s) < len(time.DateTime) || s[separator] != layout[separator] {
			continue
		}

		zone := ref.Location()
		hasZone := len(layout) > len(time.DateTime)
		if hasZone {
			zone = time.UTC
		}
		if at, err := time.ParseInLocation(layout, s, zone); err == nil {
			return at.In(zone), true
		}
	}
	return time.Time{}, false
}

// clampLeapSecond replaces a second of 60, which package time rejects, with 59. The seconds end at the given offset.
func clampLeapSecond(s string, end int) string {
	if len(s) >= end && s[end-2:end] == "60" {
		return s[:end-2] + "59" + s[end:]
	}
	return s
}

// parseTAITime parses an @ followed by a TAI64N label of 24 hex digits. The programs that write it add 10 s to Unix
// time and ignore leap seconds.
func parseTAITime(s string) (time.Time, bool) {
	// The first 16 digits are the seconds, and the other 8 the nanoseconds.
	label, labelErr := strconv.ParseInt(s[1:17], 16, 64)
	nano, nanoErr := strconv.ParseInt(s[17:], 16, 64)
	if labelErr != nil || nanoErr != nil {
		return time.Time{}, false
	}

	const unixEpochLabel = 1<<62 + 10
	sec := label - unixEpochLabel
	if sec < 0 || sec > 1<<40 || nano >= 1e9 {
		return time.Time{}, false
	}
	return time.Unix(sec, nano).UTC(), true
}
