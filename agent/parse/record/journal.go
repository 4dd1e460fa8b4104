package record

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// JournalFields lists the fields that ParseJournal needs, for journalctl --output-fields. journalctl adds those that
// start with two underscores by itself.
const JournalFields = "MESSAGE,SYSLOG_IDENTIFIER,SYSLOG_RAW,_COMM,_PID,SYSLOG_PID,_UID,_HOSTNAME," +
	"CONTAINER_ID,CONTAINER_NAME,CONTAINER_PARTIAL_MESSAGE,PRIORITY,_STREAM_ID,_LINE_BREAK"

// journalEntry is an entry as journalctl prints it. Only journald can set the fields that start with an underscore. It
// does not matter that encoding/json ignores the case of names, because journald accepts no lower-case letters.
type journalEntry struct {
	Cursor    field `json:"__CURSOR"`
	Time      field `json:"__REALTIME_TIMESTAMP"`
	UID       field `json:"_UID"`
	PID       field `json:"_PID"`
	Command   field `json:"_COMM"`
	Host      field `json:"_HOSTNAME"`
	Stream    field `json:"_STREAM_ID"`
	LineBreak field `json:"_LINE_BREAK"`

	Message   field `json:"MESSAGE"`
	Tag       field `json:"SYSLOG_IDENTIFIER"`
	SyslogPID field `json:"SYSLOG_PID"`
	Raw       field `json:"SYSLOG_RAW"`

	// The journald drivers of Docker and Podman set these fields (moby's daemon/logger/journald, conmon's
	// ctr_logging.c). Both distinguish stdout from stderr by priority.
	ContainerID   field `json:"CONTAINER_ID"`
	ContainerName field `json:"CONTAINER_NAME"`
	Partial       field `json:"CONTAINER_PARTIAL_MESSAGE"`
	Priority      field `json:"PRIORITY"`
}

// A field is the value of a journal field. It is nil if the field is missing or invalid, or if journalctl wrote null
// because it has more than 4096 bytes.
type field []byte

// UnmarshalJSON implements json.Unmarshaler. A field that was set several times is an array, whose first value is used.
func (f *field) UnmarshalJSON(b []byte) error {
	*f = decodeValue(b)
	if *f != nil {
		return nil
	}

	var values []json.RawMessage
	if json.Unmarshal(b, &values) == nil && len(values) > 0 {
		*f = decodeValue(values[0])
	}
	return nil
}

// decodeValue decodes a string, or the array of numbers that journalctl writes for text that is not printable UTF-8. It
// returns nil for other values.
func decodeValue(b []byte) (value []byte) {
	if b[0] != '"' {
		if json.Unmarshal(b, &value) != nil {
			return nil
		}
		return value
	}
	if bytes.IndexByte(b, '\\') < 0 { // without escapes, only the quotes have to be removed
		return bytes.Clone(b[1 : len(b)-1])
	}

	var s string
	if json.Unmarshal(b, &s) != nil {
		return nil
	}
	return []byte(s)
}

// ParseJournal parses a line of journalctl -o json, and reports whether it is a record. Unless the record holds the
// output of a container, a Decoder converts it into a single line with this header, whatever its sender put into the
// fields:
//
//	2026-01-31T12:00:00.123456Z mx1 postfix/smtpd[4711]: connect from unknown[192.0.2.1]
func ParseJournal(b []byte) (Record, bool) {
	var entry journalEntry
	if json.Unmarshal(b, &entry) != nil {
		return Record{}, false
	}
	return entry.record()
}

// record converts the entry to a Record, and reports whether it is one.
func (e *journalEntry) record() (Record, bool) {
	micros, err := strconv.ParseUint(string(e.Time), 10, 53) // 53 bits reach the year 2255
	if err != nil {
		return Record{}, false
	}

	record := Record{Time: time.UnixMicro(int64(micros)).UTC(), Cursor: string(e.Cursor), UID: -1}
	if uid, err := strconv.ParseUint(string(e.UID), 10, 32); err == nil {
		record.UID = int64(uid)
	}

	// journald strips trailing spaces from a message but keeps the original in SYSLOG_RAW. The spaces are restored
	// because they show whether a line was truncated.
	raw := bytes.TrimRight(e.Raw, "\r\n\x00")
	spaces := raw[len(bytes.TrimRight(raw, " ")):]
	message := append(e.Message, spaces...)
	record.damaged = e.Message == nil || len(message) > maxLineLen

	if len(e.ContainerName) > 0 { // the output of a container
		record.text = message
		record.isOutput = true
		record.stream = string(e.ContainerID) + " " + string(e.Priority)
		record.partial = string(e.Partial) == "true"
		record.container = string(e.ContainerName)
		record.fromEngine = string(e.Command) == "dockerd" || string(e.Command) == "conmon"
		return record, true
	}

	header := e.header(record.Time, len(message))
	record.text = append(header, replaceControlChars(message)...)
	record.stream = string(e.Stream)
	record.partial = string(e.LineBreak) == "line-max"
	record.damaged = record.damaged || record.partial // a client can choose where journald splits a long line
	return record, true
}

// header returns the syslog header of the entry, with capacity for a message of messageLen bytes.
func (e *journalEntry) header(at time.Time, messageLen int) []byte {
	tag := cmp.Or(string(e.Tag), string(e.Command), "unknown")

	// Dovecot's log process is named "log". With journald's PID, the parser would not recognize every instance_name.
	pid := e.PID
	isDovecotInstance := string(e.Command) == "log" && tag != "dovecot"
	if pid == nil || isDovecotInstance {
		pid = e.SyslogPID
	}

	const typicalHeaderLen = 128
	b := make([]byte, 0, typicalHeaderLen+messageLen)
	b = appendTimeAndHost(b, at, string(e.Host))
	b = appendWord(b, tag, maxTagLen)
	if number, err := strconv.ParseUint(string(pid), 10, 32); err == nil {
		b = fmt.Appendf(b, "[%d]", number)
	}
	return append(b, ": "...)
}

// These constants limit the words of a generated header.
const (
	maxHostLen = 255
	maxTagLen  = 64
)

// appendTimeAndHost appends the part of a syslog header that precedes the tag.
func appendTimeAndHost(b []byte, at time.Time, host string) []byte {
	b = at.UTC().AppendFormat(b, "2006-01-02T15:04:05.000000Z07:00 ")
	b = appendWord(b, cmp.Or(host, "localhost"), maxHostLen)
	return append(b, ' ')
}

// appendWord appends at most limit bytes of s as one word of a header. Spaces, brackets, colons and bytes that are not
// printable ASCII become underscores.
func appendWord(b []byte, s string, limit int) []byte {
	for i := range min(len(s), limit) {
		c := s[i]
		isVisible := ' ' < c && c < '\x7f'
		if !isVisible || strings.IndexByte("[]:", c) >= 0 {
			c = '_'
		}
		b = append(b, c)
	}
	return b
}
