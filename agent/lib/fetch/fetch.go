// Package fetch is the HTTP client for external services: blocklist feeds, the CrowdSec LAPI, RDAP and AbuseIPDB.
// Responses are limited in size and time. Errors never contain a secret or any part of a URL other than its host.
//
//	c := fetch.New(fetch.Options{UserAgent: "mxshield/0.2.0", MaxBytes: 1 << 20, Secrets: []string{key}})
//	resp, err := c.Do(ctx, request)
//
// The error is a [RetryAfterError] if the server requests a later retry. Any other status, including 404 and 500,
// yields a [Response] and no error.
//
// Requests use the proxy from the environment (HTTPS_PROXY, HTTP_PROXY, NO_PROXY; see [http.ProxyFromEnvironment]). The
// size limit applies after decompression, which defeats compression bombs.
package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// Options configures a Client. Zero values select the defaults.
type Options struct {
	UserAgent       string        // User-Agent header; default "mxshield"
	MaxBytes        int64         // maximum body size; default 1 MiB
	Timeout         time.Duration // time limit for the whole request, including the body; default 30 s
	Secrets         []string      // keys and passwords sent with requests, which are redacted from errors
	FollowRedirects bool          // whether to follow redirects
}

const (
	maxRedirects    = 5
	maxHeaderBytes  = 64 << 10
	defaultMaxBytes = 1 << 20
	defaultTimeout  = 30 * time.Second
)

// Client sends requests to one service. It is safe for concurrent use.
type Client struct {
	opts Options
	http http.Client
}

// Response is an HTTP response with its body in memory.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

// StatusText returns the status code with its name, as in "404 Not Found".
func (r *Response) StatusText() string {
	return strings.TrimSpace(fmt.Sprintf("%d %s", r.Status, http.StatusText(r.Status)))
}

// New returns a client.
func New(o Options) *Client {
	o.UserAgent = cmp.Or(o.UserAgent, "mxshield")
	o.MaxBytes = cmp.Or(o.MaxBytes, defaultMaxBytes)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)

	transport := http.DefaultTransport.(*http.Transport).Clone() // inherits the proxy settings
	transport.MaxResponseHeaderBytes = maxHeaderBytes
	c := &Client{opts: o}
	c.http = http.Client{Transport: transport, CheckRedirect: c.checkRedirect}
	return c
}

// Do sends a request. If the status line was received, Do returns a response even when it also returns an error. That
// response may lack the body.
func (c *Client) Do(ctx context.Context, r *http.Request) (*Response, error) {
	return c.Stream(ctx, r, nil)
}

// Stream is like Do for responses that are too large to buffer. It passes the body of a 200 response to the read
// callback as it arrives.
func (c *Client) Stream(ctx context.Context, request *http.Request, read func(io.Reader) error) (*Response, error) {
	if request.Header.Get("User-Agent") == "" {
		request.Header.Set("User-Agent", c.opts.UserAgent)
	}

	ctx, cancel := context.WithTimeout(ctx, c.opts.Timeout)
	defer cancel()
	httpResponse, err := c.http.Do(request.WithContext(ctx))
	if err != nil {
		return nil, c.redactError(ctx, err)
	}
	defer httpResponse.Body.Close()

	response := &Response{Status: httpResponse.StatusCode, Header: httpResponse.Header}
	var body []byte
	// Allow one byte more than the limit, to tell a body of exactly that size from a larger one.
	limited := &io.LimitedReader{R: httpResponse.Body, N: c.opts.MaxBytes + 1}
	if read != nil && response.Status == http.StatusOK {
		err = read(limited)
	} else {
		body, err = io.ReadAll(limited)
	}

	if limited.N <= 0 { // this is checked first, because cutting off the body may have caused err
		return response, fmt.Errorf("the response is larger than %d bytes", c.opts.MaxBytes)
	}
	if err != nil {
		return response, c.redactError(ctx, err)
	}
	response.Body = body
	return response, checkRetryAfter(response, time.Now())
}

// checkRedirect returns nil if a redirect may be followed. A request with a secret in a header must stay on its host,
// because net/http strips only the standard credential headers on a redirect to another host.
func (c *Client) checkRedirect(r *http.Request, via []*http.Request) error {
	r.Header.Del("Referer") // the Referer would contain the query string of the first URL
	first := via[0].URL
	switch {
	case !c.opts.FollowRedirects:
		return http.ErrUseLastResponse
	case len(via) > maxRedirects:
		return errors.New("too many redirects")
	case first.Scheme == "https" && r.URL.Scheme != "https":
		return errors.New("refusing a redirect from HTTPS to an unencrypted URL")
	case r.URL.Host != first.Host && c.containsSecret(r.Header):
		return errors.New("refusing a redirect that would send the API key to another host")
	}
	return nil
}

// containsSecret reports whether a header value contains one of Options.Secrets.
func (c *Client) containsSecret(h http.Header) bool {
	for _, values := range h {
		for _, v := range values {
			if slices.ContainsFunc(c.opts.Secrets, func(s string) bool { return s != "" && strings.Contains(v, s) }) {
				return true
			}
		}
	}
	return false
}
