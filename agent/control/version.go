package control

import "runtime/debug"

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
