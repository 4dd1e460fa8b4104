package commands

import (
	"cmp"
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

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/bounded"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file implements the complain command, which tells the agent that a message was spam. An operator can run it by
// hand, but usually the IMAP server runs it with --later whenever a user moves a message to Junk. In that case it runs
// without privileges, often many times at once, and the user is waiting for it.

func complainCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "complain",
		Usage:     "submit a spam complaint, as when a user moves a message to Junk",
		ArgsUsage: "[ADDR|FILE|-]",
		Description: "Takes an IP address, or a message with its headers from FILE or standard input: " +
			"the spam itself, a message with the spam\n" +
			"attached or quoted, or a feedback loop (ARF) report. " +
			"The complaint counts only if the message is in the mail log of a node.",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:    "reporter",
				Usage:   "attribute the complaint to the mailbox `LOGIN` instead of the current user",
				EnvVars: []string{"MXSHIELD_REPORTER"},
			},
			boolFlag("not-spam", "withdraw the reporter's complaint"),
			boolFlag("later", "return without waiting for the log search"),
		},
		Action: checkArgs("complain [ADDR|FILE|-] [--reporter LOGIN] [--not-spam] [--later]", c.runComplain),
	}
}

func (c *ctl) runComplain(cmd *cli.Context) (err error) {
	query := url.Values{}
	if reporter := cmd.String("reporter"); reporter != "" {
		query.Set("reporter", reporter)
	}
	if cmd.Bool("not-spam") {
		query.Set("not_spam", "1")
	}
	if cmd.Bool("later") {
		query.Set("later", "1")
	}

	// The argument is the address of the spammer, or says where to read the message.
	var message []byte
	subject := cmd.Args().First()
	if isAddress(subject) {
		query.Set("address", trimBrackets(subject))
	} else {
		message, err = readMessage(subject, c.terminal)
		if err != nil {
			return err
		}
	}

	c.useComplainSocket(cmd)
	// The mail server waits for this command while a user moves mail to Junk, so use a short timeout.
	if cmd.Bool("later") && !cmd.IsSet("timeout") {
		c.client = control.NewClient(c.socket, slowRequestTimeout)
		c.explicitTimeout = true
	}

	// Send the complaint. If the agent drops the connection, retry after a random delay, so that commands that were
	// dropped together do not return together.
	var result control.ComplaintResult
	send := func() error { return c.send(cmd.Context, http.MethodPost, "/v1/complain", query, message, &result) }
	err = send()
	deadline := time.Now().Add(slowRequestTimeout)
	for isConnectionDropped(err) && time.Now().Before(deadline) {
		time.Sleep(rand.N(slowRequestTimeout / 10))
		c.downErr = nil // Otherwise c.send would repeat its error without connecting again.
		err = send()
	}
	if err != nil {
		return err
	}

	return c.render(result, func() {
		c.println(result.Words)
		c.noteIfNotDropping(cmd.Context)
	})
}

// isConnectionDropped reports whether a running agent closed the connection. That happens when a user moves hundreds of
// messages at once and all connection slots are in use. Retrying is safe, because a duplicate complaint does no harm.
func isConnectionDropped(err error) bool {
	failedToConnect := errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED) ||
		errors.Is(err, syscall.EACCES)
	return errors.Is(err, control.ErrUnreachable) && !failedToConnect
}

// readMessage reads an email from the named file, or from standard input. It returns at most control.MaxComplaint
// bytes. It drains the rest, up to bounded.MaxInput, so that the writing program does not get an error.
func readMessage(name string, term *terminal) ([]byte, error) {
	in := os.Stdin
	if name != "" && name != "-" {
		f, err := os.Open(name)
		if errors.Is(err, os.ErrNotExist) && !strings.Contains(name, "/") {
			return nil, newUsageError("give an IP address, a file that contains a message, or - for standard input",
				"%.100q is not an IP address or a file", name)
		}
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	} else if isTerminal(in) {
		term.notef("Paste the message with its headers, then press Ctrl-D.")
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
		return nil, newUsageError("pass a message with its headers, for example: mxshieldctl complain - < spam.eml",
			"the message is empty")
	}
	return text, nil
}

// useComplainSocket switches to the socket that accepts only spam complaints if the current user has no access to the
// control socket.
func (c *ctl) useComplainSocket(cmd *cli.Context) {
	controlSocket := cmd.String("socket")
	complainSocket := control.ComplainSocket(controlSocket).Path
	if cmd.IsSet("socket") || unix.Access(controlSocket, unix.W_OK) == nil {
		return
	}

	if unix.Access(complainSocket, unix.F_OK) == nil {
		c.socket = complainSocket
		c.client = control.NewClient(complainSocket, cmd.Duration("timeout"))
	}
}

// formatComplaintStats summarizes the complaints received since the agent started, for the status command. An example
// is "12 counted; 3 clients reported in the last 24 hours; not counted: 2 repeated".
func formatComplaintStats(stats *control.Complaints) string {
	text := fmt.Sprintf("%d counted; %s reported in the last 24 hours",
		stats.Counted, hint.Count(stats.Sources, "client", "clients"))
	if stats.Reports > 0 {
		text += fmt.Sprintf("; %s about local users (see mxshieldctl accounts)",
			hint.Count(stats.Reports, "feedback loop report", "feedback loop reports"))
	}

	var uncounted []string
	for _, cause := range slices.Sorted(maps.Keys(stats.Refused)) {
		name := displayName(complaintCauseNames, cause)
		uncounted = append(uncounted, fmt.Sprintf("%d %s", stats.Refused[cause], name))
	}
	if uncounted != nil {
		text += "; not counted: " + strings.Join(uncounted, ", ")
	}

	if stats.Waiting > 0 {
		text += fmt.Sprintf("; %d queued for a log search", stats.Waiting)
	}
	if stats.Forwarded > 0 {
		text += fmt.Sprintf("; %d waiting for %s", stats.Forwarded,
			cmp.Or(strings.Join(stats.Unreachable, ", "), "the peers"))
	}
	return text
}

// formatRejectedReports returns a line for each of the latest rejected reports, for the status command.
func formatRejectedReports(reports []control.RejectedReport) (lines []string) {
	const maxShown = 5
	if hidden := len(reports) - maxShown; hidden > 0 {
		lines = append(lines, fmt.Sprintf("%d more rejected earlier (see mxshieldctl status -o json)", hidden))
		reports = reports[hidden:]
	}

	for _, report := range reports {
		lines = append(lines, fmt.Sprintf("rejected at %s: %s", control.LocalTime(report.Time), report.Reason))
	}
	return lines
}
