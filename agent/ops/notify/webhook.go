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

	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/retry"
)

// webhook posts messages to a URL. The URL is a credential, so only its host is ever displayed.
type webhook struct {
	url    *url.URL
	node   string // name of this host
	client *fetch.Client
	chat   chatService
}

// WebhookChannel returns a channel that posts messages to a URL.
func WebhookChannel(to *url.URL, node string) Channel {
	// Redirects are not followed, because they would turn the POST into a GET.
	w := &webhook{
		url:    to,
		node:   node,
		client: fetch.New(fetch.Options{Timeout: sendTimeout}),
		chat:   detectChatService(to),
	}
	return Channel{Kind: "webhook", To: to.Host, send: w.send, check: w.check, displayHint: w.displayHint}
}

// webhookPayload is the JSON body of a webhook request. Slack, Mattermost and matrix-hookshot display the Text field.
// The other JSON keys must differ from those that Mattermost interprets (see IncomingWebhookRequest in its
// server/public/model).
type webhookPayload struct {
	Text        string    `json:"text"`
	Host        string    `json:"host"`
	Event       string    `json:"event"`
	State       string    `json:"state"`
	NeedsAction bool      `json:"act"`
	Subject     string    `json:"subject"`
	Time        time.Time `json:"time"`
	ID          string    `json:"id"`

	Type        string `json:"type,omitempty"` // Type and Attachments are set only for Teams
	Attachments []any  `json:"attachments,omitempty"`
}

// maxDiscordLength is the length limit of a Discord message, in characters.
const maxDiscordLength = 2000

// send posts m and returns the HTTP status. Redirects and most 4xx statuses are permanent failures.
func (w *webhook) send(ctx context.Context, m *Message) (string, error) {
	lines := chatLines(w.node, m)
	payload := webhookPayload{
		Text:        strings.Join(lines, "  \n"), // two trailing spaces are a Markdown line break
		Host:        w.node,
		Event:       m.Event,
		State:       m.State,
		NeedsAction: m.NeedsAction,
		Subject:     m.Subject,
		Time:        m.Time.UTC(),
		ID:          m.ID,
	}
	if text := []rune(payload.Text); w.chat == discordSlackChat && len(text) > maxDiscordLength {
		payload.Text = string(text[:maxDiscordLength-1]) + "…"
	}
	if w.chat == teamsChat {
		payload.Type = "message"
		payload.Attachments = []any{adaptiveCard(lines)}
	}
	body, err := json.Marshal(payload)
	if err != nil {
		return "", err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, w.url.String(), bytes.NewReader(body))
	if err != nil {
		return "", errors.New("invalid webhook URL") // err is not wrapped, because it contains the full URL
	}
	req.Close = true // no keep-alive: the next message may be days away
	req.Header.Set("Content-Type", "application/json")

	// The status alone decides. The body, which may echo the URL, is ignored, and so is an error in reading it.
	resp, err := w.client.Do(ctx, req)
	if resp == nil {
		return "", err
	}

	status := resp.StatusText()
	if resp.Status < 300 {
		return status, nil
	}
	if resp.Status >= 500 || resp.Status == http.StatusTooManyRequests || resp.Status == http.StatusRequestTimeout {
		return "", errors.New("the webhook returned " + status)
	}
	if w.chat == discordNativeChat {
		status += "; " + errDiscordNeedsSlackSuffix.Error()
	}
	return "", retry.Permanent(errors.New("the webhook returned " + status))
}

// chatLines returns the subject and the lines of m. They may quote an attacker, so they are altered in ways that keep
// Markdown or Slack markup from mentioning users or disguising a link. U+200B is a zero-width space.
func chatLines(node string, m *Message) []string {
	lines := append([]string{subjectWithNode(node, m)}, m.Lines...)
	for i, line := range lines {
		lines[i] = strings.NewReplacer("<", "‹", ">", "›", "](", "] (", " @", " @\u200b").Replace(line)
	}
	return lines
}

// check verifies that the server is reachable, without posting a message.
func (w *webhook) check(ctx context.Context) error {
	if w.chat == discordNativeChat {
		return errDiscordNeedsSlackSuffix
	}
	return fetch.CheckReachable(ctx, w.url)
}
