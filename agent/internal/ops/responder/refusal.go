package responder

import (
	"fmt"
	"strings"
)

// Refusal is what a blocked sender hears.
type Refusal struct {
	// ForGood makes the sender return the mail (550). Otherwise he keeps it and tries again (450).
	ForGood bool
	// Over ends the conversation (421), because the sender is not blocked any more. Some servers keep a connection for their next
	// mail, which would never reach the mail server.
	Over bool
	Text string // plain sentence; what is not printable ASCII becomes a question mark
}

// maxReply is how long a line of a reply may be with its CRLF (RFC 5321 4.5.3.1.5).
const maxReply = 512

// lines returns the reply. A long text takes several lines, which senders put together again.
func (r *Refusal) lines() (out []string) {
	code, status := 450, "4.7.1"
	switch {
	case r.Over:
		code, status = 421, "4.7.0"
	case r.ForGood:
		code, status = 550, "5.7.1"
	}
	const room = maxReply - len("450-4.7.1 \r\n")
	rest := printable(r.Text)
	for len(rest) > room {
		at := strings.LastIndexByte(rest[:room+1], ' ')
		if at <= 0 {
			at = room
		}
		out = append(out, fmt.Sprintf("%d-%s %s", code, status, rest[:at]))
		rest = strings.TrimPrefix(rest[at:], " ")
	}
	return append(out, fmt.Sprintf("%d %s %s", code, status, rest))
}

func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, s)
}
