package stream

import (
	"bytes"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"time"
)

// suppressionMonitor detects notices from syslog daemons that messages were dropped by rate limiting, which mostly
// happens during an attack.
type suppressionMonitor struct {
	log             *slog.Logger
	input           string
	lastWarning     time.Time
	remedy          string // for the last notice
	unreportedDrops uint64 // messages dropped since the last warning
}

// checkLine returns the number of dropped messages that line reports, and logs a warning at most once a minute.
func (m *suppressionMonitor) checkLine(line []byte, now time.Time) uint64 {
	dropped, remedy := ParseSuppressionNotice(line)
	if dropped == 0 {
		return 0
	}

	m.remedy = remedy
	m.unreportedDrops += dropped
	if now.Sub(m.lastWarning) >= time.Minute {
		m.log.Warn("log is incomplete: messages were dropped by rate limiting", "input", m.input,
			"dropped", m.unreportedDrops, "hint", remedy)
		m.lastWarning = now
		m.unreportedDrops = 0
	}
	return dropped
}

// These constants name the settings that end the loss of lines.
const (
	ImjournalLimitHint = `set Ratelimit.Interval="0" for imjournal in /etc/rsyslog.conf and restart rsyslog`
	ImuxsockLimitHint  = `set SysSock.RateLimit.Interval="0" for imuxsock in /etc/rsyslog.conf and restart rsyslog`
	forwardingHint     = "syslog does not keep up; if `logs` names its file, replace that entry with `{journal: mail}`"
)

// JournaldLimitHint returns how to end journald's rate limit for some units, which are separated by spaces. A burst in
// journald.conf would not override that of the packaged drop-ins, and systemd ignores a unit's interval of 0.
func JournaldLimitHint(units string) string {
	return fmt.Sprintf("run `systemctl edit %s`, add LogRateLimitIntervalSec=1ms under [Service], "+
		"and run `systemctl try-restart %[1]s`", units)
}

// finalUnitName matches only characters that are safe in a shell command, because a notice in a file can be forged.
var finalUnitName = regexp.MustCompile(`\w[\w@.-]*$`)

// ParseSuppressionNotice returns the number of dropped messages that line reports, and a hint about the setting to
// change. It returns 0 for any other line. These notices have been observed:
//
//	systemd-journald[321]: Suppressed 1432 messages from postfix@-.service
//	systemd-journald[321]: Forwarding to syslog missed 17 messages.
//	rsyslogd: imuxsock[pid 4711]: begin to drop messages due to rate-limiting
//	rsyslogd-2177: imuxsock lost 60 messages from pid 12 due to rate-limiting
//	rsyslogd: imjournal: 1432 messages lost due to rate-limiting (20000 allowed within 600 seconds)
//
// Lines with other tags are not searched, so they cost almost nothing. A local user can forge such a line in a file,
// but that only causes a warning.
func ParseSuppressionNotice(line []byte) (uint64, string) {
	tagged := skipTimeAndHost(line)
	switch {
	case bytes.HasPrefix(tagged, []byte("rsyslogd")):
		if !bytes.Contains(tagged, []byte("rate-limiting")) {
			return 0, ""
		}
		remedy := ImuxsockLimitHint
		if bytes.Contains(tagged, []byte("imjournal")) {
			remedy = ImjournalLimitHint
		}
		return max(1, numberBefore(tagged, " messages")), remedy
	case bytes.HasPrefix(tagged, []byte("systemd-journal")):
		if bytes.Contains(tagged, []byte(": Forwarding to syslog missed ")) {
			return max(1, numberBefore(tagged, " messages")), forwardingHint
		}
		_, msg, ok := bytes.Cut(tagged, []byte(": Suppressed "))
		if !ok {
			return 0, ""
		}
		return max(1, numberBefore(msg, " messages")), JournaldLimitHint(string(finalUnitName.Find(msg)))
	}
	return 0, ""
}

// skipTimeAndHost returns a syslog line without its timestamp (ISO 8601 or RFC 3164) and host name, or nil if it does
// not recognize the header:
//
//	2026-01-31T12:00:00.123456+01:00 mx1 rsyslogd: ...
//	Jan 31 12:00:00 mx1 rsyslogd: ...
func skipTimeAndHost(line []byte) []byte {
	const minLineLen, maxISOTimeLen, maxHostLen = 20, 40, 256
	if len(line) < minLineLen {
		return nil
	}

	switch first := line[0]; {
	case first >= '0' && first <= '9':
		line = skipWord(line, maxISOTimeLen)
	case first >= 'A' && first <= 'Z' && line[len("Jan")] == ' ' && line[len(time.Stamp)] == ' ':
		line = line[len(time.Stamp)+1:]
	default:
		return nil
	}
	return skipWord(line, maxHostLen)
}

// skipWord returns the text after the first space, or nil if there is no space in the first limit bytes.
func skipWord(text []byte, limit int) []byte {
	i := bytes.IndexByte(text[:min(len(text), limit)], ' ')
	if i < 0 {
		return nil
	}
	return text[i+1:]
}

// numberBefore returns the decimal number directly before word, capped at 1e9, or 0 if there is none.
func numberBefore(text []byte, word string) uint64 {
	before, _, found := bytes.Cut(text, []byte(word))
	if !found {
		return 0
	}

	start := len(bytes.TrimRight(before, "0123456789"))
	n, _ := strconv.ParseUint(string(before[start:]), 10, 64) // yields the maximum if the number is too large
	return min(n, 1e9)
}
