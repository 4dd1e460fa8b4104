// Command loggen writes a synthetic Postfix log, generated from a seed, and the ground truth about which hosts in it
// are attackers. By default, the log covers one day:
//
//	go run ./scripts/loggen -seed 1 -lines 100000 -o mail.log -truth truth.json
//	go run ./scripts/loggen -seed 1 -random-days 7 -o mail.log  # a week of randomized hosts
//	go run ./scripts/loggen -seed 1 -month -o mail.log          # a month of 200 users, 3 compromised
//
// The packages traffic and month describe the contents of the logs.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"os"

	"github.com/mxshield/mxshield/scripts/loggen/month"
	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run() error {
	var opts traffic.Options
	flag.Uint64Var(&opts.Seed, "seed", 1, "random seed; the same seed and options produce the same log")
	flag.IntVar(&opts.Lines, "lines", 100_000, "approximate number of lines, at least 20000")
	flag.BoolVar(&opts.Balancer, "balancer", false, "route all connections through one load balancer")
	randomizedDays := flag.Int("random-days", 0,
		"generate this many days of randomized hosts instead of the scripted day; ignores -lines and -balancer")
	flag.IntVar(randomizedDays, "habits", 0, "alias for -random-days")
	isMonth := flag.Bool("month", false, "generate a month of outgoing mail from 200 users instead of the scripted day")
	logPath := flag.String("o", "", "write the log to this file (default: standard output)")
	truthPath := flag.String("truth", "", "write the ground truth to this file, as JSON")
	flag.Parse()
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flag.Arg(0))
	}

	lines, groundTruth, err := generate(opts, *randomizedDays, *isMonth)
	if err != nil {
		return err
	}
	if err := writeLog(*logPath, lines); err != nil {
		return err
	}

	if *truthPath == "" {
		return nil
	}
	text, err := json.MarshalIndent(groundTruth, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(*truthPath, append(text, '\n'), 0o644)
}

// generate returns the log lines and their ground truth.
func generate(o traffic.Options, randomizedDays int, isMonth bool) (lines []string, truth any, err error) {
	if isMonth {
		m := month.New(month.Options{Seed: o.Seed})
		return m.Lines, m.Hacked, nil
	}

	var log *traffic.Log
	if randomizedDays > 0 {
		log, err = traffic.NewRandomized(traffic.RandomizedOptions{Seed: o.Seed, Days: randomizedDays})
	} else {
		log, err = traffic.New(o)
	}
	if err != nil {
		return nil, nil, err
	}
	return log.Lines, log.Truth, nil
}

// writeLog writes the lines to the file at path, or to standard output if path is empty.
func writeLog(path string, lines []string) (err error) {
	f := os.Stdout
	if path != "" {
		f, err = os.Create(path)
		if err != nil {
			return err
		}
	}

	w := bufio.NewWriter(f)
	for _, line := range lines {
		w.WriteString(line)
		w.WriteByte('\n')
	}

	if err := w.Flush(); err != nil {
		return fmt.Errorf("write the log: %w", err)
	}
	if err := f.Close(); err != nil {
		return fmt.Errorf("write the log: %w", err)
	}
	return nil
}
