package maillog

import (
	"bytes"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// An Unwrapper removes the prefix or envelope that another program added to every line of a log:
//
//	WrapperGrep         "mail.log:LINE", "mail.log:12:LINE" or "12:LINE"
//	WrapperCompose      "postfix-1  | LINE" (docker compose logs, docker service logs)
//	WrapperTimestamp    "2026-03-02T10:00:00.000000000Z LINE" (docker logs -t, kubectl logs --timestamps)
//	WrapperCRI          "2026-03-02T10:00:00.000000000Z stdout F LINE" (containerd, CRI-O); P marks a partial line
//	WrapperDockerJSON   {"log":"LINE\n","stream":"stdout","time":"2026-03-02T10:00:00.000000000Z"} (json-file)
//	WrapperJournalJSON  the records of one container (journalctl -o json)
//	WrapperJournal      "Mar  2 10:00:00 host NAME[7]: LINE" (journalctl's short formats)
//	WrapperIndent       "    LINE" (lines pasted from a message or a web page)
//
// Clients can inject text into the logs of other programs, so a wrapper is recognized only in its exact position, and
// lines without it are dropped. The wrapper of a live input is known in advance; for a file of unknown origin, use
// DetectWrapper. An Unwrapper is not safe for concurrent use.
type Unwrapper struct {
	kind            WrapperKind
	inner           *Unwrapper
	hasLineNumber   bool // grep output includes line numbers
	hasFileName     bool // grep output includes file names
	separatorColumn int  // offset of the | in docker compose output
	// name selects which journal records are unwrapped. For WrapperJournalJSON it is the container name followed by the
	// container engine's UID, and for WrapperJournal it is the syslog tag. For WrapperIndent it is the indentation.
	name           []byte
	timestampBuf   []byte // formatted time of the current journal record
	jsonDecoder    journalDecoder
	partialLines   [2][]byte // parts of an unfinished line, one buffer each for stdout and stderr
	partialPending [2]bool
	lineBuf        []byte // buffer for a line with the container engine's timestamp prepended
	headers        headerParser
	patterns       format.Patterns // identify the lines of programs without a built-in parser
}

// WrapperKind identifies a format that wraps log lines.
type WrapperKind uint8

// These are the supported wrapper formats; see Unwrapper.
const (
	WrapperGrep WrapperKind = iota
	WrapperCompose
	WrapperCRI
	WrapperTimestamp
	WrapperDockerJSON
	WrapperJournalJSON
	WrapperJournal
	WrapperIndent
	numWrapperKinds
)

// maxJoinedLineLen is the maximum length in bytes of a line that is reassembled from parts.
const maxJoinedLineLen = 64 << 10

// DetectWrapper returns an Unwrapper for a file that begins with head, or nil if its lines are not wrapped. All lines
// must have the same wrapper, and the contents must include lines of a mail server or of a format that applies to the
// current log. Wrappers may be nested. If complete is set, head is the entire file; otherwise its last line may be
// truncated.
func (p *Parser) DetectWrapper(head []byte, complete bool) *Unwrapper {
	var lines [][]byte
	for l := range bytes.Lines(head) {
		if l[len(l)-1] != '\n' && !complete {
			break
		}
		if l = bytes.TrimRight(l, "\r\n"); len(l) > 0 && !hasPrefix(l, "-- ") && string(l) != "--" && !hasPrefix(l, "Attaching to ") {
			lines = append(lines, l)
		}
	}
	return detectWrapper(lines, p.streams.current.outputPatterns, 3)
}

func detectWrapper(lines [][]byte, patterns format.Patterns, depth int) *Unwrapper {
	if len(lines) == 0 || depth == 0 {
		return nil
	}
	for f := range numWrapperKinds {
		w := &Unwrapper{kind: f, patterns: patterns}
		if !w.initFromFirstLine(w.headers.removeColor(lines[0])) {
			continue
		}
		inner := make([][]byte, 0, len(lines))
		for _, l := range lines {
			c, ok := w.Unwrap(l)
			if !ok && !w.hasPartialLine() {
				inner = nil
				break
			}
			if ok {
				inner = append(inner, slices.Clone(c))
			}
		}
		if len(inner) > 0 && w.isPlausible(lines, inner) {
			if w.inner = detectWrapper(inner, patterns, depth-1); w.inner != nil || w.containsMailLog(inner) {
				w.partialLines, w.partialPending = [2][]byte{}, [2]bool{}
				return w
			}
		}
	}
	return nil
}

// isPlausible reports whether the lines really need unwrapping. It returns false if they already parse as log lines, in
// which case the supposed wrapper is just their syslog header.
func (w *Unwrapper) isPlausible(lines, inner [][]byte) bool {
	if n, _ := w.countFormatLines(lines); n > 0 {
		return false
	}
	if n, _ := w.countFormatLines(inner); n > 0 && w.kind == WrapperTimestamp {
		return true // the program's own timestamp can look like a host, and its first word like a tag
	}
	switch w.kind {
	case WrapperGrep:
		_, headers := w.countHeaders(lines)
		return headers == 0
	case WrapperTimestamp, WrapperJournal:
		servers, _ := w.countHeaders(lines)
		return servers == 0
	}
	return true
}

// containsMailLog reports whether the unwrapped lines are a mail server's log. For grep output, every line must have a
// log header. For journal output, most lines must have one. This keeps a web server's journal from being mistaken for a
// mail container's because a client injected a few forged lines. For the log of a format, a smaller share is enough,
// because only the lines that its patterns describe may have been given a timestamp.
func (w *Unwrapper) containsMailLog(inner [][]byte) bool {
	if n, dated := w.countFormatLines(inner); n > 0 && (w.kind != WrapperJournal || 10*dated > len(inner)) {
		return true
	}
	servers, headers := w.countHeaders(inner)
	switch w.kind {
	case WrapperGrep:
		return servers > 0 && headers == len(inner)
	case WrapperJournal:
		return servers > 0 && 2*headers > len(inner)
	}
	return servers > 0
}

// countHeaders returns the number of lines from a mail server and the number of lines with any valid header.
func (w *Unwrapper) countHeaders(lines [][]byte) (servers, headers int) {
	for _, l := range lines {
		var h header
		if w.headers.parse(l[:len(l):len(l)], &h) {
			if headers++; h.mta != Auto || h.role.mta != Auto || w.patterns.HasTag(h.tag) {
				servers++
			}
		}
	}
	return servers, headers
}

// countFormatLines returns the number of lines that consist of a timestamp and the text of a format, and the number
// of all lines that begin with a timestamp.
func (w *Unwrapper) countFormatLines(lines [][]byte) (n, dated int) {
	for _, l := range lines {
		var h header
		if w.headers.parseCustomHeader(l, w.patterns, &h) {
			if dated++; isFormatLine(h.msg, w.patterns) {
				n++
			}
		}
	}
	return n, dated
}

func (w *Unwrapper) hasPartialLine() bool { return w.partialPending[0] || w.partialPending[1] }

// initFromFirstLine detects the details of the prefix that wraps each log line, such as grep's file name and line
// number, from the first line of a file. All other lines must have the same layout.
func (w *Unwrapper) initFromFirstLine(b []byte) bool {
	switch w.kind {
	case WrapperGrep:
		n := countLeading(b, classDigit, 10)
		w.hasLineNumber = n > 0 && n < len(b) && b[n] == ':'
		if w.hasFileName = !w.hasLineNumber; w.hasFileName {
			if b = b[fileNameLen(b):]; len(b) > 0 {
				n = countLeading(b[1:], classDigit, 10)
				w.hasLineNumber = n > 0 && n+1 < len(b) && b[n+1] == ':'
			}
		}
	case WrapperCompose:
		w.separatorColumn = bytes.Index(b[:min(len(b), 128)], []byte(" | ")) + 1
		return w.separatorColumn > 0
	case WrapperJournalJSON:
		r, ok := parseContainerRecord(b)
		w.name = slices.Concat(r.name, r.uid)
		return ok
	case WrapperJournal:
		var h header
		if b[0] == '{' || !w.headers.parse(b, &h) || len(h.tag) == 0 {
			return false
		}
		w.name = slices.Clone(h.tag)
	case WrapperIndent:
		w.name = slices.Clone(b[:len(b)-len(bytes.TrimLeft(b, " \t\u00a0"))])
		return len(w.name) > 0
	}
	return true
}

// Unwrap returns the log line inside the wrapper, which is valid until the next call. It returns false for a partial
// line and for a line without the wrapper.
func (w *Unwrapper) Unwrap(b []byte) ([]byte, bool) {
	if w.kind == WrapperCompose || w.kind == WrapperGrep { // both can color their prefix
		b = w.headers.removeColor(b)
	}
	b, ok := w.unwrapOuter(b)
	if ok && w.inner != nil {
		return w.inner.Unwrap(b)
	}
	return b, ok
}

func (w *Unwrapper) unwrapOuter(b []byte) ([]byte, bool) {
	switch w.kind {
	case WrapperGrep:
		return w.unwrapGrep(b)
	case WrapperCompose:
		// Container names are padded, so the | is in the same column on every line.
		n := wordLen(b[:min(len(b), w.separatorColumn)])
		if len(b) < w.separatorColumn+2 || n == 0 || len(bytes.TrimLeft(b[n:w.separatorColumn], " ")) > 0 {
			return nil, false
		}
		return cutPrefix(b[w.separatorColumn:], "| ")
	case WrapperTimestamp:
		_, b, ok := w.cutEngineTimestamp(b)
		return b, ok
	case WrapperCRI:
		return w.unwrapCRI(b)
	case WrapperDockerJSON:
		return w.unwrapDockerJSON(b)
	case WrapperJournalJSON:
		return w.unwrapJournalJSON(b)
	case WrapperIndent:
		return bytes.CutPrefix(b, w.name)
	}
	var h header
	if !w.headers.parse(b[:len(b):len(b)], &h) || !bytes.Equal(h.tag, w.name) {
		return nil, false
	}
	return w.prependTimestamp(h.timestamp, h.msg), true
}

func (w *Unwrapper) unwrapGrep(b []byte) ([]byte, bool) {
	if w.hasFileName {
		n := fileNameLen(b)
		if n == 0 {
			return nil, false
		}
		b = b[n+1:]
	}
	if w.hasLineNumber {
		n := countLeading(b, classDigit, 10)
		if n == 0 || n == len(b) || b[n] != ':' {
			return nil, false
		}
		b = b[n+1:]
	}
	return b, true
}

// fileNameLen returns the length of a leading file name that is followed by a colon, or 0 if there is none.
func fileNameLen(b []byte) int {
	n := 0
	for n < len(b) && n < 1024 && (isHostByte(b[n]) || bytes.IndexByte([]byte("/+@=,~%#"), b[n]) >= 0) {
		n++
	}
	if n == len(b) || b[n] != ':' {
		return 0
	}
	return n
}

// cutEngineTimestamp removes a container engine's "YYYY-MM-DDTHH:MM:SS.fffffffff{Z|+hh:mm} ". The fraction has up to
// nine digits.
func (w *Unwrapper) cutEngineTimestamp(b []byte) (timestamp, rest []byte, ok bool) {
	timestamp, rest, ok = cutSpace(b)
	if !ok || len(timestamp) < len("YYYY-MM-DDTHH:MM:SSZ") || len(timestamp) > len("YYYY-MM-DDTHH:MM:SS.fffffffff+hh:mm") || timestamp[10] != 'T' {
		return nil, nil, false
	}
	_, ok = w.headers.timestamps.parseCached(timestamp, len("YYYY-MM-DDTHH:MM:SS"), time.Time{})
	return timestamp, rest, ok
}

// unwrapCRI extracts LINE from a record in the Kubernetes CRI log format, "TIMESTAMP {stdout|stderr} {F|P}[:TAG...]
// LINE". P marks a partial line.
func (w *Unwrapper) unwrapCRI(b []byte) ([]byte, bool) {
	timestamp, b, ok := w.cutEngineTimestamp(b)
	if !ok {
		return nil, false
	}
	stream := 0
	if c, ok := cutPrefix(b, "stderr "); ok {
		b, stream = c, 1
	} else if b, ok = cutPrefix(b, "stdout "); !ok {
		return nil, false
	}
	tags, line, _ := bytes.Cut(b, []byte(" "))
	if len(tags) == 0 || tags[0] != 'F' && tags[0] != 'P' || len(tags) > 1 && tags[1] != ':' {
		return nil, false
	}
	return w.joinPartial(stream, timestamp, line, tags[0] == 'P')
}

// joinPartial reassembles a line that was logged in parts. Later parts can begin inside client-controlled text, so they
// are never returned as separate lines.
func (w *Unwrapper) joinPartial(stream int, timestamp, b []byte, partial bool) ([]byte, bool) {
	rest, before := &w.partialLines[stream], w.partialPending[stream]
	if w.partialPending[stream] = partial; !partial && !before {
		return w.prependTimestamp(timestamp, b), true
	}
	*rest = append(*rest, b[:min(len(b), maxJoinedLineLen-len(*rest))]...)
	if partial {
		return nil, false
	}
	b, *rest = *rest, (*rest)[:0]
	return w.prependTimestamp(timestamp, b), true
}

// prependTimestamp adds the container engine's timestamp to a "tag[pid]: message" line and to the line of a format,
// because some containers log without one.
func (w *Unwrapper) prependTimestamp(timestamp, line []byte) []byte {
	word, _, _ := cutSpace(line)
	tag, _, ok := bytes.Cut(word, []byte("["))
	tagged := ok && bytes.HasSuffix(word, []byte("]:")) && mtaForTag(tag) != Auto
	if len(timestamp) == 0 || !tagged && !isFormatLine(w.headers.removeColor(line), w.patterns) {
		return line
	}
	w.lineBuf = append(append(append(w.lineBuf[:0], timestamp...), ' '), line...)
	return w.lineBuf
}

// unwrapDockerJSON extracts LINE from a record of Docker's json-file log driver:
// {"log":"LINE\n","stream":"stdout","time":"..."}, optionally with "attrs":{...}. A LINE without the newline is
// partial.
func (w *Unwrapper) unwrapDockerJSON(b []byte) ([]byte, bool) {
	var log, at []byte
	stream := 0
	for fields, ok := jsonObjectBody(b); ; {
		if !ok {
			return nil, false
		}
		if len(fields) == 0 {
			break
		}
		var key, value []byte
		if key, value, fields, ok = cutJSONField(fields); !ok {
			return nil, false
		}
		switch string(key) {
		case `"log"`:
			log = value
		case `"time"`:
			at, _ = unquoteSimple(value)
		case `"stream"`:
			if string(value) == `"stderr"` {
				stream = 1
			}
		}
	}
	if len(log) == 0 {
		return nil, false
	}
	line, ok := w.jsonDecoder.decodeValue(log)
	if !ok {
		return nil, false
	}
	return w.joinPartial(stream, at, bytes.TrimSuffix(line, []byte("\n")), !endsWithNewline(log))
}

// endsWithNewline reports whether a JSON string ends in \n with a backslash that is not itself escaped.
func endsWithNewline(log []byte) bool {
	b, ok := bytes.CutSuffix(log, []byte(`n"`))
	return ok && (len(b)-len(bytes.TrimRight(b, `\`)))%2 == 1
}

// unwrapJournalJSON returns the message of a journal record that belongs to the expected container.
func (w *Unwrapper) unwrapJournalJSON(b []byte) ([]byte, bool) {
	r, ok := parseContainerRecord(b)
	if uid, same := bytes.CutPrefix(w.name, r.name); !ok || !same || !bytes.Equal(uid, r.uid) {
		return nil, false
	}
	line, ok := w.jsonDecoder.decodeValue(r.message)
	if !ok {
		return nil, false
	}
	at, _ := parseUnixMicro(r.realtime)
	w.timestampBuf = at.AppendFormat(w.timestampBuf[:0], time.RFC3339Nano)
	return w.joinPartial(0, w.timestampBuf, line, r.partial)
}

// A containerRecord holds the raw JSON fields of a journal record written by a container engine (dockerd, conmon). Any
// local user can write a record with a container's name, but journald sets the _UID field. Requiring the same _UID in
// all records therefore excludes forged ones.
type containerRecord struct {
	name, uid, message, realtime []byte
	partial                      bool
}

func parseContainerRecord(b []byte) (r containerRecord, ok bool) {
	var comm []byte
	fields, ok := jsonObjectBody(b)
	for ok && len(fields) > 0 {
		var key, value []byte
		if key, value, fields, ok = cutJSONField(fields); !ok {
			break
		}
		switch string(key) {
		case `"CONTAINER_NAME"`:
			r.name = value
		case `"MESSAGE"`:
			r.message = value
		case `"CONTAINER_PARTIAL_MESSAGE"`:
			r.partial = string(value) == `"true"`
		case `"__REALTIME_TIMESTAMP"`:
			r.realtime, _ = unquoteSimple(value)
		case `"_COMM"`:
			comm = value
		case `"_UID"`:
			r.uid = value
		}
	}
	engine := string(comm) == `"dockerd"` || string(comm) == `"conmon"`
	return r, ok && engine && len(r.name) > 2 && len(r.uid) > 2 && len(r.message) > 0
}
