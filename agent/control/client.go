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

// ErrUnreachable is in every error of a Client that got no answer from an agent.
var ErrUnreachable = errors.New("no agent answers")

// Client talks to the agent on a socket.
type Client struct {
	path string
	http http.Client
}

// NewClient returns a client for the socket at path. It connects with each request, which may take up to timeout.
func NewClient(path string, timeout time.Duration) *Client {
	return &Client{path: path, http: http.Client{
		Timeout: timeout,
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(ctx, "unix", path)
			},
			DisableKeepAlives: true,
		},
	}}
}

// maxAnswer bounds what is read of an answer.
const maxAnswer = 1 << 30

// Get asks for path ("/v1/status") and decodes the answer into v.
func (c *Client) Get(ctx context.Context, path string, q url.Values, v any) error {
	return c.do(ctx, http.MethodGet, path+"?"+q.Encode(), nil, v)
}

// Post sends req to path and decodes the answer into v.
func (c *Client) Post(ctx context.Context, path string, req, v any) error {
	b, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return c.do(ctx, http.MethodPost, path, bytes.NewReader(b), v)
}

// Send sends a body of any length and decodes the answer into v.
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
		var u *url.Error
		if errors.As(err, &u) {
			err = u.Err // the URL is of no use to anyone
		}
		var op *net.OpError
		if !errors.As(err, &op) || op.Op != "dial" {
			e := &Error{Text: fmt.Sprintf("the agent took the request on %s and did not answer: %v", c.path, err), Hint: "it may be busy: `--timeout 2m` waits longer; what was asked may have been done"}
			if ctx.Err() != nil { // the caller did not want to wait
				return e
			}
			return fmt.Errorf("%w%w", unreachable{err}, e)
		}
		var no syscall.Errno
		if errors.As(err, &no) {
			err = no // all the rest is said
		}
		e := &Error{Text: fmt.Sprintf("%v on %s: %v", ErrUnreachable, c.path, err), Hint: "is mxshield-agent running (systemctl status mxshield-agent)? --socket names another socket; `why`, `list`, `block`, `unblock` and `off` work without an agent"}
		if errors.Is(err, fs.ErrPermission) {
			e.Text = fmt.Sprintf("you may not talk to the agent on %s", c.path)
			group := groupOf(c.path)
			e.Hint = fmt.Sprintf("be root or in the group %[1]s: sudo usermod -aG %[1]s $USER, and log in again", group)
		}
		return fmt.Errorf("%w%w", unreachable{err}, e)
	}
	defer resp.Body.Close()
	d := json.NewDecoder(io.LimitReader(resp.Body, maxAnswer))
	if resp.StatusCode >= 300 {
		e := &Error{Status: resp.StatusCode}
		if err := d.Decode(e); err != nil || e.Text == "" {
			e.Text = fmt.Sprintf("the agent answered %s", resp.Status)
		}
		return e
	}
	if err := d.Decode(v); err != nil {
		return &Error{Text: fmt.Sprintf("read the agent's answer: %v", err), Hint: "mxshieldctl and the agent may be of different versions"}
	}
	return nil
}

// groupOf names the group whose members may use a socket.
func groupOf(socket string) string {
	for _, s := range []Socket{DeskSocket(socket), ComplainSocket(socket), WatchSocket(socket)} {
		if s.Path == socket {
			return s.Group
		}
	}
	return ControlSocket(socket).Group
}

// unreachable marks an error without adding to its text.
type unreachable struct{ why error }

func (unreachable) Error() string        { return "" }
func (unreachable) Is(target error) bool { return target == ErrUnreachable }
func (u unreachable) Unwrap() error      { return u.why }

// SplitErrors returns the errors that errors.Join has joined in err. An error with two %w stays whole.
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

// PrintError prints an error with its hint. Of joined errors it prints each with its own hint.
func PrintError(w io.Writer, err error) {
	say := func(what, text string) {
		for i, line := range strings.Split(strings.TrimRight(text, "\n"), "\n") {
			if i > 0 {
				what = "      " // a text of somebody else cannot begin a line with words of ours
			}
			fmt.Fprintf(w, "%s %s\n", what, Printable(line))
		}
	}
	for _, err := range SplitErrors(err) {
		say("error:", err.Error())
		if h := hint.Of(err); h != "" {
			say("hint:", h)
		}
	}
}

// Hint returns the hint of an error.
//
// Deprecated: Use [hint.Of].
func Hint(err error) string { return hint.Of(err) }
