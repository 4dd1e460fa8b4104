//go:build linux

package e2e

import (
	"context"
	"fmt"
	"html"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// startWeb runs `mxshieldctl web` on a Unix socket until the test ends.
func (r *rig) startWeb(socket string, flags ...string) {
	r.t.Helper()
	page := r.host.Command(filepath.Join(r.binDir, "mxshieldctl"), "--socket", filepath.Join(r.dir, "sock"),
		"web", "--listen", socket)
	page.Args = append(page.Args, flags...)
	if err := page.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		_ = page.Process.Signal(syscall.SIGTERM)
		if err := page.Wait(); err != nil {
			r.t.Errorf("mxshieldctl web did not exit cleanly: %v", err)
		}
	})

	r.eventually("the page is served", func() bool { return control.IsListening(socket) })
}

// startSenderPage starts the web page for blocked senders, and returns an HTTP client that sends every request to it.
func (r *rig) startSenderPage() *http.Client {
	r.t.Helper()
	socket := filepath.Join(r.dir, "web.sock")
	r.startWeb(socket, "--senders", "--proxy-user", "root")
	return newSocketClient(socket)
}

// startHelpdeskPage starts the helpdesk page, and returns an HTTP client that sends every request to it.
func (r *rig) startHelpdeskPage() *http.Client {
	r.t.Helper()
	socket := filepath.Join(r.dir, "helpdesk.sock")
	r.startWeb(socket, "--proxy-user", "root")
	return newSocketClient(socket)
}

// newSocketClient returns an HTTP client that sends every request to a Unix socket.
func newSocketClient(socket string) *http.Client {
	return &http.Client{
		Timeout: waitTimeout,
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}},
	}
}

// fetchPage sends a request without a body, and returns the body of the response.
func fetchPage(t *testing.T, client *http.Client, method, url string, header http.Header) string {
	t.Helper()
	return sendRequest(t, client, method, url, header, "")
}

// sendRequest sends a request, and returns the body of the response.
func sendRequest(t *testing.T, client *http.Client, method, url string, header http.Header, body string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	mustSucceed(t, err)
	maps.Copy(request.Header, header)

	response, err := client.Do(request)
	mustSucceed(t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	mustSucceed(t, err)
	return string(page)
}

// guessRecipientsUntilBlocked sends mail to unknown recipients. It stops connecting as soon as the client is blocked,
// because the responder serves each source only once per hour.
func (r *rig) guessRecipientsUntilBlocked(from netip.Addr) {
	r.t.Helper()
	const maxSessions = 21
	for session := 0; !r.why(from).Decision.Drop; session++ {
		lines := []string{"EHLO mail.example.net", "MAIL FROM:<spam@example.net>"}
		for i := range 15 { // Postfix disconnects after 20 errors
			lines = append(lines, fmt.Sprintf("RCPT TO:<nobody%d-%d@example.org>", session, i))
		}
		r.sendCommands(from, mxAddr, shortTimeouts, append(lines, "QUIT")...)
		r.awaitLogRead()
		if session+1 == maxSessions {
			r.t.Fatalf("the sender is not blocked after %d sessions: %+v", maxSessions, r.why(from))
		}
	}
}

// TestSelfServiceDelistingUnblocksSender blocks a known sender after a compromised account there sends spam. The
// sender's operator finds the link in the mail queue, reads the reason and removes the block, and the queued message
// then arrives.
func TestSelfServiceDelistingUnblocksSender(t *testing.T) {
	r := newRig(t, lab.Options{}, responderConfig+"blocked_page: http://mx1.example.org/blocked\n")
	r.startWithResponder()
	from := lab.Sources(lab.Attack4, 100)[50]
	sender := postfixMailer().start(r, from)
	arrived := func() int {
		b, _ := os.ReadFile(r.mta.LogPath())
		return strings.Count(string(b), "status=sent")
	}

	// One accepted message makes the sender a known one.
	sender.mustRun(sender.sendCommand)
	r.eventually("its mail is accepted", func() bool { return arrived() == 1 && r.status().KnownSenders == 1 })

	r.guessRecipientsUntilBlocked(from)

	// The next message is deferred with the link.
	sender.mustRun(sender.sendCommand)
	link := regexp.MustCompile(`http://mx1\.example\.org/blocked/[\w-]+`)
	r.eventually("the sender finds the link", func() bool { return link.MatchString(sender.logAndQueue()) })
	url := link.FindString(sender.logAndQueue())
	if page := r.why(from).Page; page != url {
		t.Errorf("why shows the link %s, but the sender received %s", page, url)
	}

	// The operator opens the link and removes the block.
	client := r.startSenderPage()
	page := fetchPage(t, client, http.MethodGet, url, nil)
	expectContains(t, "the page", page, "We are blocking mail from "+from.String())
	form := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	page = fetchPage(t, client, http.MethodPost, url, form)
	expectContains(t, "the page after delisting", page, "We are not blocking "+from.String())

	// The queued message arrives.
	sender.retryUntil(3*time.Second, time.Time{}, func() bool { return arrived() == 2 })
	history := r.mustCtl("why", "--long", from.String())
	expectContains(t, "why --long", history, "unblocked through the self-service page")
}

// proxySenderPage starts the sender page, and a reverse proxy for it on the given address of the mail host.
func (r *rig) proxySenderPage(addr netip.AddrPort) *http.Server {
	r.t.Helper()
	listener, err := r.host.Listen(r.t.Context(), addr.String())
	mustSucceed(r.t, err)

	server := &http.Server{
		ReadHeaderTimeout: waitTimeout,
		Handler: &httputil.ReverseProxy{
			Transport: r.startSenderPage().Transport,
			Rewrite: func(p *httputil.ProxyRequest) {
				p.Out.URL.Scheme = "http"
				p.Out.URL.Host = addr.String()
				p.SetXForwarded()
			},
		},
	}
	go func() { _ = server.Serve(listener) }()
	return server
}

// TestSenderPageShowsBlockOfRequestingAddress checks that a blocked server, which cannot reach port 25, can fetch the
// reason for its block with curl. The message template on the linked page must let the helpdesk find the block, and the
// page must reflect a later unblock.
func TestSenderPageShowsBlockOfRequestingAddress(t *testing.T) {
	src := lab.Sources(lab.Attack4, 2)
	blocked := src[0]
	other := src[1]
	web := netip.AddrPortFrom(lab.MX4, 8080)
	front := "http://" + web.String() + "/blocked/"
	r := newRigWithoutMTA(t, noLogConfig+"contact: postmaster@example.org\nblocked_page: "+front+"\n")
	r.start()
	server := r.proxySenderPage(web)
	defer server.Close()

	// get fetches url from the given address. The page is plain text unless the client asks for HTML.
	get := func(from netip.Addr, url, accept string) string {
		t.Helper()
		client := &http.Client{
			Timeout: waitTimeout,
			Transport: &http.Transport{
				DisableKeepAlives: true,
				DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
					return r.topology.Net.Dial(ctx, from, web)
				},
			},
		}
		return html.UnescapeString(fetchPage(t, client, http.MethodGet, url, http.Header{"Accept": {accept}}))
	}

	output := get(blocked, front, "*/*")
	expectContains(t, "the page before the block", output, "We are not blocking that IP address")

	// Only the blocked address sees its block, and not the operator's note.
	r.mustCtl("block", blocked.String(), "--reason", "ticket 4711")
	if !r.connectTimesOut(blocked, mxAddr) {
		t.Error("the blocked address reaches port 25")
	}
	output = get(blocked, front, "*/*")
	link := regexp.MustCompile(regexp.QuoteMeta(front) + `[\w-]+`).FindString(output)
	if link == "" {
		t.Fatalf("the page for the blocked address has no link:\n%s", output)
	}
	expectContains(t, "the page for the blocked address", output, "We are blocking mail from "+blocked.String())
	expectLacks(t, "the page for the blocked address", output, "4711")

	output = get(other, front, "*/*")
	expectContains(t, "the page for another address", output, "We are not blocking that IP address")
	expectLacks(t, "the page for another address", output, blocked.String())

	// Open the link from another address, as if from a phone.
	output = get(other, link, "text/html")
	_, message, _ := strings.Cut(output, `<code class="letter">`)
	message, _, ok := strings.Cut(message, "</code>")
	if !ok || !strings.Contains(message, link) {
		t.Fatalf("the message template is %q, want it to contain %s", message, link)
	}

	// The helpdesk pastes the message into why, and unblocks the address.
	pasted := filepath.Join(r.dir, "letter")
	email := "Hello,\n\n" + strings.ReplaceAll(message, "\n", "\r\n")
	mustSucceed(t, os.WriteFile(pasted, []byte(email), 0o600))
	why := r.whyWithStdin(pasted, "-")
	expectContains(t, "why for the pasted message", why, blocked.String()+" is BLOCKED")

	r.mustCtl("unblock", blocked.String())
	output = get(other, link, "text/html")
	expectContains(t, "the page after the unblock", output, "We are not blocking "+blocked.String())
}
