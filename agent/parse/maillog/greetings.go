package maillog

import (
	"bytes"
	"slices"
)

// This file recognizes sessions that only greet the server and quit, as those of monitors and account wizards do. They
// are harmless even if the client does not wait for the server's replies.
//
// The log shows what such a client sent, as in postscreen's "PREGREET 20 after 0 from [192.0.2.7]:49152: EHLO
// monitor\r\nQUIT\r\n". The functions here classify that text as a stepKind, which tells eventHolder (held.go) whether
// the protocol error should count.

// wizardGreeting is what Thunderbird's account wizard sends to each SMTP port, with the line end escaped as in a log.
// Its QUIT is a separate write, which is not in the log if the server closes the connection at the EHLO.
const wizardGreeting = `EHLO we-guess.mozilla.org\r\n`

// greetingCommands are the commands that neither send mail nor reveal anything about users.
var greetingCommands = []string{"ehlo", "helo", "noop", "rset", "help", "starttls"}

// startsWithCommand reports whether b begins with a command, given in lower case. No letter or digit may follow.
func startsWithCommand(b []byte, command string) bool {
	return hasPrefixFold(b, command) && !matchesLayout(b[len(command):], "a")
}

// startsWithAnyCommand reports whether b begins with one of the commands.
func startsWithAnyCommand(b []byte, commands ...string) bool {
	return slices.ContainsFunc(commands, func(command string) bool { return startsWithCommand(b, command) })
}

func startsWithGreeting(b []byte) bool { return startsWithAnyCommand(b, greetingCommands...) }

// classifyEarlyInput classifies the text that a client sent without waiting for the server, in which the log has
// escaped the line ends. The result is stepQuit if only greetings precede a QUIT, stepEarlyGreeting or
// stepWizardGreeting if there are only greetings, and otherwise stepNone.
func classifyEarlyInput(text []byte) stepKind {
	if string(text) == wizardGreeting {
		return stepWizardGreeting
	}

	for startsWithGreeting(text) {
		var ok bool
		text, ok = skipEscapedLine(text)
		if !ok {
			return stepNone
		}
		if len(text) == 0 {
			return stepEarlyGreeting
		}
	}

	if startsWithCommand(text, "quit") {
		return stepQuit
	}
	return stepNone
}

// classifyPipelinedInput is like classifyEarlyInput for the text that followed a command.
func classifyPipelinedInput(command, text []byte) stepKind {
	switch {
	case startsWithCommand(command, "quit"):
		return stepQuit
	case startsWithGreeting(command), string(command) == "CONNECT":
		return classifyEarlyInput(text)
	}
	return stepNone
}

// skipEscapedLine returns the text after the first \n escape sequence in b.
func skipEscapedLine(b []byte) (rest []byte, ok bool) {
	for i := 0; i+1 < len(b); i++ {
		if b[i] != '\\' {
			continue
		}
		i++
		if b[i] == 'n' {
			return b[i+1:], true
		}
	}
	return nil, false
}

// applyEarlyInput records how the early input of a Postfix client was classified, and clears the offence if the client
// has quit.
func (s *commonState) applyEarlyInput(kind stepKind, e *Event) {
	s.step.kind = kind
	if kind == stepQuit {
		e.Kind = Other
	}
}

// classifySessionEnd classifies a session by the command counters of Postfix's disconnect line, such as " ehlo=1 quit=1
// commands=2".
func classifySessionEnd(counters []byte) stepKind {
	counters = bytes.TrimLeft(counters, " ")
	for startsWithGreeting(counters) {
		_, counters, _ = cut(counters, " ")
	}

	switch {
	case hasPrefix(counters, "quit=1 commands="):
		return stepQuit
	case hasPrefix(counters, "commands=0/0"):
		return stepClosed
	}
	return stepEnded
}
