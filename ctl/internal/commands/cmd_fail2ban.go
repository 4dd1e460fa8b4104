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

// This file implements the fail2ban action, which scripts/package/fail2ban/mxshield.conf calls. A ban is stored as a
// manual block. Unlike an operator's block, it overrides neither allowlist entries nor longer blocks, and an unban ends
// only the jail's own block.

func fail2banCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:        "fail2ban",
		Usage:       "ban and unban clients for fail2ban's mxshield action",
		ArgsUsage:   "start|ban|unban [ADDR]",
		Description: "Called by fail2ban; see `mxshieldctl manual fail2ban`. Without ADDR, `unban` removes all bans of the jail.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "jail", Usage: "act for the jail `NAME`"},
			&cli.StringFlag{Name: "ports", Usage: "fail unless the jail's `PORTS` are all protected ports"},
			&cli.StringFlag{Name: "for", Usage: "ban for `SECONDS`, or permanently if -1"},
		},
		Action: func(x *cli.Context) error {
			j := jail{c, x, banReasonPrefix + x.String("jail")}
			switch do, addr := x.Args().First(), x.Args().Get(1); {
			case x.String("jail") == "":
			case do == "start" && x.NArg() == 1:
				return j.checkPorts()
			case do == "ban" && x.NArg() == 2:
				return j.ban(addr)
			case do == "unban" && x.NArg() == 2:
				return j.unban(addr)
			case do == "unban" && x.NArg() == 1:
				return j.unbanAll()
			}
			return newUsageError(helpHint(x), "usage: mxshieldctl fail2ban start|ban|unban [ADDR] --jail NAME")
		},
	}
}

// jail runs the actions of one fail2ban jail.
type jail struct {
	*ctl
	cliCtx *cli.Context
	reason string // block reason that identifies this jail's bans
}

// banReasonPrefix is the start of the block reason of every fail2ban ban.
const banReasonPrefix = "fail2ban "

// mayOriginateHere reports whether this host created the entry e. It also returns true if that cannot be checked
// because the agent is unreachable.
func (j jail) mayOriginateHere(e *block.Entry) bool {
	s := fetchStatus(j.ctl, j.cliCtx)
	return s == nil || s.Node == e.Origin
}

// defaultProtectedPorts are the mail ports that mxshield is assumed to protect if the agent cannot be queried.
var defaultProtectedPorts = []uint16{25, 465, 587, 143, 993, 110, 995, 4190}

// checkPorts returns an error if the jail is configured for a port that mxshield does not protect. Otherwise fail2ban
// would report attackers as banned while they can still connect.
func (j jail) checkPorts() error {
	if j.cliCtx.String("ports") == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(j.cliCtx.Context, precheckTimeout)
	defer cancel()
	var s control.Status
	protected := defaultProtectedPorts
	if j.client.Get(ctx, "/v1/status", nil, &s) == nil {
		protected = slices.Concat(s.Ports.MX, s.Ports.Submission, s.Ports.Mailbox)
	}
	for _, port := range strings.FieldsFunc(j.cliCtx.String("ports"), func(r rune) bool { return r == ',' || r == ' ' }) {
		if n, err := net.LookupPort("tcp", port); err != nil || !slices.Contains(protected, uint16(n)) {
			return newBanRejectedError(fmt.Sprintf("port %.40q of jail %s is not a protected port, so mxshield cannot block it", port, j.cliCtx.String("jail")),
				"keep the jail's existing banaction and add mxshield as a second action; see `mxshieldctl manual fail2ban`")
		}
	}
	return nil
}

func newBanRejectedError(text, help string) error {
	return &control.Error{Status: http.StatusConflict, Text: text, Hint: help}
}

// parseBanPrefix returns the prefix to block for addr. A single IPv6 address is widened to its enclosing network,
// because one client can use any address in that network.
func parseBanPrefix(addr string) (netip.Prefix, error) {
	p, err := block.ParsePrefix(addr)
	if err != nil {
		return p, usageError{hint.Add(err, "give an IP address or CIDR range")}
	}
	if p.IsSingleIP() {
		p = block.SourceOf(p.Addr(), block.SourceBits6)
	}
	return p, nil
}

// parseBanDuration parses the --for flag in fail2ban's format: a number of seconds, or -1 for a permanent ban.
func (j jail) parseBanDuration() (d time.Duration, forever bool, err error) {
	n, err := strconv.ParseInt(j.cliCtx.String("for"), 10, 64)
	if err != nil || n == 0 || n > 1<<31 {
		return 0, false, newUsageError("give a number of seconds, or -1 for a permanent ban", "invalid --for value %.40q", j.cliCtx.String("for"))
	}
	return time.Duration(n) * time.Second, n < 0, nil
}

func (j jail) ban(addr string) error {
	if err := j.checkPorts(); err != nil {
		return err
	}
	p, err := parseBanPrefix(addr)
	if err != nil {
		return err
	}
	duration, forever, err := j.parseBanDuration()
	if err != nil {
		return err
	}
	var w control.Why
	if err := j.get(j.cliCtx.Context, "/v1/why", url.Values{"prefix": {p.String()}}, &w); err != nil {
		return err
	}
	d := &w.Decision
	switch {
	case d.Never != nil && d.Rule != block.RuleBlock:
		return newBanRejectedError(fmt.Sprintf("%s was not banned because it is exempt from blocking (%s)", addr, d.Never.Rule), "add the IP address to fail2ban's ignoreip")
	case d.Rule == block.RuleManualAllow:
		return newBanRejectedError(fmt.Sprintf("%s was not banned because %s is allowlisted", addr, formatEntryPrefix(*d.By)), "run `mxshieldctl allow remove` to remove the allowlist entry")
	case slices.ContainsFunc(w.Entries, func(e block.Entry) bool {
		return e.Kind == block.Clear && !e.IsDelisting() && e.Until.After(w.Now)
	}):
		return newBanRejectedError(addr+" was not banned because it was recently unblocked", "run `mxshieldctl why --long "+addr+"` to see the unblock and its grace period")
	case d.Rule == block.RuleManualBlock && (d.Until.IsZero() || !forever && d.Until.After(w.Now.Add(duration))):
		return j.printMessage(addr + " already has a longer block")
	}
	r := control.BlockRequest{Prefix: p.String(), For: duration.String(), Reason: j.reason}
	if d.Rule == block.RuleManualBlock && d.By.Prefix == p && !strings.HasPrefix(d.By.Reason, banReasonPrefix) && j.mayOriginateHere(d.By) {
		// The ban replaces an operator's block. Keep the operator's reason, because an unban ends only blocks that
		// carry the jail's reason.
		r.Reason = d.By.Reason
	}
	if forever {
		r.For = "forever"
	}
	return j.postBlock(r, addr+" is banned")
}

// postBlock sends a block request to the agent and prints message if it succeeds.
func (j jail) postBlock(r control.BlockRequest, message string) error {
	if err := j.post(j.cliCtx.Context, j.client, "/v1/block", r, new(control.Done)); err != nil {
		return err
	}
	return j.printMessage(message)
}

func (j jail) printMessage(message string) error { return j.renderDone(control.Done{Words: message}) }

// unbanDuration is the remaining lifetime that a fail2ban unban gives to the block. The block is shortened rather than
// unblocked, because an unblock would also end mxshield's automatic blocks and suppress new ones.
const unbanDuration = "1s"

func (j jail) unban(addr string) error {
	p, err := parseBanPrefix(addr)
	if err != nil {
		return err
	}
	var w control.Why
	if err := j.get(j.cliCtx.Context, "/v1/why", url.Values{"prefix": {p.String()}}, &w); err != nil {
		return err
	}
	if by := w.Decision.By; w.Decision.Rule != block.RuleManualBlock || by.Prefix != p || by.Reason != j.reason {
		return j.printMessage(addr + " is not banned by this jail; " + w.Words)
	}
	return j.postBlock(control.BlockRequest{Prefix: p.String(), For: unbanDuration, Reason: j.reason}, addr+" is unbanned")
}

// unbanAll ends all bans of the jail.
func (j jail) unbanAll() error {
	var banned []string
	_, err := j.fetchEntries(j.cliCtx.Context, url.Values{"cause": {block.Manual.String()}}, 0, func(part []control.Listed) error {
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
		if err := j.post(j.cliCtx.Context, j.client, "/v1/block", control.BlockRequest{Prefix: p, For: unbanDuration, Reason: j.reason}, new(control.Done)); err != nil {
			return err
		}
	}
	return j.printMessage(hint.Count(len(banned), "ban", "bans") + " removed")
}
