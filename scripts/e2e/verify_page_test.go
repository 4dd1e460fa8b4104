//go:build linux

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A consoleStep is a command in a console example of the manual.
type consoleStep struct {
	host    string // the name in the prompt
	command string
	output  string // the expected output, in which "..." stands for omitted text
}

// parseConsoleSteps returns the commands in the console examples of a page.
func parseConsoleSteps(t *testing.T, page string) (steps []consoleStep) {
	t.Helper()
	exampleRE := regexp.MustCompile("(?s)```console\n(.*?)```")
	promptRE := regexp.MustCompile(`^(\w*)\$ (.*)`)

	for _, example := range exampleRE.FindAllStringSubmatch(page, -1) {
		if !promptRE.MatchString(example[1]) {
			t.Fatalf("a console example does not start with a prompt:\n%s", example[1])
		}
		for line := range strings.Lines(example[1]) {
			if m := promptRE.FindStringSubmatch(line); m != nil {
				steps = append(steps, consoleStep{host: m[1], command: m[2]})
			} else {
				steps[len(steps)-1].output += line
			}
		}
	}
	return steps
}

// matches reports whether output is what the step expects. A line that consists of "..." matches any number of lines.
// Elsewhere, "..." matches text within a line.
func (s consoleStep) matches(output string) bool {
	var pattern strings.Builder
	for line := range strings.Lines(s.output) {
		if line == "...\n" {
			pattern.WriteString(`(?:.*\n)*`)
		} else {
			pattern.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), `\.\.\.`, ".*"))
		}
	}

	output = strings.ReplaceAll(output, "\r\n", "\n")
	return regexp.MustCompile("^" + pattern.String() + "$").MatchString(output)
}

// consoleSetupScript is the format of the shell functions that precede each command. Its sudo only runs its arguments,
// because the test is already root. Its curl ignores any config file, and connects from the given address, because the
// clients' namespace has many.
const consoleSetupScript = `sudo() { "$@"; }; curl() { command curl -q --interface %s "$@"; }; `

// runConsoleStep runs a command on the host that its prompt names, and returns its output.
func (c *cluster) runConsoleStep(s consoleStep) string {
	c.t.Helper()
	env := []string{"PATH=" + binDir + ":" + os.Getenv("PATH")}
	var host *lab.Host
	if s.host == "client" {
		host = c.topology.Net
	}
	for _, r := range c.nodes {
		if r.host.Name() == s.host {
			host = r.host
			env = append(env, "MXSHIELD_SOCKET="+filepath.Join(r.dir, "sock"))
		}
	}
	if host == nil {
		c.t.Fatalf("the prompt of %q names the unknown host %q", s.command, s.host)
	}

	setup := fmt.Sprintf(consoleSetupScript, documentedClient)
	cmd := host.Command("sh", "-c", setup+s.command)
	cmd.Env = env
	output, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) { // most of the curl commands are meant to fail
		c.t.Fatalf("run %q: %v", s.command, err)
	}
	return string(output)
}

// TestDocumentedTestWorksAsTyped runs the commands of "Test that it works" against two Postfix hosts, and compares their
// output with the page.
func TestDocumentedTestWorksAsTyped(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	testenv.Require(t, testenv.Program("curl"))
	c := startCluster(t, clusterOptions{nodes: 2, withPostfix: 2})

	_, section, _ := strings.Cut(readFile(t, "../../ctl/manual/quickstart.md"), " Test that it works\n")
	section, _, _ = strings.Cut(section, "\n## ")
	steps := parseConsoleSteps(t, section)
	if len(steps) == 0 {
		t.Fatal(`quickstart.md has no commands under "Test that it works"`)
	}

	for _, step := range steps {
		// The agent needs a moment to read the log and to replicate, so commands that change nothing are retried.
		isQuery := strings.Contains(step.command, "mxshieldctl why") ||
			strings.Contains(step.command, "mxshieldctl status")
		start := time.Now()
		output := c.runConsoleStep(step)
		for isQuery && !step.matches(output) && time.Since(start) < waitTimeout {
			time.Sleep(pollInterval(start))
			output = c.runConsoleStep(step)
		}
		if !step.matches(output) {
			t.Fatalf("%s$ %s\ngot:\n%s\nwant:\n%s", step.host, step.command, output, step.output)
		}
	}

	// The page omits the numbers of packets. Check that the filter caused the timeouts.
	hasDrops := regexp.MustCompile(`packets +[1-9]\d* dropped`)
	for _, r := range c.nodes {
		status := r.mustCtl("status")
		if !hasDrops.MatchString(status) {
			t.Errorf("the status of %s shows no dropped packets, want some:\n%s", r.host.Name(), status)
		}
	}

	// The page leaves the client unblocked.
	const notDropped = false
	c.awaitDropping(c.nodes, notDropped, documentedClient)
}
