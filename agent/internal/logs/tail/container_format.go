package tail

import (
	"bytes"
	"encoding/json"
	"time"
)

// A wrapping is what a container's log has around each line. It is the same in the whole file, so the beginning of the file shows
// it. No other one is taken off, because a client may write text that looks like one.
type wrapping uint8

const (
	bare       wrapping = iota // the line itself
	dockerJSON                 // {"log":"LINE\n","stream":"stdout","time":"2026-12-10T08:00:00.123456789Z"}: Docker's driver json-file
	criLog                     // 2026-12-10T08:00:00.123456789Z stdout F LINE: Kubernetes, and podman's k8s-file
)

// wrappingOf returns the wrapping in a file that begins with head.
func wrappingOf(head []byte) wrapping {
	if bytes.HasPrefix(head, []byte(`{"log":"`)) {
		return dockerJSON
	}
	if _, ok := criRecord(head); ok {
		return criLog
	}
	return bare
}

// A wrapped line, or a piece of one.
type wrapped struct {
	at     time.Time // when the container wrote it
	stream string    // stdout or stderr
	text   []byte
	more   bool // the line goes on in the next record of the stream
}

// open takes the wrapping off a line.
func (w wrapping) open(line []byte) (wrapped, bool) {
	if w == criLog {
		return criRecord(line)
	}
	var r struct {
		Log, Stream string
		Time        time.Time
	}
	if json.Unmarshal(line, &r) != nil || r.Time.IsZero() {
		return wrapped{}, false
	}
	text, whole := bytes.CutSuffix([]byte(r.Log), []byte("\n"))
	return wrapped{at: r.Time, stream: r.Stream, text: text, more: !whole}, true
}

// criRecord reads "TIME STREAM TAGS LINE" (CRI logging format). Colons separate the tags. The first one is F for a whole line or
// the end of one, and P for a piece.
func criRecord(line []byte) (wrapped, bool) {
	var f [3][]byte
	for i := range f {
		var ok bool
		if f[i], line, ok = bytes.Cut(line, []byte(" ")); !ok {
			return wrapped{}, false
		}
	}
	stream, tag := string(f[1]), f[2][:min(len(f[2]), 1)]
	at, err := time.Parse(time.RFC3339Nano, string(f[0]))
	if err != nil || stream != "stdout" && stream != "stderr" || string(tag) != "F" && string(tag) != "P" {
		return wrapped{}, false
	}
	return wrapped{at: at, stream: stream, text: line, more: string(tag) == "P"}, true
}

// joiner joins lines that come in pieces. A piece must never count as a line, because a client may have written its beginning.
type joiner map[string]*joining // by stream

type joining struct {
	text  []byte
	since time.Time
	lost  bool // a piece of this line is missing
}

// joinPatience is how long the next piece of a line may take. The container wrote them all at once.
const joinPatience = 10 * time.Second

// add returns a line once it is whole.
func (j joiner) add(w wrapped) (line []byte, whole bool) {
	p := j[w.stream]
	if p == nil && !w.more {
		return w.text, true
	}
	if p == nil {
		p = &joining{since: w.at}
		j[w.stream] = p
	}
	if !p.lost {
		p.text = append(p.text, w.text[:min(len(w.text), maxLine-len(p.text))]...)
	}
	if w.more {
		return nil, false
	}
	delete(j, w.stream)
	return p.text, !p.lost
}

// lose drops the unfinished line of a stream, and its rest when that comes. It is also called when a record cannot be read, which
// may have been a piece.
func (j joiner) lose(stream string) {
	p := j[stream]
	if p == nil {
		p = &joining{}
		j[stream] = p
	}
	p.text, p.lost = nil, true
}

// waits says whether there is an unfinished line. One without a new piece for joinPatience is dropped.
func (j joiner) waits(now time.Time) bool {
	wait := false
	for stream, p := range j {
		if !p.lost && now.Sub(p.since) > joinPatience {
			j.lose(stream)
		}
		wait = wait || !p.lost
	}
	return wait
}

// inner makes a log line of what a container wrote at a time, and returns the time zone of its stamp. Text without a header gets
// one with the name of the program that the container runs.
func (z *zones) inner(text []byte, at time.Time, program string) ([]byte, *time.Location) {
	text = cleanDatagram(text)
	if z.stamp != nil {
		if _, ok := z.stamp(text, at); ok {
			z.arrived = arrival{since: at, read: at}
			return text, z.of(text)
		}
	}
	line := at.UTC().AppendFormat(make([]byte, 0, len(text)+64), "2006-01-02T15:04:05.000000Z07:00")
	line = append(line, " localhost "...)
	line = appendWord(line, program, "container", identMax)
	line = append(line, ": "...)
	return append(line, text...), z.host
}
