package web

import (
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"testing"
)

// URLs reach the access log of the reverse proxy, so they must contain no text of a user other than an IP address.
func TestHelpdeskRedirectsOnlyWithIPAddress(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	page := serveBehindProxy(t, socket, os.Getuid()).asUser(roleHelpdesk, "alice")

	for _, text := range []string{"198.18.0.1", "198.18.0.0/24", "2001:db8::1", "2001:db8::/64"} {
		got := page.post("/", url.Values{"text": {" " + text + "\n"}}).location
		if want := "./?q=" + url.QueryEscape(text); got != want {
			t.Errorf("a lookup of %q redirects to %q, want %q", text, got, want)
		}
	}
	got := page.post("/own", url.Values{"address": {"192.0.2.25"}}).location
	if want := "./own?address=192.0.2.25"; got != want {
		t.Errorf("the reputation form redirects to %q, want %q", got, want)
	}

	for _, text := range []string{"anna", "anna.berg", `CORP\anna`, "anna@example.org", "anna.example", "fe80::1%anna"} {
		lookup := page.post("/", url.Values{"text": {text}})
		wantLacks(t, "URL of a lookup", lookup.location, "anna")
		page.get(lookup.location[len("."):]).want(http.StatusOK, text)

		wantLacks(t, "URL of a reputation", page.post("/own", url.Values{"address": {text}}).location, "anna")
	}
}

func TestPastedBounceKeepsDomainOutOfURL(t *testing.T) {
	agent := newLandingAgent()
	own := agent.cases["stranger"]
	own.Stays = "" // so that the page has the delisting button
	agent.cases["stranger"] = own

	response := serveLandingSite(t, agent).post("/blocked/", url.Values{"message": {"link"}})

	response.want(http.StatusOK, "not authorized to send for partner.example", `action="./stranger"`)
}

// A browser puts the fields of any other form into the URL.
func TestAllFormsUsePOST(t *testing.T) {
	names, err := fs.Glob(assets, "page/*.html")
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range names {
		text, err := assets.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, form := range regexp.MustCompile(`<form[^>]*>`).FindAllString(string(text), -1) {
			wantContains(t, name, form, `method="post"`)
		}
	}
}
