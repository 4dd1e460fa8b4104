package commands

import (
	"bytes"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/manual"
)

// readDocs returns the contents of the README, the changelog and the manual pages, keyed by path.
func readDocs(t *testing.T) map[string]string {
	t.Helper()
	paths, err := filepath.Glob("../../manual/*.md")
	if err != nil || len(paths) < 10 {
		t.Fatalf("%q, %v", paths, err)
	}
	all := map[string]string{}
	for _, p := range append(paths, "../../../README.md", "../../../CHANGELOG.md") {
		b, err := os.ReadFile(p)
		if err != nil {
			t.Fatal(err)
		}
		all[p] = string(b)
	}
	return all
}

// TestDocLinksResolve checks that every link in the README and the manual has a target, and that every topic named in
// the sample config exists.
func TestDocLinksResolve(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)#\s]*)(#[^)]*)?\)`)
	heading := regexp.MustCompile(`(?m)^#+ (.*)$`)
	anchors := func(text string) string {
		var all strings.Builder
		for _, h := range heading.FindAllStringSubmatch(text, -1) {
			name := regexp.MustCompile(`[^a-z0-9 _-]`).ReplaceAllString(strings.ToLower(h[1]), "")
			all.WriteString("#" + strings.ReplaceAll(name, " ", "-") + "\n")
		}
		return all.String()
	}
	all := readDocs(t)
	for from, text := range all {
		for _, l := range link.FindAllStringSubmatch(text, -1) {
			if strings.Contains(l[1], "://") {
				continue
			}
			to := from
			if l[1] != "" {
				to = filepath.Join(filepath.Dir(from), l[1])
			}
			if _, err := os.Stat(to); err != nil {
				t.Errorf("%s: %v", from, err)
			} else if l[2] != "" && !strings.Contains(anchors(all[strings.Replace(to, "../../../ctl/", "../../", 1)]), l[2]+"\n") {
				t.Errorf("%s: %s has no heading %s", from, to, l[2])
			}
		}
	}
	sample, err := os.ReadFile("../../manual/mxshield.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile("`mxshieldctl manual ([a-z0-9-]+)`").FindAllStringSubmatch(string(sample), -1) {
		if all["../../manual/"+m[1]+".md"] == "" {
			t.Errorf("mxshield.yaml: the manual has no page %s", m[1])
		}
	}
}

// TestDocumentedCommandsHaveValidSyntax runs every mxshieldctl command in the README and the manual. The fake agent
// rejects some of them, but none may cause a usage error.
func TestDocumentedCommandsHaveValidSyntax(t *testing.T) {
	dir := t.TempDir()
	l, err := control.Listen(filepath.Join(dir, "sock"))
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- control.NewServer(newFakeAgent(), slog.New(slog.DiscardHandler)).Run(t.Context(), l) }()
	t.Cleanup(func() { <-done })
	command := regexp.MustCompile(`(?m)^(?:    |\$ )(?:sudo )?(mxshieldctl .*)$`)
	n := 0
	for from, text := range readDocs(t) {
		for _, m := range command.FindAllStringSubmatch(text, -1) {
			line, _, _ := strings.Cut(m[1], " #")
			line, _, _ = strings.Cut(line, " >")
			for _, one := range strings.Split(line, " && ") {
				args := strings.Fields(strings.ReplaceAll(one, "/etc/mxshield", dir))
				if args[1] == "off" || args[1] == "on" {
					args = append(args, "--state-dir", filepath.Join(dir, "state"), "--pins", filepath.Join(dir, "pins"))
				}
				if args[1] == "watch" { // Without a hook that exits, watch would run forever.
					args = append(args, "--", "head", "-n1")
				}
				var out, errs bytes.Buffer
				args = append([]string{args[0], "--socket", filepath.Join(dir, "sock")}, args[1:]...)
				if code := run(t.Context(), args, &out, &errs); code == exitUsage {
					t.Errorf("%s: %s: %s", from, one, &errs)
				}
				n++
			}
		}
	}
	if n < 20 {
		t.Errorf("found only %d commands", n)
	}
}

func TestManualShowsTopicsAndSearchResults(t *testing.T) {
	show := func(args ...string) string {
		var out, errs bytes.Buffer
		if code := run(t.Context(), append([]string{"mxshieldctl", "manual"}, args...), &out, &errs); code != exitOK {
			t.Errorf("%q: exit %d, %s", args, code, &errs)
		}
		return out.String()
	}
	list := show()
	for _, g := range manual.Index() {
		for _, e := range g.Entries {
			if !strings.Contains(list, "\n  "+e.Topic+" ") || !strings.HasPrefix(show(e.Topic), "# ") {
				t.Errorf("the topic %s is not listed or not shown", e.Topic)
			}
		}
	}
	if show("figures") != show("benchmarks") {
		t.Error("a former topic name does not show the page that replaces it")
	}
	if !strings.Contains(show("config"), "#interfaces: [auto]") {
		t.Error("the config page does not include the sample config")
	}
	var errs bytes.Buffer
	if code := run(t.Context(), []string{"mxshieldctl", "manual", "sneezing"}, &errs, &errs); code != exitUsage {
		t.Errorf("exit %d: %s", code, &errs)
	}
	for word, page := range map[string]string{
		"bounce": "unblock", "whitelist": "allowlist", "slack": "notifications", "half_life": "config", "Junk": "complaints",
		"dictionary attack": "scoring", "--log-level": "cli",
	} {
		if first := show(strings.Fields(word)...); !strings.HasPrefix(first, "mxshieldctl manual "+page+" ") {
			t.Errorf("%s:\n%s", word, first)
		}
	}
}

// TestManualUsesPagerOnTerminal checks that a page is formatted for the terminal and piped through $PAGER, if a pager
// is available.
func TestManualUsesPagerOnTerminal(t *testing.T) {
	t.Setenv("TERM", "xterm")
	for pager, want := range map[string]string{
		"sed s/^/paged:/": "paged:\x1b[1mLimitations", "cat": "\x1b[1mLimitations", "": "\x1b[1mLimitations", "/none/such": "\x1b[1mLimitations",
	} {
		t.Setenv("PAGER", pager)
		shown := runInPTY(t, "", "mxshieldctl", "manual", "limitations")
		if _, errors, found := strings.Cut(shown, "not found\r\n"); found { // Skip the shell's error about the missing pager.
			shown = errors
		}
		if !strings.HasPrefix(shown, want) {
			t.Errorf("PAGER=%q: %.200q", pager, shown)
		}
	}
	t.Setenv("TERM", "dumb")
	if shown := runInPTY(t, "", "mxshieldctl", "manual", "limitations"); !strings.HasPrefix(shown, "# Limitations") {
		t.Errorf("on a dumb terminal: %.200q", shown)
	}
}

// TestManualIsShownWithoutShell covers the container image, which has no shell to start a pager.
func TestManualIsShownWithoutShell(t *testing.T) {
	t.Setenv("TERM", "xterm")
	t.Setenv("PAGER", "less")
	program, err := exec.LookPath("mxshieldctl")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", t.TempDir())
	if shown := runInPTY(t, "", program, "manual", "limitations"); !strings.HasPrefix(shown, "\x1b[1mLimitations") {
		t.Errorf("got %.200q", shown)
	}
}
