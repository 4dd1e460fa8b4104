package web

import (
	"html"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// undo is the command that the agent names for a block that concerns the lookup.
const undo = "mxshieldctl unblock ADDRESS"

// freeSender returns a sender that is not blocked. known is how the agent has found it.
func freeSender(prefix, known string) control.AskSender {
	p, _ := block.ParsePrefix(prefix)
	return control.AskSender{Prefix: p, Known: []string{known}, Why: &control.Why{Prefix: p}}
}

// senderWith is like freeSender, for a sender with the given decision.
func senderWith(prefix, known string, decision block.Decision) control.AskSender {
	sender := freeSender(prefix, known)
	sender.Blocked = decision.Drop
	sender.Why.Decision = decision
	if sender.Blocked {
		sender.Undo = undo
	}
	return sender
}

func answerWith(result control.AskResult, about string, senders ...control.AskSender) control.Answer {
	return control.Answer{Result: result, About: about, Senders: senders}
}

func renderAnswer(t *testing.T, answer control.Answer, role string) string {
	t.Helper()
	var page strings.Builder
	data := pageData{Answer: newAnswerView(&answer, visitor{Role: role, Name: "alice"})}
	if err := templates.ExecuteTemplate(&page, "answer", data); err != nil {
		t.Fatal(err)
	}
	return page.String()
}

var changeFormPattern = regexp.MustCompile(`(?s)name="prefix" value="(.*?)"(.*?)<button.*?>(.*?)</button>`)

// offeredChanges returns the label of each button on a page, followed by "+" if its form can also allowlist. It checks
// that each form submits the prefix in its label.
func offeredChanges(t *testing.T, page string) (labels []string) {
	t.Helper()
	for _, form := range changeFormPattern.FindAllStringSubmatch(html.UnescapeString(page), -1) {
		prefix, fields, label := form[1], form[2], form[3]
		if !strings.HasSuffix(label, " "+prefix) {
			t.Errorf("the button %q submits %s", label, prefix)
		}
		if strings.Contains(fields, "Also allowlist") {
			label += "+"
		}
		labels = append(labels, label)
	}
	return labels
}

func TestFormsFollowRoleAndSubject(t *testing.T) {
	const client, other, network = "198.18.2.10", "198.18.9.9", "198.18.2.0/24"
	const free, blocked = control.ResultFree, control.ResultBlocked
	dropped := block.Decision{Drop: true, Rule: block.RuleBlock}
	permanent := block.Decision{Rule: block.RuleManualAllow, By: &block.Entry{Kind: block.Allow}}

	onPeer := answerWith(control.ResultBlocked, network, freeSender(network, "address"), freeSender(client, "address"))
	onPeer.Senders[1].BlockedOn = []string{"mx2"}
	onPeer.Senders[1].Undo = undo
	unrelated := senderWith(client, "text", dropped)
	unrelated.Undo = ""
	forger := senderWith(client, "mail_from", dropped)
	forger.Undo = ""
	onPeer.Nodes = []control.NodeReport{{Node: "mx2", Blocks: []control.NodeBlock{{Prefix: onPeer.Senders[1].Prefix}}}}

	for name, tt := range map[string]struct {
		answer          control.Answer
		helpdesk, admin []string
	}{
		"free client": {
			answer:   answerWith(free, client, freeSender(client, "address")),
			helpdesk: []string{"Allowlist " + client},
			admin:    []string{"Allowlist " + client, "Block " + client},
		},
		"rejected client": {
			answer:   answerWith(control.ResultRefused, client, freeSender(client, "address")),
			helpdesk: []string{"Allowlist " + client},
			admin:    []string{"Allowlist " + client, "Block " + client},
		},
		"blocked client": {
			answer:   answerWith(blocked, client, senderWith(client, "address", dropped)),
			helpdesk: []string{"Unblock " + client + "+"},
			admin:    []string{"Unblock " + client + "+", "Block " + client},
		},
		"permanently allowlisted client": {
			answer: answerWith(free, client, senderWith(client, "address", permanent)),
			admin:  []string{"Block " + client},
		},
		"IPv6 client": {
			answer:   answerWith(free, "2001:db8::/64", freeSender("2001:db8::/64", "address")),
			helpdesk: []string{"Allowlist 2001:db8::/64"},
			admin:    []string{"Allowlist 2001:db8::/64", "Block 2001:db8::/64"},
		},
		"/64 that contains IPv4 clients": {
			answer: answerWith(free, "::/64", freeSender("::/64", "address")),
			admin:  []string{"Allowlist ::/64", "Block ::/64"},
		},
		"network with a block": {
			answer: answerWith(blocked, network,
				senderWith(client, "address", dropped), freeSender(network, "address")),
			helpdesk: []string{"Unblock " + client + "+"},
			admin:    []string{"Unblock " + client + "+", "Unblock " + network + "+", "Block " + network},
		},
		"network with a block on a peer": {
			answer:   onPeer,
			helpdesk: []string{"Unblock " + client + "+"},
			admin:    []string{"Unblock " + client + "+", "Unblock " + network + "+", "Block " + network},
		},
		"blocked network": {
			answer: answerWith(blocked, network, senderWith(network, "address", dropped)),
			admin:  []string{"Unblock " + network + "+", "Block " + network},
		},
		"network that is too wide": {
			answer: answerWith(free, "198.18.0.0/15", freeSender("198.18.0.0/15", "address")),
		},
		"own server": {
			answer: answerWith(control.ResultOwn, client, freeSender(client, "address")),
		},
		"gateway": {
			answer: answerWith(free, client, senderWith(client, "address", block.Decision{Rule: block.RuleNever})),
		},
		"domain whose MX is ours": {
			answer: answerWith(free, "example.net",
				freeSender(client, "spf"), senderWith(other, "mx", block.Decision{Rule: block.RuleNever})),
			helpdesk: []string{"Allowlist " + client},
			admin:    []string{"Allowlist " + client, "Block " + client},
		},
		"domain at a provider": {
			answer: answerWith(control.ResultRefused, "example.net",
				freeSender(network, "spf"), freeSender(client, "spf")),
		},
		"domain at a blocked provider": {
			answer: answerWith(blocked, "example.net", senderWith(network, "spf", dropped)),
			admin:  []string{"Unblock " + network},
		},
		"client that may have forged the domain": {
			answer: answerWith(control.ResultRefused, "example.net", freeSender(client, "mail_from")),
			admin:  []string{"Block " + client},
		},
		"blocked forger": {
			answer: answerWith(free, "example.net", forger),
		},
		"text with two blocked addresses": {
			answer:   answerWith(blocked, "", senderWith(client, "text", dropped), senderWith(other, "text", dropped)),
			helpdesk: []string{"Unblock " + client + "+", "Unblock " + other + "+"},
			admin:    []string{"Unblock " + client + "+", "Unblock " + other + "+"},
		},
		"text with a block that may be unrelated": {
			answer: answerWith(control.ResultUnclear, "", unrelated),
		},
	} {
		for role, want := range map[string][]string{roleHelpdesk: tt.helpdesk, roleAdmin: tt.admin} {
			if got := offeredChanges(t, renderAnswer(t, tt.answer, role)); !slices.Equal(got, want) {
				t.Errorf("%s: the %s is offered %q, want %q", name, role, got, want)
			}
		}
	}
}

func TestBlockedAddressLinksToItsBlockedNetwork(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	admin := serveBehindProxy(t, socket, os.Getuid()).asUser(roleAdmin, "bob")

	admin.get("/?q=198.18.7.9").want(http.StatusOK, `<a href="./?q=198.18.7.0%2f24">`, "Unblock 198.18.7.9<")
	wantLacks(t, "page of the network", admin.get("/?q=198.18.7.0/24").text, "Blocked network")
}

func TestBlockFormOmitsPortsThatAgentRejects(t *testing.T) {
	agent := newFakeAgent(t)
	socket, _ := runAgent(t, agent)
	admin := serveBehindProxy(t, socket, os.Getuid()).asUser(roleAdmin, "bob")
	form := url.Values{"prefix": {"198.18.3.3"}, "for": {"1d"}, "note": {"spam"}}

	admin.post("/block", form).want(http.StatusSeeOther)
	wantLacks(t, "page of a blocked client", admin.get("/?q=198.18.3.3").text, "only port 25")

	if _, err := agent.Allow("bob", netip.MustParsePrefix("198.18.3.3/32"), time.Hour, false, ""); err != nil {
		t.Fatal(err)
	}
	wantLacks(t, "page of an overridden block", admin.get("/?q=198.18.3.3").text, "only port 25")
}

func TestBlockFormNamesAffectedSenders(t *testing.T) {
	socket, _ := runAgent(t, newFakeAgent(t))
	admin := serveBehindProxy(t, socket, os.Getuid()).asUser(roleAdmin, "bob")

	admin.get("/?q=192.0.2.0/24").want(http.StatusOK, "we accepted mail from 1 of the senders", "192.0.2.25 (mail.&lt;")
	wantLacks(t, "page of a client", admin.get("/?q=192.0.2.25").text, "we accepted mail")
}

func TestBlankNameIsRejected(t *testing.T) {
	agent := newFakeAgent(t)
	socket, _ := runAgent(t, agent)
	at := freePort(t)
	_, key, _ := strings.Cut(startServer(t, Options{Listen: at, Socket: socket}), "/key/")
	page := &testClient{t, at, http.Header{"Cookie": {"mxshield-=" + key}}}
	form := url.Values{"prefix": {"198.18.0.1"}, "ticket": {"4711"}}

	for _, name := range []string{"", " ", "\u00a0\t"} {
		form.Set("person", name)
		page.post("/let-in", form).want(http.StatusBadRequest, "your name is missing")
	}
	if len(agent.history) > 0 {
		t.Errorf("history = %+v, want no changes", agent.history)
	}

	form.Set("person", "alice")
	page.post("/let-in", form).want(http.StatusSeeOther)
}

// IPv6 hosts change their addresses, so the unblock of one address would not last.
func TestUnblockFormCoversIPv6ClientThatPeerBlocks(t *testing.T) {
	sender := freeSender("2001:db8:1:2::77", "address")
	sender.BlockedOn = []string{"mx2"}
	sender.Undo = undo
	answer := answerWith(control.ResultBlocked, "2001:db8:1:2::77", sender)
	onPeer := control.NodeBlock{Prefix: sender.Prefix, Network: phonePrefix}
	answer.Nodes = []control.NodeReport{{Node: "mx2", Blocks: []control.NodeBlock{onPeer}}}

	wantContains(t, "page", renderAnswer(t, answer, roleHelpdesk), "<button>Unblock 2001:db8:1:2::/64<")
}
