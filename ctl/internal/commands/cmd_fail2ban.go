package commands

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// This file carries out the bans of fail2ban's jails. scripts/package/fail2ban/mxshield.conf calls it. A ban is a block by hand, but fail2ban is no
// person: it overrules neither allows nor longer blocks, and its unban ends only its own block.

func fail2banCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name: "fail2ban", Usage: "carry out what fail2ban's action mxshield asks for", ArgsUsage: "start|ban|unban [ADDR]",
		Description: "fail2ban calls this, see `mxshieldctl manual fail2ban`. `unban` without ADDR ends all bans of the jail.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "jail", Usage: "`NAME` of the jail"},
			&cli.StringFlag{Name: "ports", Usage: "the `PORTS` that the jail wants closed; none: those of mail"},
			&cli.StringFlag{Name: "for", Usage: "how long a ban lasts, in `SECONDS`; -1 for ever"},
		},
		Action: func(x *cli.Context) error {
			j := jail{c, x, jailReason + x.String("jail")}
			switch do, addr := x.Args().First(), x.Args().Get(1); {
			case x.String("jail") == "":
			case do == "start" && x.NArg() == 1:
				return j.start()
			case do == "ban" && x.NArg() == 2:
				return j.ban(addr)
			case do == "unban" && x.NArg() == 2:
				return j.unban(addr)
			case do == "unban" && x.NArg() == 1:
				return j.unbanAll()
			}
			return newUsageError(helpOf(x), "usage: mxshieldctl fail2ban start|ban|unban [ADDR] --jail NAME")
		},
	}
}

// jail is one of fail2ban's.
type jail struct {
	*ctl
	x      *cli.Context
	reason string // of its blocks; it tells them from those of others
}

// jailReason begins the reason of every ban.
const jailReason = "fail2ban "

// mayBeLocal reports whether this host has made the entry, or whether that is not known because no agent answers.
func (j jail) mayBeLocal(e *block.Entry) bool {
	s := howThingsAre(j.ctl, j.x)
	return s == nil || s.Node == e.Origin
}

// usualPorts are what an agent closes that does not answer now.
var usualPorts = []uint16{25, 465, 587, 143, 993, 110, 995, 4190}

// start refuses a jail that wants ports closed which are not shielded: its attackers would go on, and fail2ban would say that they are
// banned.
func (j jail) start() error {
	if j.x.String("ports") == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(j.x.Context, writersTime)
	defer cancel()
	var s control.Status
	shielded := usualPorts
	if j.client.Get(ctx, "/v1/status", nil, &s) == nil {
		shielded = slices.Concat(s.Ports.MX, s.Ports.Submission, s.Ports.Mailbox)
	}
	for _, port := range strings.FieldsFunc(j.x.String("ports"), func(r rune) bool { return r == ',' || r == ' ' }) {
		if n, err := net.LookupPort("tcp", port); err != nil || !slices.Contains(shielded, uint16(n)) {
			return notBanned(fmt.Sprintf("mxshield closes the ports of mail, and not %.40q, which the jail %s wants closed", port, j.x.String("jail")),
				"leave the banaction of this jail as it was, and add mxshield as a second action: see `mxshieldctl manual fail2ban`")
		}
	}
	return nil
}

func notBanned(text, help string) error {
	return &control.Error{Status: http.StatusConflict, Text: text, Hint: help}
}

// source is what is blocked for an address: all that its owner can use.
func source(addr string) (netip.Prefix, error) {
	p, err := block.ParsePrefix(addr)
	if err != nil {
		return p, usageError{hint.Add(err, "an address or CIDR")}
	}
	if p.IsSingleIP() {
		p = block.SourceOf(p.Addr(), block.SourceBits6)
	}
	return p, nil
}

// lasts reads a time as fail2ban gives it.
func (j jail) lasts() (d time.Duration, forever bool, err error) {
	n, err := strconv.ParseInt(j.x.String("for"), 10, 64)
	if err != nil || n == 0 || n > 1<<31 {
		return 0, false, newUsageError("seconds, or -1", "--for %.40q is no time", j.x.String("for"))
	}
	return time.Duration(n) * time.Second, n < 0, nil
}

func (j jail) ban(addr string) error {
	if err := j.start(); err != nil {
		return err
	}
	p, err := source(addr)
	if err != nil {
		return err
	}
	lasts, forever, err := j.lasts()
	if err != nil {
		return err
	}
	var w control.Why
	if err := j.get(j.x.Context, "/v1/why", url.Values{"prefix": {p.String()}}, &w); err != nil {
		return err
	}
	d := &w.Decision
	switch {
	case d.Never != nil && d.Rule != block.RuleBlock:
		return notBanned(fmt.Sprintf("%s is not banned: mxshield never blocks it, because of %s", addr, d.Never.Rule), "put it into fail2ban's ignoreip, too")
	case d.Rule == block.RuleManualAllow:
		return notBanned(fmt.Sprintf("%s is not banned: somebody allowed %s", addr, short(*d.By)), "`mxshieldctl allow remove` takes that back")
	case slices.ContainsFunc(w.Entries, func(e block.Entry) bool { return e.Kind == block.Clear && e.Until.After(w.Now) }):
		return notBanned(addr+" is not banned: somebody unblocked it a short time ago", "`mxshieldctl why` says who, and how long that holds")
	case d.Rule == block.RuleManualBlock && (d.Until.IsZero() || !forever && d.Until.After(w.Now.Add(lasts))):
		return j.say(addr + " is blocked already, and for longer")
	}
	r := control.BlockRequest{Prefix: p.String(), For: lasts.String(), Reason: j.reason}
	if d.Rule == block.RuleManualBlock && d.By.Prefix == p && !strings.HasPrefix(d.By.Reason, jailReason) && j.mayBeLocal(d.By) {
		r.Reason = d.By.Reason // the ban replaces an operator's block, which an unban must not end
	}
	if forever {
		r.For = "forever"
	}
	return j.order(r, addr+" is banned")
}

// order makes a block.
func (j jail) order(r control.BlockRequest, done string) error {
	if err := j.post(j.x.Context, j.client, "/v1/block", r, new(control.Done)); err != nil {
		return err
	}
	return j.say(done)
}

func (j jail) say(words string) error {
	return j.show(control.Done{Words: words}, func() { fmt.Fprintln(j.out, words) })
}

// ended is how long a ban lasts from its unban on. An unblock would also end the blocks that mxshield made itself, and hold off new ones.
const ended = "1s"

func (j jail) unban(addr string) error {
	p, err := source(addr)
	if err != nil {
		return err
	}
	var w control.Why
	if err := j.get(j.x.Context, "/v1/why", url.Values{"prefix": {p.String()}}, &w); err != nil {
		return err
	}
	if by := w.Decision.By; w.Decision.Rule != block.RuleManualBlock || by.Prefix != p || by.Reason != j.reason {
		return j.say(addr + " has no ban of this jail any more; " + w.Words)
	}
	return j.order(control.BlockRequest{Prefix: p.String(), For: ended, Reason: j.reason}, addr+" is not banned any more")
}

// unbanAll ends all bans of the jail.
func (j jail) unbanAll() error {
	var banned []string
	_, err := j.entries(j.x.Context, url.Values{"cause": {block.Manual.String()}}, 0, func(part []control.Listed) error {
		for i := range part {
			if part[i].Reason == j.reason {
				banned = append(banned, part[i].Prefix.String())
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, p := range banned {
		if err := j.post(j.x.Context, j.client, "/v1/block", control.BlockRequest{Prefix: p, For: ended, Reason: j.reason}, new(control.Done)); err != nil {
			return err
		}
	}
	return j.say(count(len(banned), "ban", "bans") + " ended")
}
