package commands

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/listfile"
)

// This file gives the agent many orders at once.

// asFeed is from how many prefixes on a list to block becomes a feed.
const asFeed = 1000

var (
	fileFlag = &cli.StringFlag{Name: "file", Aliases: []string{"f"}, TakesFile: true, Usage: "`FILE` with a list, - for standard input: one address or CIDR a line, or what fail2ban-client, ipset save and cscli -o json print"}
	dryFlag  = &cli.BoolFlag{Name: "dry-run", Usage: "only say which known senders are on the list"}

	skipKnownFlag = &cli.BoolFlag{Name: "skip-known", Usage: "skip addresses and networks from which this host has accepted mail"}
)

// many says whether a command got more than one prefix.
func many(x *cli.Context) bool {
	return x.IsSet("file") || x.NArg() > 1 || x.Bool("dry-run") || x.Bool("skip-known")
}

// openList opens a file, or standard input.
func openList(path string) (io.ReadCloser, error) {
	if path == "-" {
		return io.NopCloser(os.Stdin), nil
	}
	return os.Open(path)
}

// prefixesOf returns the prefixes of the arguments and of --file.
func prefixesOf(c *ctl, x *cli.Context, command string) (all []netip.Prefix, err error) {
	if x.NArg() > 0 {
		args, err := c.addresses(x.Context, command, x.Args().Slice())
		if err != nil {
			return nil, err
		}
		for _, a := range args {
			p, err := block.ParsePrefix(a)
			if err != nil {
				return nil, newUsageError("an address or CIDR such as 192.0.2.7, 192.0.2.0/24 or 2001:db8::/64", "%w", err)
			}
			all = append(all, p)
		}
	}
	if x.String("file") != "" {
		list, err := prefixesOfFile(c.terminal, x)
		if err != nil {
			return nil, err
		}
		all = append(all, list...)
	}
	if len(all) == 0 {
		return nil, newUsageError("", "there is no address on the list")
	}
	return all, nil
}

// prefixesOfFile returns the prefixes of --file.
func prefixesOfFile(to *terminal, x *cli.Context) ([]netip.Prefix, error) {
	path := x.String("file")
	f, err := openList(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	l, err := listfile.Read(f)
	if err != nil {
		return nil, hint.New("nothing was done", "read %s: %w", path, err)
	}
	if l.LeftOut > 0 {
		fmt.Fprintf(to.err, "note: %s left out, because no mail client comes from there: private, loopback, multicast\n", are(l.LeftOut, "network", "networks"))
	}
	if l.Spared > 0 {
		fmt.Fprintf(to.err, "note: %s left out, because the list itself spares them: exceptions, captchas, simulated decisions\n", are(l.Spared, "address or network", "addresses and networks"))
	}
	return l.Prefixes, nil
}

// orderMany has one thing done for many prefixes. How long is what --for or, of an unblock, --hold says.
func orderMany(c *ctl, x *cli.Context, command string, kind block.Kind, lasts string) error {
	list, err := prefixesOf(c, x, command)
	if err != nil {
		return err
	}
	if kind == block.Block && (len(list) > asFeed || x.Bool("dry-run")) {
		err := putFeed(c, x, feedName(x), list)
		if errors.Is(err, control.ErrUnreachable) && !x.Bool("dry-run") {
			err = hint.New("start it first: systemctl start mxshield-agent", "a list of more than %d prefixes becomes a feed, which takes an agent that runs: %w", asFeed, err)
		}
		return err
	}
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	for _, p := range list {
		if err := e.Encode(control.Order{Kind: kind, Prefix: p, For: lasts, Reason: x.String("reason"), SkipKnown: x.Bool("skip-known")}); err != nil {
			return err
		}
	}
	return sendOrders(c, x, body.Bytes(), doneWords[kind])
}

// doneWords are what a list was, when all is done.
var doneWords = map[block.Kind]string{block.Block: "blocked", block.Allow: "allowed", block.Clear: "unblocked"}

// sendOrders sends orders and says what came of them: so many prefixes are what done says.
func sendOrders(c *ctl, x *cli.Context, body []byte, done string) error {
	var sum control.Ordered
	for len(body) > 0 {
		part := lines(body, ordersAtOnce)
		body = body[len(part):]
		var of control.Ordered
		if err := c.send(x.Context, http.MethodPost, "/v1/orders", nil, part, &of); err != nil {
			if sum.Done > 0 {
				err = fmt.Errorf("%s %s, then: %w", are(sum.Done, "prefix", "prefixes"), done, err)
			}
			return tooOld(err)
		}
		sum.Add(&of)
	}
	err := c.show(sum, func() {
		fmt.Fprintf(c.out, "%s %s", are(sum.Done, "prefix", "prefixes"), done)
		if sum.Cancelled > 0 {
			fmt.Fprintf(c.out, ", %s ended", blocks(sum.Cancelled))
		}
		if sum.Ended > 0 {
			fmt.Fprintf(c.out, ", %d left out because their time is over", sum.Ended)
		}
		fmt.Fprintln(c.out)
		printRefusals(c.terminal, sum.Why)
		if sum.KnownSenders > 0 {
			fmt.Fprintf(c.out, "  WARNING: this blocks %s whose mail was accepted before: %s\n", count(sum.KnownSenders, "sender", "senders"), firstOf(sum.Known, sum.KnownSenders))
			fmt.Fprintln(c.out, "  `mxshieldctl unblock` lets them in again, and --skip-known leaves them out of a list")
		}
		if sum.Skipped > 0 {
			fmt.Fprintf(c.out, "  skipped %s with a sender whose mail was accepted before: %s\n", count(sum.Skipped, "entry", "entries"), firstOf(sum.SkippedKnown, sum.Skipped))
		}
		if sum.Unchecked {
			fmt.Fprintln(c.out, "  WARNING: no agent answers, so the list was not checked for senders whose mail was accepted before")
		}
		printConfirmation(c.terminal, sum.Cluster)
	})
	if err == nil && sum.Refused > 0 {
		return &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf("%s refused", are(sum.Refused, "prefix", "prefixes")), Hint: sum.Why[0].Hint}
	}
	return err
}

// printRefusals says why something was not done, the first ten reasons.
func printRefusals(to *terminal, why []control.Refusal) {
	var said []string
	for _, r := range why {
		if len(said) < 10 && !slices.Contains(said, r.Error) {
			said = append(said, r.Error)
			fmt.Fprintf(to.out, "  refused: %s\n", r.Error)
		}
	}
}

// ordersAtOnce is how many orders a request has. The agent takes twice as many.
const ordersAtOnce = 100_000

// lines returns the first n lines of text.
func lines(text []byte, n int) []byte {
	end := 0
	for ; n > 0 && end < len(text); n-- {
		i := bytes.IndexByte(text[end:], '\n')
		if i < 0 {
			return text
		}
		end += i + 1
	}
	return text[:end]
}

// tooOld explains why an agent of 0.1.0 knows nothing of a request.
func tooOld(err error) error {
	var e *control.Error
	if errors.As(err, &e) && e.Status == http.StatusNotFound && strings.HasPrefix(e.Text, "no such request") {
		return hint.New("restart it: systemctl restart mxshield-agent", "the agent that runs is older than this program, and takes no lists")
	}
	return err
}

// feedName is the name of the feed that a list becomes. A list from standard input has none, and gets one that does not replace another
// feed: that would unblock all that the earlier list had.
func feedName(x *cli.Context) string {
	if n := x.String("name"); n != "" {
		return n
	}
	name := filepath.Base(x.String("file"))
	name = strings.TrimSuffix(name, filepath.Ext(name))
	if name = strings.Trim(regexp.MustCompile(`[^a-z0-9._-]+`).ReplaceAllString(strings.ToLower(name), "-"), ".-_"); name == "" {
		return "list-" + time.Now().UTC().Format("20060102-150405.000")
	}
	return name[:min(len(name), 64)]
}
