// Command tables reads the output of `go test -bench` and writes Markdown tables of the results and their ratios, for
// use in the manual or for reading directly.
//
//	go test -run '^$' -bench . ./bpf | go run ./scripts/bench/tables
//
// The input is copied to standard error as it arrives. The tables go to standard output, after a line that describes
// the machine. Each benchmark must be named Name/key=value/key=value and provides one table cell. The tables are
// defined in tables.go, so a new benchmark needs an entry there. The exit status is 1 if a benchmark failed or if no
// known benchmark was run.
package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

func main() {
	if err := run(os.Stdin, os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// run reads the benchmark output from in, copies it to progress, and writes the tables to out.
func run(in io.Reader, out, progress io.Writer) error {
	var cells []cell
	failureLine := ""
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		line := lines.Text()
		fmt.Fprintln(progress, line)
		if c, ok := parseLine(line); ok {
			cells = append(cells, c)
		}
		if strings.HasPrefix(line, "FAIL") || strings.HasPrefix(line, "--- FAIL") {
			failureLine = line
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("read benchmark output: %w", err)
	}
	if failureLine != "" {
		return fmt.Errorf("a benchmark failed: %q", failureLine)
	}

	text := ""
	for _, t := range tables {
		text += t.renderMarkdown(cells)
	}
	if text == "" {
		return fmt.Errorf("no table matches the benchmark results (%d read)", len(cells))
	}
	_, err := fmt.Fprintf(out, "Measured on %s.\n%s", describeMachine(), text)
	return err
}

// describeMachine returns the CPU model, core count, kernel and Go version of this machine.
func describeMachine() string {
	model := "an unknown CPU"
	if info, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		for line := range strings.Lines(string(info)) {
			key, value, ok := strings.Cut(line, ":")
			if ok && strings.TrimSpace(key) == "model name" {
				model = strings.TrimSpace(value)
				break
			}
		}
		if strings.Contains(string(info), " hypervisor") {
			model += " (virtual)"
		}
	}

	var u unix.Utsname
	kernel := runtime.GOOS
	if unix.Uname(&u) == nil {
		kernel = unix.ByteSliceToString(u.Sysname[:]) + " " + unix.ByteSliceToString(u.Release[:])
	}
	return fmt.Sprintf("%s, %d cores, %s, %s", model, runtime.NumCPU(), kernel, runtime.Version())
}
