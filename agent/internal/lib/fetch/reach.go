package fetch

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/url"
)

// Reach finds out whether the server of a URL takes a connection and has a good certificate. It sends no request. Behind a proxy only the
// proxy is tried.
func Reach(ctx context.Context, to *url.URL) error {
	if proxy, err := http.ProxyFromEnvironment(&http.Request{URL: to}); err == nil && proxy != nil {
		to = &url.URL{Scheme: "http", Host: proxy.Host}
	}
	port := to.Port()
	if port == "" {
		port = to.Scheme // a name that the dialer knows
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
		return err // it names addresses and the host, and no more of the URL
	}
	return c.Close()
}
