package api

import (
	"cmp"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// AccountOptions holds the dependencies of AccountHandler.
type AccountOptions struct {
	Retention     time.Duration // time after which account data is deleted
	HasUnlockHook bool

	State    *store.Writer
	Table    *block.Table
	Pipeline *pipeline.Pipeline
	Alerts   *notify.Collector
	Monitor  *dispatch.AccountMonitor
	Blocks   diagnose.BlockChecker
}

// AccountHandler serves the API requests about mail accounts.
type AccountHandler struct{ opts AccountOptions }

// NewAccountHandler returns a new AccountHandler that uses the dependencies in o.
func NewAccountHandler(o AccountOptions) *AccountHandler { return &AccountHandler{o} }

// Accounts serves `mxshieldctl accounts`.
func (h *AccountHandler) Accounts(login string) (control.Accounts, error) {
	now := h.opts.Table.TrustedNow(time.Now())
	// The update makes `mxshieldctl accounts queue` list the messages of the last minute too.
	h.opts.Monitor.UpdateCompromisedCases(now)

	response := h.opts.Monitor.QueryAccounts(login, now)
	h.opts.Monitor.AddMailStats(&response, now)
	for i := range response.Accounts {
		h.markBlocked(&response.Accounts[i])
	}

	// A server that only sends mail has no events. AddMailStats has then named it.
	response.Server = cmp.Or(h.busiestMTA(), response.Server)
	return response, nil
}

// busiestMTA returns the name of the MTA that has logged the most events, or "" if none has logged any.
func (h *AccountHandler) busiestMTA() (name string) {
	mtas := []maillog.MTA{maillog.Postfix, maillog.Exim, maillog.Sendmail, maillog.OpenSMTPD, maillog.Courier}
	events := h.opts.Pipeline.Events()

	var maxEvents uint64
	for _, mta := range mtas {
		var total uint64
		for _, n := range events[mta] {
			total += n
		}
		if total > maxEvents {
			maxEvents = total
			name = mta.String()
		}
	}
	return name
}

func (h *AccountHandler) markBlocked(a *control.Account) {
	for i := range a.Networks {
		a.Networks[i].Blocked = h.hasBlock(a.Networks[i].Source)
	}
	for i := range a.Failures {
		a.Failures[i].Blocked = h.hasBlock(a.Failures[i].Source)
	}
}

// hasBlock reports whether a client is blocked, or an address in its IPv6 network.
func (h *AccountHandler) hasBlock(client netip.Prefix) bool {
	if isBlocked := h.opts.Blocks.Decide(client).Drop; isBlocked || client.IsSingleIP() {
		return isBlocked
	}

	const maxChecked = 20
	inside, _ := h.opts.Blocks.Inside(client, maxChecked)
	return slices.ContainsFunc(inside, func(e block.Entry) bool { return h.opts.Blocks.Decide(e.Prefix).Drop })
}

// otherMatchingLogins returns the logins in list that are neither the given login nor an alias of it. Such entries
// occur when a login without a domain matches accounts in several domains.
func otherMatchingLogins(list []control.Account, login string) (others []string) {
	login = strings.ToLower(strings.TrimSpace(login))
	for i := range list {
		if a := &list[i]; a.Login != login && !slices.Contains(a.Also, login) {
			others = append(others, a.Login)
		}
	}
	return others
}

// ClearAccount serves `mxshieldctl accounts clear`, which closes the open incidents of an account.
func (h *AccountHandler) ClearAccount(who, login string, wasOwner bool) (control.Done, error) {
	now := h.opts.Table.TrustedNow(time.Now())
	var open []control.AccountCase
	for _, a := range h.opts.Monitor.QueryAccounts(login, now).Accounts {
		for _, incident := range a.Cases {
			if incident.NeedsAttention() && incident.Kind != control.CaseGuessed {
				open = append(open, incident)
			}
		}
	}

	if len(open) == 0 {
		return control.Done{}, &control.Error{
			Status: http.StatusNotFound,
			Text:   "no open incident for " + control.Printable(login),
			Hint:   "run `mxshieldctl accounts` to list open incidents",
		}
	}

	names := map[string]bool{}
	for _, incident := range open {
		h.opts.Monitor.CloseIncident(&incident, wasOwner, now)
		names[incident.Login] = true
	}
	logins := slices.Sorted(maps.Keys(names))

	verdict := "account was compromised and has been secured"
	if wasOwner {
		verdict = "false positive"
	}
	h.opts.State.RecordManual(who, "clear account", netip.Prefix{}, strings.Join(logins, ", ")+": "+verdict)
	if err := h.opts.State.SyncAll(); err != nil {
		return control.Done{}, err
	}

	words := "incident closed for " + hint.JoinFirst(logins, 3)
	if wasOwner {
		days := int(h.opts.Retention / (24 * time.Hour))
		words += "; the same activity will not trigger another alert for " + hint.Count(days, "day", "days")
	}
	switch {
	case !hasLock(open):
	case !h.opts.HasUnlockHook:
		words += "; the account stays locked until you unlock it, because unlock_hook is not set"
	default:
		words += "; unlock_hook is unlocking the account"
	}
	return control.Done{Words: words}, nil
}

// hasLock reports whether the account of any of the incidents is locked, as far as the agent knows.
func hasLock(cases []control.AccountCase) bool {
	return slices.ContainsFunc(cases, func(c control.AccountCase) bool {
		return c.LockState() == control.LockConfirmed || c.LockState() == control.LockUnlockFailed
	})
}

// ForgetAccount serves `mxshieldctl accounts forget`. It also erases the remains of deleted records from the state
// file. The audit trail records that an account was forgotten, but not which one.
func (h *AccountHandler) ForgetAccount(who, login string) (control.Done, error) {
	now := h.opts.Table.TrustedNow(time.Now())
	matches := h.opts.Monitor.QueryAccounts(login, now).Accounts
	others := otherMatchingLogins(matches, login)

	names := h.opts.Monitor.Forget(login)
	redact := func(text string) string { return accounts.RedactLogins(text, names) }
	h.opts.Pipeline.ForgetLogins(names, redact)
	h.opts.Alerts.Redact(redact)

	h.opts.State.RecordManual(who, "forget account", netip.Prefix{}, "")
	if err := h.opts.State.SyncAll(); err != nil {
		return control.Done{}, err
	}
	if err := h.opts.State.Erase(redact); err != nil {
		return control.Done{}, &control.Error{
			Text: "the account data was deleted, but the login may remain in the state file: " + err.Error(),
			Hint: "check that the disk responds and has room for a copy of the state file, then run the command again",
		}
	}

	words := "deleted all data about " + control.Printable(login) + "; the mail server's own logs are unchanged"
	isDeletedAndLocked := func(a control.Account) bool { return !slices.Contains(others, a.Login) && hasLock(a.Cases) }
	if slices.ContainsFunc(matches, isDeletedAndLocked) {
		words += "; the account stays locked until you unlock it manually"
	}
	if len(others) > 0 {
		words += "; these similar logins were kept (give the full login to delete one): " + hint.JoinFirst(others, 3)
	}
	return control.Done{Words: words}, nil
}
