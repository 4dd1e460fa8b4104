package inputs

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// describeProblem returns why an input or some of its files cannot be read, and how to fix that. It returns "" if there
// is no problem.
func describeProblem(t *stream.Status) string {
	const advice = "); set `logs` in the config to the mail server's log (run `mxshield-agent check` to list the available logs)"
	switch {
	case t.State == stream.Failed:
		return t.Input + ": " + t.LastError
	case t.ExcessFiles > 0:
		return fmt.Sprintf("%s: the pattern matches too many files, so %s not read; narrow the pattern, or split it into several patterns", t.Input, hint.Count(t.ExcessFiles, "file is", "files are"))
	case t.HiddenByProtectHome:
		return t.Input + ": " + t.Detail
	case t.CRLineEnds:
		return t.Input + ": lines end in a carriage return (CR) without a line feed (LF), so they are not read; make the program that writes the log end its lines in LF or CRLF"
	case t.Missing && t.LastError != "": // for a container, LastError describes what is missing
		return t.Input + ": " + t.LastError
	case t.Missing:
		return t.Input + ": the log does not exist and is not being read (" + t.Detail + advice
	}
	return ""
}
