package commands

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/bounded"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

func complainCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "complain", Usage: "submit a spam complaint, as when a user moves a message to Junk", ArgsUsage: "[ADDR|FILE|-]",
		Description: "Takes an IP address, or a message with its headers from FILE or standard input: the spam itself, a message with the spam\n" +
			"attached or quoted, or a feedback loop (ARF) report. The complaint counts only if the message is found in the mail log.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "reporter", EnvVars: []string{"MXSHIELD_REPORTER"}, Usage: "attribute the complaint to the mailbox `LOGIN` instead of the current user"},
			&cli.BoolFlag{Name: "not-spam", Usage: "withdraw the reporter's complaint"},
			&cli.BoolFlag{Name: "later", Usage: "return without waiting for the log search"},
		},
		Action: withArgs(0, 1, "complain [ADDR|FILE|-] [--reporter LOGIN] [--not-spam] [--later]", func(x *cli.Context) error {
			return runComplain(c, x)
		}),
	}}
}

func runComplain(c *ctl, x *cli.Context) error {
	q := url.Values{}
	if r := x.String("reporter"); r != "" {
		q.Set("reporter", r)
	}
	for flag, key := range map[string]string{"not-spam": "not_spam", "later": "later"} {
		if x.Bool(flag) {
			q.Set(key, "1")
		}
	}
	var text []byte
	var err error
	if what := x.Args().First(); isAddress(what) {
		q.Set("address", trimBrackets(what))
	} else if text, err = readMessage(what, c.terminal); err != nil {
		return err
	}
	c.useComplainSocket(x)
	// The mail server waits for this command while a user moves mail to Junk, so use a short timeout.
	if x.Bool("later") && !x.IsSet("timeout") {
		c.client = control.NewClient(c.socket, slowRequestTimeout)
		c.explicitTimeout = true
	}
	var done control.ComplaintResult
	send := func() error { return c.send(x.Context, http.MethodPost, "/v1/complain", q, text, &done) }
	err = send()
	for end := time.Now().Add(slowRequestTimeout); isConnectionDropped(err) && time.Now().Before(end); err = send() {
		time.Sleep(rand.N(slowRequestTimeout / 10))
		c.fallback = nil
	}
	if err != nil {
		return err
	}
	return c.render(done, func() { fmt.Fprintln(c.out, done.Words) })
}

// isConnectionDropped reports whether a running agent closed the connection. That happens when a user moves hundreds of
// messages at once and all connection slots are in use. Retrying is safe, because a duplicate complaint does no harm.
func isConnectionDropped(err error) bool {
	connectErrors := []error{syscall.ENOENT, syscall.ECONNREFUSED, syscall.EACCES}
	return errors.Is(err, control.ErrUnreachable) && !slices.ContainsFunc(connectErrors, func(e error) bool { return errors.Is(err, e) })
}

// formatComplaintStats summarizes the complaints received since the agent started.
func formatComplaintStats(k *control.Complaints) string {
	t := fmt.Sprintf("%d counted; %s reported in the last 24 hours", k.Counted, hint.Count(k.Sources, "client", "clients"))
	if k.Reports > 0 {
		t += fmt.Sprintf("; %s about local users (see mxshieldctl accounts)", hint.Count(k.Reports, "feedback loop report", "feedback loop reports"))
	}
	var uncounted []string
	for _, cause := range slices.Sorted(maps.Keys(k.Refused)) {
		uncounted = append(uncounted, fmt.Sprintf("%d %s", k.Refused[cause], displayName(complaintCauseNames, cause)))
	}
	if uncounted != nil {
		t += "; not counted: " + strings.Join(uncounted, ", ")
	}
	if k.Waiting > 0 {
		t += fmt.Sprintf("; %d queued for a log search", k.Waiting)
	}
	return t
}

func isAddress(s string) bool {
	_, err := block.ParsePrefix(trimBrackets(s))
	return err == nil
}

// readMessage reads an email from the named file, or from standard input. It returns at most control.MaxComplaint
// bytes. It drains the rest, up to bounded.MaxInput, so that the writing program does not get an error.
func readMessage(name string, to *terminal) ([]byte, error) {
	in := os.Stdin
	if name != "" && name != "-" {
		f, err := os.Open(name)
		if err != nil {
			if errors.Is(err, os.ErrNotExist) && !strings.ContainsAny(name, "/") {
				return nil, newUsageError("give an IP address, a file that contains a message, or - for standard input", "%.100q is not an IP address or a file", name)
			}
			return nil, err
		}
		defer f.Close()
		in = f
	} else if term.IsTerminal(int(in.Fd())) {
		fmt.Fprintln(to.err, "Paste the message with its headers, then press Ctrl-D.")
	}
	message := bounded.NewReader(in, bounded.MaxInput)
	text, err := io.ReadAll(io.LimitReader(message, control.MaxComplaint))
	if err == nil {
		_, err = io.Copy(io.Discard, message)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the message: %w", err)
	}
	if len(text) == 0 {
		return nil, newUsageError("pass a message with its headers, for example: mxshieldctl complain - < spam.eml", "the message is empty")
	}
	return text, nil
}

// useComplainSocket switches to the socket that accepts only spam complaints if the current user has no access to the
// control socket.
func (c *ctl) useComplainSocket(x *cli.Context) {
	usual := x.String("socket")
	own := control.ComplainSocket(usual).Path
	if !x.IsSet("socket") && unix.Access(usual, unix.W_OK) != nil && unix.Access(own, unix.F_OK) == nil {
		c.socket, c.client = own, control.NewClient(own, x.Duration("timeout"))
	}
}
