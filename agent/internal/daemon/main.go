// Package daemon is the program mxshield-agent. run.go starts and stops it, and package wiring constructs its
// components.
//
// Exit codes: 0 stopped by a signal; 1 failed; 2 error in the command line or the config; 3 another agent is running;
// 4 a permission is missing (the error names it).
//
// # Files
//
//	app.go          the command line; shell.go: completion and man pages; asroot.go: the commands that run as root
//	run.go          start and stop
//	features.go     what the program needs from the operator features; ops.go provides it
//	maintenance.go  periodic work; watchdog.go: tells systemd that the agent works
//	conffile.go     the config file and its last valid copy; reload.go: a changed config
package daemon

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// Main runs the program with the arguments of the process, and ends the process.
func Main() {
	// A log reader that goes away must not end the shield: Go dies of a broken pipe on standard error otherwise.
	signal.Ignore(syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
