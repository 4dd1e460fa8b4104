package notify

import (
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// chatService identifies the chat service behind a webhook URL. Some services need special handling, because they
// accept Slack's webhook format only at certain URLs or not at all.
type chatService int

const (
	genericChat       chatService = iota
	teamsChat                     // Microsoft Teams accepts any message but displays only cards
	discordNativeChat             // Discord's own API rejects a message without a "content" key
	discordSlackChat              // Discord's Slack-compatible API; see maxDiscordLength
)

// errDiscordNeedsSlackSuffix is returned for a Discord webhook URL that lacks the /slack suffix, without which Discord
// does not accept Slack's format. See "Execute Slack-Compatible Webhook" in Discord's API documentation.
var errDiscordNeedsSlackSuffix = errors.New("a Discord webhook URL must end in /slack")

func detectChatService(u *url.URL) chatService {
	host := strings.ToLower(u.Hostname())
	isInDomain := func(domain string) bool { return resolve.InDomain(host, domain) }
	isDiscord := isInDomain("discord.com") || isInDomain("discordapp.com")

	switch {
	case isInDomain("logic.azure.com"), isInDomain("powerplatform.com"), isInDomain("webhook.office.com"):
		return teamsChat
	case isDiscord && !strings.HasSuffix(u.Path, "/slack"):
		return discordNativeChat
	case isDiscord:
		return discordSlackChat
	}
	return genericChat
}

// adaptiveCard returns the attachment that Teams displays; see "Send Adaptive Cards using an Incoming Webhook" in its
// documentation. The first line is the subject, which is shown in bold. Each line is a separate block, because Teams
// versions handle line breaks differently.
func adaptiveCard(lines []string) any {
	type object = map[string]any
	var blocks []object
	for _, line := range lines {
		blocks = append(blocks, object{"type": "TextBlock", "text": line, "wrap": true})
	}
	blocks[0]["weight"] = "Bolder"

	return object{
		"contentType": "application/vnd.microsoft.card.adaptive",
		"content": object{
			"$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
			"type":    "AdaptiveCard",
			"version": "1.2",
			"body":    blocks,
		},
	}
}

// displayHint describes what the operator should see in the chat after the service has accepted m. The hint is needed
// because many services accept messages that they cannot display.
func (w *webhook) displayHint(m *Message) string {
	subject := chatLines(w.node, m)[0]
	if w.chat == teamsChat {
		return fmt.Sprintf("Teams should now show the card %q. If it does not, "+
			"check the run history of the workflow", subject)
	}
	return fmt.Sprintf("the chat should now show %q. If it does not, "+
		"the service ignores the JSON field \"text\"; see `mxshieldctl manual monitoring`", subject)
}
