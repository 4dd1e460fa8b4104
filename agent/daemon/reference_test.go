package daemon

import (
	"io"
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

func TestReferenceListsAgentCommands(t *testing.T) {
	reference.Check(t, "cli", "agent", reference.Commands(newApp(io.Discard, io.Discard, io.Discard, nil)))
}
