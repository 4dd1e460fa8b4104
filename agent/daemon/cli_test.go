package daemon

import (
	"bytes"
	"os"
	"strings"
	"testing"
)

func TestPrintsManPageAndCompletions(t *testing.T) {
	for args, want := range map[string]string{
		"man":                        `.TH "MXSHIELD\-AGENT" 8 `,
		"completion":                 "complete -F _mxshield_agent mxshield-agent",
		"completion zsh":             "#compdef mxshield-agent",
		"completion fish":            "complete -c mxshield-agent",
		"__complete replay --mta po": "postfix\t\n",
		"__complete replay ":         ":files\t\n",
		"__complete --log-level w":   "warn\t\n",
	} {
		var out bytes.Buffer
		code := run(t.Context(), strings.Split("mxshield-agent "+args, " "), &out, &out)

		if code != exitOK {
			t.Errorf("%s: exit code %d, want %d", args, code, exitOK)
		}
		wantContains(t, "output of "+args, out.String(), want)
	}
}

func TestGlobalFlagsMayFollowSubcommand(t *testing.T) {
	for in, want := range map[string]string{
		"":                             "",
		"agent":                        "agent",
		"agent run --config x --stdin": "agent --config x run --stdin",
		"agent --log-level debug check --config=": "agent --log-level debug --config= check",
		"agent replay -config x f -- --config":    "agent -config x replay f -- --config",
		"agent run --config":                      "agent --config",
	} {
		args := moveGlobalFlagsFirst(strings.Fields(in))
		if got := strings.Join(args, " "); got != want {
			t.Errorf("moveGlobalFlagsFirst(%q) = %q, want %q", in, got, want)
		}
	}
}

// Every write to /dev/full fails, as on a full disk.
func TestLostOutputIsFailure(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()

	var stderr bytes.Buffer
	code := run(t.Context(), []string{"mxshield-agent", "--version"}, full, &stderr)
	if code != exitFailed {
		t.Errorf("exit code %d with %q, want %d", code, &stderr, exitFailed)
	}
}
