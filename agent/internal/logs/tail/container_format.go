package tail

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// A lineFormat is the wrapper, such as a JSON object, that a container runtime puts around each log line. It is
// detected once, from the start of a file. Later lines that look like a different format are not unwrapped, because a
// client could have forged them.
type lineFormat uint8

const (
	formatPlain lineFormat = iota // plain lines without a container runtime's wrapper
	// formatDockerJSON is the format of Docker's json-file driver:
	//
	//	{"log":"LINE\n","stream":"stdout","time":"2026-12-10T08:00:00.123456789Z"}
	formatDockerJSON
	// formatCRI is the format of Kubernetes and of podman's k8s-file driver:
	//
	//	2026-12-10T08:00:00.123456789Z stdout F LINE
	formatCRI
)

// detectLineFormat returns the line format of a file that starts with head.
func detectLineFormat(head []byte) lineFormat {
	if bytes.HasPrefix(head, []byte(`{"log":"`)) {
		return formatDockerJSON
	}
	if _, ok := parseCRIRecord(head); ok {
		return formatCRI
	}
	return formatPlain
}

// A containerRecord is a line, or a fragment of a line, from a container log.
type containerRecord struct {
	writtenAt time.Time // time at which the container wrote the record
	stream    string    // "stdout" or "stderr"
	text      []byte
	partial   bool // the line continues in the next record of the same stream
}

// decode parses one line of a container log file.
func (w lineFormat) decode(line []byte) (containerRecord, bool) {
	if w == formatCRI {
		return parseCRIRecord(line)
	}
	var r struct {
		Log, Stream string
		Time        time.Time
	}
	if json.Unmarshal(line, &r) != nil || r.Time.IsZero() {
		return containerRecord{}, false
	}
	text, whole := bytes.CutSuffix([]byte(r.Log), []byte("\n"))
	return containerRecord{writtenAt: r.Time, stream: r.Stream, text: text, partial: !whole}, true
}

// parseCRIRecord parses "TIME STREAM TAGS LINE", the CRI logging format. Tags are separated by colons. The first tag is
// F for a complete line or its last fragment, and P for a partial line.
func parseCRIRecord(line []byte) (containerRecord, bool) {
	var f [3][]byte
	for i := range f {
		var ok bool
		if f[i], line, ok = bytes.Cut(line, []byte(" ")); !ok {
			return containerRecord{}, false
		}
	}
	stream, tag := string(f[1]), f[2][:min(len(f[2]), 1)]
	at, err := time.Parse(time.RFC3339Nano, string(f[0]))
	if err != nil || stream != "stdout" && stream != "stderr" || string(tag) != "F" && string(tag) != "P" {
		return containerRecord{}, false
	}
	return containerRecord{writtenAt: at, stream: stream, text: line, partial: string(tag) == "P"}, true
}

// lineAssembler reassembles lines that a container runtime has split over several records. A fragment must never be
// parsed as a line of its own, because a mail client may control its first bytes and could forge a log line.
type lineAssembler map[string]*partialLine // keyed by stream

type partialLine struct {
	text      []byte
	startedAt time.Time
	discarded bool // the line is being dropped because one of its fragments is missing
}

// fragmentTimeout is how long to wait for the rest of a line that a container runtime has split. A longer wait is
// unnecessary, because all fragments are written at once.
const fragmentTimeout = 10 * time.Second

// add adds a record and returns the line if it is now complete.
func (j lineAssembler) add(w containerRecord) (line []byte, whole bool) {
	p := j[w.stream]
	if p == nil && !w.partial {
		return w.text, true
	}
	if p == nil {
		p = &partialLine{startedAt: w.writtenAt}
		j[w.stream] = p
	}
	if !p.discarded {
		p.text = append(p.text, w.text[:min(len(w.text), maxLine-len(p.text))]...)
	}
	if w.partial {
		return nil, false
	}
	delete(j, w.stream)
	return p.text, !p.discarded
}

// discard drops the incomplete line of a stream (stdout or stderr), including the fragments that are still to come.
// Callers also use it after an unparsable record, which may have been a fragment.
func (j lineAssembler) discard(stream string) {
	p := j[stream]
	if p == nil {
		p = &partialLine{}
		j[stream] = p
	}
	p.text, p.discarded = nil, true
}

// hasPending reports whether any line is incomplete. It discards lines that have been incomplete for longer than
// fragmentTimeout.
func (j lineAssembler) hasPending(now time.Time) bool {
	wait := false
	for stream, p := range j {
		if !p.discarded && now.Sub(p.startedAt) > fragmentTimeout {
			j.discard(stream)
		}
		wait = wait || !p.discarded
	}
	return wait
}

// containerLine converts text that a container wrote at the given time into a log line, and returns the time zone of
// its timestamp. Color codes are removed. Text without a timestamp gets a syslog header that names the container's
// program; package maillog recognizes that header by its layout.
func (z *zoneDetector) containerLine(text []byte, at time.Time, program string) ([]byte, *time.Location) {
	if format.HasColor(text) {
		text = format.AppendWithoutColor(text[:0], text)
	}
	text = cleanDatagram(text)
	if z.parseTimestamp != nil {
		if _, ok := z.parseTimestamp(text, at); ok {
			z.arrival = arrival{writtenAfter: at, readAt: at}
			return text, z.zoneForLine(text)
		}
	}
	line := at.UTC().AppendFormat(make([]byte, 0, len(text)+64), "2006-01-02T15:04:05.000000Z07:00")
	line = append(line, " localhost "...)
	line = appendWord(line, program, "container", maxIdentLen)
	line = append(line, ": "...)
	return append(line, text...), z.hostLocation
}
