package daemon

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// The test runs every mxshield-agent command shown in the README and the manual against synthetic files.
func TestDocumentedCommandsSucceed(t *testing.T) {
	dir := t.TempDir()
	log := strings.Repeat("Mar  2 10:00:05 mx1 postfix/smtpd[7]: "+agenttest.UnknownRecipient("198.18.0.1")+"\n", 20)
	conf := filepath.Join(dir, "conf.yaml")
	writeFile(t, conf, strings.Replace(minimalConfig(t, dir), "logs: none", "logs: [{file: "+dir+"/mail.log}]", 1))
	writeFile(t, dir+"/mail.log", log)
	writeFile(t, dir+"/new.yaml", "block: {threshold: 50}\n")
	writeFile(t, dir+"/fail2ban.log", "2026-03-02 10:00:05,123 fail2ban.actions [7]: NOTICE [postfix] Ban 198.18.0.2\n")
	toTestFiles := strings.NewReplacer("/var/log/", dir+"/", "new.yaml", dir+"/new.yaml", ".log*", ".log")

	paths, err := filepath.Glob("../../../ctl/manual/*.md")
	if err != nil {
		t.Fatal(err)
	}
	command := regexp.MustCompile(`(?m)^(?:    |\$ )(?:sudo )?(?:bin/)?mxshield-agent ([^#\n]*)`)
	commands := 0

	for _, path := range append(paths, "../../../README.md") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		for _, match := range command.FindAllStringSubmatch(string(text), -1) {
			line := toTestFiles.Replace(match[1])
			// Without an argument, --against would read this host's fail2ban settings.
			if strings.HasSuffix(strings.TrimSpace(line), "--against") {
				line += " " + dir + "/fail2ban.log"
			}

			args := slices.Concat([]string{"mxshield-agent", "--config", conf}, strings.Fields(line))
			var out, errs bytes.Buffer
			if code := run(t.Context(), args, &out, &errs); code != 0 || out.Len() == 0 {
				t.Errorf("%s: %s: exit code %d, want 0 and some output\n%s", path, match[1], code, &errs)
			}
			commands++
		}
	}

	if commands < 5 {
		t.Errorf("found only %d commands, want at least 5", commands)
	}
}
