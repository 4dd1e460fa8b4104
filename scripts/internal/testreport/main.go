// Testreport reads the output of go test -json. It prints the progress, the output of failed tests, and a summary that
// groups the skipped tests by reason and repeats the messages of each failed test. It exits with status 1 if anything
// failed, or if no test passed.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	modulePrefix     = "github.com/mxshield/mxshield/"
	scenarioPackage  = modulePrefix + "scripts/e2e" // its tests are reported by name
	progressInterval = 15 * time.Second
)

func main() {
	if !run(os.Stdin, os.Stdout) {
		os.Exit(1)
	}
}

// run writes the report, and reports whether the tests have passed.
func run(in io.Reader, out io.Writer) bool {
	// Read in a goroutine, so that progress is printed while the tests are silent.
	lines := make(chan string)
	go func() {
		defer close(lines)
		reader := bufio.NewReader(in)
		for {
			line, err := reader.ReadString('\n')
			lines <- line
			if err != nil {
				return
			}
		}
	}()

	r := report{out: out, start: time.Now(), output: map[testID][]string{}, skipped: map[string][]testID{}}
	progress := time.Tick(progressInterval)
	for {
		select {
		case <-progress:
			fmt.Fprintf(out, "...   %s\n", r.totals())
		case line, ok := <-lines:
			if !ok {
				r.printSummary()
				return len(r.failed) == 0 && r.passed > 0
			}
			r.handleLine(line)
		}
	}
}

// A testID names a test, or a package if Test is empty.
type testID struct{ Package, Test string }

func (id testID) String() string {
	return strings.TrimSpace(strings.TrimPrefix(id.Package, modulePrefix) + " " + id.Test)
}

// An event is described in go doc cmd/test2json and go help buildjson.
type event struct {
	testID
	Action, Output string
	Elapsed        float64
}

// A failure is a failed test or package. The first line of each message is repeated in the summary, because the output
// of a failed test often ends with long logs, and a CI system may show only the last lines. The output does not say
// which messages are errors.
type failure struct {
	testID
	messages []string
}

// maxRepeatedMessages limits the messages of one failure in the summary.
const maxRepeatedMessages = 15

// A report collects the results from the events. It holds back the output of each test until the test ends, and prints
// it only after a failure.
type report struct {
	out    io.Writer
	start  time.Time
	output map[testID][]string // of the tests and packages that have not ended

	passed  int
	cached  int // packages whose results are from Go's test cache
	failed  []failure
	skipped map[string][]testID // by reason
}

// handleLine processes one line of input. A line that is not JSON is printed unchanged.
func (r *report) handleLine(line string) {
	var e event
	if json.Unmarshal([]byte(line), &e) != nil {
		fmt.Fprint(r.out, line)
		return
	}

	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") { // omit markers such as "=== RUN"
			r.output[e.testID] = append(r.output[e.testID], e.Output)
		}
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.endPackage(e)
		} else {
			r.endTest(e)
		}
	}
}

// takeOutput returns the output that has been held back for a test or package, and forgets it.
func (r *report) takeOutput(id testID) string {
	defer delete(r.output, id)
	return strings.Join(r.output[id], "")
}

func (r *report) endTest(e event) {
	output := r.takeOutput(e.testID)
	switch e.Action {
	case "pass":
		r.passed++
		if e.Package == scenarioPackage && !strings.Contains(e.Test, "/") {
			fmt.Fprintf(r.out, "ok    %s (%.0fs)\n", e.testID, e.Elapsed)
		}
	case "fail":
		r.failed = append(r.failed, failure{e.testID, logLineRE.FindAllString(output, maxRepeatedMessages)})
		fmt.Fprintf(r.out, "FAIL  %s\n%s", e.testID, output)
	case "skip":
		reason := skipReason(output)
		r.skipped[reason] = append(r.skipped[reason], e.testID)
	}
}

func (r *report) endPackage(e event) {
	output := r.takeOutput(e.testID)
	switch e.Action {
	case "pass":
		if strings.Contains(output, "\t(cached)") {
			r.cached++
		} else {
			fmt.Fprintf(r.out, "ok    %s (%.0fs)\n", e.testID, e.Elapsed)
		}
	case "fail":
		// After a timeout or a crash, the stack trace is in the output of a test that has not ended.
		for id := range r.output {
			if id.Package == e.Package {
				output = fmt.Sprintf("UNFINISHED  %s\n%s", id, r.takeOutput(id)) + output
			}
		}
		fmt.Fprint(r.out, output)

		hasFailedTest := slices.ContainsFunc(r.failed, func(f failure) bool { return f.Package == e.Package })
		if !hasFailedTest {
			r.failed = append(r.failed, failure{e.testID, crashRE.FindAllString(output, 1)})
		}
	}
}

// crashRE matches the reason why a test program has ended early, and the top of its stack trace.
var crashRE = regexp.MustCompile(`(?m)^(?:panic:|fatal error:|signal:|exit status) .*(?:\n+.+){0,8}`)

// logLineRE matches a line that a test has logged, and captures the message.
var logLineRE = regexp.MustCompile(`(?m)^ +\S+\.go:\d+: (?:skipped: )?(.*)`)

// skipReason returns the last message of a skipped test, without the details after a colon. For example, the line
//
//	lab_test.go:31: needs root (sudo make test): the user is not root
//
// gives "needs root (sudo make test)".
func skipReason(output string) string {
	reason := ""
	for _, match := range logLineRE.FindAllStringSubmatch(output, -1) {
		reason, _, _ = strings.Cut(match[1], ": ")
	}

	if reason == "skipped in short mode" {
		return "needs more time (sudo make test-slow)" // as testenv.Slow
	}
	return cmp.Or(reason, "no reason given")
}

func (r *report) totals() string {
	skipped := 0
	for _, tests := range r.skipped {
		skipped += len(tests)
	}

	elapsed := time.Since(r.start).Round(time.Second)
	return fmt.Sprintf("%d passed, %d failed, %d skipped in %s", r.passed, len(r.failed), skipped, elapsed)
}

func (r *report) printSummary() {
	fmt.Fprintln(r.out)
	if r.cached > 0 {
		fmt.Fprintf(r.out, "%4d cached: packages that passed before and are unchanged\n", r.cached)
	}
	for _, reason := range slices.Sorted(maps.Keys(r.skipped)) {
		tests := r.skipped[reason]
		// A reason from package testenv says what to do. For any other, name one of the tests as an example.
		if !strings.HasPrefix(reason, "needs ") {
			reason += fmt.Sprintf(" (%s)", tests[0])
		}
		fmt.Fprintf(r.out, "%4d skipped: %s\n", len(tests), reason)
	}

	for _, f := range r.failed {
		fmt.Fprintf(r.out, "FAIL  %s\n", f.testID)
		for _, message := range f.messages {
			fmt.Fprintln(r.out, message)
		}
	}
	fmt.Fprintln(r.out, r.totals())
}
