//go:build linux

package main

import (
	"context"
	"fmt"
	"html"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"path"
	"strings"
	"time"
)

// rateWindow is the time over which top averages packet rates.
const rateWindow = 10 * time.Second

// captureTop runs `mxshieldctl top` in tmux and renders the screen.
func (h *mailHost) captureTop(ctx context.Context, image string) error {
	tmux := func(args ...string) ([]byte, error) {
		args = append([]string{"-u", "-f", os.DevNull, "-S", h.path("tmux.sock")}, args...)
		return h.command("tmux", args...).Output()
	}
	if _, err := tmux("new-session", "-d", "-x", "110", "-y", "22", "bin/mxshieldctl top"); err != nil {
		return fmt.Errorf("start tmux: %w", err)
	}
	defer func() { _, _ = tmux("kill-server") }()

	// Let the rates settle.
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(2 * rateWindow):
	}
	screen, err := tmux("capture-pane", "-p", "-e", "-N")
	if err != nil {
		return fmt.Errorf("read the screen: %w", err)
	}

	page := terminalHTML(string(screen))
	if err := os.WriteFile(h.path("top.html"), []byte(page), 0o600); err != nil {
		return err
	}
	return h.screenshot("file://"+h.path("top.html"), image, 960, 430)
}

// terminalHTML converts a screen to a web page. It supports the attributes that top uses: bold and reverse video.
func terminalHTML(screen string) string {
	var b strings.Builder
	b.WriteString(`<meta charset="utf-8"><body style="margin:14px;background:#1d1f21;color:#ddd">`)
	b.WriteString(`<pre style="font:14px/18px 'DejaVu Sans Mono',monospace"><span>`)

	// An escape sequence such as ESC[1m sets the attributes of the text after it.
	parts := strings.Split(screen, "\x1b[")
	b.WriteString(html.EscapeString(parts[0]))
	for _, part := range parts[1:] {
		attributes, text, _ := strings.Cut(part, "m")
		switch strings.TrimPrefix(attributes, "0;") {
		case "1": // bold
			b.WriteString(`</span><span style="font-weight:bold;color:#fff">`)
		case "7": // reverse video
			b.WriteString(`</span><span style="background:#ddd;color:#1d1f21">`)
		case "0": // normal
			b.WriteString(`</span><span>`)
		}
		b.WriteString(html.EscapeString(text))
	}
	return b.String()
}

// captureHelpdeskPage renders the page on which the helpdesk looks up the blocked client.
func (h *mailHost) captureHelpdeskPage(ctx context.Context, image string) error {
	base, err := h.serveWebPage(ctx, "helpdesk.sock")
	if err != nil {
		return err
	}
	return h.screenshot(base+"?q="+featuredClient.String(), image, 900, 970)
}

// captureSelfServicePage renders the page that explains the block to the blocked sender.
func (h *mailHost) captureSelfServicePage(ctx context.Context, image string) error {
	base, err := h.serveWebPage(ctx, "self-service.sock", "--senders")
	if err != nil {
		return err
	}
	link, err := h.selfServiceURL(ctx, featuredClient)
	if err != nil {
		return err
	}
	return h.screenshot(base+path.Base(link.Path), image, 900, 800)
}

// serveWebPage starts `mxshieldctl web` behind a reverse proxy that sets the headers which the manual asks for. It
// returns the URL of the proxy, which runs until ctx ends.
func (h *mailHost) serveWebPage(ctx context.Context, socketName string, flags ...string) (string, error) {
	socket := h.path(socketName)
	args := append([]string{"web", "--listen", socket, "--proxy-user", "root"}, flags...)
	if err := h.startProgram(h.command("bin/mxshieldctl", args...)); err != nil {
		return "", err
	}
	socketExists := func() error {
		_, err := os.Stat(socket)
		return err
	}
	if err := waitUntil(ctx, socketExists); err != nil {
		return "", err
	}

	listener, err := h.topology.MX[0].Listen(ctx, "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { listener.Close() })

	proxy := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "http"
			r.Out.URL.Host = r.In.Host
			r.Out.Header.Set("Mxshield-User", "helpdesk1")
			r.Out.Header.Set("Mxshield-Role", "helpdesk")
			r.SetXForwarded()
		},
		Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}},
	}
	go func() { _ = http.Serve(listener, proxy) }()
	return "http://" + listener.Addr().String() + "/", nil
}

// screenshot renders a page with Chromium into a PNG file.
func (h *mailHost) screenshot(url, image string, width, height int) error {
	cmd := h.command("chromium",
		"--headless",
		"--no-sandbox", // Chromium does not start as root with its sandbox
		"--disable-gpu",
		"--hide-scrollbars",
		"--no-proxy-server",
		"--disable-background-networking",
		"--lang=en-US",
		"--user-data-dir="+h.path("chromium"),
		fmt.Sprintf("--window-size=%d,%d", width, height),
		"--screenshot="+image,
		url)

	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("chromium: %w\n%s", err, out)
	}
	return nil
}
