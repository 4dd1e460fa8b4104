package web

import (
	"net/http"
	"os"
	"regexp"
	"testing"
)

var (
	standardTimeRE = regexp.MustCompile(`\d{4}-\d\d-\d\d( \d\d:\d\d:\d\d \S+)?`)
	tagRE          = regexp.MustCompile(`<[^>]*>`)

	// otherTimeRE matches a time of day, a date with the name of a month, and a date that ends with the year.
	otherTimeRE = regexp.MustCompile(`\s\d\d:\d\d\b|` +
		`\b(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*,?[\s\pZ]\d|\b\d\d?[./]\d\d?[./]20\d\d\b`)
)

// wantStandardTimes checks that a text has dates or times, all in the format of mxshieldctl.
func wantStandardTimes(t *testing.T, what, text string) {
	t.Helper()
	if !standardTimeRE.MatchString(text) {
		t.Errorf("%s has no date like 2026-03-02, want one:\n%s", what, text)
	}

	rest := standardTimeRE.ReplaceAllString(text, "")
	if others := otherTimeRE.FindAllString(rest, -1); others != nil {
		t.Errorf("%s has the times %q, want only the standard format", what, others)
	}
}

func TestHelpdeskPagesHaveOneTimeFormat(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	client := serveBehindProxy(t, socket, os.Getuid()).asUser("admin", "bob")

	for _, path := range []string{"/", "/?q=198.18.0.1", "/own", "/own?address=198.51.100.49"} {
		page := client.get(path)
		page.want(http.StatusOK)
		wantStandardTimes(t, page.request, tagRE.ReplaceAllString(page.text, " "))
	}
}

func TestSenderPageHasOneTimeFormat(t *testing.T) {
	own := newSenderAgent().cases["known"]
	for _, l := range languages {
		wantStandardTimes(t, l.code+" expiry", l.newBlockPage(&own).ExpiryText)
	}
}
