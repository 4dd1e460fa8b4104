// Package record converts the records of container engines and of the systemd journal into log lines. The agent, replay
// and the log search all use it, so they see the same lines at the same times.
//
//	record.go          the formats, and the records of Docker and CRI
//	journal.go         the records of journalctl
//	journal_export.go  the stream of records from a running journalctl
//	decoder.go         Decoder, which joins the records of a line and drops the lines that cannot be trusted
//	independent.go     the records that can be searched without decoding them
//	timezone.go        ZoneDetector, which finds the time zone of timestamps that have none
package record

import (
	"bytes"
	"regexp"
	"time"

	"github.com/valyala/fastjson"
)

// A Format is the way in which a log stores its lines.
type Format uint8

const (
	// Plain is a log without records.
	Plain Format = iota
	// Docker is the format of Docker's json-file driver:
	//
	//	{"log":"LINE\n","stream":"stdout","time":"2026-12-10T08:00:00.123456789Z"}
	Docker
	// CRI is the format of Kubernetes and of Podman's k8s-file driver:
	//
	//	2026-12-10T08:00:00.123456789Z stdout F LINE
	CRI
	// Journal is the output of journalctl -o json.
	Journal
)

var (
	dockerStart  = regexp.MustCompile(`^\{ ?"log" ?:`)
	journalStart = regexp.MustCompile(`^\{ ?"[A-Z0-9_]+" ?:`)
)

// MaxOddLines is the number of lines at the start of a log that may lack the format of the others, such as a line that
// was cut, or a message from the command that printed the log.
const MaxOddLines = 3

// Detect returns the format of a log that starts with head. That is the format of its first line, unless that line is
// one of a few odd lines among records.
func Detect(head []byte) Format {
	if f := formatOf(head); f != Plain {
		return f
	}

	var counts [Journal + 1]int
	for line := range bytes.Lines(head) {
		if isBlank := len(bytes.TrimSpace(line)) == 0; !isBlank {
			counts[formatOf(line)]++
		}
		if counts[Plain] > MaxOddLines {
			return Plain
		}
	}

	for f := Docker; f <= Journal; f++ {
		if counts[f] > 0 && counts[f] >= counts[Plain] {
			return f
		}
	}
	return Plain
}

// DetectGrowing is like Detect for a log that is still being written, and reports whether further lines cannot change
// the result. A first line with a timestamp is never odd here. In a new file, a client that can inject lines could
// otherwise make its own text the majority, and so hide the real lines.
func DetectGrowing(head []byte, parse TimestampFunc) (f Format, isFinal bool) {
	first, _, _ := bytes.Cut(head, []byte("\n"))
	if parse != nil {
		if _, hasTimestamp := parse(first, time.Now()); hasTimestamp {
			return formatOf(first), true
		}
	}

	f = Detect(head)
	return f, f != Plain || len(head) >= HeadSize || bytes.Count(head, []byte("\n")) >= 2*MaxOddLines
}

// HeadSize is the number of bytes from the start of a log that DetectGrowing needs at most.
const HeadSize = 64 << 10

// formatOf returns the format of the line at the start of head.
func formatOf(head []byte) Format {
	switch {
	case dockerStart.Match(head):
		return Docker
	case journalStart.Match(head):
		return Journal
	}

	if _, ok := parseCRI(head); ok {
		return CRI
	}
	return Plain
}

// A Record holds a line of a log, or a fragment of one.
type Record struct {
	Time   time.Time // time at which the record was written
	Cursor string    // position in the journal; empty if unknown
	UID    int64     // user that sent a journal record, according to the kernel; -1 if unknown

	stream   string // identifies the output that the record came from; empty for syslog
	text     []byte
	isOutput bool // text is a container's output; otherwise it is a line with a syslog header
	partial  bool // the line continues in the next record of the stream
	damaged  bool // text is missing or must not be used

	container  string // name of the container in a journal record
	fromEngine bool   // the process that sent a journal record is named like a container engine
}

// Output returns a record for a complete line that a container wrote at the given time.
func Output(at time.Time, text []byte) Record { return Record{Time: at, text: text, isOutput: true} }

// parseDocker parses a record of Docker's json-file driver. Text that does not end in a newline is a fragment. The
// record is valid until the parser is used again.
func parseDocker(parser *fastjson.Parser, b []byte) (Record, bool) {
	fields, err := parser.ParseBytes(b)
	if err != nil {
		return Record{}, false
	}
	var at time.Time
	if at.UnmarshalText(fields.GetStringBytes("time")) != nil || at.IsZero() {
		return Record{}, false
	}

	stream := streamName(fields.GetStringBytes("stream"))
	text, isComplete := bytes.CutSuffix(fields.GetStringBytes("log"), []byte("\n"))
	return Record{Time: at, stream: stream, text: text, isOutput: true, partial: !isComplete}, true
}

// streamName converts the name of a stream to a string, without an allocation for the usual ones.
func streamName(name []byte) string {
	switch string(name) {
	case "stdout":
		return "stdout"
	case "stderr":
		return "stderr"
	}
	return string(name)
}

// parseCRI parses "TIME STREAM TAGS LINE". Tags are separated by colons. The first is F for a complete line or its last
// fragment, and P for any other fragment.
func parseCRI(b []byte) (Record, bool) {
	timestamp, b, _ := bytes.Cut(b, []byte(" "))
	stream, b, _ := bytes.Cut(b, []byte(" "))
	tags, text, _ := bytes.Cut(b, []byte(" "))
	tag, _, _ := bytes.Cut(tags, []byte(":"))

	isStream := string(stream) == "stdout" || string(stream) == "stderr"
	isPartial := string(tag) == "P"
	isTag := isPartial || string(tag) == "F"
	if !isStream || !isTag {
		return Record{}, false
	}

	at, err := time.Parse(time.RFC3339Nano, string(timestamp))
	return Record{Time: at, stream: streamName(stream), text: text, isOutput: true, partial: isPartial}, err == nil
}

// Sanitize converts a message into a single line, in place. It removes the trailing newline or NUL that some senders
// append, and replaces control characters that could start a second line.
func Sanitize(b []byte) []byte { return replaceControlChars(bytes.TrimRight(b, "\r\n\x00")) }

// replaceControlChars replaces line breaks and tabs with spaces, and other control characters with question marks. It
// returns b.
func replaceControlChars(b []byte) []byte {
	for i, c := range b {
		switch {
		case c == '\n' || c == '\r' || c == '\t':
			b[i] = ' '
		case c < ' ' || c == '\x7f':
			b[i] = '?'
		}
	}
	return b
}

// SkipPRI returns b without its leading syslog <PRI> field, such as "<22>".
func SkipPRI(b []byte) []byte {
	if len(b) > 2 && b[0] == '<' {
		if i := bytes.IndexByte(b[:min(len(b), len("<191>"))], '>'); i > 0 {
			return b[i+1:]
		}
	}
	return b
}
