package control

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// ErrUnreachable is wrapped by Client errors that mean that the agent did not respond.
var ErrUnreachable = errors.New("cannot reach the agent")

// Client sends requests to the agent over a Unix socket.
type Client struct {
	path string
	http http.Client
}

// NewClient returns a client for the socket at path. Each request opens a new connection and may take up to timeout.
func NewClient(path string, timeout time.Duration) *Client {
	return &Client{
		path: path,
		http: http.Client{
			Timeout: timeout,
			Transport: &http.Transport{
				DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
					return (&net.Dialer{}).DialContext(ctx, "unix", path)
				},
				DisableKeepAlives: true,
			},
		},
	}
}

// maxResponseSize is the maximum number of bytes that the client reads from a response.
const maxResponseSize = 1 << 30

// Get requests path (such as "/v1/status") and decodes the JSON response into v.
func (c *Client) Get(ctx context.Context, path string, q url.Values, v any) error {
	return c.do(ctx, http.MethodGet, path+"?"+q.Encode(), nil, v)
}

// Post sends req to path as JSON and decodes the response into v.
func (c *Client) Post(ctx context.Context, path string, req, v any) error {
	b, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return c.do(ctx, http.MethodPost, path, bytes.NewReader(b), v)
}

// Send streams a request body of any length and decodes the JSON response into v.
func (c *Client) Send(ctx context.Context, method, path string, q url.Values, body io.Reader, v any) error {
	return c.do(ctx, method, path+"?"+q.Encode(), body, v)
}

func (c *Client) do(ctx context.Context, method, path string, body io.Reader, v any) error {
	r, err := http.NewRequestWithContext(ctx, method, "http://mxshield"+path, body)
	if err != nil {
		return err
	}
	resp, err := c.http.Do(r)
	if err != nil {
		if u, ok := errors.AsType[*url.Error](err); ok {
			err = u.Err // omit the dummy URL http://mxshield from the message
		}
		var op *net.OpError
		if !errors.As(err, &op) || op.Op != "dial" {
			e := &Error{
				Text: fmt.Sprintf("the agent on %s accepted the request but did not respond: %v", c.path, err),
				Hint: "the agent may be busy and may still have applied the request; use `--timeout 2m` to wait longer",
			}
			if ctx.Err() != nil { // the caller cancelled the request
				return e
			}
			return fmt.Errorf("%w%w", unreachableError{err}, e)
		}
		var no syscall.Errno
		if errors.As(err, &no) {
			err = no // keep only the errno, as the message below names the socket
		}
		e := &Error{
			Text: fmt.Sprintf("%v on %s: %v", ErrUnreachable, c.path, err),
			Hint: "check that the agent is running (`systemctl status mxshield-agent`), or select another socket with --socket; `why`, `list`, `block`, `unblock` and `off` also work without the agent",
		}
		if errors.Is(err, fs.ErrPermission) {
			e.Text = fmt.Sprintf("cannot connect to the agent on %s: permission denied", c.path)
			group := socketGroup(c.path)
			e.Hint = fmt.Sprintf("run as root, or join the group %[1]s (`sudo usermod -aG %[1]s $USER`) and log in again", group)
		}
		return fmt.Errorf("%w%w", unreachableError{err}, e)
	}
	defer resp.Body.Close()
	d := json.NewDecoder(io.LimitReader(resp.Body, maxResponseSize))
	if resp.StatusCode >= 300 {
		e := &Error{Status: resp.StatusCode}
		if err := d.Decode(e); err != nil || e.Text == "" {
			e.Text = fmt.Sprintf("the agent returned HTTP status %s", resp.Status)
		}
		return e
	}
	if err := d.Decode(v); err != nil {
		return &Error{
			Text: fmt.Sprintf("cannot read the agent's response: %v", err),
			Hint: "check that mxshieldctl and the agent are the same version",
		}
	}
	return nil
}

// socketGroup returns the name of the group whose members may connect to a socket.
func socketGroup(socket string) string {
	for _, s := range []Socket{HelpdeskSocket(socket), ComplainSocket(socket), WatchSocket(socket)} {
		if s.Path == socket {
			return s.Group
		}
	}
	return ControlSocket(socket).Group
}

// unreachableError makes an error match ErrUnreachable without changing its text.
type unreachableError struct{ cause error }

func (unreachableError) Error() string        { return "" }
func (unreachableError) Is(target error) bool { return target == ErrUnreachable }
func (u unreachableError) Unwrap() error      { return u.cause }

// SplitErrors returns the errors that errors.Join combined into err. An error created with multiple %w verbs is not
// split.
func SplitErrors(err error) (list []error) {
	if err == nil {
		return nil
	}
	many, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var texts []string
	for _, e := range many.Unwrap() {
		texts, list = append(texts, e.Error()), append(list, SplitErrors(e)...)
	}
	if strings.Join(texts, "\n") != err.Error() {
		return []error{err}
	}
	return list
}

// PrintError writes err and its hint to w. Joined errors are printed one by one, each with its own hint.
func PrintError(w io.Writer, err error) {
	printLines := func(what, text string) {
		for i, line := range strings.Split(strings.TrimRight(text, "\n"), "\n") {
			if i > 0 {
				what = "      " // indent, so that untrusted text cannot forge an "error:" or "hint:" line
			}
			fmt.Fprintf(w, "%s %s\n", what, Printable(line))
		}
	}
	for _, err := range SplitErrors(err) {
		printLines("error:", err.Error())
		if h := hint.Of(err); h != "" {
			printLines("hint:", h)
		}
	}
}
