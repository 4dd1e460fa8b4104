package commands

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

// readAll returns the README and the pages of the manual by their paths.
func readAll(t *testing.T) map[string]string {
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

// TestLinks: each link of the README and the manual leads somewhere, and so does each topic that is named.
func TestLinks(t *testing.T) {
	link, heading := regexp.MustCompile(`\]\(([^)#\s]*)(#[^)]*)?\)`), regexp.MustCompile(`(?m)^#+ (.*)$`)
	anchors := func(text string) string {
		var all strings.Builder
		for _, h := range heading.FindAllStringSubmatch(text, -1) {
			name := regexp.MustCompile(`[^a-z0-9 _-]`).ReplaceAllString(strings.ToLower(h[1]), "")
			all.WriteString("#" + strings.ReplaceAll(name, " ", "-") + "\n")
		}
		return all.String()
	}
	all := readAll(t)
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
	for _, m := range regexp.MustCompile("`mxshieldctl manual ([a-z0-9]+)`").FindAllStringSubmatch(string(sample), -1) {
		if all["../../manual/"+m[1]+".md"] == "" {
			t.Errorf("mxshield.yaml: the manual has no page %s", m[1])
		}
	}
	if n := len(all["../../../README.md"]); n > 8000 {
		t.Errorf("the README has %d bytes", n)
	}
}

// TestManualCommands runs each command of mxshieldctl that stands in the README or the manual. The agent behind it has a table and nothing
// else, so that some are refused; but the words are right.
func TestManualCommands(t *testing.T) {
	dir := t.TempDir()
	l, err := control.Listen(filepath.Join(dir, "sock"))
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- control.NewServer(newDesk(), slog.New(slog.DiscardHandler)).Run(t.Context(), l) }()
	t.Cleanup(func() { <-done })
	command := regexp.MustCompile(`(?m)^    (?:sudo )?(mxshieldctl .*)$`)
	n := 0
	for from, text := range readAll(t) {
		for _, m := range command.FindAllStringSubmatch(text, -1) {
			line, _, _ := strings.Cut(m[1], " #")
			line, _, _ = strings.Cut(line, " >")
			for _, one := range strings.Split(line, " && ") {
				args := strings.Fields(strings.ReplaceAll(one, "/etc/mxshield", dir))
				if args[1] == "off" || args[1] == "on" {
					args = append(args, "--state-dir", filepath.Join(dir, "state"), "--pins", filepath.Join(dir, "pins"))
				}
				if args[1] == "watch" { // it has no end of its own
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
		t.Errorf("only %d commands", n)
	}
}

// TestManualPages: each topic of the list can be shown.
func TestManualPages(t *testing.T) {
	show := func(args ...string) string {
		var out, errs bytes.Buffer
		if code := run(t.Context(), append([]string{"mxshieldctl", "manual"}, args...), &out, &errs); code != exitOK {
			t.Errorf("%q: exit %d, %s", args, code, &errs)
		}
		return out.String()
	}
	list := show()
	for line := range strings.Lines(list) {
		topic, title, _ := strings.Cut(strings.TrimPrefix(line, "mxshieldctl manual "), " ")
		if text := show(topic); !strings.HasPrefix(text, "# "+strings.TrimSpace(title)+"\n") {
			t.Errorf("%s: %.60q", topic, text)
		}
	}
	if !strings.Contains(show("config"), "#interfaces: [auto]") {
		t.Error("the page about the config has no keys")
	}
	var errs bytes.Buffer
	if code := run(t.Context(), []string{"mxshieldctl", "manual", "sneezing"}, &errs, &errs); code != exitUsage {
		t.Errorf("exit %d: %s", code, &errs)
	}
	for word, page := range map[string]string{
		"bounce": "unblock", "whitelist": "unblock", "slack": "messages", "tell_blocked": "answers", "proxy": "links", "half_life": "config", "jail": "fail2ban", "Junk": "complaints",
	} {
		if first := show(word); !strings.HasPrefix(first, "mxshieldctl manual "+page+" ") {
			t.Errorf("%s:\n%s", word, first)
		}
	}
}

// TestPager: on a terminal a page is wrapped and goes through $PAGER, unless there is none.
func TestPager(t *testing.T) {
	t.Setenv("TERM", "xterm")
	for pager, want := range map[string]string{
		"sed s/^/paged:/": "paged:\x1b[1mLimits", "cat": "\x1b[1mLimits", "": "\x1b[1mLimits", "/none/such": "\x1b[1mLimits",
	} {
		t.Setenv("PAGER", pager)
		shown := atTerminal(t, "", "mxshieldctl", "manual", "limits")
		if _, errors, found := strings.Cut(shown, "not found\r\n"); found { // the shell's, about the pager
			shown = errors
		}
		if !strings.HasPrefix(shown, want) {
			t.Errorf("PAGER=%q: %.200q", pager, shown)
		}
	}
	t.Setenv("TERM", "dumb")
	if shown := atTerminal(t, "", "mxshieldctl", "manual", "limits"); !strings.HasPrefix(shown, "# Limits") {
		t.Errorf("a dumb terminal: %.200q", shown)
	}
}
