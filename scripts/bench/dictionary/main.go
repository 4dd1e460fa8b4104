//go:build linux

// Command dictionary runs a dictionary attack of three scaled days on a site with two Postfix MX hosts: without a
// defense, with fail2ban, and with mxshield, which is installed either before or during the attack. A further bot is on
// the site's DNSBL. Meanwhile, the site receives ordinary mail, and a real Postfix queue sends a mailing to an old
// list. The command prints a Markdown table of the guesses (attempts for nonexistent recipients), the accepted spam,
// the DNSBL hits and the lost good mail. It fails if mxshield loses good mail, allows an attacker too many guesses, or
// was installed before the attack and does not firewall the attacker with the most hits.
//
// Four attackers guess at a steady rate. Another sends pipelined batches from five addresses; see batches.go.
//
// Not everything can be scaled, which distorts the results:
//
//   - Both defenses react in real time, and a second stands for 15 minutes. More guesses precede each block than in
//     reality, which matters most for the many short bans of stock fail2ban.
//   - fail2ban counts whole seconds, so its stock ban is rounded up from 10 to about 30 scaled minutes, and the time in
//     which it counts failures to 75. Both make it stricter.
//   - mxshield's scores decay in real time, and a trial lasts a real minute unless it fails. Its blocks do not expire,
//     so the attack ends when the first one would.
//   - mxshield's allowances grow back in real time, and it counts a client's days of mail in real days. Compared with
//     the old logs, which are not scaled, ordinary mail arrives 900 times as fast as usual.
//   - Postfix delays its replies after ten errors in real time, so a batch takes 2.5 scaled hours.
//
// The command needs root, and runs in the top directory of the checkout.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	scale harness.Scale = 900

	// day is the real length of a scaled day. It must be longer than a trial, which takes at least a minute.
	day = 24 * time.Hour / time.Duration(scale)
)

// These are the names of the defenses.
const (
	noDefense     = "none"
	fail2banStock = "fail2ban"
	fail2banLong  = "fail2ban-3d"
	mxshield      = "mxshield"
	mxshieldLate  = "mxshield-late" // installed during the attack
)

var allDefenses = []string{noDefense, fail2banStock, fail2banLong, mxshield, mxshieldLate}

func usesAgent(defense string) bool { return defense == mxshield || defense == mxshieldLate }

var (
	defenseList = flag.String("defenses", strings.Join(allDefenses, ","), "comma-separated `list` of defenses")
	agentSource = flag.String("agent", ".", "`directory` of the checkout whose agent is measured")
	logDir      = flag.String("logs", "", "`directory` in which to keep the logs")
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
	if harness.IsChild() {
		return harness.Serve(ctx, runJob)
	}

	defenses, err := parseFlags()
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return lab.ErrNotRoot
	}

	// Fetch the packages now, because the jobs have no network.
	for _, kind := range []lab.Kind{lab.KindPostfix, lab.KindFail2ban} {
		if _, err := lab.Root(ctx, lab.CacheDir(), kind, func(s string) { fmt.Fprintln(os.Stderr, s) }); err != nil {
			return err
		}
	}

	dir, err := os.MkdirTemp("", "mxshield-dictionary-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	agentPath := filepath.Join(dir, "mxshield-agent")
	if slices.ContainsFunc(defenses, usesAgent) {
		if err := scale.BuildAgent(ctx, *agentSource, agentPath); err != nil {
			return err
		}
	}

	fmt.Fprintf(os.Stderr, "The attack takes %s, and queued mail expires after %s.\n", attackTime, queueDays*day)
	results, err := runAll(ctx, defenses, agentPath)
	if ctx.Err() != nil {
		return errors.New("interrupted")
	}
	return errors.Join(err, report(os.Stdout, results))
}

// parseFlags returns the selected defenses.
func parseFlags() ([]string, error) {
	flag.Parse()
	if flag.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", flag.Arg(0))
	}

	defenses := strings.Split(*defenseList, ",")
	for _, name := range defenses {
		if !slices.Contains(allDefenses, name) {
			return nil, fmt.Errorf("-defenses: %q is not one of %s", name, strings.Join(allDefenses, ", "))
		}
	}
	return defenses, nil
}

// runAll runs the defenses side by side, each in its own namespaces. It returns the results of the completed runs.
func runAll(ctx context.Context, defenses []string, agentPath string) ([]*result, error) {
	results := make([]*result, len(defenses))
	errs := make([]error, len(defenses))

	var jobs sync.WaitGroup
	for i, defense := range defenses {
		j := job{Defense: defense, AgentPath: agentPath}
		if *logDir != "" {
			j.LogDir = filepath.Join(*logDir, defense)
		}
		jobs.Go(func() {
			results[i], errs[i] = harness.RunIsolated[*result](ctx, j)
			if errs[i] != nil {
				errs[i] = fmt.Errorf("%s: %w", defense, errs[i])
			}
		})
	}
	jobs.Wait()

	return slices.DeleteFunc(results, func(r *result) bool { return r == nil }), errors.Join(errs...)
}
