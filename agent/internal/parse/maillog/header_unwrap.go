package maillog

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// An Unwrapper removes the prefix or envelope that another program added to every line of a log:
//
//	wrapperGrep       "mail.log:LINE", "mail.log:12:LINE" or "12:LINE"
//	wrapperCompose    "postfix-1  | LINE" (docker compose logs, docker service logs)
//	wrapperTimestamp  "2026-03-02T10:00:00.000000000Z LINE" (docker logs -t, kubectl logs --timestamps)
//	wrapperJournal    "Mar  2 10:00:00 host NAME[7]: LINE" (journalctl's short formats)
//	wrapperIndent     "    LINE" (lines pasted from a message or a web page)
//	wrapperRecords    the records of a container engine or of the journal
//
// Records, and a container's output after a timestamp, pass through a record.Decoder, as they do in the agent.
//
// Clients can inject text into the logs of other programs, so a wrapper is recognized only in its exact position, and
// lines without it are dropped. An Unwrapper is not safe for concurrent use.
type Unwrapper struct {
	kind            wrapperKind
	inner           *Unwrapper
	hasLineNumber   bool          // grep output includes line numbers
	hasFileName     bool          // grep output includes file names
	separatorColumn int           // offset of the | in docker compose output
	name            []byte        // the syslog tag for wrapperJournal, and the indentation for wrapperIndent
	format          record.Format // for wrapperRecords
	headers         headerParser
	patterns        format.Patterns // identify the lines of programs without a built-in parser

	// These fields describe the current line.
	source  []byte // name of the file or container that the prefix shows
	header  header // timestamp of the prefix
	lineBuf []byte

	// These fields are used only in the outermost Unwrapper.
	options  record.Options
	decoders map[string]*record.Decoder // by the names in the prefixes
}

// A wrapperKind identifies a format that wraps log lines; see Unwrapper.
type wrapperKind uint8

const (
	wrapperGrep wrapperKind = iota
	wrapperCompose
	wrapperTimestamp
	wrapperJournal
	wrapperIndent
	wrapperRecords // the kinds before it are prefixes
)

// DetectWrapper returns an Unwrapper for a file that begins with head, or nil if its lines are not wrapped. As in the
// agent, the first line shows whether the file consists of records. A prefix must be on all lines, and must precede
// records, or text that includes lines of a mail server or of a format that applies to the current log. Prefixes may be
// nested. If complete is set, head is the entire file; otherwise its last line may be truncated.
func (p *Parser) DetectWrapper(head []byte, complete bool, o record.Options) *Unwrapper {
	if f := record.Detect(head); f != record.Plain {
		return &Unwrapper{kind: wrapperRecords, format: f, options: o}
	}

	var lines [][]byte
	for line := range bytes.Lines(head) {
		if line[len(line)-1] != '\n' && !complete {
			break
		}

		line = bytes.TrimRight(line, "\r\n")
		isToolOutput := hasAnyPrefix(line, "-- ", "Attaching to ") || string(line) == "--"
		if len(line) > 0 && !isToolOutput {
			lines = append(lines, line)
		}
	}

	const maxDepth = 3
	w := detectWrapper(lines, p.streams.current.outputPatterns, maxDepth)
	if w != nil {
		w.options = o
	}
	return w
}

func detectWrapper(lines [][]byte, patterns format.Patterns, depth int) *Unwrapper {
	if len(lines) == 0 || depth == 0 {
		return nil
	}

	f := record.Detect(lines[0])
	hasOtherFormat := func(line []byte) bool { return record.Detect(line) != f }
	if f != record.Plain && !slices.ContainsFunc(lines, hasOtherFormat) {
		return &Unwrapper{kind: wrapperRecords, format: f}
	}

	for kind := range wrapperRecords {
		w := &Unwrapper{kind: kind, patterns: patterns}
		if !w.initFromFirstLine(w.headers.removeColor(lines[0])) {
			continue
		}

		inner := w.cutPrefixes(lines)
		if inner == nil || !w.isPlausible(lines, inner) {
			continue
		}

		w.inner = detectWrapper(inner, patterns, depth-1)
		if w.inner != nil || w.containsMailLog(inner) {
			return w
		}
	}
	return nil
}

// cutPrefixes returns the lines without their prefix, or nil if one of them lacks it.
func (w *Unwrapper) cutPrefixes(lines [][]byte) (inner [][]byte) {
	for _, line := range lines {
		text, ok := w.cutPrefix(line)
		if !ok {
			return nil
		}
		inner = append(inner, slices.Clone(text))
	}
	return inner
}

// isPlausible reports whether the lines really need unwrapping. It returns false if they already parse as log lines, in
// which case the supposed wrapper is just their syslog header.
func (w *Unwrapper) isPlausible(lines, inner [][]byte) bool {
	if n, _ := w.countFormatLines(lines); n > 0 {
		return false
	}
	if n, _ := w.countFormatLines(inner); n > 0 && w.kind == wrapperTimestamp {
		return true // the program's own timestamp can look like a host, and its first word like a tag
	}

	switch w.kind {
	case wrapperGrep:
		_, headers := w.countHeaders(lines)
		return headers == 0
	case wrapperTimestamp, wrapperJournal:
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
	formatLines, dated := w.countFormatLines(inner)
	hasEnoughDates := w.kind != wrapperJournal || 10*dated > len(inner)
	if formatLines > 0 && hasEnoughDates {
		return true
	}

	servers, headers := w.countHeaders(inner)
	switch w.kind {
	case wrapperGrep:
		return servers > 0 && headers == len(inner)
	case wrapperJournal:
		return servers > 0 && 2*headers > len(inner)
	}
	return servers > 0
}

// countHeaders returns the number of lines from a mail server and the number of lines with any valid header.
func (w *Unwrapper) countHeaders(lines [][]byte) (servers, headers int) {
	for _, line := range lines {
		var h header
		if !w.headers.parse(line, &h) {
			continue
		}

		headers++
		if h.server() != Auto || w.patterns.HasTag(h.tag) {
			servers++
		}
	}
	return servers, headers
}

// countFormatLines returns the number of lines that consist of a timestamp and the text of a format, and the number
// of all lines that begin with a timestamp.
func (w *Unwrapper) countFormatLines(lines [][]byte) (n, dated int) {
	for _, line := range lines {
		var h header
		if w.headers.parseCustomHeader(line, w.patterns, &h) {
			dated++
			if isFormatLine(h.msg, w.patterns) {
				n++
			}
		}
	}
	return n, dated
}

// initFromFirstLine detects the details of the prefix that wraps each log line, such as grep's file name and line
// number, from the first line of a file. All other lines must have the same layout.
func (w *Unwrapper) initFromFirstLine(b []byte) bool {
	switch w.kind {
	case wrapperGrep:
		_, w.hasLineNumber = cutLineNumber(b)
		w.hasFileName = !w.hasLineNumber
		if w.hasFileName && len(b) > 0 {
			_, w.hasLineNumber = cutLineNumber(b[fileNameLen(b)+1:])
		}
	case wrapperCompose:
		w.separatorColumn = index(truncate(b, 128), " | ") + 1
		return w.separatorColumn > 0
	case wrapperJournal:
		var h header
		if !w.headers.parse(b, &h) || len(h.tag) == 0 {
			return false
		}
		w.name = slices.Clone(h.tag)
	case wrapperIndent:
		w.name = slices.Clone(b[:len(b)-len(bytes.TrimLeft(b, " \t\u00a0"))])
		return len(w.name) > 0
	}
	return true
}

// Unwrap returns the log line inside the wrapper, which is valid until the next call. Its reference time is ref, unless
// the wrapper has a time. If there is no line, the error is one of package record.
func (w *Unwrapper) Unwrap(b []byte, ref time.Time) (record.Line, error) {
	source := make([]byte, 0, 128)
	var innermost *Unwrapper
	for layer := w; layer != nil; layer = layer.inner {
		var ok bool
		if b, ok = layer.cutPrefix(b); !ok {
			return record.Line{}, record.ErrNoLine
		}
		source = append(source, layer.source...)
		innermost = layer
	}

	switch innermost.kind {
	case wrapperRecords:
		return w.decoderFor(source).Decode(innermost.format, b)
	case wrapperTimestamp, wrapperJournal:
		innermost.header.readTime = ref
		if at, ok := innermost.headers.timestamps.parse(&innermost.header); ok {
			return w.decoderFor(source).Add(record.Output(at, b))
		}
	}
	return record.Line{Text: b, RefTime: ref}, nil
}

// decoderFor returns the Decoder for the lines of one file or container.
func (w *Unwrapper) decoderFor(source []byte) *record.Decoder {
	if w.decoders == nil {
		w.decoders = map[string]*record.Decoder{}
	}

	d := w.decoders[string(source)]
	if d == nil {
		d = record.NewDecoder(record.NewZoneDetector(new(Parser).Timestamp, nil), w.options)
		w.decoders[string(source)] = d
	}
	return d
}

// cutPrefix removes the prefix of w's own kind from a line.
func (w *Unwrapper) cutPrefix(b []byte) ([]byte, bool) {
	switch w.kind {
	case wrapperGrep:
		return w.unwrapGrep(w.headers.removeColor(b))
	case wrapperCompose:
		return w.unwrapCompose(w.headers.removeColor(b))
	case wrapperTimestamp:
		return w.unwrapTimestamp(b)
	case wrapperJournal:
		w.header = header{}
		if !w.headers.parse(b, &w.header) || !bytes.Equal(w.header.tag, w.name) {
			return nil, false
		}
		return w.prependTimestamp(w.header.timestamp, w.header.msg), true
	case wrapperIndent:
		return bytes.CutPrefix(b, w.name)
	}
	return b, true
}

func (w *Unwrapper) unwrapCompose(b []byte) ([]byte, bool) {
	// Container names are padded, so the | is in the same column on every line.
	if len(b) < w.separatorColumn {
		return nil, false
	}

	name, padding, _ := cut(b[:w.separatorColumn], " ")
	if len(name) == 0 || len(bytes.TrimLeft(padding, " ")) > 0 {
		return nil, false
	}

	w.source = name
	return cutPrefix(b[w.separatorColumn:], "| ")
}

func (w *Unwrapper) unwrapGrep(b []byte) ([]byte, bool) {
	if w.hasFileName {
		n := fileNameLen(b)
		if n == 0 {
			return nil, false
		}
		w.source = b[:n]
		b = b[n+1:]
	}

	if w.hasLineNumber {
		return cutLineNumber(b)
	}
	return b, true
}

// cutLineNumber removes a leading "NUMBER:".
func cutLineNumber(b []byte) (rest []byte, ok bool) {
	number, rest := cutLeading(b, isDigit, 10)
	rest, ok = cutPrefix(rest, ":")
	return rest, ok && len(number) > 0
}

// fileNameLen returns the length of a leading file name that is followed by a colon, or 0 if there is none.
func fileNameLen(b []byte) int {
	isFileNameByte := func(c byte) bool { return isHostByte(c) || strings.IndexByte("/+@=,~%#", c) >= 0 }
	n := countLeading(b, isFileNameByte, 1024)
	if !hasPrefix(b[n:], ":") {
		return 0
	}
	return n
}

// unwrapTimestamp removes a container engine's "YYYY-MM-DDTHH:MM:SS.fffffffff{Z|+hh:mm} ". The fraction has up to nine
// digits.
func (w *Unwrapper) unwrapTimestamp(b []byte) ([]byte, bool) {
	timestamp, rest, _ := cutSpace(b)
	if !matchesLayout(timestamp, "??????????T?????????") || len(timestamp) > maxTimestampLen {
		return nil, false
	}

	w.header = header{timestampKind: timestampISO, timestamp: timestamp}
	_, ok := w.headers.timestamps.parse(&w.header)
	return rest, ok
}

// prependTimestamp adds journalctl's timestamp to a "tag[pid]: message" line and to the line of a format,
// because some containers log without one.
func (w *Unwrapper) prependTimestamp(timestamp, line []byte) []byte {
	if len(timestamp) == 0 {
		return line
	}

	word, _, _ := cutSpace(line)
	tag, _, ok := cut(word, "[")
	tagged := ok && hasSuffix(word, "]:") && mtaForTag(tag) != Auto
	if !tagged && !isFormatLine(w.headers.removeColor(line), w.patterns) {
		return line
	}

	w.lineBuf = fmt.Appendf(w.lineBuf[:0], "%s %s", timestamp, line)
	return w.lineBuf
}
