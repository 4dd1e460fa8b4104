package notify

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
)

// chat is a service that does not read the format of Slack, or not at each of its URLs.
type chat int

const (
	otherChat    chat = iota
	teams             // takes every message, and shows only cards
	discordPlain      // refuses a message without the key content
)

// errDiscord is about the URL as Discord shows it ("Execute Slack-Compatible Webhook" in its API documentation).
var errDiscord = errors.New("the URL lacks /slack at its end, which Discord needs")

func chatAt(u *url.URL) chat {
	host := "." + strings.ToLower(u.Hostname())
	in := func(domain string) bool { return strings.HasSuffix(host, "."+domain) }
	switch {
	case in("logic.azure.com"), in("powerplatform.com"), in("webhook.office.com"):
		return teams
	case (in("discord.com") || in("discordapp.com")) && !strings.HasSuffix(u.Path, "/slack"):
		return discordPlain
	}
	return otherChat
}

// cardOf returns the attachment that Teams shows ("Send Adaptive Cards using an Incoming Webhook" in its documentation). Each line has a
// block of its own, because the versions of Teams do not agree on what ends a line.
func cardOf(lines []string) any {
	type object = map[string]any
	var blocks []object
	for _, line := range lines {
		blocks = append(blocks, object{"type": "TextBlock", "text": line, "wrap": true})
	}
	blocks[0]["weight"] = "Bolder"
	return object{
		"contentType": "application/vnd.microsoft.card.adaptive",
		"content":     object{"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2", "body": blocks},
	}
}

// shows says what people should see of a message that was taken. Many services take what they cannot show.
func (w *webhook) shows(m *Message) string {
	subject := chatLines(w.node, m)[0]
	if w.chat == teams {
		return fmt.Sprintf("Teams should show a card %q now. If it does not, the run history of the workflow says why", subject)
	}
	return fmt.Sprintf("a chat should show %q now. If it does not, it does not read the key text: `mxshieldctl manual messages`", subject)
}
