//go:build linux

package e2e

import (
	"context"
	"fmt"
	"html"
	"io"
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

	"github.com/mxshield/mxshield/scripts/lab"
)

// startSenderPage starts the web page for blocked senders, and returns an HTTP client that sends every request to it.
func (r *rig) startSenderPage() *http.Client {
	r.t.Helper()
	at := filepath.Join(r.dir, "web.sock")
	page := r.host.Command(filepath.Join(r.binDir, "mxshieldctl"), "--socket", filepath.Join(r.dir, "sock"), "web", "--senders", "--listen", at, "--proxy-user", "root")
	if err := page.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		_ = page.Process.Signal(syscall.SIGTERM)
		if err := page.Wait(); err != nil {
			r.t.Errorf("the page: %v", err)
		}
	})
	r.eventually("the page is served", func() bool {
		_, err := os.Stat(at)
		return err == nil
	})
	return &http.Client{
		Timeout: waitTimeout,
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", at)
		}},
	}
}

// TestSelfServiceDelistingUnblocksSender blocks a known sender after a compromised account there sends spam. The
// sender's operator finds the link in the mail queue, reads the reason and removes the block, and the queued message
// then arrives.
func TestSelfServiceDelistingUnblocksSender(t *testing.T) {
	r := newRig(t, lab.Options{}, responderConfig+"blocked_page: http://mx1.example.org/blocked\n")
	r.startWithResponder()
	from := lab.Sources(lab.Attack4, 100)[50]
	s := mailers[0].start(r, from)
	arrived := func() int {
		b, _ := os.ReadFile(r.mta.LogPath())
		return strings.Count(string(b), "status=sent")
	}
	s.mustRun(s.sendCommand)
	r.eventually("its mail is accepted", func() bool { return arrived() == 1 && r.status().KnownSenders == 1 })

	// Stop connecting as soon as the sender is blocked, because the responder serves each source only once per hour.
	for n := 0; !r.why(from).Decision.Drop; n++ {
		lines := []string{"EHLO mail.example.net", "MAIL FROM:<spam@example.net>"}
		for i := range 15 { // Postfix disconnects after 20 errors
			lines = append(lines, fmt.Sprintf("RCPT TO:<nobody%d-%d@example.org>", n, i))
		}
		lab.SendCommands(t.Context(), r.topology.Net, from, mxAddr, shortTimeouts, append(lines, "QUIT"))
		r.awaitLogRead()
		if n == 20 {
			t.Fatalf("it is not blocked: %+v", r.why(from))
		}
	}
	s.mustRun(s.sendCommand)
	link := regexp.MustCompile(`http://mx1\.example\.org/blocked/[\w-]+`)
	r.eventually("the sender finds the link", func() bool { return link.MatchString(s.logAndQueue()) })
	url := link.FindString(s.logAndQueue())
	if page := r.why(from).Page; page != url {
		t.Errorf("why shows the link %s, but the sender received %s", page, url)
	}

	page := r.startSenderPage()
	reads := func(words string, resp *http.Response, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if b, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(b), words) {
			t.Fatalf("the page does not contain %q: %v\n%s", words, err, b)
		}
	}
	resp, err := page.Get(url)
	reads("We are blocking mail from "+from.String(), resp, err)
	resp, err = page.Post(url, "application/x-www-form-urlencoded", nil)
	reads("We are not blocking "+from.String(), resp, err)
	var tried time.Time
	r.eventually("the mail arrives", func() bool {
		if time.Since(tried) > 3*time.Second {
			s.mustRun(s.retryCommand)
			tried = time.Now()
		}
		return arrived() == 2
	})
	if h := r.mustCtl("why", "--long", from.String()); !strings.Contains(h, "unblocked through the self-service page") {
		t.Errorf("the history lacks the self-service delisting:\n%s", h)
	}
}

// TestSenderPageShowsBlockOfRequestingAddress checks that a blocked server, which cannot reach port 25, can fetch the
// reason for its block with curl. The message template on the linked page must let the helpdesk find the block, and the
// page must reflect a later unblock.
func TestSenderPageShowsBlockOfRequestingAddress(t *testing.T) {
	src := lab.Sources(lab.Attack4, 2)
	blocked := src[0]
	other := src[1]
	web := netip.AddrPortFrom(lab.MX4, 8080)
	r := newRigWithoutMTA(t, noLogConfig+"contact: postmaster@example.org\nblocked_page: http://"+web.String()+"/blocked/\n")
	r.start()
	l, err := r.host.Listen(t.Context(), web.String())
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{
		ReadHeaderTimeout: waitTimeout,
		Handler: &httputil.ReverseProxy{
			Transport: r.startSenderPage().Transport,
			Rewrite: func(p *httputil.ProxyRequest) {
				p.Out.URL.Scheme, p.Out.URL.Host = "http", web.String()
				p.SetXForwarded()
			},
		},
	}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	get := func(from netip.Addr, url, accept string) string {
		t.Helper()
		client := http.Client{
			Timeout: waitTimeout,
			Transport: &http.Transport{
				DisableKeepAlives: true,
				DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
					return r.topology.Net.Dial(ctx, from, web)
				},
			},
		}
		q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		if err != nil {
			t.Fatal(err)
		}
		q.Header.Set("Accept", accept)
		resp, err := client.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return html.UnescapeString(string(b))
	}
	front := "http://" + web.String() + "/blocked/"
	if output := get(blocked, front, "*/*"); !strings.Contains(output, "We are not blocking that IP address") {
		t.Errorf("before the block: %s", output)
	}
	r.mustCtl("block", blocked.String(), "--reason", "ticket 4711")
	if !r.connectTimesOut(blocked, mxAddr) {
		t.Error("port 25 is open")
	}
	output := get(blocked, front, "*/*")
	link := regexp.MustCompile(regexp.QuoteMeta(front) + `[\w-]+`).FindString(output)
	if link == "" || !strings.Contains(output, "We are blocking mail from "+blocked.String()) || strings.Contains(output, "4711") {
		t.Fatalf("curl gets\n%s", output)
	}
	if output := get(other, front, "*/*"); !strings.Contains(output, "We are not blocking that IP address") || strings.Contains(output, blocked.String()) {
		t.Errorf("another address gets\n%s", output)
	}
	// Open the link from another address, as if from a phone.
	_, message, _ := strings.Cut(get(other, link, "text/html"), `<code class="letter">`)
	message, _, ok := strings.Cut(message, "</code>")
	if !ok || !strings.Contains(message, link) {
		t.Fatalf("the mail is %q", message)
	}
	pasted := filepath.Join(r.dir, "letter")
	if err := os.WriteFile(pasted, []byte("Hello,\n\n"+strings.ReplaceAll(message, "\n", "\r\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	if why := r.whyWithStdin(pasted, "-"); !strings.Contains(why, blocked.String()+" is BLOCKED") {
		t.Errorf("why printed for the pasted message:\n%s", why)
	}
	r.mustCtl("unblock", blocked.String())
	if output := get(other, link, "text/html"); !strings.Contains(output, "We are not blocking "+blocked.String()) {
		t.Errorf("after the unblock the page shows\n%s", output)
	}
}
