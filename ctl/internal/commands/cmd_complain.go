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
	"github.com/mxshield/mxshield/agent/control"
)

func complainCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "complain", Usage: "complain about spam, as a user does who moves it to Junk", ArgsUsage: "[ADDR|FILE|-]",
		Description: "Takes an address, or a mail with its header from a file or from standard input: the spam itself, a mail that has it\n" +
			"attached, or a report in the Abuse Reporting Format. It counts if the log knows the message.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "reporter", EnvVars: []string{"MXSHIELD_REPORTER"}, Usage: "`NAME` of the mailbox whose user complains; without it, this user does"},
			&cli.BoolFlag{Name: "not-spam", Usage: "take the reporter's complaint back"},
			&cli.BoolFlag{Name: "later", Usage: "do not wait until the log is searched"},
		},
		Action: func(x *cli.Context) error {
			if err := args(x, 0, 1, "complain [ADDR|FILE|-] [--reporter NAME] [--not-spam] [--later]"); err != nil {
				return err
			}
			return complain(c, x)
		},
	}}
}

func complain(c *ctl, x *cli.Context) error {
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
		q.Set("address", address(what))
	} else if text, err = complaintFrom(what, c.terminal); err != nil {
		return err
	}
	c.useComplainSocket(x)
	if x.Bool("later") && !x.IsSet("timeout") { // somebody sorts his mail, and his mail server waits
		c.client, c.waits = control.NewClient(c.socket, patience), true
	}
	var done control.Complained
	send := func() error { return c.send(x.Context, http.MethodPost, "/v1/complain", q, text, &done) }
	err = send()
	for end := time.Now().Add(patience); cutOff(err) && time.Now().Before(end); err = send() {
		time.Sleep(rand.N(patience / 10))
		c.away = nil
	}
	if err != nil {
		return err
	}
	return c.show(done, func() { fmt.Fprintln(c.out, done.Words) })
}

// cutOff says whether there is an agent that ended the connection. It does so when somebody moves hundreds of mails at once and all places are
// taken. To complain twice does no harm.
func cutOff(err error) bool {
	none := []error{syscall.ENOENT, syscall.ECONNREFUSED, syscall.EACCES}
	return errors.Is(err, control.ErrUnreachable) && !slices.ContainsFunc(none, func(e error) bool { return errors.Is(err, e) })
}

// complaintWords say what became of complaints since the agent started.
func complaintWords(k *control.Complaints) string {
	t := fmt.Sprintf("%d counted; %s complained about within a day", k.Counted, count(k.Sources, "source", "sources"))
	if k.Reports > 0 {
		t += fmt.Sprintf("; %s of providers about your own users (mxshieldctl accounts)", count(k.Reports, "report", "reports"))
	}
	var not []string
	for _, cause := range slices.Sorted(maps.Keys(k.Refused)) {
		not = append(not, fmt.Sprintf("%s %d", cause, k.Refused[cause]))
	}
	if not != nil {
		t += "; not counted: " + strings.Join(not, ", ")
	}
	if k.Waiting > 0 {
		t += fmt.Sprintf("; %d wait for the log", k.Waiting)
	}
	return t
}

func isAddress(s string) bool {
	_, err := block.ParsePrefix(address(s))
	return err == nil
}

// complaintFrom reads a mail from a file, or from standard input. It reads all of it, so that the program that writes it sees no error.
func complaintFrom(name string, to *terminal) ([]byte, error) {
	in := os.Stdin
	if name != "" && name != "-" {
		f, err := os.Open(name)
		if err != nil {
			if errors.Is(err, os.ErrNotExist) && !strings.ContainsAny(name, "/") {
				return nil, newUsageError("give an address, the file of a mail, or - for standard input", "%.100q is neither an address nor a file", name)
			}
			return nil, err
		}
		defer f.Close()
		in = f
	} else if term.IsTerminal(int(in.Fd())) {
		fmt.Fprintln(to.err, "Paste the mail with its header. Ctrl-D ends it.")
	}
	text, err := io.ReadAll(io.LimitReader(in, control.MaxComplaint))
	if err == nil {
		_, err = io.Copy(io.Discard, in)
	}
	if err != nil {
		return nil, fmt.Errorf("read the mail: %w", err)
	}
	if len(text) == 0 {
		return nil, newUsageError("mxshieldctl complain - < spam.eml", "the mail is empty")
	}
	return text, nil
}

// useComplainSocket takes the socket for complaints if this user may not use the control socket.
func (c *ctl) useComplainSocket(x *cli.Context) {
	usual := x.String("socket")
	own := control.ComplainSocket(usual).Path
	if !x.IsSet("socket") && unix.Access(usual, unix.W_OK) != nil && unix.Access(own, unix.F_OK) == nil {
		c.socket, c.client = own, control.NewClient(own, x.Duration("timeout"))
	}
}
