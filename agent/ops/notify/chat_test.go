package notify

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/lib/fetch"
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
		isCard := a.ContentType == "application/vnd.microsoft.card.adaptive" && a.Content.Type == "AdaptiveCard"
		if !isCard || a.Content.Version == "" {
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
	card := []string{"mx1: under attack", "[a] (http://x)", "see"}

	for _, tt := range []struct {
		url       string
		mock      func(*fakeChat, http.ResponseWriter, *http.Request)
		displayed []string
		response  string // expected substring of the display hint or the error
		wantErr   bool
	}{
		{
			url:       "https://prod-07.westeurope.logic.azure.com:443/workflows/1/triggers/manual/paths/invoke?sig=KEY",
			mock:      (*fakeChat).serveTeams,
			displayed: card,
			response:  `the card "mx1: under attack"`,
		},
		{
			url:       "https://default1.ab.environment.api.powerplatform.com:443/powerautomate/1",
			mock:      (*fakeChat).serveTeams,
			displayed: card,
			response:  "run history",
		},
		{
			url:       "https://example.webhook.office.com/webhookb2/KEY",
			mock:      (*fakeChat).serveTeams,
			displayed: card,
			response:  "Teams",
		},
		{
			url:      "https://logic.azure.com.example.org/KEY",
			mock:     (*fakeChat).serveTeams,
			response: "ignores the JSON field",
		},
		{
			url:       "https://discord.com/api/webhooks/1/KEY/slack",
			mock:      (*fakeChat).serveDiscord,
			displayed: []string{"mx1: under attack  \n[a] (http://x)  \nsee"},
			response:  "the chat should now show",
		},
		{
			url:      "https://discord.com/api/webhooks/1/KEY",
			mock:     (*fakeChat).serveDiscord,
			response: "400 Bad Request; a Discord webhook URL must end in /slack",
			wantErr:  true,
		},
	} {
		var chat fakeChat
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			tt.mock(&chat, w, r)
		}))
		to := mustURL(t, tt.url)
		w := webhook{
			url:    mustURL(t, srv.URL+to.Path), // all requests go to the local test server
			node:   "mx1",
			client: fetch.New(fetch.Options{}),
			chat:   detectChatService(to),
		}

		_, err := w.send(t.Context(), m)
		checkErr := w.check(t.Context())
		srv.Close()

		response := w.displayHint(m)
		if err != nil {
			response = err.Error()
		}
		if (err != nil) != tt.wantErr {
			t.Errorf("%s: send = %v, want an error: %t", to.Host, err, tt.wantErr)
		}
		if (checkErr != nil) != tt.wantErr {
			t.Errorf("%s: check = %v, want an error: %t", to.Host, checkErr, tt.wantErr)
		}
		if !strings.Contains(response, tt.response) || strings.Contains(response, "KEY") {
			t.Errorf("%s: response = %q, want it to contain %q and no key", to.Host, response, tt.response)
		}
		if diff := cmp.Diff(tt.displayed, chat.displayed); diff != "" {
			t.Errorf("%s: displayed text mismatch (-want +got):\n%s", to.Host, diff)
		}
	}
}

func TestWebhookTruncatesOnlyForDiscord(t *testing.T) {
	m := &Message{Subject: "up", Lines: []string{strings.Repeat("ä", 2990)}} // 3,000 characters in all
	for host, want := range map[string]int{"discord.com": 2000, "hooks.example.org": 3000} {
		var chat fakeChat
		srv := httptest.NewServer(http.HandlerFunc(chat.serveDiscord))
		w := webhook{
			url:    mustURL(t, srv.URL+"/slack"),
			node:   "mx1",
			client: fetch.New(fetch.Options{}),
			chat:   detectChatService(mustURL(t, "https://"+host+"/slack")),
		}

		_, err := w.send(t.Context(), m)
		srv.Close()
		if got := len([]rune(strings.Join(chat.displayed, ""))); err != nil || got != want {
			t.Errorf("%s: sent %d characters, %v, want %d", host, got, err, want)
		}
	}
}
