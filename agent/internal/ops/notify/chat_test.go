package notify

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

func mustURL(t *testing.T, text string) *url.URL {
	t.Helper()
	u, err := url.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// fakeChat imitates chat services according to their documentation, and records the text that they would display.
type fakeChat struct{ displayed []string }

// serveTeams imitates the Teams workflow "Post to a channel when a webhook request is received", which responds before
// it validates the message.
func (c *fakeChat) serveTeams(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Text        string
		Type        string
		Attachments []struct {
			ContentType string
			Content     struct {
				Type, Version string
				Body          []struct {
					Type, Text string
					Wrap       bool
				}
			}
		}
	}
	w.WriteHeader(http.StatusAccepted)
	if json.NewDecoder(r.Body).Decode(&body) != nil || body.Type != "message" || body.Text == "" {
		return
	}
	for _, a := range body.Attachments {
		if a.ContentType != "application/vnd.microsoft.card.adaptive" || a.Content.Type != "AdaptiveCard" || a.Content.Version == "" {
			continue
		}
		for _, b := range a.Content.Body {
			if b.Type == "TextBlock" && b.Wrap {
				c.displayed = append(c.displayed, b.Text)
			}
		}
	}
}

// serveDiscord imitates Discord, which rejects an empty message and accepts Slack's format at URLs that end in /slack.
func (c *fakeChat) serveDiscord(w http.ResponseWriter, r *http.Request) {
	var body struct{ Content, Text string }
	_ = json.NewDecoder(r.Body).Decode(&body)
	text := body.Content
	if strings.HasSuffix(r.URL.Path, "/slack") {
		text = body.Text
	}
	if text == "" {
		w.WriteHeader(http.StatusBadRequest)
		_, _ = io.WriteString(w, `{"message": "Cannot send an empty message", "code": 50006}`)
		return
	}
	c.displayed = append(c.displayed, text)
}

// Each chat service displays the message, or the error explains what is wrong with the URL.
func TestWebhookFormatsMessageForChatService(t *testing.T) {
	m := &Message{
		ID:      "id",
		Time:    testStart,
		Event:   "attack",
		State:   StateBegins,
		Subject: "under attack",
		Lines:   []string{"[a](http://x)", "see"},
	}
	for _, x := range []struct {
		url       string
		mock      func(*fakeChat, http.ResponseWriter, *http.Request)
		displayed []string
		response  string // expected substring of the display hint or the error
		wantErr   bool
	}{
		{"https://prod-07.westeurope.logic.azure.com:443/workflows/1/triggers/manual/paths/invoke?sig=KEY", (*fakeChat).serveTeams, []string{"mx1: under attack", "[a] (http://x)", "see"}, `the card "mx1: under attack"`, false},
		{"https://default1.ab.environment.api.powerplatform.com:443/powerautomate/1", (*fakeChat).serveTeams, []string{"mx1: under attack", "[a] (http://x)", "see"}, "run history", false},
		{"https://example.webhook.office.com/webhookb2/KEY", (*fakeChat).serveTeams, []string{"mx1: under attack", "[a] (http://x)", "see"}, "Teams", false},
		{"https://logic.azure.com.example.org/KEY", (*fakeChat).serveTeams, nil, "ignores the JSON field", false},
		{"https://discord.com/api/webhooks/1/KEY/slack", (*fakeChat).serveDiscord, []string{"mx1: under attack  \n[a] (http://x)  \nsee"}, "the chat should now show", false},
		{"https://discord.com/api/webhooks/1/KEY", (*fakeChat).serveDiscord, nil, "400 Bad Request; a Discord webhook URL must end in /slack", true},
	} {
		var c fakeChat
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { x.mock(&c, w, r) }))
		to := mustURL(t, x.url)
		w := webhook{url: mustURL(t, srv.URL+to.Path), node: "mx1", client: fetch.New(fetch.Options{}), chat: detectChatService(to)} // all requests go to the local test server
		_, err := w.send(t.Context(), m)
		checked := w.check(t.Context())
		srv.Close()
		response := w.displayHint(m)
		if err != nil {
			response = err.Error()
		}
		if (err != nil) != x.wantErr || (checked != nil) != x.wantErr || !strings.Contains(response, x.response) || strings.Contains(response, "KEY") || !slices.Equal(c.displayed, x.displayed) {
			t.Errorf("%s: %v, check: %v, result %q, displayed %q", to.Host, err, checked, response, c.displayed)
		}
	}
}
