package commands

import (
	"io"
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

func TestReferenceCommands(t *testing.T) {
	reference.Check(t, "cli", "mxshieldctl", reference.Commands(newCtl(io.Discard, io.Discard).newApp()))
}
