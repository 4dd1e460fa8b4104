package record

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// testTime is the time of the records that journalJSON returns.
var testTime = time.UnixMicro(1795316820774834).UTC()

// newTestDecoder returns a Decoder for a host in UTC.
func newTestDecoder() *Decoder {
	return NewDecoder(NewZoneDetector(parseTestTimestamp, time.UTC), Options{})
}

// These are the values of an encoder's partial argument.
const (
	wholeLine    = false
	lineFragment = true // the runtime has split a long line, and a further record follows
)

// encoders holds, for each format, a function that returns the record for a container's output.
var encoders = map[Format]func(stream, text string, partial bool) string{
	Docker: func(stream, text string, partial bool) string {
		if !partial {
			text += "\n"
		}
		b, _ := json.Marshal(map[string]any{"log": text, "stream": stream, "time": testTime})
		return string(b)
	},
	CRI: func(stream, text string, partial bool) string {
		tags := "F"
		if partial {
			tags = "P:x"
		}
		return strings.Join([]string{testTime.Format(time.RFC3339Nano), stream, tags, text}, " ")
	},
	Journal: func(stream, text string, partial bool) string {
		priority := "6"
		if stream == "stderr" {
			priority = "3"
		}
		return journalJSON("CONTAINER_NAME", "container", "_COMM", "dockerd", "PRIORITY", priority, "MESSAGE", text,
			"CONTAINER_PARTIAL_MESSAGE", fmt.Sprint(partial))
	},
}

// checkDecode decodes a log, and compares its lines and the errors other than ErrNoLine with want.
func checkDecode(t *testing.T, d *Decoder, records []string, want ...string) {
	t.Helper()
	var got []string
	format := Detect([]byte(records[0]))
	for _, r := range records {
		line, err := d.Decode(format, []byte(r))
		switch err {
		case nil:
			got = append(got, string(line.Text))
		case ErrNoLine:
		default:
			got = append(got, err.Error())
		}
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("decoding %.400q: mismatch (-want +got):\n%.2000s", records, diff)
	}
}

func TestDetect(t *testing.T) {
	for head, want := range map[string]Format{
		`{"log":"x\n","stream":"stdout","time":"2026-12-10T08:00:00Z"}`: Docker,

		`{"log": "x`:                             Docker,
		"2026-12-10T08:00:00.1+01:00 stdout F x": CRI,
		"2026-12-10T08:00:00Z stderr P:x x":      CRI,
		`{"MESSAGE":"x"}`:                        Journal,
		`{ "__CURSOR" : "s=1`:                    Journal,
		"2026-12-10T08:00:00Z mx1 F x":           Plain,
		"2026-12-10T08:00:00Z stdout Fx x":       Plain,
		"10:00 stdout F x":                       Plain,
		`{"level":"info"}`:                       Plain,
		"x\n" + `{"log":"x\n"}`:                  Docker,
		"x\ny\n" + `{"log":"x\n"}`:               Plain,
		"":                                       Plain,
	} {
		if got := Detect([]byte(head)); got != want {
			t.Errorf("Detect(%q) = %d, want %d", head, got, want)
		}
	}
}

func TestDetectGrowing(t *testing.T) {
	const record = `{"log":"x\n"}` + "\n"
	parse := func(line []byte, ref time.Time) (time.Time, bool) {
		return ref, strings.HasPrefix(string(line), "Mar ")
	}

	for _, tt := range []struct {
		head    string
		want    Format
		isFinal bool
	}{
		{record, Docker, true},
		{"cut\n", Plain, false},
		{"cut\n" + record, Docker, true},
		{"Mar 2 a client's text\n" + record + record, Plain, true},
		{strings.Repeat("x\n", 2*MaxOddLines), Plain, true},
	} {
		if got, isFinal := DetectGrowing([]byte(tt.head), parse); got != tt.want || isFinal != tt.isFinal {
			t.Errorf("DetectGrowing(%q) = %d, %t, want %d, %t", tt.head, got, isFinal, tt.want, tt.isFinal)
		}
	}
}

func TestFormatsYieldTheSameLines(t *testing.T) {
	const header = "2026-11-22T03:07:00.774834Z localhost "
	const line = "Nov 22 03:07:00 imap-login: Info: x"
	const nginx = "2026/11/22 03:07:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25"
	long := line + strings.Repeat("a", maxLineLen-len(line))

	for _, encode := range encoders {
		out := func(text string) string { return encode("stdout", text, wholeLine) }
		errOut := func(text string) string { return encode("stderr", text, wholeLine) }
		fragment := func(text string) string { return encode("stdout", text, lineFragment) }

		// Fragments are joined for each stream, up to the length limit.
		records := []string{fragment(line), errOut(line), fragment(`\n`), "", out(line), out(line)}
		checkDecode(t, newTestDecoder(), records, line, line+`\n`+line, line)
		checkDecode(t, newTestDecoder(), []string{fragment(long), out(line), out(line)}, long, line)

		// Color codes and control characters are removed.
		checkDecode(t, newTestDecoder(), []string{out("\x1b[37m" + line + "\x1b[0m\ry\r")}, line+" y")

		// A line without a timestamp gets a header.
		records = []string{out("ready"), out("postfix/smtpd[7]: x")}
		checkDecode(t, newTestDecoder(), records, header+"container: ready", header+"postfix/smtpd[7]: x")

		// A line of nginx makes its own stream untrusted.
		records = []string{errOut(line), errOut(nginx), errOut(line), out(line)}
		checkDecode(t, newTestDecoder(), records, line, ErrForgeable.Error(), line)
	}
}

// The record that follows a damaged one may be the rest of its line, whose text a client can choose.
func TestRestOfDamagedLineIsDropped(t *testing.T) {
	const line, forged = "Nov 22 03:07:00 mx1 x: next", "Nov 22 03:07:00 mx1 x: forged"
	damaged := ErrDamaged.Error()

	// A Docker record is cut off.
	docker := func(text string) string { return encoders[Docker]("stdout", text, wholeLine) }
	checkDecode(t, newTestDecoder(), []string{`{"log":"truncated`, docker(forged), docker(line)}, damaged, line)

	// The journal has replaced a fragment that was too long with null.
	journal := func(text string) string { return encoders[Journal]("stdout", text, wholeLine) }
	fragment := encoders[Journal]("stdout", "null", lineFragment)
	tooLong := strings.Replace(fragment, `"null"`, "null", 1)
	checkDecode(t, newTestDecoder(), []string{tooLong, journal(forged), journal(line)}, damaged, line)

	// The journal has split a line of stream a twice. Stream b is not affected.
	const header = "2026-11-22T03:07:00.774834Z mx1 postfix/smtpd[4711]: "
	split := journalJSON("_STREAM_ID", "a", "_LINE_BREAK", "line-max")
	stream := func(id, text string) string { return journalJSON("_STREAM_ID", id, "MESSAGE", text) }
	records := []string{split, stream("b", "other"), split, stream("a", "forged"), stream("a", "next")}
	checkDecode(t, newTestDecoder(), records, damaged, header+"other", damaged, header+"next")
}

func TestIncompleteLineTimesOut(t *testing.T) {
	d := newTestDecoder()
	checkDecode(t, d, []string{encoders[CRI]("stdout", "x", lineFragment)})
	if !d.HasPending() {
		t.Error("HasPending() = false after a fragment, want true")
	}

	// A minute later, a line of the other stream shows that the fragment has timed out.
	const line = "Nov 22 03:08:00 mx1 x: y"
	checkDecode(t, d, []string{"2026-11-22T03:08:00Z stderr F " + line}, line)
	if d.HasPending() {
		t.Error("HasPending() = true a minute later, want false")
	}
	// The rest of the incomplete line is dropped.
	checkDecode(t, d, []string{"2026-11-22T03:08:00Z stdout F " + line})
}

func TestJournalFileIsTrustedByUserAndContainer(t *testing.T) {
	const line = "Nov 22 03:07:00 mx1 x: y"
	const hostLine = "2026-11-22T03:07:00.774834Z mx1 postfix/smtpd[4711]: hello"
	untrusted := ErrUntrusted.Error()
	host := func(uid any) string { return journalJSON("_UID", uid) }
	container := func(name, command, uid string) string {
		return journalJSON("CONTAINER_NAME", name, "_COMM", command, "_UID", uid, "MESSAGE", line)
	}
	mail := container("mail", "dockerd", "0")
	web := container("web", "dockerd", "0")

	// A host's journal: only the system users are trusted.
	records := []string{host("999"), host("1000"), host(nil), web}
	checkDecode(t, newTestDecoder(), records, hostLine, untrusted, hostLine, untrusted)

	// A container's journal: only the first container is trusted, and only while it is alone.
	checkDecode(t, newTestDecoder(), []string{mail, container("mail", "dockerd", "1000"), mail}, line, untrusted, line)
	checkDecode(t, newTestDecoder(), []string{web, mail, web, host("0")}, line, untrusted, untrusted, hostLine)
	checkDecode(t, newTestDecoder(), []string{container("mail", "conmon", "1000")}, line)
	checkDecode(t, newTestDecoder(), []string{container("mail", "logger", "0")}, untrusted)

	// Records that were selected by their sender need no check.
	selected := newTestDecoder()
	selected.Trusted = true
	checkDecode(t, selected, []string{host("1000"), web}, hostLine, line)
}

func TestRecordTimeSuppliesYearAndZone(t *testing.T) {
	text := testTime.In(loadLocation(t, "Asia/Kolkata")).Format(time.Stamp) + " mx1 x: y"
	for format, encode := range encoders {
		line, err := newTestDecoder().Decode(format, []byte(encode("stdout", text, wholeLine)))
		if err != nil {
			t.Fatalf("Decode in format %d: %v", format, err)
		}

		got, _ := parseTestTimestamp(line.Text, line.RefTime)
		if want := testTime.Truncate(time.Second); !got.Equal(want) {
			t.Errorf("format %d: the line is dated %s, want %s", format, got, want)
		}
	}
}

// The parser remembers only its last result, so each further time zone makes it parse the timestamp again.
func TestTimestampWithZoneIsParsedInOneZone(t *testing.T) {
	zones := map[*time.Location]bool{}
	parse := func(line []byte, ref time.Time) (time.Time, bool) {
		zones[ref.Location()] = true
		return parseTestTimestamp(line, ref)
	}
	decoder := NewDecoder(NewZoneDetector(parse, loadLocation(t, "Europe/Berlin")), Options{})

	text := testTime.Format(time.RFC3339) + " mx1 x: y"
	if _, err := decoder.Add(Output(testTime, []byte(text))); err != nil {
		t.Fatal(err)
	}
	if len(zones) != 1 {
		t.Errorf("the timestamp was parsed in %d zones, want 1", len(zones))
	}
}
