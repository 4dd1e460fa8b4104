package control

import (
	"runtime/debug"
	"strings"
)

// built is the version string, which the Makefile sets through the linker's -X flag.
var built string

// Version returns the version of the agent and mxshieldctl, which are built together.
func Version() string {
	if built != "" {
		return built
	}
	if b, ok := debug.ReadBuildInfo(); ok && b.Main.Version != "" {
		return b.Main.Version
	}
	return "(devel)"
}

// AgentName returns the User-Agent string of this program. CrowdSec requires it to contain exactly one slash.
func AgentName() string { return "mxshield/" + strings.ReplaceAll(Version(), "/", "-") }
