package dispatch

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file connects package accounts with the log lines, the judge, the messages and mxshieldctl. accounts_members.go connects it with
// the other members of the cluster.

// Event takes in who logs in or fails, and stops the sources that guess.
func (d *Office) Event(e *maillog.Event, old bool, now time.Time) {
	news := d.Accounts.Note(e, d.Steady(now))
	if old || d.IsPast(e.Time, now) {
		return
	}
	for _, a := range news.Stop {
		if d.PrefixOf(a).Contains(e.Source) {
			a = e.Source
		}
		d.stopGuessLocked(a, news.From, now)
	}
	for i := range news.Cases {
		d.Log.Warn("an account needs somebody: `mxshieldctl accounts` names it", "case", news.Cases[i].Kind)
		d.Messenger.Account(&news.Cases[i], now)
	}
}

// stopGuessLocked blocks a source that tried the password of an account which is guessed from many addresses.
func (d *Office) stopGuessLocked(a netip.Addr, from int, now time.Time) {
	p, scope := d.PrefixOf(a), block.AuthBrute.Scope()
	if d.Table.Blocks(p, scope, now) {
		return
	}
	if d.Guests.dismiss(p) {
		d.Never.Soon()
		return // that rule still holds; the next failure leads to the block
	}
	v := d.Scorer.Guesser(p, a, from, now.Add(accounts.Pause), now)
	d.JudgeLocked(&v, a, now)
}

const (
	maxNamed   = 3              // accounts in one warning
	loginAlarm = 24 * time.Hour // how long status warns of a login from a new network
)

// AccountStatus warns of guessed accounts.
func (d *Office) AccountStatus(_ *control.Status, warnings map[string]string) {
	now := d.Steady(time.Now())
	var guessed, logins, entered []string
	for _, a := range d.Accounts.Guessed(now) {
		logins = append(logins, a.Login)
		guessed = append(guessed, fmt.Sprintf("%s (from about %s)", a.Login, hint.Count(a.Guessed.Sources, "address", "addresses")))
	}
	for _, c := range d.Accounts.Cases(control.CaseNewNetwork, now.Add(-loginAlarm)) {
		entered = append(entered, c.Login)
	}
	if len(guessed) > 0 {
		warnings["accounts guessed"] = "somebody guesses the password of " + Some(guessed) + "; each of these addresses gets one try an hour: `" + AccountsCommand(logins) + "`"
	}
	if len(entered) > 0 {
		warnings["accounts entered"] = "somebody logged in from a new network while the password was guessed: " + Some(entered) + "; ask the owner, `" + AccountsCommand(entered) + "` has the network"
	}
}

// AccountsCommand is the command that tells more of these accounts, ready to be pasted into a shell.
func AccountsCommand(logins []string) string {
	if len(logins) != 1 || strings.Trim(strings.ToLower(logins[0]), "abcdefghijklmnopqrstuvwxyz0123456789-_.+@") != "" || strings.HasPrefix(logins[0], "-") {
		return "mxshieldctl accounts"
	}
	return "mxshieldctl accounts " + logins[0]
}

// Some names the first few of a list.
func Some(list []string) string {
	text := strings.Join(list[:min(len(list), maxNamed)], ", ")
	if more := len(list) - maxNamed; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
