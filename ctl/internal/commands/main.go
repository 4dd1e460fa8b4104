package commands

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// Main runs mxshieldctl with the arguments of the process and then exits.
func Main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
