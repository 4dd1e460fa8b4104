package fetch

import (
	"context"
	"errors"
	"net"
	"net/url"
	"regexp"
	"strings"
)

// ErrNotReached marks requests that never reached the server: its name did not resolve, there was no route, or the
// connection was refused. Such requests do not count toward the server's rate limits.
var ErrNotReached = errors.New("server unreachable")

// redactedError is a network error whose message contains no secrets.
type redactedError struct {
	text string
	kind error // ErrNotReached, context.Canceled, context.DeadlineExceeded or nil
}

func (e *redactedError) Error() string { return e.text }

func (e *redactedError) Unwrap() error { return e.kind }

// redactError returns a version of err that is safe to display. Errors from package http contain the whole URL, and
// some contain the proxy's password.
func (c *Client) redactError(ctx context.Context, err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err
	}
	if ctx.Err() == context.DeadlineExceeded {
		return &redactedError{"request timed out", context.DeadlineExceeded}
	}

	text := c.Redact(err.Error())
	// This net/http error quotes the redirect target, which may contain a secret.
	if strings.HasPrefix(text, "failed to parse Location header") {
		text = "redirect to an invalid URL"
	}

	kind := ctx.Err()
	var op *net.OpError
	if kind == nil && errors.As(err, &op) && op.Op == "dial" {
		kind = ErrNotReached
	}
	return &redactedError{text, kind}
}

// urlPattern matches a URL up to the next whitespace, quote or angle bracket. Any part of a URL other than its host may
// be secret.
var urlPattern = regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://[^\s"'<>]*`)

// Redact removes Options.Secrets from text and reduces each URL to its host. Use it on error messages from a server.
func (c *Client) Redact(text string) string {
	for _, secret := range c.opts.Secrets {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, "***")
			text = strings.ReplaceAll(text, url.QueryEscape(secret), "***")
		}
	}
	return urlPattern.ReplaceAllStringFunc(text, HostOf)
}

// HostOf returns only the host of a URL.
func HostOf(text string) string {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return "***"
	}
	return u.Host
}
