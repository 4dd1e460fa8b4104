package responder

import (
	"fmt"
	"strings"
)

// Rejection is the SMTP reply to a blocked sender.
type Rejection struct {
	// Permanent selects a 550 reply, which bounces the message. Otherwise the reply is 450 and the sender retries.
	Permanent bool
	// Unblocked is true if the sender is no longer blocked. It selects a 421 reply, which ends the session. Otherwise
	// some MTAs would reuse the connection for their next message, which would then never reach the real mail server.
	Unblocked bool
	Text      string // explanation; characters outside printable ASCII become question marks
}

// maxReplyLength is the maximum length of a reply line, including CRLF (RFC 5321, section 4.5.3.1.5).
const maxReplyLength = 512

// lines formats the reply. Long text is wrapped into a multiline reply, which the sender reassembles:
//
//	450-4.7.1 mx.example.org has blocked mail from ...
//	450 4.7.1 for help: ...
func (r *Rejection) lines() (lines []string) {
	code := 450
	status := "4.7.1"
	switch {
	case r.Unblocked:
		code = 421
		status = "4.7.0"
	case r.Permanent:
		code = 550
		status = "5.7.1"
	}

	const maxText = maxReplyLength - len("450-4.7.1 \r\n")
	rest := toPrintableASCII(r.Text)
	for len(rest) > maxText {
		// Break at the last space that fits, or else within the word.
		end := strings.LastIndexByte(rest[:maxText+1], ' ')
		if end <= 0 {
			end = maxText
		}
		lines = append(lines, fmt.Sprintf("%d-%s %s", code, status, rest[:end]))
		rest = strings.TrimPrefix(rest[end:], " ")
	}
	return append(lines, fmt.Sprintf("%d %s %s", code, status, rest))
}

func toPrintableASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, s)
}
