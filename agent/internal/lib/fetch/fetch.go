// Package fetch is an HTTP client for the services that the agent asks: lists, LAPI, RDAP, AbuseIPDB. An answer has bounds of size and
// time, and no error holds a secret or more of a URL than its host.
//
//	c := fetch.New(fetch.Options{Agent: "mxshield/0.2.0", MaxBytes: 1 << 20, Secrets: []string{key}})
//	a, err := c.Do(ctx, request)
//
// Err is a [Later] if the server wants to be asked later. Every other answer is an [Answer] without an error, 404 and 500 as well.
//
// Requests go through the proxy that the environment names (HTTPS_PROXY, HTTP_PROXY, NO_PROXY; see [http.ProxyFromEnvironment]). The size
// counts after unpacking, so a small answer cannot become a large one.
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

// Options configure a Client. Zero values mean the defaults named here.
type Options struct {
	Agent     string        // the User-Agent: mxshield
	MaxBytes  int64         // of the body: 1 MiB
	Timeout   time.Duration // of the whole request, the body included: 30 s
	Secrets   []string      // keys and passwords that go with the requests; no error repeats them
	Redirects bool          // follow them
}

const (
	mostHops       = 5
	mostHeaders    = 64 << 10
	defaultBytes   = 1 << 20
	defaultTimeout = 30 * time.Second
)

// Client asks one service. Its method Do may be called at the same time.
type Client struct {
	o    Options
	http http.Client
}

// Answer is what a server answered.
type Answer struct {
	Status int
	Header http.Header
	Body   []byte
}

// Says is the status with its name: "404 Not Found".
func (a *Answer) Says() string {
	return strings.TrimSpace(fmt.Sprintf("%d %s", a.Status, http.StatusText(a.Status)))
}

// New returns a client.
func New(o Options) *Client {
	o.Agent = cmp.Or(o.Agent, "mxshield")
	o.MaxBytes = cmp.Or(o.MaxBytes, defaultBytes)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)
	way := http.DefaultTransport.(*http.Transport).Clone() // it knows the proxy
	way.MaxResponseHeaderBytes = mostHeaders
	c := &Client{o: o}
	c.http = http.Client{Transport: way, CheckRedirect: c.follow}
	return c
}

// follow says whether a redirect is followed. A request with a key in a header stays on its host: to another one Go leaves out only the
// usual headers for keys.
func (c *Client) follow(r *http.Request, via []*http.Request) error {
	r.Header.Del("Referer") // it has the query of the first URL
	first := via[0].URL
	switch {
	case !c.o.Redirects:
		return http.ErrUseLastResponse
	case len(via) > mostHops:
		return errors.New("it redirects too often")
	case first.Scheme == "https" && r.URL.Scheme != "https":
		return errors.New("it redirects to a page without TLS")
	case r.URL.Host != first.Host && c.holdsSecret(r.Header):
		return errors.New("it redirects to another host, which must not get the key")
	}
	return nil
}

func (c *Client) holdsSecret(h http.Header) bool {
	for _, values := range h {
		for _, v := range values {
			if slices.ContainsFunc(c.o.Secrets, func(s string) bool { return s != "" && strings.Contains(v, s) }) {
				return true
			}
		}
	}
	return false
}

// Do sends a request. The answer is there beside an error if the server's status arrived, perhaps without its body.
func (c *Client) Do(ctx context.Context, r *http.Request) (*Answer, error) {
	return c.Stream(ctx, r, nil)
}

// Stream does what Do does, for answers that are too large for the memory: read gets the body of a 200 while it arrives.
func (c *Client) Stream(ctx context.Context, r *http.Request, read func(io.Reader) error) (*Answer, error) {
	if r.Header.Get("User-Agent") == "" {
		r.Header.Set("User-Agent", c.o.Agent)
	}
	ctx, cancel := context.WithTimeout(ctx, c.o.Timeout)
	defer cancel()
	resp, err := c.http.Do(r.WithContext(ctx))
	if err != nil {
		return nil, c.explain(ctx, err)
	}
	defer resp.Body.Close()
	a := &Answer{Status: resp.StatusCode, Header: resp.Header}
	var body []byte
	from := &io.LimitedReader{R: resp.Body, N: c.o.MaxBytes + 1}
	if read != nil && a.Status == http.StatusOK {
		err = read(from)
	} else {
		body, err = io.ReadAll(from)
	}
	switch later := laterOf(a, time.Now()); {
	case from.N <= 0:
		return a, fmt.Errorf("the answer is longer than %d bytes", c.o.MaxBytes)
	case err != nil:
		err = c.explain(ctx, err)
	case later != nil:
		a.Body, err = body, later
	default:
		a.Body = body
	}
	return a, err
}
