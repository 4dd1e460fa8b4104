package commands

import (
	"testing"

	"github.com/mxshield/mxshield/scripts/reference"
)

func TestReferenceCommands(t *testing.T) {
	reference.Check(t, "cli", "mxshieldctl", reference.Commands(newTestApp()))
}
