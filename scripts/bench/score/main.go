// Command score determines which of two builds of mxshield-agent better distinguishes attackers from legitimate hosts.
// It prints the table of outcomes, in which each client is simulated alone for 14 days (see outcomes.go). It then
// generates synthetic logs of whole sites with loggen, replays them with both builds, and compares the resulting blocks
// with the ground truth:
//
//	go run ./scripts/bench/score                           # latest release against the working tree, ten new seeds
//	go run ./scripts/bench/score -old HEAD -seeds 20 -v    # effect of uncommitted changes, by scenario and role
//	go run ./scripts/bench/score -seed 7 -role newsletter  # each newsletter host of seed 7, and why it was blocked
//	go run ./scripts/bench/score -seed 7 -host 198.18.3.4  # the lines of one host, and its blocks by both builds
//
// The exit status is 1 if the new build exceeds a limit of the table or is significantly worse on the logs, and 2 if
// the comparison could not be run. With ten logs, a comparison of equally good builds sometimes fails by chance. In that
// case, repeat it with more logs.
//
// Blocks affect the simulated clients (see simulate.go). A blocked attacker's lines disappear from the log. A
// legitimate MTA retries for five days, and is rejected again if its message would have been rejected. From time to
// time, the agent lets a blocked host connect, as a chance to end its block. The build's replay command reports these
// trials, and the simulation admits them (see probes.go).
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/releases"
)

// errNewBuildWorse is returned if the new build performs worse than the old one.
var errNewBuildWorse = errors.New("the new build is worse")

// options holds the flags, which parseOptions describes.
type options struct {
	oldBuild, newBuild string
	extraConfig        string
	seed               uint64
	seedCount          int
	days               int
	firstDay           int
	useScriptedHosts   bool
	verbose            bool
	host               string
	role               string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	switch {
	case err == nil || errors.Is(err, flag.ErrHelp):
	case errors.Is(err, errNewBuildWorse):
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	default:
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(2)
	}
}

func parseOptions(args []string, stderr io.Writer) (o options, err error) {
	f := flag.NewFlagSet("bench-score", flag.ContinueOnError)
	f.SetOutput(stderr)

	f.StringVar(&o.oldBuild, "old", releases.LatestCommit(),
		"baseline build: a git revision, a source directory or an agent binary")
	f.StringVar(&o.newBuild, "new", ".", "build to evaluate: a git revision, a source directory or an agent binary")
	f.StringVar(&o.extraConfig, "with", "",
		"add this config line for the new build only, such as 'block: {threshold: 80}'")

	f.Uint64Var(&o.seed, "seed", 0, "first random seed (default: the current time)")
	f.IntVar(&o.seedCount, "seeds", 10, "number of synthetic logs")
	f.IntVar(&o.days, "days", 10, "length of each log in days")
	f.IntVar(&o.firstDay, "from", 3,
		"ignore this many days at the start of each log, while a new installation blocks no networks")
	f.BoolVar(&o.useScriptedHosts, "scripted", false,
		"use the scripted hosts on which the scoring was tuned, instead of randomized hosts")

	f.BoolVar(&o.verbose, "v", false, "show the results of each scenario and host role")
	f.StringVar(&o.host, "host", "",
		"print the log lines and blocks of this IP address in the first log, and skip the comparison")
	f.StringVar(&o.role, "role", "",
		"print both builds' results for each host in the first log whose role contains this text, "+
			"and skip the comparison")

	f.BoolVar(&o.useScriptedHosts, "personas", false, "alias for -scripted")
	f.StringVar(&o.role, "kind", "", "alias for -role")

	if err := f.Parse(args); err != nil {
		return o, err
	}

	if o.useScriptedHosts {
		o.days = 1
		o.firstDay = 0
	}
	switch {
	case f.NArg() > 0:
		return o, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case o.seedCount < 1:
		return o, errors.New("-seeds must be at least 1")
	case o.firstDay < 0 || o.firstDay >= o.days:
		return o, errors.New("-from must be at least 0 and less than -days")
	}
	if o.seed == 0 {
		o.seed = uint64(time.Now().Unix())
	}
	return o, nil
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "bench-score-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	builds, err := prepareBuilds(ctx, dir, o)
	if err != nil {
		return err
	}

	switch {
	case o.host != "":
		return builds.explainHost(ctx, o, stdout)
	case o.role != "":
		return builds.explainRole(ctx, o, stdout)
	}

	lastSeed := o.seed + uint64(o.seedCount) - 1
	fmt.Fprintf(stdout, "old %s, new %s, seeds %d to %d\n", o.oldBuild, o.newBuild, o.seed, lastSeed)

	// The table needs the source of both builds, from release 0.6.0 on, and uses the default config.
	var worse []string
	if results, err := builds.simulateOutcomes(ctx); err != nil {
		fmt.Fprintf(stderr, "note: no table of outcomes: %v\n", err)
	} else {
		worse = printOutcomes(stdout, results, o.verbose)
	}

	comparison, err := builds.compare(ctx, o, stderr)
	if err != nil {
		return err
	}

	if o.verbose {
		comparison.printByRole(stdout)
	}
	worse = append(worse, comparison.report(stdout, o.useScriptedHosts)...)
	if len(worse) > 0 {
		return fmt.Errorf("%w: %s", errNewBuildWorse, strings.Join(worse, ", "))
	}
	return nil
}
