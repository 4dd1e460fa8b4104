// Command score says which of two builds of mxshield-agent tells attackers from honest hosts better. It makes up logs with loggen,
// lets both builds replay them, and compares whom they would have blocked with the truth:
//
//	go run ./scripts/bench/score                           # release 0.3.0 against this working tree, ten new seeds
//	go run ./scripts/bench/score -old HEAD -seeds 20 -v    # what have I changed since the last commit, for each kind of host?
//	go run ./scripts/bench/score -seed 7 -kind newsletter  # each of them in the log of seed 7, and why it was blocked
//	go run ./scripts/bench/score -seed 7 -host 198.18.3.4  # its lines, and what both builds make of it
//
// The exit code is 1 if the new build is worse by more than chance explains, and 2 if nothing could be compared. Chance may still say
// so of one equal build in ten, with ten logs and four figures: ask again with more logs.
//
// Who is blocked feels it (behind.go): an attacker's lines are missing, an honest mail server tries again for five days, and is refused again
// if its message was one to be refused.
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
)

// errWorse ends a run in which the new build did worse.
var errWorse = errors.New("the new build is worse")

// released is the commit of release 0.3.0.
const released = "3087e3ec"

type options struct {
	old, new string
	with     string
	seed     uint64
	seeds    int
	days     int
	from     int
	personas bool
	verbose  bool
	host     string
	kind     string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	switch {
	case err == nil || errors.Is(err, flag.ErrHelp):
	case errors.Is(err, errWorse):
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	default:
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(2)
	}
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	var o options
	f := flag.NewFlagSet("judge", flag.ContinueOnError)
	f.SetOutput(stderr)
	f.StringVar(&o.old, "old", released, "the build to compare with: a git revision, or the path of an agent")
	f.StringVar(&o.new, "new", ".", "the build to judge: the same, or . for this working tree")
	f.StringVar(&o.with, "with", "", "a line of config that only the new build gets, such as 'block: {threshold: 80}'")
	f.Uint64Var(&o.seed, "seed", 0, "the first seed (default: from the clock)")
	f.IntVar(&o.seeds, "seeds", 10, "how many logs")
	f.IntVar(&o.days, "days", 10, "how long each log is")
	f.IntVar(&o.from, "from", 3, "compare what happens after so many days: a new installation is careful first")
	f.BoolVar(&o.personas, "personas", false, "use the hosts that loggen has without -habits, which the score was tuned on")
	f.BoolVar(&o.verbose, "v", false, "show each kind of host")
	f.StringVar(&o.host, "host", "", "print the lines of this address in the first log, and its blocks, and compare nothing")
	f.StringVar(&o.kind, "kind", "", "print what both builds make of each host of this kind (or a part of its name) in the first log, and compare nothing")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.personas {
		o.days, o.from = 1, 0
	}
	if f.NArg() > 0 || o.seeds < 1 || o.from < 0 || o.from >= o.days {
		return fmt.Errorf("unexpected arguments %q, or fewer than one seed, or nothing to compare after -from", f.Args())
	}
	if o.seed == 0 {
		o.seed = uint64(time.Now().Unix())
	}
	dir, err := os.MkdirTemp("", "judge-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	b, err := build(ctx, dir, o)
	if err != nil {
		return err
	}
	switch {
	case o.host != "":
		return b.explainHost(ctx, o, stdout)
	case o.kind != "":
		return b.explainKind(ctx, o, stdout)
	}
	fmt.Fprintf(stdout, "old %s, new %s, seeds %d to %d\n", o.old, o.new, o.seed, o.seed+uint64(o.seeds)-1)
	c, err := b.compare(ctx, o, stderr)
	if err != nil {
		return err
	}
	if o.verbose {
		c.kinds(stdout)
	}
	if worse := c.report(stdout, o.personas); len(worse) > 0 {
		return fmt.Errorf("%w: %s", errWorse, strings.Join(worse, ", "))
	}
	return nil
}
