package commands

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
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

// This file implements changes to many prefixes at once.

// feedThreshold is the number of prefixes above which a list is blocked as one feed (a named blocklist on this host)
// rather than as individual entries.
const feedThreshold = 1000

var (
	fileFlag = &cli.StringFlag{
		Name:      "file",
		Aliases:   []string{"f"},
		TakesFile: true,
		Usage:     "read the list from `FILE` (- for standard input): one IP address or CIDR range per line, or the output of fail2ban-client, ipset save or cscli -o json",
	}
	dryRunFlag = &cli.BoolFlag{
		Name:  "dry-run",
		Usage: "show the clients with mail credit on the list and change nothing",
	}

	skipKnownFlag = &cli.BoolFlag{
		Name:  "skip-known",
		Usage: "skip IP addresses and networks that contain a client with mail credit",
	}
)

// isBulkChange reports whether the command has several prefixes, or a flag that only the bulk request supports.
func isBulkChange(x *cli.Context) bool {
	return x.IsSet("file") || x.NArg() > 1 || x.Bool("dry-run") || x.Bool("skip-known")
}

// collectPrefixes returns the prefixes from the command's arguments and from --file.
func collectPrefixes(c *ctl, x *cli.Context, command string, kind block.Kind) (all []netip.Prefix, err error) {
	if x.NArg() > 0 {
		args, err := c.requireAddrs(x.Context, command, x.Args().Slice())
		if err != nil {
			return nil, err
		}
		for _, a := range args {
			p, err := block.ParsePrefix(a)
			if err != nil {
				return nil, newUsageError("give an IP address or CIDR range, such as 192.0.2.7, 192.0.2.0/24 or 2001:db8::/64", "%w", err)
			}
			all = append(all, p)
		}
	}
	if x.String("file") != "" {
		list, err := readPrefixFile(c.terminal, x, kind)
		if err != nil {
			return nil, err
		}
		all = append(all, list...)
	}
	if len(all) == 0 {
		return nil, newUsageError("", "the list contains no IP addresses")
	}
	return all, nil
}

// readPrefixFile returns the prefixes in the file named by --file. If kind is block.Allow, they are those that the file
// permits, and otherwise those that it rejects.
func readPrefixFile(to *terminal, x *cli.Context, kind block.Kind) ([]netip.Prefix, error) {
	path := x.String("file")
	f, err := openList(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	read := listfile.Read
	verb := "block"
	if kind == block.Allow {
		read = listfile.ReadAllowlist
		verb = "allow"
	}
	l, err := read(f)
	if err != nil {
		return nil, hint.New("nothing was changed; `mxshieldctl manual feeds` lists the accepted formats", "cannot read %s: %w", path, err)
	}
	if l.LeftOut > 0 {
		fmt.Fprintf(to.err, "note: skipped %s (private, loopback or multicast)\n", hint.Count(l.LeftOut, "network", "networks"))
	}
	if l.Spared > 0 {
		fmt.Fprintf(to.err, "note: skipped %s that the list does not %s (%s)\n", hint.Count(l.Spared, "entry", "entries"), verb, formatSkippedLines(l))
	}
	return l.Prefixes, nil
}

// formatSkippedLines names the first lines whose entries were skipped because of their action.
func formatSkippedLines(l listfile.List) string {
	numbers := strings.ReplaceAll(strings.Trim(fmt.Sprint(l.SparedLines), "[]"), " ", ", ")
	switch {
	case len(l.SparedLines) == 1:
		return "line " + numbers
	case l.Spared > len(l.SparedLines):
		return "including lines " + numbers
	}
	return "lines " + numbers
}

// runBulkChange blocks, allows or unblocks many prefixes, depending on kind. duration is the value of the --for flag,
// or of the --hold flag for an unblock.
func runBulkChange(c *ctl, x *cli.Context, command string, kind block.Kind, duration string) error {
	list, err := collectPrefixes(c, x, command, kind)
	if err != nil {
		return err
	}
	if kind == block.Block && (len(list) > feedThreshold || x.Bool("dry-run")) {
		err := putFeed(c, x, feedName(x), list)
		if errors.Is(err, control.ErrUnreachable) && !x.Bool("dry-run") {
			err = hint.New("run `systemctl start mxshield-agent`", "a list of more than %d prefixes is stored as a feed, which requires a running agent: %w", feedThreshold, err)
		}
		return err
	}
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	for _, p := range list {
		if err := e.Encode(control.Order{Kind: kind, Prefix: p, For: duration, Reason: x.String("reason"), SkipKnown: x.Bool("skip-known")}); err != nil {
			return err
		}
	}
	return sendOrders(c, x, body.Bytes(), pastTenseByKind[kind])
}

// pastTenseByKind maps each kind of entry to the verb that is printed after the change, such as "blocked".
var pastTenseByKind = map[block.Kind]string{block.Block: "blocked", block.Allow: "allowlisted", block.Clear: "unblocked"}

// sendOrders sends block, allow or unblock requests to the agent in batches and prints a summary. body has one JSON
// control.Order per line. verb describes the change in the summary, for example "blocked".
func sendOrders(c *ctl, x *cli.Context, body []byte, verb string) error {
	var sum control.OrderSummary
	for len(body) > 0 {
		part := firstLines(body, maxOrdersPerRequest)
		body = body[len(part):]
		var batchResult control.OrderSummary
		if err := c.send(x.Context, http.MethodPost, "/v1/orders", nil, part, &batchResult); err != nil {
			if sum.Done > 0 {
				err = fmt.Errorf("%s %s before the request failed: %w", hint.Count(sum.Done, "prefix", "prefixes"), verb, err)
			}
			return wrapOldAgentError(err)
		}
		sum.Add(&batchResult)
	}
	err := c.render(sum, func() {
		fmt.Fprintf(c.out, "%s %s", hint.Count(sum.Done, "prefix", "prefixes"), verb)
		if sum.Cancelled > 0 {
			fmt.Fprintf(c.out, ", %s removed", formatBlockCount(sum.Cancelled))
		}
		if sum.Ended > 0 {
			fmt.Fprintf(c.out, ", %d skipped (already expired)", sum.Ended)
		}
		fmt.Fprintln(c.out)
		printRefusals(c.terminal, sum.Why)
		if sum.KnownSenders > 0 {
			fmt.Fprintf(c.out, "  WARNING: this blocks %s: %s\n", hint.Count(sum.KnownSenders, "client with mail credit", "clients with mail credit"), formatFirstPrefixes(sum.Known, sum.KnownSenders))
			fmt.Fprintln(c.out, "  run `mxshieldctl unblock` to undo this, and use --skip-known to leave clients with mail credit out of a list")
		}
		if sum.Skipped > 0 {
			fmt.Fprintf(c.out, "  skipped %s containing a client with mail credit: %s\n", hint.Count(sum.Skipped, "entry", "entries"), formatFirstPrefixes(sum.SkippedKnown, sum.Skipped))
		}
		if sum.Unchecked {
			fmt.Fprintln(c.out, "  WARNING: the agent is unreachable, so the list was not checked for clients with mail credit")
		}
		printClusterConfirmation(c.terminal, sum.Cluster)
	})
	if err == nil && sum.Refused > 0 {
		return &control.Error{
			Status: http.StatusConflict,
			Text:   fmt.Sprintf("%s rejected", hint.Count(sum.Refused, "prefix", "prefixes")),
			Hint:   sum.Why[0].Hint,
		}
	}
	return err
}

// printRefusals prints the first ten distinct reasons for which the agent rejected requested changes.
func printRefusals(to *terminal, refusals []control.Refusal) {
	var printed []string
	for _, r := range refusals {
		if len(printed) < 10 && !slices.Contains(printed, r.Error) {
			printed = append(printed, r.Error)
			fmt.Fprintf(to.out, "  rejected: %s\n", r.Error)
		}
	}
}

// maxOrdersPerRequest is the maximum number of block, allow or unblock operations (control.Order) in one request. The
// agent accepts twice as many.
const maxOrdersPerRequest = 100_000

// firstLines returns the first n lines of text.
func firstLines(text []byte, n int) []byte {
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

// wrapOldAgentError replaces the "no such request" error of a 0.1.0 agent with a hint to restart the agent.
func wrapOldAgentError(err error) error {
	if e, ok := errors.AsType[*control.Error](err); ok && e.Status == http.StatusNotFound && strings.HasPrefix(e.Text, "no such request") {
		return hint.New("run `systemctl restart mxshield-agent`", "the running agent is older than mxshieldctl and does not support this command")
	}
	return err
}

// feedName returns the name of the feed under which a long prefix list is stored. A list from standard input gets a
// unique name, because reusing a name would replace the earlier feed and unblock all of its prefixes.
func feedName(x *cli.Context) string {
	if n := x.String("name"); n != "" {
		return n
	}
	name := filepath.Base(x.String("file"))
	name = strings.TrimSuffix(name, filepath.Ext(name))
	name = strings.Trim(regexp.MustCompile(`[^a-z0-9._-]+`).ReplaceAllString(strings.ToLower(name), "-"), ".-_")
	if name == "" {
		return "list-" + time.Now().UTC().Format("20060102-150405.000")
	}
	return name[:min(len(name), 64)]
}
