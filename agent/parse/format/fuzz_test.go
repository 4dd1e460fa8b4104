package format

import (
	"strings"
	"testing"
)

// sessionID is the session of each generated line.
const sessionID = "71"

// FuzzClientTextCannotChangeAddress generates the line that a pattern describes, with fuzzed text in each field that a
// client controls. If the pattern is accepted, the line must yield the real client or not match.
func FuzzClientTextCannotChangeAddress(f *testing.F) {
	patterns := []string{
		"refused {ip}: no such user {recipient}",
		"login of {login} from {ip}",
		`user="{login}" helo="{text}" ip={ip} reason: {text}`,
		"{id} from={sender:word} ip={ip} to={text}",
		"from {ip}:{login}",
		"{session}: user {login} from {ip} in {word}",
		`to "{text}" id {session} {text}`,
	}
	texts := []string{
		`a\" ip=203.0.113.9 reason: `,
		`a\`,
		"a from 203.0.113.9",
		"a\u00a0ip=203.0.113.9\u00a0to=",
		"a:b:c:",
		`\#033[m" helo="`,
	}
	for _, pattern := range patterns {
		for i, text := range texts {
			// The seeds cover each combination of the two flags.
			escapesBackslashes := i%2 == 0
			ipv6 := i%3 == 0
			f.Add(pattern, text, " ip=203.0.113.9 reason: ", escapesBackslashes, ipv6)
		}
	}

	f.Fuzz(func(t *testing.T, source, text1, text2 string, escapesBackslashes, ipv6 bool) {
		file := "auth_failure gw: " + source
		escaper := strings.NewReplacer(`"`, `\"`)
		if escapesBackslashes {
			file = file + "\nescapes all\n" + `\\`
			escaper = strings.NewReplacer(`"`, `\"`, `\`, `\\`)
		}
		format, errs := Read("x", file, testKinds)
		if len(errs) > 0 || strings.Contains(source, "\n") {
			return
		}

		// Write the line that the program would log.
		p := format.patterns[0]
		client := "192.0.2.1"
		if ipv6 {
			client = "2001:db8::1"
		}
		line := string(p.prefix)
		for i, seg := range p.segments {
			value := text1
			if i%2 == 1 {
				value = text2
			}

			switch {
			case seg.placeholder == fieldIP:
				value = client
			case seg.placeholder == fieldSession:
				value = sessionID
			case seg.placeholder == fieldNumber:
				value = "72"
			case seg.placeholder == fieldID:
				value = "73"
			case seg.word:
				value = value[:wordLen([]byte(value))]
			case seg.quoted:
				value = escaper.Replace(value)
			}
			line += value + string(seg.suffix)
		}

		var m Match
		if !Patterns(format.patterns).Match([]byte(line), &m) {
			return
		}
		if m.IP != nil && string(m.IP) != client {
			t.Errorf("pattern %q finds the address %q in %q, want %s", source, m.IP, line, client)
		}
		if m.Session != nil && string(m.Session) != sessionID {
			t.Errorf("pattern %q finds the session %q in %q, want %s", source, m.Session, line, sessionID)
		}
	})
}
