package commands

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/cmdline"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/ctl/manual"
)

// This file implements shell completion. When the user presses Tab, the shell's script runs mxshieldctl with the words
// typed so far. Package cmdline completes the names of commands and flags. For a value, it passes the placeholder from
// the help text, such as FILE or NODE, to the function that newCompleter returns.

func completionCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "completion",
		Usage:     "print a completion script for bash, zsh or fish",
		ArgsUsage: "[SHELL]",
		Description: "Run `source <(mxshieldctl completion)` to enable completion in the current bash session.\n" +
			"The packages and `make install` install the scripts for all three shells.",
		Action: checkArgs("completion [bash|zsh|fish]", func(cmd *cli.Context) error {
			shell := cmp.Or(cmd.Args().First(), "bash")
			if !slices.Contains(cmdline.Shells, shell) {
				return newUsageError("use one of: "+hint.List(cmdline.Shells), "unsupported shell %.20q", shell)
			}
			fmt.Fprint(c.out, cmdline.Script(shell, "mxshieldctl"))
			return nil
		}),
	}
}

// maxCompletions is the maximum number of addresses offered as shell completions. It applies after the addresses have
// been filtered by the text typed so far.
const maxCompletions = 1000

// newCompleter returns a function that supplies the completion candidates for flag values and arguments.
func newCompleter(ctx context.Context) func(*cmdline.Request) []cmdline.Value {
	return func(req *cmdline.Request) []cmdline.Value {
		switch req.Wants {
		case "FILE":
			return cmdline.Files
		case "DIR":
			return cmdline.Directories
		case "FORMAT":
			return cmdline.Words("table", "json")
		case "SCOPE":
			return cmdline.Words(portsMX, portsAll)
		case "COLUMN":
			return cmdline.Words(control.ListColumns...)
		case "SHELL":
			return cmdline.Words(cmdline.Shells...)
		case "PAGE":
			return cmdline.Words(slices.Sorted(maps.Keys(manPages))...)
		case "FIELD":
			return cmdline.Words(control.Groupings...)
		case "CAUSE":
			return causeCompletions()
		case "TOPIC":
			return topicCompletions()
		}

		// The other candidates come from the agent.
		socket := cmp.Or(os.Getenv("MXSHIELD_SOCKET"), control.DefaultSocket)
		if dir := req.Flags["dir"]; dir != "" {
			socket = filepath.Join(dir, dirSocket)
		}
		client := control.NewClient(cmp.Or(req.Flags["socket"], socket), time.Second)
		get := func(path string, query url.Values, response any) { _ = client.Get(ctx, path, query, response) }
		return agentCompleter(get).complete(req)
	}
}

func causeCompletions() (list []cmdline.Value) {
	for _, cause := range block.Causes() {
		list = append(list, cmdline.Value{Word: cause.String()})
	}
	return list
}

func topicCompletions() (list []cmdline.Value) {
	pages, _ := manual.Pages() // An error just yields no candidates.
	for _, p := range pages {
		list = append(list, cmdline.Value{Word: p.Topic, About: p.Title})
	}
	return list
}

// An agentCompleter sends a GET request for completion candidates to the agent. It ignores errors, so an unreachable
// agent just yields no candidates.
type agentCompleter func(path string, query url.Values, response any)

// complete returns the candidates for the placeholder req.Wants. For an address, they depend on the command.
func (get agentCompleter) complete(req *cmdline.Request) []cmdline.Value {
	switch req.Wants {
	case "NODE":
		return get.nodeNames()
	case "ID":
		return get.keyIDs()
	case "NAME":
		return get.feedNames()
	case "PREFIX", "ADDR", "SENDER":
		switch req.Command {
		case "list", "why", "unblock", "lookup", "report":
			return get.matchingPrefixes(block.Block, req.Typed)
		case "allow remove":
			return get.matchingPrefixes(block.Allow, req.Typed)
		case "reputation":
			return get.ownAddresses(req.Typed)
		}
	}
	return nil
}

func (get agentCompleter) nodeNames() (list []cmdline.Value) {
	var peers control.Peers
	get("/v1/peers", nil, &peers)
	for _, p := range peers.Members {
		list = append(list, cmdline.Value{Word: control.Printable(p.Name), About: control.Printable(p.State)})
	}
	return list
}

func (get agentCompleter) keyIDs() (list []cmdline.Value) {
	var keys control.Keys
	get("/v1/cluster/keys", nil, &keys)
	for _, k := range keys.Keys {
		list = append(list, cmdline.Value{Word: k.ID})
	}
	return list
}

func (get agentCompleter) feedNames() (list []cmdline.Value) {
	var feeds []block.FeedInfo
	get("/v1/feeds", nil, &feeds)
	for _, f := range feeds {
		list = append(list, cmdline.Value{Word: f.Name, About: control.Printable(f.Reason)})
	}
	return list
}

// ownAddresses returns the operator's own monitored addresses that start with typed.
func (get agentCompleter) ownAddresses(typed string) (list []cmdline.Value) {
	var reputation control.Reputation
	get("/v1/reputation", url.Values{"limit": {"0"}}, &reputation)
	for _, own := range reputation.Own {
		if word := own.Address.String(); strings.HasPrefix(word, typed) && len(list) < maxCompletions {
			list = append(list, cmdline.Value{Word: word})
		}
	}
	return list
}

// matchingPrefixes returns the blocked or allowlisted prefixes, depending on kind. There may be far more than
// maxCompletions of them, so it asks only for those in the network that the user has begun to type.
func (get agentCompleter) matchingPrefixes(kind block.Kind, typed string) (list []cmdline.Value) {
	query := url.Values{"kind": {kind.String()}, "limit": {strconv.Itoa(maxCompletions)}}
	if p, ok := prefixOfPartialAddr(typed); ok {
		query.Set("within", p.String())
	}

	var page control.List
	get("/v1/list", query, &page)
	for _, e := range page.Entries {
		about := e.Cause.String()
		if kind == block.Allow {
			about = control.Printable(e.Reason)
		}
		list = append(list, cmdline.Value{Word: control.ShortPrefix(e.Prefix), About: about})
	}
	return list
}

// prefixOfPartialAddr returns the network that contains all addresses that start with the partial address in typed. It
// uses only complete octets or IPv6 groups: "192.0.2.1" gives 192.0.2.0/24, and "2001:db8:" gives 2001:db8::/32. It
// returns false if fewer than two are complete, because the agent rejects queries for wider networks.
func prefixOfPartialAddr(typed string) (netip.Prefix, bool) {
	if i := strings.LastIndexByte(typed, '.'); i > 0 {
		complete := typed[:i]
		octets := strings.Count(complete, ".") + 1
		zeros := strings.Repeat(".0", max(4-octets, 0))
		addr, err := netip.ParseAddr(complete + zeros)
		return netip.PrefixFrom(addr, 8*octets), err == nil && octets >= 2
	}

	if i := strings.LastIndexByte(typed, ':'); i > 0 && !strings.Contains(typed, "::") {
		complete := typed[:i]
		groups := strings.Count(complete, ":") + 1
		addr, err := netip.ParseAddr(complete + "::")
		return netip.PrefixFrom(addr, 16*groups), err == nil && groups >= 2 && groups < 8
	}
	return netip.Prefix{}, false
}
