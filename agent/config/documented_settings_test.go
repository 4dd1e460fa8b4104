package config

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var (
	// markdownCode captures a fenced block, an indented block or inline code.
	markdownCode = regexp.MustCompile("(?m)^```\\w*\n((?s:.*?))^```|^\n((?:    .*\n)+)|`([^`]+)`")
	blockIndent  = regexp.MustCompile(`(?m)^    `)

	// firstKey captures the first key of a YAML text. It also matches fragments and dotted names, which Parse rejects.
	firstKey = regexp.MustCompile(`^(?:#.*\n)*[-{ ]*([a-z][\w.\[\]-]*):\s`)
)

// otherProgramKeys begin the examples that look like settings, but do not belong in the agent's config.
var otherProgramKeys = []string{
	"services", "networks", "network_mode", "pid", // Docker Compose
	"externalTrafficPolicy", // Kubernetes
	"server",                // Unbound
	"gateway",               // a pattern of a log format
}

// documentedSettings returns the code in a Markdown page that a reader would copy into the config.
func documentedSettings(page string) (settings []string) {
	for _, match := range markdownCode.FindAllStringSubmatch(page, -1) {
		fenced := match[1]
		indented := blockIndent.ReplaceAllString(match[2], "")
		inline := strings.ReplaceAll(match[3], "\n", " ")
		code := fenced + indented + inline

		key := firstKey.FindStringSubmatch(code)
		if key != nil && !slices.Contains(otherProgramKeys, key[1]) {
			settings = append(settings, code)
		}
	}
	return settings
}

func TestDocumentedSettingsAreFoundInAllKindsOfCode(t *testing.T) {
	const page = "Set `block.for:\n1h` or `{file: /a}`, but not `block.max`, `spf:example.org` or `pid: host`.\n" +
		"\n    dns:\n      lists: none\n" +
		"\n    mxshieldctl status\n" +
		"\n```yaml\n# comment\ndry_run: true\n```\n"

	want := []string{"block.for: 1h", "{file: /a}", "dns:\n  lists: none\n", "# comment\ndry_run: true\n"}
	if diff := cmp.Diff(want, documentedSettings(page)); diff != "" {
		t.Errorf("settings differ (-want +got):\n%s", diff)
	}
}

// Each setting in the README and the manual must be a valid config by itself, exactly as it is printed.
func TestDocumentedSettingsAreValid(t *testing.T) {
	paths, err := filepath.Glob("../../ctl/manual/*.md")
	if err != nil {
		t.Fatal(err)
	}
	paths = append(paths, "../../README.md")

	count := 0
	for _, path := range paths {
		page, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		for _, setting := range documentedSettings(string(page)) {
			count++
			if _, err := Parse("setting", []byte(setting)); err != nil {
				t.Errorf("%s: Parse(%q) = %v, want a valid config", path, setting, err)
			}
		}
	}

	if count < 40 {
		t.Errorf("found %d settings, want at least 40", count)
	}
}
