package notify

import (
	"crypto/rand"
	"strings"
	"time"
	"unicode"
)

// The values of Message.State.
const (
	StateBegins = "begins" // the message reports new alerts
	StateEnds   = "ends"   // the message reports that alerts are resolved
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
	maxLineLength        = 400
	maxSubjectLength     = 120 // of an alert's own subject
	maxFullSubjectLength = 200 // of a message's subject, which adds to that of the alert
	maxNodeLength        = 64  // of the name of this host
	maxReplyLength       = 200 // of a reply from a server or program
)

// Sanitize converts s, which may be untrusted, to one line of plain text. It removes control and invisible characters
// and truncates the result to maxLength characters.
func Sanitize(s string, maxLength int) string {
	s = strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r), unicode.IsControl(r):
			return ' '
		case r == unicode.ReplacementChar, !unicode.IsPrint(r):
			return -1 // drops the character; Map passes an invalid byte as ReplacementChar
		}
		return r
	}, s)
	s = strings.Join(strings.Fields(s), " ")

	if runes := []rune(s); len(runes) > maxLength {
		return strings.TrimSpace(string(runes[:maxLength-1])) + "…"
	}
	return s
}

// subjectWithNode returns the subject of m after the name of this host, as in "mx1: filtering turned off".
func subjectWithNode(node string, m *Message) string {
	return Sanitize(node, maxNodeLength) + ": " + Sanitize(m.Subject, maxFullSubjectLength)
}
