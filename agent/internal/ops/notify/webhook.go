package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/fetch"
)

// webhook posts messages to a URL. Whoever knows the URL can write there: so nothing but its host is ever shown.
type webhook struct {
	url    *url.URL
	node   string
	client *fetch.Client
	chat   chat
}

// Webhook returns the way to a URL.
func Webhook(to *url.URL, node string) Way {
	w := &webhook{url: to, node: node, client: fetch.New(fetch.Options{Timeout: patience}), chat: chatAt(to)} // no redirects: a POST would become a GET
	return Way{Kind: "webhook", To: to.Host, send: w.send, check: w.check, shows: w.shows}
}

// posted is what a webhook gets. Slack, Mattermost and matrix-hookshot show the text. Of the other keys none may have a name that
// Mattermost reads (IncomingWebhookRequest in its server/public/model).
type posted struct {
	Text    string    `json:"text"`
	Host    string    `json:"host"`
	Event   string    `json:"event"`
	State   string    `json:"state"`
	Act     bool      `json:"act"`
	Subject string    `json:"subject"`
	Time    time.Time `json:"time"`
	ID      string    `json:"id"`

	Type        string `json:"type,omitempty"` // this and Attachments are for Teams only
	Attachments []any  `json:"attachments,omitempty"`
}

// chatLines writes a message for those who read Markdown or Slack's signs: nothing in it calls people or hides a link.
func chatLines(node string, m *Message) []string {
	lines := append([]string{subjectOf(node, m)}, m.Lines...)
	for i, line := range lines {
		lines[i] = strings.NewReplacer("<", "‹", ">", "›", "](", "] (", " @", " @\u200b").Replace(line)
	}
	return lines
}

func (w *webhook) send(ctx context.Context, m *Message) (string, error) {
	lines := chatLines(w.node, m)
	p := posted{
		Text: strings.Join(lines, "  \n"), // two blanks end a line in Markdown
		Host: w.node, Event: m.Event, State: m.State, Act: m.Act, Subject: m.Subject, Time: m.Time.UTC(), ID: m.ID,
	}
	if w.chat == teams {
		p.Type, p.Attachments = "message", []any{cardOf(lines)}
	}
	body, err := json.Marshal(p)
	if err != nil {
		return "", err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, w.url.String(), bytes.NewReader(body))
	if err != nil {
		return "", errors.New("the URL cannot be used") // the error has all of it
	}
	r.Close = true // the next message may come days later
	r.Header.Set("Content-Type", "application/json")
	a, err := w.client.Do(ctx, r)
	if a == nil {
		return "", err
	}
	answer := a.Says() // nobody needs the body, which may repeat the URL
	switch code := a.Status; {
	case code < 300:
		return answer, nil
	case code < 500 && code != http.StatusTooManyRequests && code != http.StatusRequestTimeout:
		if w.chat == discordPlain {
			answer += "; " + errDiscord.Error()
		}
		return "", final{errors.New("it answers " + answer)}
	}
	return "", errors.New("it answers " + answer)
}

// check connects, and posts nothing.
func (w *webhook) check(ctx context.Context) error {
	if w.chat == discordPlain {
		return errDiscord
	}
	return fetch.Reach(ctx, w.url)
}
