package notify

import (
	"crypto/rand"
	"strings"
	"time"
	"unicode"
)

// The values of Message.State.
const (
	StateBegins = "begins"
	StateEnds   = "ends"
	StateReport = "report" // an informational message: the weekly summary or a test
)

// Message is a notification for an operator or a program.
type Message struct {
	ID          string    `json:"id"` // random, and unchanged across retries
	Time        time.Time `json:"time"`
	Event       string    `json:"event"` // topic name, "week" or "test"
	State       string    `json:"state"`
	NeedsAction bool      `json:"act"` // an operator has to take action
	Subject     string    `json:"subject"`
	Lines       []string  `json:"lines"`
	InReplyTo   string    `json:"follows,omitempty"` // ID of the message that first reported the alert
	Args        []string  `json:"args,omitempty"`    // command-line arguments, used only for hooks
}

// Text returns the message body.
func (m *Message) Text() string { return strings.Join(m.Lines, "\n") + "\n" }

// NewID returns a random identifier, such as that of a message.
func NewID() string { return strings.ToLower(rand.Text()) }

// These length limits are in characters.
const (
	maxLineLength    = 400
	maxSubjectLength = 120
)

// Sanitize converts s, which may be untrusted, to one line of plain text. It removes control and invisible characters
// and truncates the result to max characters.
func Sanitize(s string, max int) string {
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

// subjectWithNode returns the subject of m, prefixed with the node name.
func subjectWithNode(node string, m *Message) string {
	return Sanitize(node, 64) + ": " + Sanitize(m.Subject, 200)
}
