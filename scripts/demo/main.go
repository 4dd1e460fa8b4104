//go:build linux

// Command demo demonstrates mxshield on a single machine. Run it with `make demo`.
//
// The demo attacks a cluster of three mail hosts. Each output line that begins with "ok" reports a verified result. The
// demo waits for events instead of sleeping, so it also works on a busy machine.
//
// As root, it creates private network namespaces and runs a real Postfix on each mail host, or the lab's built-in SMTP
// server if Postfix is unavailable. Clients make real connections, and the kernel drops their packets. Without these
// privileges, the demo writes the mail logs itself and the agents run in dry-run mode. In both cases it does not change
// the machine's network, services or packages, and leaves only the cached Postfix packages behind.
//
// The demo expects mxshield-agent and mxshieldctl in the directory of its executable. It exits with status 0 if all
// checks pass, and 1 otherwise.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
)

func main() {
	// The agents are killed when the thread that started them exits (see startAgents). Locking keeps this thread alive
	// for the whole demo.
	runtime.LockOSThread()

	// Catch SIGPIPE, so that `demo | head` does not kill the demo before it has cleaned up.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()

	err := runDemo(ctx)
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}
