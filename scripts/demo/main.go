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
// With the argument "playground", as in `make playground`, it starts the same cluster and opens a shell instead of
// running the checks. That shell runs "demo traffic" for its commands attack and send.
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

	err := run(ctx, os.Args[1:])
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	switch {
	case len(args) == 0:
		return withCluster(ctx, "demo", runDemo)
	case len(args) == 1 && args[0] == "playground":
		return withCluster(ctx, "playground", runPlayground)
	case len(args) > 1 && args[0] == "traffic":
		return requestTraffic(ctx, args[1], args[2:])
	}
	return errors.New("usage: demo [playground]")
}
