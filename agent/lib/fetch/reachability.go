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
func CheckReachable(ctx context.Context, target *url.URL) error {
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: target})
	if err == nil && proxy != nil {
		target = &url.URL{Scheme: "http", Host: proxy.Host}
	}

	port := cmp.Or(target.Port(), target.Scheme) // the dialer resolves "http" and "https" to their port numbers
	address := net.JoinHostPort(target.Hostname(), port)

	dial := new(net.Dialer).DialContext
	if target.Scheme == "https" {
		dial = new(tls.Dialer).DialContext
	}
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return err // dial errors contain only the host and addresses, not the rest of the URL
	}
	return conn.Close()
}
