package api

import (
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// AccountOptions holds the dependencies of AccountHandler.
type AccountOptions struct {
	Config   *config.Config
	State    *store.Writer
	Table    *block.Table
	Pipeline *pipeline.Pipeline
	Alerts   *notify.Collector
	Monitor  *dispatch.AccountMonitor
}

// AccountHandler serves the requests about accounts.
type AccountHandler struct{ o AccountOptions }

// NewAccountHandler returns a handler that uses the components in o.
func NewAccountHandler(o AccountOptions) *AccountHandler { return &AccountHandler{o} }

// Accounts answers `accounts`.
func (h *AccountHandler) Accounts(login string) (control.Accounts, error) {
	now := h.o.Table.Steady(time.Now())
	h.o.Monitor.RenewHacked(now) // so that `accounts queue` has the messages of the last minute
	a := h.o.Monitor.About(login, now)
	h.o.Monitor.AddMail(&a, now)
	events, most := h.o.Pipeline.Events(), uint64(0)
	for _, mta := range []maillog.MTA{maillog.Postfix, maillog.Exim, maillog.Sendmail, maillog.OpenSMTPD, maillog.Courier} {
		n := uint64(0)
		for _, x := range events[mta] {
			n += x
		}
		if n > most {
			most, a.Server = n, mta.String()
		}
	}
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
func (h *AccountHandler) ClearAccount(who, login string, wasHim bool) (control.Done, error) {
	now := h.o.Table.Steady(time.Now())
	var open []control.AccountCase
	for _, a := range h.o.Monitor.About(login, now).Accounts {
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
		h.o.Monitor.ClearCase(&c, wasHim, why, now)
		names[c.Login] = true
	}
	list := slices.Sorted(maps.Keys(names))
	h.o.State.ByHand(who, "clear account", netip.Prefix{}, strings.Join(list, ", ")+": "+why)
	if err := h.o.State.SyncAll(); err != nil {
		return control.Done{}, err
	}
	words := "the case about " + hint.Few(list, 3) + " is closed"
	if wasHim {
		words += "; the same is no case again for " + hint.Count(int(h.o.Config.Privacy.Keep/(24*time.Hour)), "day", "days")
	}
	return control.Done{Words: words}, nil
}

// ForgetAccount answers `accounts forget`. What is left in the state file of deleted records goes too. The audit trail says that
// somebody was forgotten, and not who.
func (h *AccountHandler) ForgetAccount(who, login string) (control.Done, error) {
	others := namesakes(h.o.Monitor.About(login, h.o.Table.Steady(time.Now())).Accounts, login)
	names := h.o.Monitor.Forget(login)
	h.o.Pipeline.ForgetLogins(names)
	without := func(text string) string { return accounts.Without(text, names) }
	h.o.Alerts.Edit(without)
	h.o.State.ByHand(who, "forget account", netip.Prefix{}, "")
	if err := h.o.State.SyncAll(); err != nil {
		return control.Done{}, err
	}
	if err := h.o.State.Erase(without); err != nil {
		return control.Done{}, &control.Error{Text: "the account is forgotten, but the state file may still have its name: " + err.Error(), Hint: "make room on the disk, and forget it again"}
	}
	words := "nothing is known of " + control.Printable(login) + " any more; the mail server's own logs are as they were"
	if len(others) > 0 {
		words += "; other accounts stay, forget each by its whole name: " + hint.Few(others, 3)
	}
	return control.Done{Words: words}, nil
}
