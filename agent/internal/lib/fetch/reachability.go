package fetch

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/url"
)

// CheckReachable checks that the server of a URL accepts a connection and has a valid certificate. It sends no request.
// If a proxy is configured, it checks only the proxy.
func CheckReachable(ctx context.Context, to *url.URL) error {
	if proxy, err := http.ProxyFromEnvironment(&http.Request{URL: to}); err == nil && proxy != nil {
		to = &url.URL{Scheme: "http", Host: proxy.Host}
	}
	port := to.Port()
	if port == "" {
		port = to.Scheme // the dialer resolves "http" and "https" to their port numbers
	}
	at := net.JoinHostPort(to.Hostname(), port)
	var c net.Conn
	var err error
	if to.Scheme == "https" {
		c, err = new(tls.Dialer).DialContext(ctx, "tcp", at)
	} else {
		c, err = new(net.Dialer).DialContext(ctx, "tcp", at)
	}
	if err != nil {
		return err // dial errors contain only the host and addresses, not the rest of the URL
	}
	return c.Close()
}
