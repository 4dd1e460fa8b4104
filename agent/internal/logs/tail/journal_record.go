package tail

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"
)

// maxJournalRecordSize limits the size of one JSON object from journalctl. Without --all, journalctl writes null for
// fields over 4096 bytes, so even a message encoded as an array of numbers is much shorter than this.
const maxJournalRecordSize = 256 << 10

// maxIdentLen is the maximum length of the syslog identifier in a generated line.
const maxIdentLen = 64

// decodeRecord returns these errors.
var (
	errBadRecord = errors.New("not a journal record")
	errTooLong   = errors.New("message too long")
)

// journalRecord holds the fields of a journal entry that this package uses.
type journalRecord struct {
	cursor string
	time   time.Time
	uid    int64 // sender's UID, which journald obtains from the kernel; -1 if missing
	line   []byte
	stream string // ID of the standard output or error that the record came from; empty for syslog
	split  bool   // journald split the line at its length limit, and the stream's next record continues it

	// The following fields are set only for records from the journald drivers of Docker and podman.
	container     string // container ID and stream (stdout or stderr); empty for other records
	containerName string // name of the container
	text          []byte // text that the container wrote
	partial       bool   // the line continues in the container's next record
}

// journalFields lists the fields requested from journalctl, which adds those that start with two underscores, such as
// __CURSOR, by itself.
const journalFields = "MESSAGE,SYSLOG_IDENTIFIER,SYSLOG_RAW,_COMM,_PID,SYSLOG_PID,_UID,_HOSTNAME,CONTAINER_ID,CONTAINER_NAME,CONTAINER_PARTIAL_MESSAGE,PRIORITY,_STREAM_ID,_LINE_BREAK"

// decodeRecord converts one line of `journalctl -o json` output into a log line:
//
//	2026-01-31T12:00:00.123456Z mx1 postfix/smtpd[4711]: connect from unknown[192.0.2.1]
//
// The sender controls all fields that do not start with an underscore, but the result is always a single line with this
// header. If the error is errTooLong, the record's cursor, time and uid are still set.
func decodeRecord(b []byte) (journalRecord, error) {
	if len(b) > maxJournalRecordSize {
		return journalRecord{}, fmt.Errorf("%w: too large (%d bytes)", errBadRecord, len(b))
	}
	var buf [24]jsonMember
	fields, ok := splitObject(buf[:0], b)
	if !ok {
		return journalRecord{}, fmt.Errorf("%w: not a JSON object", errBadRecord)
	}
	r := journalRecord{cursor: fieldString(fields.get("__CURSOR")), uid: -1}
	if r.cursor == "" || !validCursor(r.cursor) {
		return journalRecord{}, fmt.Errorf("%w: invalid cursor %.40q", errBadRecord, r.cursor)
	}
	micros, err := strconv.ParseInt(fieldString(fields.get("__REALTIME_TIMESTAMP")), 10, 64)
	if err != nil || micros < 0 || micros > 1<<53 { // 1<<53 microseconds is in the year 2255, so the year always has four digits
		return journalRecord{}, fmt.Errorf("%w: invalid timestamp %.40q", errBadRecord, fields.get("__REALTIME_TIMESTAMP"))
	}
	r.time = time.UnixMicro(micros).UTC()
	if uid, err := strconv.ParseUint(fieldString(fields.get("_UID")), 10, 32); err == nil {
		r.uid = int64(uid)
	}
	r.stream, r.split = fieldString(fields.get("_STREAM_ID")), fieldString(fields.get("_LINE_BREAK")) == "line-max"
	// The journald drivers of Docker and podman set these fields (moby's daemon/logger/journald, conmon's
	// ctr_logging.c). Both distinguish stdout from stderr by priority.
	if r.containerName = fieldString(fields.get("CONTAINER_NAME")); r.containerName != "" {
		r.container = fieldString(fields.get("CONTAINER_ID")) + " " + fieldString(fields.get("PRIORITY"))
		r.partial = fieldString(fields.get("CONTAINER_PARTIAL_MESSAGE")) == "true"
	}
	message, ok := fieldValue(fields.get("MESSAGE"))
	if !ok {
		if raw := fields.get("MESSAGE"); raw != nil && string(raw) != "null" {
			return r, fmt.Errorf("%w: MESSAGE field has an unexpected type", errBadRecord)
		}
		return r, errTooLong // journalctl writes null for fields over 4096 bytes
	}
	// journald strips trailing spaces from a message but keeps the original in SYSLOG_RAW. The spaces are restored
	// because they show whether a line was truncated.
	if raw, ok := fieldValue(fields.get("SYSLOG_RAW")); ok {
		raw = bytes.TrimRight(raw, "\r\n\x00")
		message = append(message[:len(message):len(message)], raw[len(bytes.TrimRight(raw, " ")):]...)
	}
	if len(message) > maxLine {
		return r, errTooLong
	}

	if r.container != "" {
		r.text = bytes.Clone(message) // message may be part of b
		return r, nil
	}
	ident := fieldString(fields.get("SYSLOG_IDENTIFIER"))
	if ident == "" {
		ident = fieldString(fields.get("_COMM"))
	}
	pid := fieldString(fields.get("_PID"))
	// Dovecot's log process is named "log". With journald's PID, the parser would not recognize every instance_name.
	if fieldString(fields.get("_COMM")) == "log" && daemonForTag(ident) < 0 {
		pid = ""
	}
	if pid == "" {
		pid = fieldString(fields.get("SYSLOG_PID"))
	}
	line := make([]byte, 0, 64+len(ident)+len(message))
	line = r.time.AppendFormat(line, "2006-01-02T15:04:05.000000Z07:00")
	line = append(line, ' ')
	line = appendWord(line, fieldString(fields.get("_HOSTNAME")), "localhost", 255)
	line = append(line, ' ')
	line = appendWord(line, ident, "unknown", maxIdentLen)
	if n, err := strconv.ParseUint(pid, 10, 32); err == nil {
		line = append(line, '[')
		line = strconv.AppendUint(line, n, 10)
		line = append(line, ']')
	}
	line = append(line, ": "...)
	start := len(line)
	r.line = append(line, message...)
	replaceControlChars(r.line[start:])
	return r, nil
}

// appendWord appends at most limit bytes of s as one word of a log line header. Spaces, brackets, colons and bytes that
// are not printable ASCII become underscores. If s is empty, fallback is used.
func appendWord(b []byte, s, fallback string, limit int) []byte {
	s = cmp.Or(s, fallback)
	for i := range min(len(s), limit) {
		c := s[i]
		if c <= ' ' || c >= 0x7f || c == '[' || c == ']' || c == ':' {
			c = '_'
		}
		b = append(b, c)
	}
	return b
}

// fieldString returns the value of a journal field as a string, or "" if it has no value.
func fieldString(raw json.RawMessage) string {
	v, ok := fieldValue(raw)
	if !ok {
		return ""
	}
	return string(v)
}

// fieldValue decodes a journal field. journalctl writes a string, or an array of numbers for text that is not UTF-8 or
// contains control characters. A field that was set several times is an array of such values, of which the first is
// used.
func fieldValue(raw json.RawMessage) ([]byte, bool) {
	if len(raw) == 0 {
		return nil, false
	}
	switch raw[0] {
	case '"':
		if b := raw[1 : len(raw)-1]; isPlainASCII(b) {
			return b, true
		}
		var s string
		if json.Unmarshal(raw, &s) != nil {
			return nil, false
		}
		return []byte(s), true
	case '[':
		first := bytes.TrimLeft(raw[1:], " \t\r\n")
		if len(first) > 0 && (first[0] == '"' || first[0] == '[' || first[0] == 'n') {
			var many []json.RawMessage
			if json.Unmarshal(raw, &many) != nil || len(many) == 0 || many[0][0] == '[' && isNestedArray(many[0]) {
				return nil, false
			}
			return fieldValue(many[0])
		}
		// The element type is not uint8, because encoding/json treats []uint8 as base64.
		var numbers []uint16
		if json.Unmarshal(raw, &numbers) != nil {
			return nil, false
		}
		out := make([]byte, len(numbers))
		for i, n := range numbers {
			if n > 255 {
				return nil, false
			}
			out[i] = byte(n)
		}
		return out, true
	}
	return nil, false
}

// isPlainASCII reports whether the contents of a JSON string are ASCII without escapes, which is the common case.
func isPlainASCII(b []byte) bool {
	for _, c := range b {
		if c == '\\' || c >= 0x80 {
			return false
		}
	}
	return true
}

// isNestedArray reports whether a JSON array starts with another array. No valid field is nested that deeply.
func isNestedArray(raw json.RawMessage) bool {
	rest := bytes.TrimLeft(raw[1:], " \t\r\n")
	return len(rest) > 0 && rest[0] == '['
}
