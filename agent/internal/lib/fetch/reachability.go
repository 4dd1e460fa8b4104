package fetch

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/url"
)

// CheckReachable checks that the server of a URL accepts a connection and has a valid certificate. It sends no request.
// If a proxy is configured, it checks only the proxy.
func CheckReachable(ctx context.Context, to *url.URL) error {
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: to})
	if err == nil && proxy != nil {
		to = &url.URL{Scheme: "http", Host: proxy.Host}
	}

	port := cmp.Or(to.Port(), to.Scheme) // the dialer resolves "http" and "https" to their port numbers
	at := net.JoinHostPort(to.Hostname(), port)

	dial := new(net.Dialer).DialContext
	if to.Scheme == "https" {
		dial = new(tls.Dialer).DialContext
	}
	conn, err := dial(ctx, "tcp", at)
	if err != nil {
		return err // dial errors contain only the host and addresses, not the rest of the URL
	}
	return conn.Close()
}
