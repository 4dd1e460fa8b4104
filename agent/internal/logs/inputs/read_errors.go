package inputs

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// describeProblem returns why an input or some of its files cannot be read, and how to fix that. It returns "" if there
// is no problem.
func describeProblem(t *tail.Status) string {
	const advice = ": name the mail server's log under `logs` (`mxshield-agent check` shows what there is)"
	switch {
	case t.State == tail.Failed:
		return t.Input + ": " + t.LastError
	case t.ExcessFiles > 0:
		return fmt.Sprintf("%s: %s than can be followed, and some are not read: narrow the pattern, or name several", t.Input, hint.Count(t.ExcessFiles, "more file matches", "more files match"))
	case t.HiddenByProtectHome:
		return t.Input + ": " + t.Detail
	case t.Missing && t.LastError != "": // for a container, LastError describes what is missing
		return t.Input + ": " + t.LastError
	case t.Missing:
		return t.Input + ": nothing is read, " + t.Detail + advice
	}
	return ""
}
