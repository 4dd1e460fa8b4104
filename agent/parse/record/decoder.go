package record

import (
	"bytes"
	"cmp"
	"errors"
	"regexp"
	"time"

	"github.com/valyala/fastjson"

	"github.com/mxshield/mxshield/agent/parse/format"
)

// These errors are the reasons why a record yields no line. All but ErrNoLine should be reported to the operator.
var (
	ErrNoLine    = errors.New("no log line")
	ErrDamaged   = errors.New("ignoring records that are too long or malformed")
	ErrUntrusted = errors.New("ignoring the journal records of regular users, " +
		"and those of containers unless the log has only one container's")
	ErrForgeable = errors.New("ignoring Dovecot's logins, " +
		"because any client can forge them through nginx's lines in the same output")
)

const (
	maxLineLen = 64 << 10 // length in bytes to which joined lines are truncated
	// fragmentTimeout is how long to wait for the rest of a line. A container engine writes all fragments at once.
	fragmentTimeout = 10 * time.Second
	firstRegularUID = 1000 // lower UIDs belong to system users
)

// A Line is a decoded log line.
type Line struct {
	Text []byte
	// RefTime is the reference time for parsing Text. It is the time of the record, in the time zone of the timestamp
	// in Text, so it supplies the year and the zone if that timestamp lacks them.
	RefTime time.Time
}

// Options describes the source of the records. The zero value is valid.
type Options struct {
	// Program is the syslog tag for a container's lines that have none. The default is the container's name, if the
	// records have it.
	Program string
	// Trusted means that the journal records were selected by their sender, so that Decode need not check it.
	Trusted bool
}

// A Decoder converts the records of one log, in order, into lines. It is not safe for concurrent use.
//
// A record can be a whole line or a fragment, because container engines split long lines. Fragments are joined by
// stream, which is the standard output or standard error of a container. For example, these CRI records
//
//	2026-12-10T08:00:00Z stdout P login failed for
//	2026-12-10T08:00:00Z stdout F  bob from 192.0.2.1
//
// yield ErrNoLine and then one line. That line has no timestamp of its own, so it gets a syslog header:
//
//	2026-12-10T08:00:00.000000Z localhost container: login failed for bob from 192.0.2.1
type Decoder struct {
	Options
	zones *ZoneDetector

	pending   map[string]*partialLine // incomplete lines, by stream
	forgeable map[string]bool         // streams to which nginx's mail proxy writes

	// These fields are set by trackContainer.
	sawJournal   bool   // a journal record has been decoded
	container    string // the container from which all journal records have come so far, if there is one
	containerUID int64

	// These fields are reused for each line.
	json             fastjson.Parser
	textBuf, lineBuf []byte
}

// A partialLine is a line whose last fragment has not arrived. A fragment must never be parsed as a line of its own,
// because a client may control its first bytes.
type partialLine struct {
	text      []byte
	startedAt time.Time
	discarded bool // a fragment is missing, so the others are dropped too
}

// NewDecoder returns a Decoder that detects the time zones of a container's timestamps with zones.
func NewDecoder(zones *ZoneDetector, o Options) *Decoder {
	return &Decoder{Options: o, zones: zones, pending: map[string]*partialLine{}, forgeable: map[string]bool{}}
}

// Decode parses a record, which has no line terminator, and passes it to Add. The format must not be Plain.
func (d *Decoder) Decode(f Format, b []byte) (Line, error) {
	if len(b) == 0 {
		return Line{}, ErrNoLine
	}

	r, ok := d.parse(f, b)
	if !ok {
		// The record may have been a fragment, which the next record of either stream would continue.
		d.pending["stdout"] = &partialLine{discarded: true}
		d.pending["stderr"] = &partialLine{discarded: true}
		return Line{}, ErrDamaged
	}

	if f == Journal && !d.Trusted {
		d.trackContainer(&r)
		if !d.trusts(&r) {
			return Line{}, ErrUntrusted
		}
	}
	return d.Add(r)
}

func (d *Decoder) parse(f Format, b []byte) (Record, bool) {
	switch f {
	case Docker:
		return parseDocker(&d.json, b)
	case CRI:
		return parseCRI(b)
	}
	return ParseJournal(b)
}

// trusts reports whether to use a journal record although the mail server's user and container are unknown. Any local
// user can write records with any tag or container name, and clients can inject lines into the output of other
// containers. A container's output therefore counts only while the log has no records of another trusted source.
func (d *Decoder) trusts(r *Record) bool {
	isSystemService := r.UID < firstRegularUID && !r.isOutput
	return isSystemService || d.isFromContainer(r)
}

// trackContainer remembers the container of the first journal record. It forgets it for good at the first record of
// another source that runs as a system user or as the container's user (a regular user if the container is rootless).
func (d *Decoder) trackContainer(r *Record) {
	if !d.sawJournal && r.fromEngine {
		d.container = r.container
		d.containerUID = r.UID
	}
	d.sawJournal = true

	isTrustedUser := r.UID < firstRegularUID || r.UID == d.containerUID
	if isTrustedUser && !d.isFromContainer(r) {
		d.container = ""
	}
}

// isFromContainer reports whether r is output of the container that trackContainer has remembered.
func (d *Decoder) isFromContainer(r *Record) bool {
	return r.fromEngine && r.UID == d.containerUID && r.container == d.container
}

// Add returns the line that r completes, which is valid until the next call. The caller must trust the sender of r. If
// there is no line, the error is one of this package's.
func (d *Decoder) Add(r Record) (Line, error) {
	text, isComplete := d.join(&r)

	// Give up on the lines whose next fragment is overdue.
	for _, p := range d.pending {
		p.discarded = p.discarded || r.Time.Sub(p.startedAt) > fragmentTimeout
	}

	switch {
	case r.damaged:
		return Line{}, ErrDamaged
	case !isComplete:
		return Line{}, ErrNoLine
	case !r.isOutput:
		return Line{text, r.Time.In(d.zones.hostLocation)}, nil
	}

	// The line is a container's output, which may have color codes and may lack a timestamp.
	d.textBuf = format.AppendWithoutColor(d.textBuf[:0], text)
	text = Sanitize(d.textBuf)

	if isFromNginxMailProxy(text) {
		d.forgeable[r.stream] = true
	}
	if d.forgeable[r.stream] {
		if bytes.Contains(text, []byte("-login: ")) { // as in Dovecot's "imap-login: "
			return Line{}, ErrForgeable
		}
		return Line{}, ErrNoLine
	}

	if zone, ok := d.zones.detectZone(text, r.Time); ok {
		return Line{text, r.Time.In(zone)}, nil
	}
	return Line{d.addHeader(&r, text), r.Time.In(d.zones.hostLocation)}, nil
}

// join adds r to the incomplete line of its stream, and returns the line if it is now complete.
func (d *Decoder) join(r *Record) (line []byte, isComplete bool) {
	pending := d.pending[r.stream]
	if pending == nil && !r.partial {
		return r.text, true
	}
	if pending == nil {
		pending = &partialLine{startedAt: r.Time}
		d.pending[r.stream] = pending
	}

	pending.discarded = pending.discarded || r.damaged
	room := maxLineLen - len(pending.text)
	pending.text = append(pending.text, r.text[:min(len(r.text), room)]...)
	if r.partial {
		return nil, false
	}

	delete(d.pending, r.stream)
	return pending.text, !pending.discarded
}

// HasPending reports whether the Decoder waits for the rest of a line. A checkpoint must stay before such a line.
func (d *Decoder) HasPending() bool {
	for _, p := range d.pending {
		if !p.discarded {
			return true
		}
	}
	return false
}

// ForgetPending forgets the incomplete lines, because their records will be read again.
func (d *Decoder) ForgetPending() { clear(d.pending) }

// nginxMailProxyLine matches lines such as:
//
//	2026/12/10 08:00:00 [info] 12#12: *7 client 192.0.2.1:50000 connected to 0.0.0.0:993
var nginxMailProxyLine = regexp.MustCompile(
	`^[0-9/]{10} [0-9:]{8} \[info\] \d+#\d+: \*\d+ client (\S+ connected to |login failed: )`)

// isFromNginxMailProxy reports whether a line is from nginx's mail proxy, which makes the rest of its stream forgeable.
//
// nginx logs login names without escaping line breaks. In Mailu's front container, it shares standard error with
// Dovecot, so the name can imitate Dovecot's lines. Ignoring only the lines after a failed login is not enough, because
// a client can make Mailu's log filter remove the line on which the name starts. The line that nginx logs for each new
// connection has no client-controlled text, and it precedes any name.
func isFromNginxMailProxy(line []byte) bool {
	startsWithYear := len(line) > 4 && line[4] == '/' // saves the regular expression for most lines
	return startsWithYear && nginxMailProxyLine.Match(line)
}

var tagWithPID = regexp.MustCompile(`^[\w./-]+\[\d+\]: `)

// addHeader completes the syslog header of a container's line that has no timestamp. Package maillog recognizes a
// generated tag by the layout of the header.
func (d *Decoder) addHeader(r *Record, text []byte) []byte {
	b := appendTimeAndHost(d.lineBuf[:0], r.Time, "")
	if !tagWithPID.Match(text) {
		b = appendWord(b, cmp.Or(d.Program, r.container, "container"), maxTagLen)
		b = append(b, ": "...)
	}

	d.lineBuf = append(b, text...)
	return d.lineBuf
}
