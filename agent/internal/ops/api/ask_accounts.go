package api

import (
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
)

// Accounts answers `accounts`.
func (d *Server) Accounts(login string) (control.Accounts, error) {
	now := d.Core.Steady(time.Now())
	d.Core.RenewHacked(now) // so that `accounts queue` has the messages of the last minute
	a := d.Core.Accounts.About(login, now)
	d.Core.AddMail(&a, now)
	return a, nil
}

// namesakes returns the other accounts that a login without a domain stands for.
func namesakes(list []control.Account, login string) (others []string) {
	login = strings.ToLower(strings.TrimSpace(login))
	for i := range list {
		if a := &list[i]; a.Login != login && !slices.Contains(a.Also, login) {
			others = append(others, a.Login)
		}
	}
	return others
}

// ClearAccount answers `accounts clear`.
func (d *Server) ClearAccount(who, login string, wasHim bool) (control.Done, error) {
	now := d.Core.Steady(time.Now())
	var open []control.AccountCase
	for _, a := range d.Core.Accounts.About(login, now).Accounts {
		for _, c := range a.Cases {
			if !c.Done && c.Kind != control.CaseGuessed {
				open = append(open, c)
			}
		}
	}
	if len(open) == 0 {
		return control.Done{}, &control.Error{Status: http.StatusNotFound, Text: "there is no open case about " + control.Printable(login), Hint: "`mxshieldctl accounts` lists them"}
	}
	why := "somebody else has used it, and cannot any more"
	if wasHim {
		why = "nobody else has used it"
	}
	names := map[string]bool{}
	for _, c := range open {
		d.Core.ClearCase(&c, wasHim, why, now)
		names[c.Login] = true
	}
	list := slices.Sorted(maps.Keys(names))
	d.keeper.ByHand(who, "clear account", netip.Prefix{}, strings.Join(list, ", ")+": "+why)
	if err := d.keeper.SyncAll(); err != nil {
		return control.Done{}, err
	}
	words := "the case about " + dispatch.Some(list) + " is closed"
	if wasHim {
		words += "; the same is no case again for " + hint.Count(int(d.Core.Config.Privacy.Keep/dispatch.Day), "day", "days")
	}
	return control.Done{Words: words}, nil
}

// ForgetAccount answers `accounts forget`. What is left in the state file of deleted records goes too. The audit trail says that
// somebody was forgotten, and not who.
func (d *Server) ForgetAccount(who, login string) (control.Done, error) {
	others := namesakes(d.Core.Accounts.About(login, d.Core.Steady(time.Now())).Accounts, login)
	names := d.Core.Accounts.Forget(login)
	d.Core.ForgetMail(names)
	without := func(text string) string { return accounts.Without(text, names) }
	d.Core.Messenger.Edit(without)
	d.keeper.ByHand(who, "forget account", netip.Prefix{}, "")
	if err := d.keeper.SyncAll(); err != nil {
		return control.Done{}, err
	}
	if err := d.keeper.Store.Erase(without); err != nil {
		return control.Done{}, &control.Error{Text: "the account is forgotten, but the state file may still have its name: " + err.Error(), Hint: "make room on the disk, and forget it again"}
	}
	words := "nothing is known of " + control.Printable(login) + " any more; the mail server's own logs are as they were"
	if len(others) > 0 {
		words += "; other accounts stay, forget each by its whole name: " + dispatch.Some(others)
	}
	return control.Done{Words: words}, nil
}
