//go:build linux

package e2e

import (
	"fmt"
	"html"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// messagesFile shows what an operator, a helpdesk and a blocked sender read about everydayClients. `sudo make
// messages` rewrites it, so that a change of wording can be reviewed as a diff.
const messagesFile = "testdata/messages.txt"

func TestMessagesMatchGoldenFile(t *testing.T) {
	site := newEverydaySite(t)
	helpdesk := site.startHelpdeskPage()
	senders := site.startSenderPage()
	login := http.Header{"Mxshield-Role": {"helpdesk"}, "Mxshield-User": {"anna"}}

	var out strings.Builder
	show := func(title, text string) { fmt.Fprintf(&out, "--- %s\n%s\n\n", title, strings.TrimSpace(text)) }
	for i, client := range everydayClients {
		addr := everydayAddr(i).String()
		fmt.Fprintf(&out, "=== %d. %s\n\n", i+1, client.title)
		show("why", site.mustCtl("why", addr))
		show("why --long", site.mustCtl("why", "--long", addr))
		show("helpdesk page", pageText(fetchPage(t, helpdesk, http.MethodGet, "http://localhost/?q="+addr, login)))

		why := site.why(everydayAddr(i))
		if why.Decision.Drop != client.isBlocked {
			t.Errorf("%s: blocked = %t, want %t", client.title, why.Decision.Drop, client.isBlocked)
		}
		if why.Page != "" {
			show("self-service page", pageText(fetchPage(t, senders, http.MethodGet, why.Page, nil)))
		}
	}

	out.WriteString("=== All clients\n\n")
	show("list", sortRows(site.mustCtl("list")))
	show("status", site.mustCtl("status"))
	replay, err := site.host.Command(filepath.Join(binDir, "mxshield-agent"),
		"--config", filepath.Join(site.dir, "conf.yaml"), "replay", "--trust-lists", site.logPath).CombinedOutput()
	if err != nil {
		t.Fatalf("replay: %v\n%s", err, replay)
	}
	show("replay", sortRows(string(replay)))

	got := normalizeMessages(strings.ReplaceAll(out.String(), site.dir, "DIR"))
	if os.Getenv("MXSHIELD_UPDATE_REFERENCES") != "" {
		mustSucceed(t, os.WriteFile(messagesFile, []byte(got), 0o644))
	}
	if diff := cmp.Diff(strings.Split(readFile(t, messagesFile), "\n"), strings.Split(got, "\n")); diff != "" {
		t.Errorf("%s is out of date; run `sudo make messages` (-want +got):\n%s", messagesFile, diff)
	}
}

// replaceMatches applies pairs of a regular expression and its replacement, in order.
func replaceMatches(text string, pairs [][2]string) string {
	for _, pair := range pairs {
		text = regexp.MustCompile(pair[0]).ReplaceAllString(text, pair[1])
	}
	return text
}

// pageText returns the text of a page, without its forms and quoted log lines.
func pageText(page string) string {
	return html.UnescapeString(replaceMatches(page, [][2]string{
		{`(?s)^.*<main>|<form.*?</form>|<span class="sign".*?</span>`, ""},
		{`<p>Log lines:.*|<code>[^<]*postfix/[^<]*</code>`, ""},
		{`</dt>\s*`, ": "},
		{`<summary>(.*)</summary>`, "[$1]"},
		{`</(p|li|h3)>`, "\n"},
		{`<[^>]*>`, ""},
		{`\s*\n\s*`, "\n"},
	}))
}

// sortRows sorts the rows of a table of clients, whose order depends on the timing of blocks and DNS answers.
func sortRows(table string) string {
	return regexp.MustCompile(`(?m)(^\d.*\n)+`).ReplaceAllStringFunc(table, func(rows string) string {
		return strings.Join(slices.Sorted(strings.Lines(rows)), "")
	})
}

// normalizeMessages replaces what depends on the clock, the machine or the build.
func normalizeMessages(text string) string {
	return replaceMatches(text, [][2]string{
		{`(?m)^ +\| .*\n`, ""}, // quoted log lines
		{`(?m)^note .*container.*\n`, ""},
		{`\d{4}-\d\d-\d\d`, "YYYY-MM-DD"},
		{`\d\d:\d\d:\d\d`, "hh:mm:ss"},
		{`\d\d:\d\d`, "hh:mm"},
		{`\(\d[^()]* left\)`, "(DURATION left)"},
		{`(\(in|try again in) \d[^.)]*`, "$1 DURATION"},
		{`agent \S+, up \w+`, "agent VERSION, up DURATION"},
		{`last \w+ ago`, "last DURATION ago"},
		{`lines in [^:]*`, "lines in DURATION"},
		{`\d+ passed`, "N passed"},
		{`/blocked/[\w-]+`, "/blocked/TOKEN"},
	})
}
