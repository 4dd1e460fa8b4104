package anomaly

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A suspect is an account with some points, and what an alarm would say about it. An alarm has to name messages that came before it.
type suspect struct {
	kind     maillog.WriterKind
	name     string
	last     time.Time // of its records
	readers  int       // recipients
	strange  int       // to whom nobody here has written before
	results  int       // recipients that got the message or did not
	failed   int
	networks int    // new ones
	hour     uint32 // most recipients in an hour
	usual    uint32 // ... before
	odd      bool
	places   map[string]int // from which a program sent, by recipients
	queue    []string
	to       []uint32 // recipients during the alarm, see Clear
	late     bool     // the alarm came before a restart: what led to it is not known any more
	news     bool     // since Alarms was called
}

const (
	maxSuspects = 1 << 12
	maxPlaces   = 100
	maxQueue    = 2000          // ids of messages that an alarm names
	maxSent     = 200           // ... before it names only those that still wait, which somebody has to delete
	pause       = 6 * time.Hour // after which what an account sends has nothing to do with what it sent before
	fromPoints  = 5             // that make an account a suspect
)

// Alarm says that somebody else seems to use an account.
type Alarm struct {
	Kind  maillog.WriterKind
	Name  string // login, address, local user or web site
	Place string // the folder or the file from which a program sent most of it, if the log says so
	Since time.Time
	Text  string   // what changed
	Queue []string // the mail server's ids of the messages, the oldest first
}

// suspect returns what an alarm would say about a sender. It keeps that only if the sender has some points.
func (b *Detector) suspect(key uint64, s *sender, o *maillog.Outgoing, name string) *suspect {
	x := b.suspects[key]
	if s.Alarmed == 0 && s.sum() < fromPoints {
		delete(b.suspects, key)
		return &suspect{}
	}
	if x != nil && (s.Alarmed != 0 || o.Time.Sub(x.last) < pause) {
		x.last = o.Time
		return x
	}
	if len(b.suspects) >= maxSuspects {
		b.forgetSuspect()
	}
	x = &suspect{kind: o.Writer, name: name, last: o.Time, late: s.Alarmed != 0}
	b.suspects[key] = x
	return x
}

// forgetSuspect makes room for another suspect.
func (b *Detector) forgetSuspect() {
	for k := range b.suspects {
		if a := b.people.find(k); a == nil || a.sender == nil || a.sender.Alarmed == 0 {
			delete(b.suspects, k)
			return
		}
	}
	clear(b.suspects)
}

// note counts a recipient, or what became of him.
func (x *suspect) note(o *maillog.Outgoing, s *sender, first, strange bool) {
	x.news = true
	if first {
		x.readers++
		if s.Alarmed != 0 && len(x.to) < maxQueue {
			x.to = append(x.to, recipientOf(o))
		}
		if place := string(o.Place); place != "" && (x.places[place] > 0 || len(x.places) < maxPlaces) {
			if x.places == nil {
				x.places = map[string]int{}
			}
			x.places[place]++
		}
		if strange {
			x.strange++
		}
	}
	if o.Result != maillog.Deferred && o.Result != maillog.Unwelcome {
		x.results++
	}
	if failsFor(o) {
		x.failed++
	}
	x.networks = max(x.networks, int(s.Today.Tallies[newNet].Is+s.Today.Tallies[moved].Is))
	x.hour = max(x.hour, s.Within)
	usual := s.usual()
	x.usual = usual.Busiest
	x.odd = s.Points[oddHour] > 0
	if strange {
		x.message(string(o.Queue), s.Alarmed != 0 && o.Result == maillog.Deferred)
	}
}

// message notes the id of a message. waits says that it is in the queue during an alarm. Of too many the newest stay.
func (x *suspect) message(id string, waits bool) {
	if id == "" || len(x.queue) >= maxSent && !waits || slices.Contains(x.queue, id) {
		return
	}
	if len(x.queue) >= maxQueue {
		x.queue = slices.Delete(x.queue, 0, 1)
	}
	x.queue = append(x.queue, id)
}

// waits notes that a message is still in the queue, if somebody else uses the account.
func (b *Detector) waits(key uint64, o *maillog.Outgoing) {
	if x := b.suspects[key]; x != nil && b.alarmed(key, uint32(o.Time.Unix())) != nil && !b.written.known(recipientOf(o)) {
		x.message(string(o.Queue), true)
		x.news = true
	}
}

// alarm returns the alarm about a suspect.
func (x *suspect) alarm(s *sender) Alarm {
	return Alarm{Kind: x.kind, Name: x.name, Place: x.place(), Since: time.Unix(int64(s.Alarmed), 0), Text: x.text(s), Queue: slices.Clone(x.queue)}
}

// place returns from where more than half of the mail came.
func (x *suspect) place() string {
	for place, n := range x.places {
		if 2*n > x.readers {
			return place
		}
	}
	return ""
}

// text says what changed.
func (x *suspect) text(s *sender) string {
	if x.late {
		return ""
	}
	list := []string{hint.Count(int(x.hour), "recipient", "recipients") + " in an hour"}
	switch {
	case x.usual > 0:
		list[0] += fmt.Sprintf(", usually up to %d", x.usual)
	default:
		list[0] += " from a new sender"
	}
	if s.Points[stranger] > 0 && x.readers > 0 {
		list = append(list, fmt.Sprintf("%d%% of them new here", 100*x.strange/x.readers))
	}
	if x.failed > 0 && x.results > 0 {
		list = append(list, fmt.Sprintf("%d%% bounced or refused", 100*x.failed/x.results))
	}
	if x.networks > 0 {
		list = append(list, "logins from "+hint.Count(x.networks, "new network", "new networks"))
	}
	if x.odd {
		list = append(list, "at an unusual hour")
	}
	return strings.Join(list, "; ")
}
