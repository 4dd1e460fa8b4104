//go:build linux

package e2e

import (
	"html"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestDelayWarningLeadsToBlock has a real MTA receive the reject message, and pastes its delay warning into `why` and
// both pages. Only the first of two nodes has the block. The second must find it there.
func TestDelayWarningLeadsToBlock(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, m := range mailers {
		if m.mailboxPath == "" {
			continue
		}

		t.Run(m.name, func(t *testing.T) {
			from := lab.Sources(lab.Attack4, 100)[60]
			blocking, peer := startNodesWithUnsharedBlock(t, from)

			sender := m.start(blocking, from)
			sender.mustRun(sender.sendCommand)
			warning := sender.awaitDelayWarning()
			reply := rejectMessagePattern.FindString(strings.Join(strings.Fields(warning), " "))
			if !strings.Contains(reply, from.String()) {
				t.Fatalf("the delay warning lacks the reject message for %s:\n%s", from, warning)
			}

			// A helpdesk gets the warning as it is, or a ticket that quotes all of it or only the reply.
			texts := []string{warning, quoteInTicket(warning), quoteInTicket(reply)}
			for _, node := range []*rig{blocking, peer} {
				helpdesk := node.startHelpdeskPage()
				for _, text := range texts {
					node.expectBlockInAnswers(helpdesk, text, from)
				}
			}

			// The link in the warning leads its sender to the block.
			page := submitForm(t, blocking.startSenderPage(), blockedPageURL+"/", url.Values{"message": {warning}})
			expectContains(t, "the public page", page, "We are blocking mail from "+from.String())

			// The command that the peer suggests ends the block, and the message arrives.
			peer.mustCtl("unblock", from.String())
			sender.retryUntil(3*time.Second, time.Time{}, func() bool {
				log, _ := os.ReadFile(blocking.mta.LogPath())
				return strings.Contains(string(log), "from=<a@example.net>")
			})
		})
	}
}

const blockedPageURL = "http://mx1.example.org/blocked"

var rejectMessagePattern = regexp.MustCompile(`450.*?mx1\.example\.org has blocked mail from .*?/blocked/[\w-]+`)

// quoteInTicket returns a customer's message that quotes a text.
func quoteInTicket(text string) string {
	return "From: Anna <anna@customer.example>\n\nWhy does our mail not arrive?\n\n> " +
		strings.ReplaceAll(text, "\n", "\n> ") + "\n\n-- \nAnna, anna@customer.example, https://www.customer.example\n"
}

// startNodesWithUnsharedBlock starts two nodes. The first one has Postfix and the responder, and blocks a known sender
// without sharing that block.
func startNodesWithUnsharedBlock(t *testing.T, from netip.Addr) (blocking, peer *rig) {
	t.Helper()
	requireRootFS(t, lab.KindPostfix)
	c := startCluster(t, clusterOptions{unusedHosts: 2})
	config := responderConfig + "own_domains: [example.org]\nblocked_page: " + blockedPageURL + "\n"

	blocking = c.addNode(c.key, "  share_blocks: false\n", config)
	blocking.startPostfix(lab.Options{Hostname: "mx1.example.org"})
	blocking.startWithResponder()

	peer = c.addMember(config)
	peer.startPostfix(lab.Options{Hostname: "mx2.example.org"})
	peer.serveMXRecords()
	peer.start()
	c.awaitMembership(blocking, peer)

	blocking.mustDeliver(from, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 1})
	blocking.eventually("its mail is accepted", func() bool { return blocking.status().KnownSenders == 1 })
	blocking.guessRecipientsUntilBlocked(from)
	if peer.why(from).Decision.Drop {
		t.Fatalf("the peer blocks %s too, want the block only on the first node", from)
	}
	return blocking, peer
}

// awaitDelayWarning returns the delay warning that the MTA has delivered to the sender of its message.
func (s *sendingMTA) awaitDelayWarning() string {
	s.r.t.Helper()
	var mailbox []byte
	s.r.eventually("the sender has a delay warning", func() bool {
		mailbox, _ = os.ReadFile(filepath.Join(s.dir, s.mailboxPath))
		return strings.HasSuffix(strings.TrimSpace(string(mailbox)), "--") // the last MIME boundary
	})
	return string(mailbox)
}

// expectBlockInAnswers checks that `why` and the helpdesk page find the block of an address in a text, and offer to end
// it.
func (r *rig) expectBlockInAnswers(helpdesk *http.Client, text string, blocked netip.Addr) {
	r.t.Helper()
	pasted := filepath.Join(r.dir, "pasted")
	mustSucceed(r.t, os.WriteFile(pasted, []byte(text), 0o600))
	output := r.whyWithStdin(pasted, "-")
	firstLine, _, _ := strings.Cut(output, "\n")
	expectContains(r.t, "the first line of why on "+r.host.Name(), firstLine, blocked.String(), "BLOCKED")
	expectContains(r.t, "why on "+r.host.Name(), output, "mxshieldctl unblock "+blocked.String())

	page := submitForm(r.t, helpdesk, "http://helpdesk.example.org/", url.Values{"text": {text}})
	expectContains(r.t, "the helpdesk page on "+r.host.Name(), page, "Unblock "+blocked.String()+"</button>")
	expectLacks(r.t, "the helpdesk page on "+r.host.Name(), page, "not blocking")
}

// submitForm posts a form with the headers of a reverse proxy for a helpdesk worker, which the public page ignores. It
// returns the resulting page, with its entities decoded.
func submitForm(t *testing.T, client *http.Client, address string, form url.Values) string {
	t.Helper()
	header := http.Header{
		"Content-Type":  {"application/x-www-form-urlencoded"},
		"Mxshield-Role": {"helpdesk"},
		"Mxshield-User": {"anna"},
	}
	return html.UnescapeString(sendRequest(t, client, http.MethodPost, address, header, form.Encode()))
}
