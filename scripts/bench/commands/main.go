//go:build linux

// Command commands measures what an operator does after a very large attack. It runs each operation on a real agent, at
// two sizes, with the programs in bin and with those of the latest release. It prints a Markdown table of the CPU time
// and the peak memory, and fails if the two builds give different results.
//
// The command needs root and the git history, and runs in the top directory of the checkout.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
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

	var current, release series
	current.small, release.small, err = runPair(ctx, currentDir, releaseDir, *blockCount/sizeFactor)
	if err != nil {
		return err
	}
	current.large, release.large, err = runPair(ctx, currentDir, releaseDir, *blockCount)
	if err != nil {
		return err
	}
	return report(os.Stdout, current, release)
}

// runPair runs the jobs of both builds at the same time. The speed of a virtual machine can change by a factor of two
// within minutes, so the CPU times of consecutive jobs cannot be compared.
func runPair(ctx context.Context, currentDir, releaseDir string, blocks int) (current, release []measurement, _ error) {
	fmt.Fprintf(os.Stderr, "Measuring both builds with %d blocks.\n", blocks)

	var releaseJob sync.WaitGroup
	var releaseErr error
	releaseJob.Go(func() { release, releaseErr = harness.RunIsolated[[]measurement](ctx, job{releaseDir, blocks}) })
	current, err := harness.RunIsolated[[]measurement](ctx, job{currentDir, blocks})
	releaseJob.Wait()
	return current, release, errors.Join(err, releaseErr)
}
