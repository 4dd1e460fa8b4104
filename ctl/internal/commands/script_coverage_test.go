package commands

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// TestEveryCommandIsCoveredByTestScript checks that the scripts cover each command's success, JSON output, invalid
// arguments, an unreachable agent and missing permission. Coverage of empty results cannot be detected automatically.
func TestEveryCommandIsCoveredByTestScript(t *testing.T) {
	commands := leafCommands(newTestApp().Commands)
	files, err := filepath.Glob(filepath.Join("testdata", "script", "*.txtar"))
	if err != nil {
		t.Fatal(err)
	}
	if len(files) == 0 {
		t.Fatal("found no scripts in testdata/script")
	}

	covered := map[coverage]bool{}
	for _, path := range files {
		archive, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		script, _, _ := strings.Cut(string(archive), "\n-- ") // The script's files follow it.
		maps.Copy(covered, scriptCoverage(script, commands))
	}

	for _, command := range slices.Sorted(maps.Keys(commands)) {
		wanted := []string{"success", "json", "wrong argument", "no agent", "no permission"}
		if needsNoAgent(command) {
			wanted = []string{"success", "wrong argument"}
		}
		for _, scenario := range wanted {
			if !covered[coverage{command, scenario}] {
				t.Errorf("no script covers the scenario %q of mxshieldctl %s", scenario, command)
			}
		}
	}
}

// A coverage is a kind of test case for one command.
type coverage struct{ command, scenario string }

// scriptCoverage returns the set of test cases in a script.
func scriptCoverage(script string, commands map[string]*cli.Command) map[coverage]bool {
	covered := map[coverage]bool{}
	noAgent := false // whether the script has pointed mxshieldctl away from the agent

	for line := range strings.Lines(script) {
		words := strings.Fields(line)
		if len(words) == 2 && words[0] == "env" && strings.HasPrefix(words[1], "MXSHIELD_SOCKET=") {
			noAgent = true
		}

		command := invokedCommand(words, commands)
		for _, scenario := range scenariosCovered(line, words, noAgent) {
			covered[coverage{command, scenario}] = true
		}
	}
	return covered
}

// scenariosCovered returns the kinds of test case that a script line covers.
func scenariosCovered(line string, words []string, noAgent bool) (list []string) {
	switch {
	case len(words) < 2:
		return nil
	case words[0] == "denied", slices.Contains(words, "nobody"):
		return []string{"no permission"}
	case noAgent, strings.Contains(line, "--socket $WORK/none"):
		return []string{"no agent"}
	case words[0] == "exits" && words[1] == strconv.Itoa(exitUsage):
		return []string{"wrong argument"}
	case words[0] == "exec", words[0] == "mxshieldctl":
		list = []string{"success"}
		if strings.Contains(line, "-o json") {
			list = append(list, "json")
		}
	}
	return list
}

// invokedCommand returns the longest command name that a script line invokes.
func invokedCommand(words []string, commands map[string]*cli.Command) (found string) {
	programs := []string{"mxshieldctl", "impatient", "nobody"} // mxshieldctl and its variants for tests
	i := slices.IndexFunc(words, func(word string) bool { return slices.Contains(programs, word) })
	if i < 0 {
		return ""
	}

	var rest []string
	for i++; i < len(words); i++ {
		if slices.Contains([]string{"--socket", "--timeout", "-o"}, words[i]) {
			i++ // Skip the flag's value.
			continue
		}
		rest = append(rest, words[i])
		if name := strings.Join(rest, " "); commands[name] != nil {
			found = name
		}
	}
	return found
}
