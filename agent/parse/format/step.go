package format

import (
	"slices"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

// A Step is the meaning of a line that is no event itself, but affects the later lines of its session. A format file
// names it in place of an event kind.
type Step uint8

// These are the steps.
const (
	NoStep            Step = iota // the line is an event
	SessionLink                   // the line names the client of a session
	AcceptedRecipient             // the server has accepted a recipient, but not yet the message
	Aborted                       // the transaction has ended without an inbound message
	LogLimit                      // the server logs no further rejected recipients of the connection
)

var stepsByName = map[string]Step{
	"session":            SessionLink,
	"accepted_recipient": AcceptedRecipient,
	"aborted":            Aborted,
	"log_limit":          LogLimit,
}

// has reports whether the pattern contains a placeholder.
func (p *pattern) has(field placeholder) bool {
	return slices.ContainsFunc(p.segments, func(s segment) bool { return s.placeholder == field })
}

// validateStep checks that the pattern has the placeholders that its step needs.
func (p *pattern) validateStep() error {
	switch {
	case p.step == SessionLink && !(p.has(fieldSession) && p.has(fieldIP)):
		return errNoClient
	case p.step != NoStep && !p.has(fieldSession):
		return hint.New("mark the ID that the lines of one message share, or else the client's port, with {session}",
			"the pattern does not identify the session")
	case p.step == AcceptedRecipient && !p.has(fieldRecipient):
		return hint.New("mark the accepted address with {recipient}", "the pattern has no recipient")
	}
	return nil
}
