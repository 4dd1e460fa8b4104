package daemon

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// documentedCommand matches a mxshield-agent command in a code block, and captures its arguments.
var documentedCommand = regexp.MustCompile(`(?m)^(?:    |\$ )(?:sudo )?(?:bin/)?mxshield-agent ([^#\n]*)`)

// writeExampleFiles writes the files that the documented commands read, and returns the path of the config.
func writeExampleFiles(t *testing.T, dir string) (conf string) {
	t.Helper()
	line := "Mar  2 10:00:05 mx1 postfix/smtpd[7]: " + agenttest.UnknownRecipient("198.18.0.1") + "\n"
	writeFile(t, dir+"/mail.log", strings.Repeat(line, 20))
	writeFile(t, dir+"/new.yaml", "block: {threshold: 50}\n")
	writeFile(t, dir+"/fail2ban.log", "2026-03-02 10:00:05,123 fail2ban.actions [7]: NOTICE [postfix] Ban 198.18.0.2\n")

	conf = filepath.Join(dir, "conf.yaml")
	text := strings.Replace(minimalConfig(t, dir), "logs: none", "logs: [{file: "+dir+"/mail.log}]", 1)
	writeFile(t, conf, text)
	return conf
}

// withExampleFiles splits the arguments of a documented command, and makes them refer to the files in dir.
func withExampleFiles(arguments, dir string) []string {
	replacer := strings.NewReplacer("/var/log/", dir+"/", "new.yaml", dir+"/new.yaml", ".log*", ".log",
		"scripts/", "../../scripts/")
	arguments = replacer.Replace(arguments)

	// Without an argument, --against would read this host's fail2ban settings.
	if strings.HasSuffix(strings.TrimSpace(arguments), "--against") {
		arguments += " " + dir + "/fail2ban.log"
	}
	return strings.Fields(arguments)
}

// wantAgentStarts runs an agent until it has started.
func wantAgentStarts(t *testing.T, args []string) {
	t.Helper()
	var out agenttest.LogBuffer
	stop := agenttest.Go(t, func(ctx context.Context) {
		if code := run(ctx, args, &out, &out); code != exitOK {
			t.Errorf("%s: exit code %d, want 0\n%s", args, code, &out)
		}
	})
	defer stop()

	agenttest.Eventually(t, "the agent starts", func() bool { return strings.Contains(out.String(), "agent started") })
}

// The test runs every mxshield-agent command shown in the README and the manual against synthetic files.
func TestDocumentedCommandsSucceed(t *testing.T) {
	dir := t.TempDir()
	conf := writeExampleFiles(t, dir)
	pages, err := filepath.Glob("../../ctl/manual/*.md")
	if err != nil {
		t.Fatal(err)
	}
	pages = append(pages, "../../README.md")

	commands := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}

		for _, match := range documentedCommand.FindAllStringSubmatch(string(text), -1) {
			commands++
			arguments := match[1]
			args := slices.Concat([]string{"mxshield-agent", "--config", conf}, withExampleFiles(arguments, dir))

			if strings.HasPrefix(arguments, "run ") {
				wantAgentStarts(t, append(args, "--dry-run", "--dir", t.TempDir()))
				continue
			}

			var out, errs bytes.Buffer
			code := run(t.Context(), args, &out, &errs)
			if code != exitOK {
				t.Errorf("%s: %s: exit code %d, want 0\n%s", page, arguments, code, &errs)
			}
			if out.Len() == 0 {
				t.Errorf("%s: %s: no output, want some", page, arguments)
			}
		}
	}

	// Guard against a pattern that no longer matches the manual.
	if commands < 5 {
		t.Errorf("found only %d commands, want at least 5", commands)
	}
}
