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

// channel is what people see, and what services write into it: each as its documentation says.
type channel struct{ sees []string }

// workflow is that of Teams, "Post to a channel when a webhook request is received". It answers before it looks at the message.
func (c *channel) workflow(w http.ResponseWriter, r *http.Request) {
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
				c.sees = append(c.sees, b.Text)
			}
		}
	}
}

// discord refuses an empty message. The address with /slack takes the format of Slack.
func (c *channel) discord(w http.ResponseWriter, r *http.Request) {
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
	c.sees = append(c.sees, text)
}

// TestChats: people see the message in each chat, or read what the URL lacks.
func TestChats(t *testing.T) {
	m := &Message{ID: "id", Time: began, Event: "attack", State: Begins, Subject: "under attack", Lines: []string{"[a](http://x)", "see"}}
	for _, x := range []struct {
		url    string
		mock   func(*channel, http.ResponseWriter, *http.Request)
		sees   []string
		says   string // of a message that was taken, or of the error
		refuse bool
	}{
		{"https://prod-07.westeurope.logic.azure.com:443/workflows/1/triggers/manual/paths/invoke?sig=KEY", (*channel).workflow, []string{"mx1: under attack", "[a] (http://x)", "see"}, `a card "mx1: under attack"`, false},
		{"https://default1.ab.environment.api.powerplatform.com:443/powerautomate/1", (*channel).workflow, []string{"mx1: under attack", "[a] (http://x)", "see"}, "run history", false},
		{"https://example.webhook.office.com/webhookb2/KEY", (*channel).workflow, []string{"mx1: under attack", "[a] (http://x)", "see"}, "Teams", false},
		{"https://logic.azure.com.example.org/KEY", (*channel).workflow, nil, "does not read the key text", false},
		{"https://discord.com/api/webhooks/1/KEY/slack", (*channel).discord, []string{"mx1: under attack  \n[a] (http://x)  \nsee"}, "a chat should show", false},
		{"https://discord.com/api/webhooks/1/KEY", (*channel).discord, nil, "400 Bad Request; the URL lacks /slack", true},
	} {
		var c channel
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { x.mock(&c, w, r) }))
		to := mustURL(t, x.url)
		w := webhook{url: mustURL(t, srv.URL+to.Path), node: "mx1", client: fetch.New(fetch.Options{}), chat: chatAt(to)} // nothing leaves this host
		_, err := w.send(t.Context(), m)
		checked := w.check(t.Context())
		srv.Close()
		says := w.shows(m)
		if err != nil {
			says = err.Error()
		}
		if (err != nil) != x.refuse || (checked != nil) != x.refuse || !strings.Contains(says, x.says) || strings.Contains(says, "KEY") || !slices.Equal(c.sees, x.sees) {
			t.Errorf("%s: %v, check: %v, it says %q, people see %q", to.Host, err, checked, says, c.sees)
		}
	}
}
