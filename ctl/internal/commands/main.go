package commands

import (
	"os"

	"github.com/mxshield/mxshield/agent/lib/signals"
)

// Main runs mxshieldctl with the arguments of the process and then exits.
func Main() {
	os.Exit(run(signals.Context(), os.Args, os.Stdout, os.Stderr))
}
