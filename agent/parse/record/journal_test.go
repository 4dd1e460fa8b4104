package record

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

const sampleCursor = "s=aa5d661adee7435abea9033bde357fba;i=3;b=eb9d18c88ec94262a4fd1e5c5b857de2;m=31170de6;t=660d4c55c8fb2;x=36e846a2247fd1da"

// journalJSON returns a line of journalctl -o json output. fields holds name-value pairs that override the defaults. A
// nil value removes a field.
func journalJSON(fields ...any) string {
	entry := map[string]any{
		"__CURSOR":             sampleCursor,
		"__REALTIME_TIMESTAMP": "1795316820774834",
		"_UID":                 "0",
		"_HOSTNAME":            "mx1",
		"_PID":                 "4711",
		"SYSLOG_IDENTIFIER":    "postfix/smtpd",
		"MESSAGE":              "hello",
	}
	for i := 0; i < len(fields); i += 2 {
		name, value := fields[i].(string), fields[i+1]
		entry[name] = value
		if value == nil {
			delete(entry, name)
		}
	}

	b, err := json.Marshal(entry)
	if err != nil {
		panic(err)
	}
	return string(b) + "\n"
}

func TestJournalRecordYieldsSanitizedLine(t *testing.T) {
	const at = "2026-11-22T03:07:00.774834Z "
	raw := func(s string) json.RawMessage { return json.RawMessage(s) }

	for _, tt := range []struct {
		in   string
		want string // expected log line; empty if decoding must fail
		uid  int64  // -1 if the record has no valid one
	}{
		{journalJSON(), at + "mx1 postfix/smtpd[4711]: hello", 0},
		// A Dovecot instance.
		{journalJSON("SYSLOG_IDENTIFIER", "backend", "_COMM", "log"), at + "mx1 backend: hello", 0},

		// The sender.
		{journalJSON("_UID", "108"), at + "mx1 postfix/smtpd[4711]: hello", 108},
		{journalJSON("_UID", nil), at + "mx1 postfix/smtpd[4711]: hello", -1},
		{journalJSON("_UID", "-1"), at + "mx1 postfix/smtpd[4711]: hello", -1},
		{journalJSON("_UID", "4294967296"), at + "mx1 postfix/smtpd[4711]: hello", -1},
		{journalJSON("_UID", raw(`["0","65534"]`)), at + "mx1 postfix/smtpd[4711]: hello", 0}, // not in practice
		{journalJSON("_UID", nil, "UID", "0"), at + "mx1 postfix/smtpd[4711]: hello", -1},

		// The encodings of a message.
		{journalJSON("MESSAGE", "a\nb\r\nc\td\x00\x1b[31m\x7f"), at + "mx1 postfix/smtpd[4711]: a b  c d??[31m?", 0},
		{journalJSON("MESSAGE", raw(`[104, 105,255,10,0]`)), at + "mx1 postfix/smtpd[4711]: hi\xff ?", 0},
		{journalJSON("MESSAGE", raw(`["first","second"]`)), at + "mx1 postfix/smtpd[4711]: first", 0},
		{journalJSON("MESSAGE", raw(`[[104,105],"second"]`)), at + "mx1 postfix/smtpd[4711]: hi", 0},
		{journalJSON("MESSAGE", raw(`[]`)), at + "mx1 postfix/smtpd[4711]: ", 0},
		{journalJSON("MESSAGE", ""), at + "mx1 postfix/smtpd[4711]: ", 0},

		// Trailing spaces are restored.
		{journalJSON("SYSLOG_RAW", "<22>Nov 22 03:07:00 imapd: hello   "), at + "mx1 postfix/smtpd[4711]: hello   ", 0},
		{journalJSON("SYSLOG_RAW", raw(`[104,105,32,32,10,0]`)), at + "mx1 postfix/smtpd[4711]: hello  ", 0},
		{journalJSON("SYSLOG_RAW", "   "), at + "mx1 postfix/smtpd[4711]: hello   ", 0},
		{journalJSON("SYSLOG_RAW", "hello\n"), at + "mx1 postfix/smtpd[4711]: hello", 0},
		{journalJSON("SYSLOG_RAW", raw("null")), at + "mx1 postfix/smtpd[4711]: hello", 0},
		{journalJSON("SYSLOG_RAW", strings.Repeat(" ", maxLineLen)), "", 0},

		// Damaged messages.
		{journalJSON("MESSAGE", raw(`[[[104]]]`)), "", 0},
		{journalJSON("MESSAGE", raw(`[256]`)), "", 0},
		{journalJSON("MESSAGE", raw(`[-1]`)), "", 0},
		{journalJSON("MESSAGE", raw(`{"a":1}`)), "", 0},
		{journalJSON("MESSAGE", raw(`null`)), "", 0},
		{journalJSON("MESSAGE", nil), "", 0},
		{journalJSON("MESSAGE", strings.Repeat("x", maxLineLen+1)), "", 0},

		// The fields of the header.
		{journalJSON("SYSLOG_IDENTIFIER", "postfix/smtpd[1]: connect from x[192.0.2.1]\n2026"),
			at + "mx1 postfix/smtpd_1___connect_from_x_192.0.2.1__2026[4711]: hello", 0},
		{journalJSON("SYSLOG_IDENTIFIER", strings.Repeat("i", 1000)),
			at + "mx1 " + strings.Repeat("i", maxTagLen) + "[4711]: hello", 0},
		{journalJSON("SYSLOG_IDENTIFIER", nil), at + "mx1 unknown[4711]: hello", 0},
		{journalJSON("SYSLOG_IDENTIFIER", nil, "_COMM", "smtpd"), at + "mx1 smtpd[4711]: hello", 0},
		{journalJSON("_PID", nil, "SYSLOG_PID", "5]: x"), at + "mx1 postfix/smtpd: hello", 0},
		{journalJSON("_PID", nil, "SYSLOG_PID", "5"), at + "mx1 postfix/smtpd[5]: hello", 0},
		{journalJSON("_HOSTNAME", "a b:c\n"), at + "a_b_c_ postfix/smtpd[4711]: hello", 0},
		{journalJSON("_HOSTNAME", nil), at + "localhost postfix/smtpd[4711]: hello", 0},
	} {
		r, _ := ParseJournal([]byte(tt.in))
		line, err := newTestDecoder().Add(r)
		if wantErr := tt.want == ""; (err != nil) != wantErr {
			t.Errorf("Add(%.300s) returns the error %v, want an error: %t", tt.in, err, wantErr)
		}
		if string(line.Text) != tt.want {
			t.Errorf("Add(%.300s) = %q, want %q", tt.in, line.Text, tt.want)
		}
		if r.UID != tt.uid {
			t.Errorf("ParseJournal(%.300s) has the UID %d, want %d", tt.in, r.UID, tt.uid)
		}
		if r.Cursor != sampleCursor {
			t.Errorf("ParseJournal(%.300s) has the cursor %q, want %q", tt.in, r.Cursor, sampleCursor)
		}
	}
}

func TestParseJournalRejectsOtherText(t *testing.T) {
	withTime := func(value any) string { return journalJSON("__REALTIME_TIMESTAMP", value) }
	for _, in := range []string{
		"", "{", "null", "[]", "{}", journalJSON() + journalJSON(), strings.Repeat("[", 1<<16),
		withTime(nil), withTime("-1"), withTime("9223372036854775807"),
	} {
		if r, ok := ParseJournal([]byte(in)); ok {
			t.Errorf("ParseJournal(%.100q) = %+v, want no record", in, r)
		}
	}
}

var logLinePattern = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z ` + // timestamp
	`[!-9;-Z\\^-~]{1,255} ` + // host
	`[!-9;-Z\\^-~]{1,64}(\[\d{1,10}\])?: ` + // tag
	`[^\x00-\x1f\x7f]*$`)

func FuzzJournalRecord(f *testing.F) {
	for _, s := range []string{
		journalJSON(),
		journalJSON("MESSAGE", json.RawMessage(`[104,105,255,10,0]`)),
		journalJSON("MESSAGE", json.RawMessage("null")),
		journalJSON("MESSAGE", json.RawMessage(`[[1],"b"]`)),
		journalJSON("SYSLOG_IDENTIFIER", "a[1]: \n"),
		journalJSON("SYSLOG_RAW", "hello \t \n"),
		`{"__CURSOR":["a"]}`,
		"{",
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		r, ok := ParseJournal(b)
		if !ok || r.isOutput {
			return
		}

		line, err := newTestDecoder().Add(r)
		if err != nil {
			return
		}

		if !logLinePattern.Match(bytes.ToValidUTF8(line.Text, []byte("?"))) {
			t.Errorf("Add(%q) = %q, want one line with a syslog header", b, line.Text)
		}
		const maxHeaderLen = 400 // timestamp, host and tag
		if limit := maxLineLen + maxHeaderLen; len(line.Text) > limit {
			t.Errorf("Add returns a line of %d bytes, want at most %d", len(line.Text), limit)
		}
	})
}
