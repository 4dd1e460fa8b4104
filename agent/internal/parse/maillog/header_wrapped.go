package maillog

import (
	"bytes"
	"slices"
	"time"
)

// A Wrap takes off what another program has put around every line of a log that it passed on:
//
//	Grepped      "mail.log:LINE", "mail.log:12:LINE" or "12:LINE"
//	Composed     "postfix-1  | LINE" (docker compose logs, docker service logs)
//	Dated        "2026-03-02T10:00:00.000000000Z LINE" (docker logs -t, kubectl logs --timestamps)
//	CRI          "2026-03-02T10:00:00.000000000Z stdout F LINE" (containerd, CRI-O); with P for F the line goes on
//	DockerJSON   {"log":"LINE\n","stream":"stdout","time":"2026-03-02T10:00:00.000000000Z"} (docker's json-file)
//	JournalJSON  the records of one container (journalctl -o json)
//	Journal      "Mar  2 10:00:00 host NAME[7]: LINE" (journalctl's short forms)
//
// Clients write into the logs of other programs. So a wrapper counts only in its place, and a line without it is no line
// of the log. A live input knows its wrapper. For a file of unknown origin see Wrapping. A Wrap is for one goroutine at a
// time.
type Wrap struct {
	form    Form
	inner   *Wrap
	number  bool   // Grepped: a line number is there
	named   bool   // ... and a file name
	column  int    // Composed: where the | stands
	name    []byte // JournalJSON: the container and its engine's user as they stand in the record; Journal: the tag
	at      []byte // JournalJSON: when the record was written
	json    record
	parts   [2][]byte // the beginning of a line that goes on, of standard output and of errors
	goesOn  [2]bool
	line    []byte // with the engine's stamp in front
	headers headers
}

// Form is what a wrapper looks like.
type Form uint8

// The forms of wrappers.
const (
	Grepped Form = iota
	Composed
	CRI
	Dated
	DockerJSON
	JournalJSON
	Journal
	numForms
)

// maxWhole bounds a line that comes in parts, in bytes.
const maxWhole = 64 << 10

// NewWrap returns one for CRI, Dated or DockerJSON, which need no look at the file.
func NewWrap(f Form) *Wrap { return &Wrap{form: f} }

// Wrapping finds out what is around the lines of a file that begins with head; nil if nothing is. All lines must have the
// same wrapper, and a mail server's lines must be inside. There may be one wrapper in another. With whole, head is the
// entire file; else its last line may be cut.
func Wrapping(head []byte, whole bool) *Wrap {
	var lines [][]byte
	for l := range bytes.Lines(head) {
		if l[len(l)-1] != '\n' && !whole {
			break
		}
		if l = bytes.TrimRight(l, "\r\n"); len(l) > 0 && !has(l, "-- ") && string(l) != "--" && !has(l, "Attaching to ") {
			lines = append(lines, l)
		}
	}
	return wrapping(lines, 3)
}

func wrapping(lines [][]byte, depth int) *Wrap {
	if len(lines) == 0 || depth == 0 {
		return nil
	}
	for f := range numForms {
		w := NewWrap(f)
		if !w.learn(lines[0]) {
			continue
		}
		inner := make([][]byte, 0, len(lines))
		for _, l := range lines {
			c, ok := w.Line(l)
			if !ok && !w.waits() {
				inner = nil
				break
			}
			if ok {
				inner = append(inner, slices.Clone(c))
			}
		}
		if len(inner) > 0 && w.plausible(lines) {
			if w.inner = wrapping(inner, depth-1); w.inner != nil || w.logged(inner) {
				w.parts, w.goesOn = [2][]byte{}, [2]bool{}
				return w
			}
		}
	}
	return nil
}

// plausible says that the wrapper is not itself the header of the log, or a part of it.
func (w *Wrap) plausible(lines [][]byte) bool {
	switch w.form {
	case Grepped:
		_, headers := w.count(lines)
		return headers == 0
	case Dated, Journal:
		servers, _ := w.count(lines)
		return servers == 0
	}
	return true
}

// logged says that the lines of a mail server are inside. What grep found has a header in every line. Journal is also
// what every program of a host writes: in a container with a mail server most lines have a header inside, but in the log
// of a web server only those that a client has forged.
func (w *Wrap) logged(inner [][]byte) bool {
	servers, headers := w.count(inner)
	switch w.form {
	case Grepped:
		return servers > 0 && headers == len(inner)
	case Journal:
		return servers > 0 && 2*headers > len(inner)
	}
	return servers > 0
}

// count returns how many lines have a header, and how many of these are from a mail server.
func (w *Wrap) count(lines [][]byte) (servers, headers int) {
	for _, l := range lines {
		var h header
		if w.headers.read(l[:len(l):len(l)], &h) {
			if headers++; h.mta != Auto || h.role.mta != Auto {
				servers++
			}
		}
	}
	return servers, headers
}
func (w *Wrap) waits() bool { return w.goesOn[0] || w.goesOn[1] }

// learn reads the first line: what it has, all others must have too.
func (w *Wrap) learn(b []byte) bool {
	switch w.form {
	case Grepped:
		n := run(b, aDigit, 10)
		w.number = n > 0 && n < len(b) && b[n] == ':'
		if w.named = !w.number; w.named {
			if b = b[fileName(b):]; len(b) > 0 {
				n = run(b[1:], aDigit, 10)
				w.number = n > 0 && n+1 < len(b) && b[n+1] == ':'
			}
		}
	case Composed:
		w.column = bytes.Index(b[:min(len(b), 128)], []byte(" | ")) + 1
		return w.column > 0
	case JournalJSON:
		r, ok := readContainer(b)
		w.name = slices.Concat(r.name, r.uid)
		return ok
	case Journal:
		var h header
		if b[0] == '{' || !w.headers.read(b, &h) || len(h.tag) == 0 {
			return false
		}
		w.name = slices.Clone(h.tag)
	}
	return true
}

// Line returns what is inside the wrapper. It is valid until the next call. It is false for a line without the wrapper,
// and for one that goes on.
func (w *Wrap) Line(b []byte) ([]byte, bool) {
	b, ok := w.unwrap(b)
	if ok && w.inner != nil {
		return w.inner.Line(b)
	}
	return b, ok
}

func (w *Wrap) unwrap(b []byte) ([]byte, bool) {
	switch w.form {
	case Grepped:
		return w.grepped(b)
	case Composed:
		// The names are padded: the | of all lines stand below each other.
		n := blank(b[:min(len(b), w.column)])
		if len(b) < w.column+2 || n == 0 || len(bytes.TrimLeft(b[n:w.column], " ")) > 0 {
			return nil, false
		}
		return cut(b[w.column:], "| ")
	case Dated:
		_, b, ok := w.engineStamp(b)
		return b, ok
	case CRI:
		return w.cri(b)
	case DockerJSON:
		return w.dockerJSON(b)
	case JournalJSON:
		return w.journalJSON(b)
	}
	var h header
	if !w.headers.read(b[:len(b):len(b)], &h) || !bytes.Equal(h.tag, w.name) {
		return nil, false
	}
	return h.msg, true
}

func (w *Wrap) grepped(b []byte) ([]byte, bool) {
	if w.named {
		n := fileName(b)
		if n == 0 {
			return nil, false
		}
		b = b[n+1:]
	}
	if w.number {
		n := run(b, aDigit, 10)
		if n == 0 || n == len(b) || b[n] != ':' {
			return nil, false
		}
		b = b[n+1:]
	}
	return b, true
}

// fileName is the length of a file's name at the start of b, with a colon behind it; 0 if there is none.
func fileName(b []byte) int {
	n := 0
	for n < len(b) && n < 1024 && (isHost(b[n]) || bytes.IndexByte([]byte("/+@=,~%#"), b[n]) >= 0) {
		n++
	}
	if n == len(b) || b[n] != ':' {
		return 0
	}
	return n
}

// engineStamp reads "YYYY-MM-DDTHH:MM:SS.fffffffff{Z|+hh:mm} " as container engines write it. It may have nine digits of
// a second.
func (w *Wrap) engineStamp(b []byte) (stamp, rest []byte, ok bool) {
	stamp, rest, ok = cutSpace(b)
	if !ok || len(stamp) < len("YYYY-MM-DDTHH:MM:SSZ") || len(stamp) > len("YYYY-MM-DDTHH:MM:SS.fffffffff+hh:mm") || stamp[10] != 'T' {
		return nil, nil, false
	}
	_, ok = w.headers.clock.split(stamp, len("YYYY-MM-DDTHH:MM:SS"), time.Time{})
	return stamp, rest, ok
}

// cri reads "STAMP {stdout|stderr} {F|P}[:TAG...] LINE".
func (w *Wrap) cri(b []byte) ([]byte, bool) {
	stamp, b, ok := w.engineStamp(b)
	if !ok {
		return nil, false
	}
	stream := 0
	if c, ok := cut(b, "stderr "); ok {
		b, stream = c, 1
	} else if b, ok = cut(b, "stdout "); !ok {
		return nil, false
	}
	tags, line, _ := bytes.Cut(b, []byte(" "))
	if len(tags) == 0 || tags[0] != 'F' && tags[0] != 'P' || len(tags) > 1 && tags[1] != ':' {
		return nil, false
	}
	return w.join(stream, stamp, line, tags[0] == 'P')
}

// join puts a line together that came in parts. The later parts begin anywhere in the text of a client, so they are never
// lines of their own.
func (w *Wrap) join(stream int, stamp, b []byte, goesOn bool) ([]byte, bool) {
	rest, before := &w.parts[stream], w.goesOn[stream]
	if w.goesOn[stream] = goesOn; !goesOn && !before {
		return w.dated(stamp, b), true
	}
	*rest = append(*rest, b[:min(len(b), maxWhole-len(*rest))]...)
	if goesOn {
		return nil, false
	}
	b, *rest = *rest, (*rest)[:0]
	return w.dated(stamp, b), true
}

// dated puts the engine's stamp in front of "tag[pid]: message". Some containers write their lines without a time.
func (w *Wrap) dated(stamp, line []byte) []byte {
	word, _, _ := cutSpace(line)
	tag, _, ok := bytes.Cut(word, []byte("["))
	if !ok || !bytes.HasSuffix(word, []byte("]:")) || mtaOf(tag) == Auto || len(stamp) == 0 {
		return line
	}
	w.line = append(append(append(w.line[:0], stamp...), ' '), line...)
	return w.line
}

// dockerJSON reads {"log":"LINE\n","stream":"stdout","time":"..."}, maybe with "attrs":{...}. Without the newline the
// line goes on.
func (w *Wrap) dockerJSON(b []byte) ([]byte, bool) {
	var log, at []byte
	stream := 0
	for fields, ok := jsonObject(b); ; {
		if !ok {
			return nil, false
		}
		if len(fields) == 0 {
			break
		}
		var key, value []byte
		if key, value, fields, ok = jsonField(fields); !ok {
			return nil, false
		}
		switch string(key) {
		case `"log"`:
			log = value
		case `"time"`:
			at, _ = plain(value)
		case `"stream"`:
			if string(value) == `"stderr"` {
				stream = 1
			}
		}
	}
	if len(log) == 0 {
		return nil, false
	}
	line, ok := w.json.unpack(log)
	if !ok {
		return nil, false
	}
	return w.join(stream, at, bytes.TrimSuffix(line, []byte("\n")), !endsLine(log))
}

// endsLine says that a JSON string ends in a newline: an n behind a backslash that is not escaped itself.
func endsLine(log []byte) bool {
	b, ok := bytes.CutSuffix(log, []byte(`n"`))
	return ok && (len(b)-len(bytes.TrimRight(b, `\`)))%2 == 1
}

// journalJSON reads the record of a container.
func (w *Wrap) journalJSON(b []byte) ([]byte, bool) {
	r, ok := readContainer(b)
	if uid, same := bytes.CutPrefix(w.name, r.name); !ok || !same || !bytes.Equal(uid, r.uid) {
		return nil, false
	}
	line, ok := w.json.unpack(r.message)
	if !ok {
		return nil, false
	}
	at, _ := microTime(r.at)
	w.at = at.AppendFormat(w.at[:0], time.RFC3339Nano)
	return w.join(0, w.at, line, r.partial)
}

// A containerRecord is what a container engine (dockerd, conmon) wrote into the journal, in pieces of JSON. Any user may
// write a record with the name of a container, but only under his own _UID. So that must be the same in all records.
type containerRecord struct {
	name, uid, message, at []byte
	partial                bool
}

func readContainer(b []byte) (r containerRecord, ok bool) {
	var comm []byte
	fields, ok := jsonObject(b)
	for ok && len(fields) > 0 {
		var key, value []byte
		if key, value, fields, ok = jsonField(fields); !ok {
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
			r.at, _ = plain(value)
		case `"_COMM"`:
			comm = value
		case `"_UID"`:
			r.uid = value
		}
	}
	engine := string(comm) == `"dockerd"` || string(comm) == `"conmon"`
	return r, ok && engine && len(r.name) > 2 && len(r.uid) > 2 && len(r.message) > 0
}
