//go:build linux

// Command delivery sends the same mail from real queues to a site with and without mxshield, and prints a Markdown
// table of what became of the recipients. It fails if any recipient ends differently.
//
// Each comparison is for a situation, which describes a sender, its mail and the receiving site. Most situations are
// chosen at random from a seed, and have numbers. The busy situations have names: in them, legitimate mail alone fills
// the server, which mxshield must not mistake for an attack. The expiry situations have names too, and run only if
// -only selects them: their sender stays blocked for days, and its good mail must arrive before it expires. The
// same goes for the retry situations, whose sender gives up early or retries rarely. They need a C compiler.
//
// `-only busy` selects the busy situations. One fails if a client is blocked, if mail is lost or duplicated, or if
// mxshield delays over 2% of it.
//
// With a scale above 1, a connection attempt times out after about 4 seconds. Error delays, content filters and the
// decay of points are not scaled. With two MX hosts, the reported number of trials is that of the host with the most.
//
// The command needs root, and runs in the top directory of the checkout. See ctl/manual/testing.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

var (
	seed  = flag.Uint64("seed", 1, "seed that chooses the situations")
	count = flag.Int("n", 100, "number of situations that the seed chooses")
	only  = flag.String("only", "",
		"run only this comma-separated `list` of situations: numbers, names, and the groups busy, expiry and retry")
	list = flag.Bool("list", false, "print the situations without running them")

	agent = flag.String("agent", ".",
		"source directory or git revision of the agent, or a binary linked for the same -scale")
	scale = flag.Int("scale", 0,
		"divisor of the agent's pauses and the senders' intervals (default 120 with a retry situation, "+
			"else 720 with an expiry situation, else 150)")
	timeout = flag.Duration("timeout", 0,
		"how long a sender may retry (default 5m, plus 8h divided by the scale, or up to 8 days for expiry and retry)")

	runs     = flag.Int("runs", 1, "number of runs of each busy situation")
	logDir   = flag.String("logs", "", "`directory` in which to keep the logs")
	parallel = flag.Int("parallel", 12*runtime.NumCPU(), "number of situations that run at once")
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if harness.IsChild() { // runIsolated has started this process for one run
		return harness.Serve(ctx, runInNewLab)
	}

	comparisons, busy, err := parseFlags()
	if err != nil {
		return err
	}
	*scale = cmp.Or(*scale, defaultScale(comparisons))
	if *list {
		for _, c := range comparisons {
			fmt.Printf("%s: %s\n", c.name, c.situation)
		}
		for _, b := range busy {
			fmt.Printf("%s: %s\n", b.name, b.situation())
		}
		return nil
	}

	if os.Geteuid() != 0 {
		return lab.ErrNotRoot
	}
	kinds := slices.AppendSeq([]lab.Kind{lab.KindDovecot}, maps.Values(delivery.RootKinds))
	for _, kind := range kinds { // fetch the packages now, because the runs have no network
		if _, err := lab.Root(ctx, lab.CacheDir(), kind, func(s string) { fmt.Fprintln(os.Stderr, s) }); err != nil {
			return err
		}
	}

	dir, err := os.MkdirTemp("", "mxshield-delivery-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	agentPath, err := buildAgent(ctx, *agent, dir)
	if err != nil {
		return err
	}

	runAll(ctx, comparisons, agentPath)
	runBusy(ctx, busy, agentPath)
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}

	if len(comparisons) > 0 {
		fmt.Printf("Seed %d, with pauses and retry intervals divided by %d. Delays are in real time.\n\n",
			*seed, *scale)
		err = report(os.Stdout, comparisons)
	}
	if len(busy) > 0 {
		fmt.Printf("\nA busy server without an attack. Runs: %d, shown as median [range].\n\n", *runs)
		err = errors.Join(err, reportBusy(os.Stdout, busy))
	}
	return err
}

// defaultScale returns the default of -scale.
func defaultScale(comparisons []*comparison) int {
	retry := delivery.RetrySituations()
	if slices.ContainsFunc(comparisons, func(c *comparison) bool { return retry[c.name].HasStream() }) {
		return delivery.RetryScale
	}
	if slices.ContainsFunc(comparisons, func(c *comparison) bool { return c.situation.HasStream() }) {
		return 720 // a day takes two minutes, and must be longer than a trial, which takes at least one
	}
	return 150
}

// parseFlags returns the selected situations.
func parseFlags() (comparisons []*comparison, busy []*busyComparison, err error) {
	flag.Parse()
	if flag.NArg() > 0 {
		return nil, nil, fmt.Errorf("unexpected argument %q", flag.Arg(0))
	}
	if min(*count, *runs, *parallel) < 1 || *scale < 0 {
		return nil, nil, errors.New("-n, -runs, -scale and -parallel must be at least 1")
	}

	if *only == "" {
		for i := range *count {
			comparisons = append(comparisons, seededComparison(i+1))
		}
		return comparisons, allBusyComparisons(), nil
	}

	expiry := delivery.ExpirySituations()
	retry := delivery.RetrySituations()
	for item := range strings.SplitSeq(*only, ",") {
		n, err := strconv.Atoi(item)
		switch {
		case err == nil && n > 0:
			comparisons = append(comparisons, seededComparison(n))
		case item == "expiry":
			comparisons = append(comparisons, namedComparisons(expiry)...)
		case expiry[item].HasStream():
			comparisons = append(comparisons, &comparison{name: item, situation: expiry[item]})
		case item == "retry":
			comparisons = append(comparisons, namedComparisons(retry)...)
		case retry[item].HasStream():
			comparisons = append(comparisons, &comparison{name: item, situation: retry[item]})
		case item == "busy":
			busy = append(busy, allBusyComparisons()...)
		case delivery.BusySituations[item].IsBusy():
			busy = append(busy, &busyComparison{name: item})
		default:
			return nil, nil, fmt.Errorf("-only: %q is not the number or name of a situation (-list prints them)", item)
		}
	}
	return comparisons, busy, nil
}

// seededComparison returns the comparison for situation n of -seed.
func seededComparison(n int) *comparison {
	return &comparison{name: strconv.Itoa(n), situation: delivery.Choose(*seed, n)}
}

// namedComparisons returns a comparison for each situation, sorted by name.
func namedComparisons(situations map[string]delivery.Situation) (comparisons []*comparison) {
	for _, name := range slices.Sorted(maps.Keys(situations)) {
		comparisons = append(comparisons, &comparison{name: name, situation: situations[name]})
	}
	return comparisons
}

func allBusyComparisons() (busy []*busyComparison) {
	for _, name := range slices.Sorted(maps.Keys(delivery.BusySituations)) {
		busy = append(busy, &busyComparison{name: name})
	}
	return busy
}

// buildAgent returns the path of the agent for source, which is a binary, a source directory or a git revision. It
// builds the latter two in dir, with the agent's pauses divided by -scale.
func buildAgent(ctx context.Context, source, dir string) (string, error) {
	info, err := os.Stat(source)
	isRevision := err != nil
	if !isRevision && !info.IsDir() {
		return filepath.Abs(source)
	}

	var steps [][]string
	if isRevision { // export its files first
		archive := filepath.Join(dir, "source.tar")
		steps = [][]string{{"git", "archive", "-o", archive, source}, {"tar", "-xf", archive, "-C", dir}}
		source = dir
	}

	for _, step := range steps {
		output, err := exec.CommandContext(ctx, step[0], step[1:]...).CombinedOutput()
		if err != nil {
			return "", fmt.Errorf("build the agent: %s: %w\n%s", step[0], err, output)
		}
	}

	path := filepath.Join(dir, "mxshield-agent")
	return path, harness.Scale(*scale).BuildAgent(ctx, source, path)
}

// runAll runs each situation with and without the agent, and prints a line when both runs have ended.
func runAll(ctx context.Context, comparisons []*comparison, agentPath string) {
	var all sync.WaitGroup
	defer all.Wait()

	slots := make(chan struct{}, *parallel)
	for _, c := range comparisons {
		slots <- struct{}{}
		if ctx.Err() != nil {
			return
		}

		all.Go(func() {
			var both sync.WaitGroup
			var errWith, errWithout error
			both.Go(func() { c.with, errWith = c.runIsolated(ctx, "with", agentPath) })
			both.Go(func() { c.without, errWithout = c.runIsolated(ctx, "without", "") })
			both.Wait()

			c.err = errors.Join(errWith, errWithout)
			fmt.Fprintln(os.Stderr, c)
			<-slots
		})

		// Stagger the situations, because their start takes most of the CPU time.
		harness.Sleep(ctx, 5*time.Second/time.Duration(runtime.NumCPU()))
	}
}

// runIsolated runs the situation once in a process of its own. If agentPath is empty, the site has no mxshield.
func (c *comparison) runIsolated(ctx context.Context, side, agentPath string) (delivery.Result, error) {
	retryTime := 8 * time.Hour
	if c.situation.HasStream() {
		retryTime = c.situation.Stream.Duration + cmp.Or(c.situation.Lifetime, delivery.QueueLifetime)
	}
	// If a connection is dropped without a reset, the sender waits five minutes for the reply to a command.
	jobTimeout := cmp.Or(*timeout, 5*time.Minute+retryTime/time.Duration(*scale))

	ctx, cancel := context.WithTimeout(ctx, jobTimeout+5*time.Minute)
	defer cancel()

	job := delivery.Job{Situation: c.situation, AgentPath: agentPath, Scale: *scale, Timeout: jobTimeout}
	if *logDir != "" {
		job.LogDir = filepath.Join(*logDir, c.name, side)
	}
	return harness.RunIsolated[delivery.Result](ctx, job)
}

// runInNewLab runs in the isolated process, whose end removes the lab.
func runInNewLab(ctx context.Context, job delivery.Job) (delivery.Result, error) {
	l, err := lab.New()
	if err != nil {
		return delivery.Result{}, err
	}
	return job.Run(ctx, l)
}
