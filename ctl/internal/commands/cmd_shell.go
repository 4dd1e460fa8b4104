package commands

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/manual"
)

// This file is what the program says of itself to a shell and to man.

func shellCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "completion", Usage: "print a script that completes commands, flags and values in bash, zsh or fish", ArgsUsage: "[SHELL]",
		Description: "source <(mxshieldctl completion) completes them in this bash. Packages and `make install` put the scripts where each shell finds them.",
		Action: func(x *cli.Context) error {
			if err := args(x, 0, 1, "completion [bash|zsh|fish]"); err != nil {
				return err
			}
			shell := cmp.Or(x.Args().First(), "bash")
			if !slices.Contains(cmdline.Shells, shell) {
				return newUsageError(strings.Join(cmdline.Shells, ", "), "there is no completion for %.20q", shell)
			}
			fmt.Fprint(c.out, cmdline.Script(shell, "mxshieldctl"))
			return nil
		},
	}, {
		Name: "man", Hidden: true, Usage: "print a man page, for `make install` and packages", ArgsUsage: "[PAGE]",
		Action: func(x *cli.Context) error {
			if err := args(x, 0, 1, "man [PAGE]"); err != nil {
				return err
			}
			write := manPages[cmp.Or(x.Args().First(), "mxshieldctl.1")]
			if write == nil {
				return newUsageError(strings.Join(slices.Sorted(maps.Keys(manPages)), ", "), "there is no man page %.40q", x.Args().First())
			}
			fmt.Fprint(c.out, write(x.App))
			return nil
		},
	}}
}

// maxOffered is how many addresses are offered. Who has typed some of one is offered those that go on so.
const maxOffered = 1000

// completions says what may stand for the values of flags and arguments.
func completions(ctx context.Context) func(*cmdline.Request) []cmdline.Value {
	return func(r *cmdline.Request) []cmdline.Value {
		switch r.Wants {
		case "FILE":
			return cmdline.Files
		case "FOLDER":
			return cmdline.Folders
		case "FORMAT":
			return cmdline.Words("table", "json")
		case "COLUMN":
			return cmdline.Words(slices.Sorted(maps.Keys(orders))...)
		case "SHELL":
			return cmdline.Words(cmdline.Shells...)
		case "PAGE":
			return cmdline.Words(slices.Sorted(maps.Keys(manPages))...)
		case "WHAT":
			return cmdline.Words(control.Groupings...)
		case "CAUSE":
			return causes()
		case "TOPIC":
			return topics()
		}
		socket := cmp.Or(r.Flags["socket"], os.Getenv("MXSHIELD_SOCKET"), control.DefaultSocket)
		return (&offers{ctx, control.NewClient(socket, time.Second)}).of(r)
	}
}

func causes() (list []cmdline.Value) {
	for _, cause := range block.Causes() {
		list = append(list, cmdline.Value{Word: cause.String()})
	}
	return list
}

func topics() (list []cmdline.Value) {
	pages, err := manual.Pages()
	if err != nil {
		return nil
	}
	for _, p := range pages {
		list = append(list, cmdline.Value{Word: p.Topic, About: p.Title})
	}
	return list
}

// offers are values that the agent knows. Without an agent there are none.
type offers struct {
	ctx    context.Context
	client *control.Client
}

func (o *offers) of(r *cmdline.Request) []cmdline.Value {
	switch r.Wants {
	case "NODE":
		return o.nodes()
	case "ID":
		return o.keys()
	case "NAME":
		return o.feeds()
	case "PREFIX", "ADDR", "SENDER":
		switch r.Command {
		case "list", "why", "unblock", "lookup", "report":
			return o.prefixes(block.Block, r.Typed)
		case "allow remove":
			return o.prefixes(block.Allow, r.Typed)
		case "reputation":
			return o.own(r.Typed)
		}
	}
	return nil
}

func (o *offers) nodes() (list []cmdline.Value) {
	var peers control.Peers
	_ = o.client.Get(o.ctx, "/v1/peers", nil, &peers)
	for _, p := range peers.Members {
		list = append(list, cmdline.Value{Word: control.Printable(p.Name), About: control.Printable(p.State)})
	}
	return list
}

func (o *offers) keys() (list []cmdline.Value) {
	var keys []control.Key
	_ = o.client.Get(o.ctx, "/v1/cluster/keys", nil, &keys)
	for _, k := range keys {
		list = append(list, cmdline.Value{Word: k.ID})
	}
	return list
}

func (o *offers) feeds() (list []cmdline.Value) {
	var feeds []block.FeedInfo
	_ = o.client.Get(o.ctx, "/v1/feeds", nil, &feeds)
	for _, f := range feeds {
		list = append(list, cmdline.Value{Word: f.Name, About: control.Printable(f.Reason)})
	}
	return list
}

func (o *offers) own(typed string) (list []cmdline.Value) {
	var r control.Reputation
	_ = o.client.Get(o.ctx, "/v1/reputation", url.Values{"limit": {"0"}}, &r)
	for _, a := range r.Own {
		if word := a.Address.String(); strings.HasPrefix(word, typed) && len(list) < maxOffered {
			list = append(list, cmdline.Value{Word: word})
		}
	}
	return list
}

func (o *offers) prefixes(kind block.Kind, typed string) (list []cmdline.Value) {
	q := url.Values{"kind": {kind.String()}, "limit": {strconv.Itoa(maxOffered)}}
	if p, ok := around(typed); ok {
		q.Set("within", p.String())
	}
	var l control.List
	_ = o.client.Get(o.ctx, "/v1/list", q, &l)
	for _, e := range l.Entries {
		about := e.Cause.String()
		if kind == block.Allow {
			about = control.Printable(e.Reason)
		}
		list = append(list, cmdline.Value{Word: short(e.Entry), About: about})
	}
	return list
}

// around is the network of all addresses that begin as was typed, as far as that is whole bytes.
func around(typed string) (netip.Prefix, bool) {
	if i := strings.LastIndexByte(typed, '.'); i > 0 {
		n := strings.Count(typed[:i], ".") + 1
		a, err := netip.ParseAddr(typed[:i] + strings.Repeat(".0", 4-min(n, 4)))
		return netip.PrefixFrom(a, 8*n), err == nil && n >= 2 // nothing wider than /16 may be asked for
	}
	if i := strings.LastIndexByte(typed, ':'); i > 0 && !strings.Contains(typed, "::") {
		n := strings.Count(typed[:i], ":") + 1
		a, err := netip.ParseAddr(typed[:i] + "::")
		return netip.PrefixFrom(a, 16*n), err == nil && n >= 2 && n < 8
	}
	return netip.Prefix{}, false
}
