package fetch

import (
	"context"
	"errors"
	"net"
	"net/url"
	"regexp"
	"strings"
)

// ErrNotReached marks errors of requests that did not get to the server: its name or the way to it is not known, or it takes no
// connection. So they do not count for its limits.
var ErrNotReached = errors.New("not reached")

// failure is an error of the network, with nothing in it that is not for everybody.
type failure struct {
	text string
	kind error // ErrNotReached, context.Canceled, context.DeadlineExceeded or nil
}

func (f *failure) Error() string { return f.text }
func (f *failure) Unwrap() error { return f.kind }

// explain makes an error that may be shown. The errors of package http name the whole URL, and some name the proxy with its password.
func (c *Client) explain(ctx context.Context, err error) error {
	var u *url.Error
	if errors.As(err, &u) {
		err = u.Err
	}
	if ctx.Err() == context.DeadlineExceeded {
		return &failure{"it takes too long to answer", context.DeadlineExceeded}
	}
	text := c.Redact(err.Error())
	if strings.HasPrefix(text, "failed to parse Location header") { // it repeats what may be a part of the URL
		text = "it redirects to something that is no URL"
	}
	kind := ctx.Err()
	var op *net.OpError
	if kind == nil && errors.As(err, &op) && op.Op == "dial" {
		kind = ErrNotReached
	}
	return &failure{text, kind}
}

// anyURL finds URLs in a text, up to the end of the word. What stands before the host, or behind it, may be secret.
var anyURL = regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://[^\s"'<>]*`)

// Redact takes secrets out of a text: those of the Options, and of URLs all but the host. Use it for what a server says of an error.
func (c *Client) Redact(text string) string {
	for _, s := range c.o.Secrets {
		if s != "" {
			text = strings.ReplaceAll(text, s, "***")
			text = strings.ReplaceAll(text, url.QueryEscape(s), "***")
		}
	}
	return anyURL.ReplaceAllStringFunc(text, HostOf)
}

// HostOf returns the host of a URL, and nothing else of it.
func HostOf(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return "***"
	}
	return u.Host
}
