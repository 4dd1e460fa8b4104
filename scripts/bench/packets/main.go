//go:build linux

// Command packets measures how many packets a mail host's receive path handles per second of CPU time, with mxshield
// and with other filters, and how much mail arrives during a packet flood. Run it with `make bench-packets`.
//
// Each filter has a lab of its own, without an uplink. The command needs root, two CPUs, /dev/net/tun, Linux 6.3, and
// the host's PID namespace. ctl/manual/testing.md describes the method.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/mxshield/mxshield/scripts/internal/harness"
)

var (
	sourceCounts = flag.String("sources", "1000,100000", "numbers of blocked addresses; each gets a table")
	only         = flag.String("only", "", "measure only the filters that match this regular expression")
	otherAgents  = flag.String("agents", "", "comma-separated paths of further agents to measure")
	rounds       = flag.Int("rounds", 9, "rounds for each rate")
	floodRate    = flag.Float64("flood", 10, "million packets per second during the mail; 0 sends no mail")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	pattern, err := regexp.Compile(*only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	if *rounds < 1 {
		return errors.New("-rounds must be at least 1")
	}

	fmt.Println("Million packets per CPU second, and in parentheses the rate relative to the first row.")
	for text := range strings.SplitSeq(*sourceCounts, ",") {
		sources, err := strconv.Atoi(text)
		if err != nil || sources < 1 || sources > maxSources {
			return fmt.Errorf("-sources has %q, want a number from 1 to %d", text, maxSources)
		}

		selected := slices.DeleteFunc(filters(sources), func(f filter) bool { return !pattern.MatchString(f.name) })
		if len(selected) == 0 {
			return fmt.Errorf("no filter matches %q", *only)
		}
		if err := compare(ctx, selected, sources); err != nil {
			return err
		}
	}
	return nil
}

// A row holds the results of one filter.
type row struct {
	name  string
	site  *site
	rates [len(traffics)][]float64 // for each round
}

// compare prints the table for one size of the blocklist.
func compare(ctx context.Context, filters []filter, sources int) (err error) {
	var rows []*row
	for _, f := range filters {
		s := &site{sources: sources}
		defer func() { err = errors.Join(err, s.close()) }()
		if err := s.start(ctx, f); err != nil {
			return fmt.Errorf("set up %s: %w", f.name, err)
		}
		rows = append(rows, &row{name: f.name, site: s})
	}

	// The speed of a virtual CPU changes within seconds, so the measurements that are compared follow one another.
	for range *rounds {
		for column, t := range traffics {
			for _, r := range rows {
				rate, err := r.site.measure(ctx, t)
				if err != nil {
					return fmt.Errorf("%s, %s: %w", r.name, t.name, err)
				}
				r.rates[column] = append(r.rates[column], rate)
			}
		}
	}

	fmt.Printf("\n| %d sources |", sources)
	for _, t := range traffics {
		fmt.Printf(" %s |", t.name)
	}
	fmt.Printf(" Mail, of %d |\n|---|%s\n", messages, strings.Repeat("--:|", len(traffics)+1))
	for _, r := range rows {
		mail := "-"
		if *floodRate > 0 {
			accepted, err := r.site.countMail(ctx, *floodRate/median(r.rates[synColumn]))
			if err != nil {
				return fmt.Errorf("%s, mail: %w", r.name, err)
			}
			mail = strconv.Itoa(accepted)
		}
		fmt.Printf("| %s | %s | %s |\n", r.name, r.formatRates(rows[0]), mail)
	}
	return nil
}

// formatRates returns the cells with the median rates, and the median ratios to the same rounds of another row.
func (r *row) formatRates(base *row) string {
	var cells []string
	for column, rates := range r.rates {
		cell := fmt.Sprintf("%.1f", median(rates))
		if r != base {
			var ratios []float64
			for round, rate := range rates {
				ratios = append(ratios, rate/base.rates[column][round])
			}
			cell += fmt.Sprintf(" (%.2f)", median(ratios))
		}
		cells = append(cells, cell)
	}
	return strings.Join(cells, " | ")
}

func median(values []float64) float64 { return harness.Median(slices.Sorted(slices.Values(values))) }
