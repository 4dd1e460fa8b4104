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
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/ops/complaints"
	"github.com/mxshield/mxshield/agent/ops/diagnose"
	"github.com/mxshield/mxshield/agent/ops/dispatch"
	"github.com/mxshield/mxshield/agent/ops/notify"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/pipeline"
	"github.com/mxshield/mxshield/agent/store"
)

// AccountOptions holds the dependencies of AccountHandler.
type AccountOptions struct {
	Node          string
	Retention     time.Duration // time after which account data is deleted
	HasUnlockHook bool

	State    *store.Writer
	Table    *block.Table
	Registry *allowlist.Registry
	Pipeline *pipeline.Pipeline
	Alerts   *notify.Collector
	Monitor  *dispatch.AccountMonitor
	Logins   *accounts.Tracker
	Blocks   diagnose.BlockChecker

	Cluster    *cluster.Cluster
	Complaints *complaints.Inbox
}

// AccountHandler serves the API requests about mail accounts.
//
// The agent records the logins and the outgoing mail of each account. If an account is under attack or seems to be
// compromised, the agent opens an incident (a control.AccountCase), and may lock the account through the operator's
// account_hook. The operator closes the incident after dealing with it.
type AccountHandler struct {
	opts     AccountOptions
	erasures erasureJobs
}

// NewAccountHandler returns a new AccountHandler that uses the dependencies in o.
func NewAccountHandler(o AccountOptions) *AccountHandler { return &AccountHandler{opts: o} }

// Accounts serves `mxshieldctl accounts`. For one login, it adds the incidents on all nodes to this node's records.
func (s *Server) Accounts(login string) (control.Accounts, error) {
	response, err := s.AccountHandler.Accounts(login)
	if login != "" {
		response.Summary = s.lookUpAccount(login).Describe()
	}
	return response, err
}

// Accounts returns this node's records about a login, or about all accounts that need attention if login is empty.
func (h *AccountHandler) Accounts(login string) (control.Accounts, error) {
	now := h.opts.Table.TrustedNow(time.Now())
	// Update the incidents first, so that `mxshieldctl accounts queue` also lists the messages of the last minute.
	h.opts.Monitor.UpdateCompromisedCases(now)

	response := h.opts.Monitor.QueryAccounts(login, now)
	if login == "" {
		h.addFailingFromBlocked(&response, now)
	}
	h.opts.Monitor.AddMailStats(&response, now)
	for i := range response.Accounts {
		h.markBlocked(&response.Accounts[i])
	}

	// A server that only sends mail logs no events about clients. In that case, keep the name that AddMailStats has
	// set.
	response.Server = cmp.Or(h.busiestMTA(), response.Server)
	return response, nil
}

// addFailingFromBlocked adds the accounts whose failed logins may have got the address of other users blocked.
func (h *AccountHandler) addFailingFromBlocked(response *control.Accounts, now time.Time) {
	const maxAdded = 200
	var logins []string
	for client, failing := range h.opts.Logins.FailingNearUsers(now) {
		if h.opts.Blocks.Decide(client).Scope == block.ScopeAll {
			logins = append(logins, failing...)
		}
	}
	logins = slices.Compact(slices.Sorted(slices.Values(logins)))

	for _, login := range logins[:min(len(logins), maxAdded)] {
		isLogin := func(a control.Account) bool { return a.Login == login }
		matching := h.opts.Monitor.QueryAccounts(login, now).Accounts
		if i := slices.IndexFunc(matching, isLogin); i >= 0 && !slices.ContainsFunc(response.Accounts, isLogin) {
			response.Accounts = append(response.Accounts, matching[i])
		}
	}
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

// markBlocked sets the Blocked field of each client from which the account has logged in or failed to log in.
func (h *AccountHandler) markBlocked(account *control.Account) {
	for i := range account.Networks {
		account.Networks[i].Blocked = h.hasBlock(account.Networks[i].Source)
	}
	for i := range account.Failures {
		account.Failures[i].Blocked = h.hasBlock(account.Failures[i].Source)
	}
}

// hasBlock reports whether a client is blocked, or an address in its IPv6 network.
func (h *AccountHandler) hasBlock(client netip.Prefix) bool {
	if h.opts.Blocks.Decide(client).Drop {
		return true
	}
	if client.IsSingleIP() {
		return false
	}

	const maxChecked = 20
	inside, _ := h.opts.Blocks.Inside(client, maxChecked)
	return slices.ContainsFunc(inside, func(e block.Entry) bool { return h.opts.Blocks.Decide(e.Prefix).Drop })
}

// maxNamedLogins is the number of logins that a response names. It only counts the others.
const maxNamedLogins = 3

// ClearAccount serves `mxshieldctl accounts clear`, which closes the open incidents of an account, except those about a
// brute force attack. If wasOwner is true, the reported activity was legitimate.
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
		return control.Done{}, apiError(http.StatusNotFound,
			"no open incident for "+control.Printable(login),
			"run `mxshieldctl accounts` to list open incidents; in a cluster, close each on the node that has it")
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
	return control.Done{Words: h.describeClear(logins, wasOwner, open)}, nil
}

// describeClear returns the response to closing the incidents of the given logins, such as "incident closed for anna;
// unlock_hook is unlocking the account".
func (h *AccountHandler) describeClear(logins []string, wasOwner bool, cases []control.AccountCase) string {
	text := "incident closed for " + hint.JoinFirst(logins, maxNamedLogins)
	if wasOwner {
		days := int(h.opts.Retention / (24 * time.Hour))
		text += "; the same activity will not trigger another alert for " + hint.Count(days, "day", "days")
	}

	lock := describeRemainingLock(cases)
	switch {
	case lock == "":
		return text
	case h.opts.HasUnlockHook:
		return text + "; unlock_hook is unlocking the account"
	}
	return text + "; " + lock + " until you unlock it, because unlock_hook is not set"
}

// describeRemainingLock says whether the account of the incidents stays locked if nothing unlocks it. It returns "" if
// account_hook has not run. A hook that has failed, or has reported no lock, may still have locked the account.
func describeRemainingLock(cases []control.AccountCase) (text string) {
	for _, c := range cases {
		for _, lock := range c.Locks {
			if lock.State == control.LockConfirmed || lock.State == control.LockUnlockFailed {
				return "the account stays locked"
			}
			text = "the account may stay locked"
		}
	}
	return text
}
