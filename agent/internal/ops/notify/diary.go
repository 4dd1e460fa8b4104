package notify

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// Topic is a kind of trouble. A message is about one topic.
type Topic struct {
	Name    string // for programs: one word
	Subject string // what is wrong, without a verb: "own address on a DNS list"
	Act     bool   // somebody has to do something
	After   time.Duration
	Once    bool   // it happens, and has no end that is worth a message
	Shared  bool   // other members of the cluster see the same: one message of them is enough
	Does    string // what mxshield does by itself meanwhile
	Command string // shows or mends it
}

// Trouble is something that is wrong now.
type Trouble struct {
	Topic   *Topic
	Key     string    // names it within the topic, as long as it lasts
	Text    string    // what is wrong
	Cure    string    // what to do about just this one
	Subject string    // in place of that of the topic
	Since   time.Time // zero: now
}

const (
	calm       = 30 * time.Minute // a trouble that is away for so long is over
	pause      = time.Hour        // between two messages that begin about one topic; it doubles with each, up to a day
	day        = 24 * time.Hour
	maxRecords = 1000
	maxTexts   = 3 // troubles that a message names
)

// diary knows which troubles people were told of. It makes one message of all that begins at a time, and one of all that ends.
type diary struct {
	Records map[string]*record `json:"records,omitempty"`
	Pauses  map[string]*rest   `json:"pauses,omitempty"` // by topic
}

// record is a trouble of the present or of the last day.
type record struct {
	Topic   string    `json:"topic"`
	Text    string    `json:"text"`
	Cure    string    `json:"cure,omitempty"`
	Subject string    `json:"subject,omitempty"`
	Since   time.Time `json:"since"`
	Message string    `json:"message,omitempty"` // ID of the one that told of it
	Ended   time.Time `json:"ended,omitzero"`
	Again   int       `json:"again,omitempty"` // how often it came back within a day
	Once    bool      `json:"once,omitempty"`
	Mark    uint32    `json:"mark,omitempty"` // of a shared trouble

	alone time.Time // since when no other member tells people of it, after one did
	away  time.Time // since when it is not seen. This is not stored: an agent that has just started has not seen all yet
}

type rest struct {
	Told time.Time     `json:"told"`
	For  time.Duration `json:"for"`
}

// takeOver is how long a trouble lasts after the member that told of it does not see it any more, until this one tells. An address may be
// asked about once an hour.
const takeOver = time.Hour

// leave leaves a trouble to another member that has told people of it, as long as that one does not call it over.
func (r *record) leave(now time.Time, others Others) {
	told := r.Mark != 0 && others.Told[r.Mark]
	switch {
	case told && r.Message == "":
		r.Message = byOther
	case told || r.Message != byOther || !r.Ended.IsZero():
		r.alone = time.Time{}
	case r.alone.IsZero() || r.alone.After(now):
		r.alone = now
	case now.Sub(r.alone) >= takeOver+others.Wait:
		r.Message = ""
	}
}

// byOther stands for the ID of a message that another member has sent.
const byOther = "other"

// Others is what the other members of the cluster do for this one.
type Others struct {
	Told map[uint32]bool // the marks of what they told people about
	Wait time.Duration   // how much longer than the first of them this one waits, so that not all speak at once
}

// look compares the troubles of now with those before, and returns the messages.
func (d *diary) look(now time.Time, topics []*Topic, troubles []Trouble, others Others) (list []Message) {
	d.note(now, troubles)
	for _, r := range d.Records {
		r.leave(now, others)
	}
	for _, t := range topics {
		var begun, ended []*record
		after := t.After
		if t.Shared {
			after += others.Wait
		}
		for _, r := range d.Records {
			switch {
			case r.Topic != t.Name:
			case r.Message == "" && (r.away.IsZero() || r.Once) && now.Sub(r.Since) >= after:
				begun = append(begun, r)
			case r.Message != "" && r.Ended.IsZero() && !r.away.IsZero() && now.Sub(r.away) >= r.calm():
				r.Ended = r.away
				if !t.Once && r.Message != byOther {
					ended = append(ended, r)
				}
			}
		}
		inOrder := func(a, b *record) int { return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Text, b.Text)) }
		slices.SortFunc(begun, inOrder)
		slices.SortFunc(ended, inOrder)
		if len(ended) > 0 {
			list = append(list, endMessage(now, t, ended))
		}
		if len(begun) > 0 && d.mayTell(now, t.Name) {
			m := beginMessage(now, t, begun)
			for _, r := range begun {
				r.Message = m.ID
			}
			list = append(list, m)
		}
	}
	return list
}

// note writes down what is there and what is not there any more.
func (d *diary) note(now time.Time, troubles []Trouble) {
	seen := map[string]bool{}
	for i := range troubles {
		seen[d.add(now, &troubles[i])] = true
	}
	for id, r := range d.Records {
		if seen[id] {
			continue
		}
		if r.away.IsZero() || r.away.After(now) {
			r.away = now
		}
		if r.Message == "" && !r.Once && now.Sub(r.away) >= calm || !r.Ended.IsZero() && now.Sub(r.Ended) >= day {
			delete(d.Records, id)
		}
	}
}

// add writes down a trouble, and returns under which name.
func (d *diary) add(now time.Time, t *Trouble) (id string) {
	if d.Records == nil {
		d.Records = map[string]*record{}
	}
	id = t.Topic.Name + " " + t.Key
	since := t.Since
	if since.IsZero() || since.After(now) {
		since = now
	}
	r := d.Records[id]
	switch {
	case r == nil && len(d.Records) >= maxRecords:
		return id
	case r == nil:
		r = &record{Topic: t.Topic.Name, Since: since, Once: t.Topic.Once}
		d.Records[id] = r
	case !r.Ended.IsZero():
		*r = record{Topic: r.Topic, Since: since, Once: r.Once, Again: r.Again + 1}
	}
	if t.Topic.Shared {
		r.Mark = markOf(id)
	}
	r.away, r.Text, r.Cure, r.Subject = time.Time{}, Clean(t.Text, maxLine), Clean(t.Cure, maxLine), Clean(t.Subject, maxSubject)
	return id
}

// goesOn says whether something that a message told of is not over.
func (d *diary) goesOn(message string) bool {
	for _, r := range d.Records {
		if r.Message == message && r.Ended.IsZero() {
			return true
		}
	}
	return false
}

// markOf returns the mark by which members name a shared trouble to each other. It is never 0.
func markOf(id string) uint32 { return max(crc32.ChecksumIEEE([]byte(id)), 1) }

// calm is how long a trouble must be away to be over. If it comes back again and again, that takes longer each time.
func (r *record) calm() time.Duration { return min(calm<<min(r.Again, 10), day) }

// mayTell says whether it is time for the next message about a topic, and notes that there is one.
func (d *diary) mayTell(now time.Time, topic string) bool {
	p := d.Pauses[topic]
	if p == nil {
		if d.Pauses == nil {
			d.Pauses = map[string]*rest{}
		}
		p = &rest{}
		d.Pauses[topic] = p
	}
	since := now.Sub(p.Told)
	switch {
	case since >= 0 && since < p.For:
		return false
	case since < 0 || since >= 2*day:
		p.For = pause
	default:
		p.For = min(2*p.For, day)
	}
	p.Told = now
	return true
}

func beginMessage(now time.Time, t *Topic, list []*record) Message {
	m := Message{ID: newID(), Time: now, Event: t.Name, State: Begins, Act: t.Act, Subject: cmp.Or(list[0].Subject, t.Subject)}
	if len(list) > 1 && list[0].Subject == "" {
		m.Subject += fmt.Sprintf(" (%d)", len(list))
	}
	if t.Act {
		m.Subject = "needs you: " + m.Subject
	}
	m.Lines = append(texts(list, true), "Since "+clock(list[0].Since)+".")
	if t.Does != "" {
		m.Lines = append(m.Lines, t.Does)
	}
	switch {
	case t.Command == "":
	case t.Act:
		m.Lines = append(m.Lines, "See or mend it: "+t.Command)
	default:
		m.Lines = append(m.Lines, "See it: "+t.Command)
	}
	return m
}

func endMessage(now time.Time, t *Topic, list []*record) Message {
	first, last := list[0].Since, list[0].Ended
	for _, r := range list {
		if r.Ended.After(last) {
			last = r.Ended
		}
	}
	lasted := Span(last.Sub(first))
	m := Message{ID: newID(), Time: now, Event: t.Name, State: Ends, Follows: list[0].Message, Subject: fmt.Sprintf("over after %s: %s", lasted, t.Subject)}
	m.Lines = append([]string{fmt.Sprintf("It lasted %s, from %s to %s. There is nothing to do.", lasted, clock(first), clock(last)), "It was:"}, texts(list, false)...)
	return m
}

// texts names the first troubles, with their cures if they are wanted, and counts the others.
func texts(list []*record, cures bool) (lines []string) {
	for _, r := range list[:min(len(list), maxTexts)] {
		lines = append(lines, r.Text)
		if cures && r.Cure != "" {
			lines[len(lines)-1] += " " + r.Cure
		}
	}
	if n := len(list) - maxTexts; n > 0 {
		lines = append(lines, fmt.Sprintf("And %d more.", n))
	}
	return lines
}

// clock writes a time for people, in the time zone of this host.
func clock(t time.Time) string { return t.Local().Format("Mon 2 Jan 15:04 MST") }

// Span writes how long something lasted, with its two largest units.
func Span(d time.Duration) string {
	m := int(d.Round(time.Minute) / time.Minute)
	switch days, hours := m/1440, m/60%24; {
	case m < 1:
		return "less than a minute"
	case m < 60:
		return fmt.Sprintf("%d min", m)
	case days == 0 && m%60 == 0:
		return fmt.Sprintf("%d h", hours)
	case days == 0:
		return fmt.Sprintf("%d h %d min", hours, m%60)
	default:
		return fmt.Sprintf("%s %d h", hint.Count(days, "day", "days"), hours)
	}
}
