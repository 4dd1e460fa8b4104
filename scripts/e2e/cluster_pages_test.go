//go:build linux

package e2e

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv/browser"
)

// A pageUser has a browser that reaches both pages of a node through its reverse proxy.
type pageUser struct {
	*browser.Browser
	t    *testing.T
	host string // a loopback address and port
}

// newPageUser starts a browser whose requests arrive at the reverse proxy from the visitor's address.
func newPageUser(t *testing.T, v webVisitor) pageUser {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	mustSucceed(t, err)
	t.Cleanup(func() { listener.Close() })

	forward := func(client net.Conn) {
		defer client.Close()
		proxy, err := v.dial(t.Context(), "", "")
		if err != nil {
			return // the browser shows an error page
		}
		go func() {
			defer proxy.Close()
			_, _ = io.Copy(proxy, client)
		}()
		_, _ = io.Copy(client, proxy)
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go forward(client)
		}
	}()

	return pageUser{Browser: browser.Start(t), t: t, host: listener.Addr().String()}
}

// pasteTicket looks up a text on the helpdesk page.
func (u pageUser) pasteTicket(text string) {
	u.t.Helper()
	u.Open("http://alice:secret@" + u.host + "/mxshield/")
	u.Fill("#text", text)
	u.Eval("document.querySelector('#text').form.querySelector('button').focus()")
	u.PressEnter()
}

// openPublicPage opens the landing page, or the page of a block if token is not empty.
func (u pageUser) openPublicPage(token string) {
	u.t.Helper()
	u.Open("http://" + u.host + "/blocked/" + token)
}

// awaitPage reloads the page until ok returns true, because a busy peer may miss the deadline for its answer.
func (u pageUser) awaitPage(want string, ok func() bool) {
	u.t.Helper()
	for start := time.Now(); !ok(); u.Reload() {
		if time.Since(start) > waitTimeout {
			u.t.Fatalf("want %s on the page:\n%s", want, u.Text())
		}
		time.Sleep(2 * time.Second) // the public page admits 30 views a minute
	}
}

// awaitText waits for a text on the page.
func (u pageUser) awaitText(text string) {
	u.t.Helper()
	u.awaitPage(strconv.Quote(text), func() bool { return strings.Contains(u.Text(), text) })
}

// wantBanner waits for a banner with the given color and headline, and checks the buttons that unblock a client.
func (u pageUser) wantBanner(color, headline string, wantButtons ...string) {
	u.t.Helper()
	const banner = "document.querySelector('.verdict')"
	const labels = "[...document.querySelectorAll('form.change button')].map(b => b.textContent)"

	want := "verdict " + color + ": " + headline
	u.awaitPage(strconv.Quote(want), func() bool {
		return u.Eval("%s?.className + ': ' + %[1]s?.querySelector('h1').lastChild.textContent", banner) == want
	})

	buttons := u.Eval("%s.filter(label => label.startsWith('Unblock'))", labels)
	if got, want := fmt.Sprint(buttons), fmt.Sprint(wantButtons); got != want {
		u.t.Errorf("the buttons are %s, want %s, on the page:\n%s", got, want, u.Text())
	}
}

// pressUnblock submits the first form of the helpdesk page.
func (u pageUser) pressUnblock() {
	u.t.Helper()
	u.Fill("[name=ticket]", "4711")
	u.PressEnter()
}

// logMessages appends messages of a mail server to the log at path.
func logMessages(t *testing.T, path string, messages ...string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	mustSucceed(t, err)
	defer f.Close()

	for _, message := range messages {
		_, err := fmt.Fprintln(f, time.Now().Format("2006-01-02T15:04:05.000000-07:00"), "mx", message)
		mustSucceed(t, err)
	}
}

// acceptanceMessages returns what Postfix logs for a message that it delivers to anna@example.org.
func acceptanceMessages(id string, client netip.Addr, sender string) []string {
	return []string{
		fmt.Sprintf("postfix/smtpd[7]: %s: client=unknown[%s]", id, client),
		fmt.Sprintf("postfix/qmgr[8]: %s: from=<%s>, size=900, nrcpt=1 (queue active)", id, sender),
		fmt.Sprintf("postfix/virtual[9]: %s: to=<anna@example.org>, relay=virtual, delay=0.1, delays=0.1/0/0/0, "+
			"dsn=2.0.0, status=sent (delivered to maildir)", id),
	}
}

// TestPagesOfClusterInBrowser uses both pages of a cluster's first node, behind nginx with the recipes of the manual.
func TestPagesOfClusterInBrowser(t *testing.T) {
	var (
		home      = netip.MustParseAddr("198.18.10.1")
		customer  = netip.MustParseAddr("198.18.11.1")
		shop      = netip.MustParseAddr("198.18.12.1")
		partner   = netip.MustParseAddr("198.18.13.1")
		publisher = netip.MustParseAddr("198.18.14.1")
		visitor   = netip.MustParseAddr("198.18.15.1")
	)
	const signature = "\n\nRegards,\nUte <ute@customer.example>"

	requireRootFS(t, lab.KindConfigs)
	c := startCluster(t, clusterOptions{unusedHosts: 2})
	logs := []string{filepath.Join(c.dir, "mx1.log"), filepath.Join(c.dir, "mx2.log")}
	config := fmt.Sprintf("dns: {resolvers: [%s], lists: none}\n", lab.Router4) +
		"own_domains: [example.org]\ncontact: help@example.net\n" + manualExample(t, "web", "blocked_page:")
	for _, log := range logs {
		logMessages(t, log)
	}
	mx1 := c.addMember(config + "logs: [{file: " + logs[0] + "}]\n")
	mx2 := c.addNode(c.key, "  share_blocks: false\n", config+"logs: [{file: "+logs[1]+"}]\n")
	c.startAll(mx1, mx2)
	c.awaitMembership(mx1, mx2)

	nginx := webServers[1]
	proxy := startWebPages(mx1).startProxy(t, nginx, nginx.recipes(t), "senders")
	proxy.addr = visitor
	user := newPageUser(t, proxy)

	// The customer who writes the tickets has no problem of her own.
	logMessages(t, logs[0], acceptanceMessages("4A0001", customer, "ute@customer.example")...)
	logMessages(t, logs[0], "postfix/qmgr[8]: 4A0001: removed")

	t.Log("a ticket about a user who is locked out")
	logMessages(t, logs[0], fmt.Sprintf("dovecot: imap-login: Login: user=<bernd@example.org>, method=PLAIN, "+
		"rip=%s, lip=%s, mpid=9, TLS, session=<a>", home, lab.MX4))
	mx1.mustCtl("block", home.String())
	c.awaitDropped(c.nodes, home)
	c.eventually("the login is known", func() bool {
		var answer control.Answer
		request := control.AskRequest{Text: "bernd@example.org"}
		mustSucceed(t, mx1.client().Post(t.Context(), "/v1/ask", request, &answer))
		return answer.Result == control.ResultBlocked
	})
	user.pasteTicket("Hello,\n\nbernd@example.org cannot log in since this morning.")
	user.wantBanner("bad", "Yes, we are blocking an IP address of this user", "Unblock "+home.String())
	user.pressUnblock()
	c.awaitNotDropped(c.nodes, home)
	user.pasteTicket(home.String())
	user.wantBanner("good", "This sender has been unblocked")

	t.Log("a ticket with the link of the public page")
	writeRejects(t, logs[0], shop, 60)
	link := mx1.awaitBlock(shop).Page
	c.awaitDropped(c.nodes, shop)
	user.pasteTicket("Your page says that our server is blocked: " + link + "\nPlease unblock it." + signature)
	user.wantBanner("bad", "Yes, we are blocking this sender", "Unblock "+shop.String())
	user.pressUnblock()
	c.awaitNotDropped(c.nodes, shop)
	user.openPublicPage(path.Base(link))
	user.wantBanner("good", "We are not blocking "+shop.String())

	t.Log("a ticket about a partner that the peer's mail server rejects")
	logMessages(t, logs[1], fmt.Sprintf("postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: "+
		"554 5.7.1 <joe@partner.example>: Sender address rejected: Access denied; "+
		"from=<joe@partner.example> to=<anna@example.org> proto=ESMTP helo=<mail.partner.example>", partner))
	user.pasteTicket("From: Ute <ute@customer.example>\n\n" +
		"Our partner joe@partner.example says that his mail to anna@example.org bounces.")
	user.wantBanner("warn", "Yes, our mail server did not deliver this message")
	user.WantText("joe@partner.example")

	t.Log("a message that the peer has delivered to one address, and bounced for another")
	logMessages(t, logs[1], acceptanceMessages("4A0002", publisher, "news@publisher.example")...)
	logMessages(t, logs[1],
		"postfix/virtual[9]: 4A0002: to=<bernd@example.org>, relay=virtual, delay=0.1, delays=0.1/0/0/0, "+
			"dsn=5.2.2, status=bounced (maildir delivery failed: mailbox is full)",
		"postfix/qmgr[8]: 4A0002: removed")
	user.pasteTicket("news@publisher.example")
	user.wantBanner("warn", "A message did not reach all of its recipients")

	t.Log("the public page of a visitor that only the peer blocks")
	user.openPublicPage("")
	user.awaitText("We are not blocking that IP address")
	writeRejects(t, logs[1], visitor, 60)
	token := path.Base(mx2.awaitBlock(visitor).Page)
	mx1.expectNotBlocked("after the block on the peer", visitor)
	for _, token := range []string{"", token} {
		user.openPublicPage(token)
		user.wantBanner("bad", "We are blocking mail from "+visitor.String())
		expectLacks(t, "the public page", user.Text(), mx2.host.Name())
	}

	t.Log("the public page while the peer's agent is stopped")
	mx2.mustStop()
	c.awaitDropped([]*rig{mx2}, visitor)
	user.openPublicPage(token)
	user.wantBanner("warn", "We have found no block of "+visitor.String())
	user.openPublicPage("")
	user.WantText("One of our servers could not be checked")
	expectLacks(t, "the public page", user.Text(), "We are not blocking", mx2.host.Name())
}
