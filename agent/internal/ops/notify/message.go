package notify

import (
	"crypto/rand"
	"strings"
	"time"
	"unicode"
)

// The values of Message.State.
const (
	Begins = "begins"
	Ends   = "ends"
	Report = "report" // nothing begins or ends: the weekly page, a test
)

// Message is what people or programs are told.
type Message struct {
	ID      string    `json:"id"` // random; the same at each try
	Time    time.Time `json:"time"`
	Event   string    `json:"event"` // name of the topic, "week" or "test"
	State   string    `json:"state"`
	Act     bool      `json:"act"` // somebody has to do something
	Subject string    `json:"subject"`
	Lines   []string  `json:"lines"`
	Follows string    `json:"follows,omitempty"` // ID of the message that told of the beginning
	Args    []string  `json:"args,omitempty"`    // for a hook, which gets nothing else
}

// Text returns the body.
func (m *Message) Text() string { return strings.Join(m.Lines, "\n") + "\n" }

func newID() string { return strings.ToLower(rand.Text()) }

// Bounds in characters.
const (
	maxLine    = 400
	maxSubject = 120
)

// Clean makes one line of plain text of s. Parts of it may come from strangers: so control characters and those that nobody sees go,
// and at most max characters stay.
func Clean(s string, max int) string {
	s = strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r), unicode.IsControl(r):
			return ' '
		case r == unicode.ReplacementChar, !unicode.IsPrint(r):
			return -1
		}
		return r
	}, strings.ToValidUTF8(s, ""))
	s = strings.Join(strings.Fields(s), " ")
	if r := []rune(s); len(r) > max {
		return strings.TrimSpace(string(r[:max-1])) + "…"
	}
	return s
}

// subjectOf says first which host it is about.
func subjectOf(node string, m *Message) string { return Clean(node, 64) + ": " + Clean(m.Subject, 200) }
