//go:build linux

// Command commands measures what an operator does after a very large attack. It runs each operation on a real agent, at
// two sizes, with the programs in bin and with those of the latest release. It prints a Markdown table of the CPU time
// and the peak memory, and fails if the two builds give different results.
//
// The command needs root and the git history, and runs in the top directory of the checkout.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/internal/releases"
	"github.com/mxshield/mxshield/scripts/lab"
)

// sizeFactor is the ratio of the two sizes.
const sizeFactor = 10

var blockCount = flag.Int("blocks", 1_000_000, "`number` of blocks at the larger size; the other inputs grow with it")

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if harness.IsChild() {
		return harness.Serve(ctx, runJob)
	}

	flag.Parse()
	if *blockCount < minBlocks*sizeFactor || *blockCount > maxBlocks {
		return fmt.Errorf("-blocks must be from %d to %d", minBlocks*sizeFactor, maxBlocks)
	}
	if os.Geteuid() != 0 {
		return lab.ErrNotRoot
	}

	currentDir, err := filepath.Abs("bin")
	if err != nil {
		return err
	}
	releaseDir, err := releases.Build(releases.LatestCommit(), lab.CacheDir())
	if err != nil {
		return err
	}

	// The jobs run one after another, so that they do not compete for the processors.
	var current, release series
	for _, step := range []struct {
		job    job
		result *[]measurement
	}{
		{job{releaseDir, *blockCount / sizeFactor}, &release.small},
		{job{currentDir, *blockCount / sizeFactor}, &current.small},
		{job{releaseDir, *blockCount}, &release.large},
		{job{currentDir, *blockCount}, &current.large},
	} {
		fmt.Fprintf(os.Stderr, "Measuring %s with %d blocks.\n", step.job.BinDir, step.job.Blocks)
		*step.result, err = harness.RunIsolated[[]measurement](ctx, step.job)
		if err != nil {
			return err
		}
	}
	return report(os.Stdout, current, release)
}
