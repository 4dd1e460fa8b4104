//go:build linux

package e2e

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/testenv/browser"
)

// proxyAs serves a page on a loopback port, as a reverse proxy that has authenticated a user. It returns the URL.
func proxyAs(t *testing.T, page *http.Client, role, user string) string {
	server := httptest.NewServer(&httputil.ReverseProxy{
		Transport: page.Transport,
		Rewrite: func(request *httputil.ProxyRequest) {
			request.Out.URL.Scheme = "http"
			request.Out.URL.Host = "localhost"
			request.Out.Header.Set("Mxshield-Role", role)
			request.Out.Header.Set("Mxshield-User", user)
		},
	})
	t.Cleanup(server.Close)
	return server.URL
}

func lookUpInBrowser(b *browser.Browser, text string) {
	b.Fill("#text", text)
	b.PressEnter()
}

// openForm expands the form with the given title. It fails the test if the page has none.
func openForm(b *browser.Browser, title string) {
	b.Eval("[...document.querySelectorAll('summary')].find(s => s.textContent == %q).click()", title)
}

func TestStaffAllowlistAndBlockInBrowser(t *testing.T) {
	partner := netip.MustParseAddr("198.18.1.1")
	rejected := netip.MustParseAddr("198.18.2.1")
	attacker := netip.MustParseAddr("198.18.3.1")
	const network = "198.18.3.0/24"

	mailLog := filepath.Join(t.TempDir(), "mail.log")
	r := newRigWithoutMTA(t, "logs: [{file: "+mailLog+"}]\n")
	b := browser.Start(t)
	writeRejects(t, mailLog, rejected, 1)
	r.start()
	r.mustCtl("block", attacker.String())
	page := r.startHelpdeskPage()

	// The helpdesk allowlists a sender that is not blocked.
	b.Open(proxyAs(t, page, "helpdesk", "alice"))
	lookUpInBrowser(b, partner.String())
	b.WantText("No, we are not blocking this sender")
	expectLacks(t, "the helpdesk's page", b.Text(), "Block "+partner.String())
	openForm(b, "Allowlist "+partner.String())
	b.Screenshot("allowlist-form")

	b.Eval("document.querySelector('[open] [name=for]').value = '7d'")
	b.Fill("[open] [name=ticket]", "4711")
	b.PressEnter()
	b.WantText("This sender is allowlisted", "7 days left", "ticket 4711")
	b.Screenshot("allowlisted")
	decision := r.why(partner).Decision
	if decision.Rule != block.RuleManualAllow {
		t.Fatalf("decision = %+v, want an allowlist entry", decision)
	}
	if got := decision.By.Until.Sub(decision.By.Since).Round(time.Hour); got != 7*24*time.Hour {
		t.Errorf("the allowlist entry lasts %s, want 7 days", got)
	}

	// An admin blocks a client that the mail server has rejected.
	b.Open(proxyAs(t, page, "admin", "bob"))
	lookUpInBrowser(b, rejected.String())
	b.WantText("our mail server did not deliver this message")
	openForm(b, "Block "+rejected.String())
	b.Screenshot("block-rejected")

	b.Fill("[open] [name=note]", "spam")
	b.PressEnter()
	b.WantText("Yes, we are blocking this sender", "spam", `for "bob"`)
	b.Screenshot("blocked-manually")

	// The admin blocks a network that already contains a block.
	lookUpInBrowser(b, network)
	b.WantText("Yes, we are blocking part of this network", "Unblock "+attacker.String())
	openForm(b, "Block "+network)
	b.Screenshot("block-network")

	b.Fill("[open] [name=note]", "more spam")
	b.PressEnter()
	b.WantText("Yes, we are blocking this sender", "Unblock "+network)

	for _, client := range []netip.Addr{rejected, attacker.Next()} {
		if !r.connectTimesOut(client, mxAddr) {
			t.Errorf("%s is not dropped", client)
		}
	}
	r.expectNotBlocked("after the blocks", partner, rejected.Next())
}
