package dispatch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/anomaly"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// AccountOptions holds the dependencies of an AccountMonitor.
type AccountOptions struct {
	Config    *config.Config
	Table     *block.Table
	State     *store.Writer
	Log       *slog.Logger
	Logins    *accounts.Tracker
	Hasher    *LoginHasher // nil without a cluster
	Anomalies *anomaly.Detector
	Alerts    *notify.Collector
	Users     *LocalUsers

	RefreshAllowlist func() // requests an allowlist refresh, which picks up changes to AccountMonitor.Exemptions
}

// An AccountMonitor watches the accounts of local users for brute-force attacks and for abuse.
type AccountMonitor struct {
	opts        AccountOptions
	exemptions  loginExemptions
	outgoingMTA atomic.Uint32 // the MTA that sent the last outgoing message, as a maillog.MTA value
}

// NewAccountMonitor returns an AccountMonitor. Call Restore before the first event.
func NewAccountMonitor(o AccountOptions) *AccountMonitor {
	m := &AccountMonitor{opts: o}
	o.State.RegisterMany(func(put func(string, []byte)) {
		o.Logins.Save(put, o.Table.TrustedNow(time.Now()))
		o.Anomalies.Save(put)
	})
	return m
}

// Restore loads the account data that was saved before the agent restarted.
func (m *AccountMonitor) Restore() error {
	now := m.opts.Table.TrustedNow(time.Now())
	return errors.Join(m.opts.Logins.Restore(m.opts.State.TakePersistedValue, now), m.opts.Anomalies.Restore(m.opts.State.TakePersistedValue, now))
}

// ForceSave makes all later commits of the state file include every pending change to account data.
func (m *AccountMonitor) ForceSave() {
	m.opts.Logins.ForceSave()
	m.opts.Anomalies.ForceSave()
}

// Run calls Tick once a minute until ctx ends.
func (m *AccountMonitor) Run(ctx context.Context) {
	task.Every(ctx, time.Minute, func(now time.Time) { m.Tick(m.opts.Table.TrustedNow(now)) })
}

// Tick expires old account records and updates the open incidents about accounts.
func (m *AccountMonitor) Tick(now time.Time) {
	m.maintainLogins(now)
	m.maintainAnomalyCases(now)
}

// Exemptions returns allowlist rules for sources that a peer has blocked for a failed login, but that share a network
// with local users.
func (m *AccountMonitor) Exemptions() []block.Never { return m.exemptions.rules() }

// observeEvent records a successful or failed login, and returns the sources to block for brute force.
func (m *AccountMonitor) observeEvent(e *maillog.Event, at pipeline.Clock) (guessers []pipeline.BruteForcer) {
	result := m.opts.Logins.Observe(e, at.Trusted())
	if at.IsStale(e.Time) {
		return nil
	}
	for _, a := range result.SourcesToBlock {
		source := m.opts.Config.SourceOf(a)
		if source.Contains(e.Source) {
			a = e.Source
		}
		switch {
		case m.opts.Table.Blocks(source, block.AuthBrute.Scope(), at.Now):
		case m.exemptions.revoke(source):
			// The source stays exempt until the allowlist is refreshed, so it is blocked on its next failed login.
			m.opts.RefreshAllowlist()
		default:
			guessers = append(guessers, pipeline.BruteForcer{Addr: a, AttackerCount: result.AttackSources, Until: at.Now.Add(accounts.BlockDuration)})
		}
	}
	for i := range result.Cases {
		m.opts.Log.Warn("suspicious login activity on an account; run `mxshieldctl accounts` for details", "case", result.Cases[i].Kind)
		m.opts.Alerts.ReportAccountCase(&result.Cases[i], at.Now)
	}
	return guessers
}

const (
	maxNamesInWarning    = 3              // account names listed in one warning
	newNetworkWarningTTL = 24 * time.Hour // how long the status warns of a login from a new network
)

// Status warns about accounts that are compromised or under a brute-force attack.
func (m *AccountMonitor) Status(_ *control.Status, warnings map[string]string) {
	m.warnCompromised(warnings)
	now := m.opts.Table.TrustedNow(time.Now())
	var guessed, logins, entered []string
	for _, a := range m.opts.Logins.AccountsUnderAttack(now) {
		logins = append(logins, a.Login)
		guessed = append(guessed, fmt.Sprintf("%s (from about %s)", a.Login, hint.Count(a.Guessed.Sources, "IP address", "IP addresses")))
	}
	for _, c := range m.opts.Logins.OpenCases(control.CaseNewNetwork, now.Add(-newNetworkWarningTTL)) {
		entered = append(entered, c.Login)
	}
	if len(guessed) > 0 {
		warnings["accounts guessed"] = "distributed brute-force attack on " + hint.JoinFirst(guessed, maxNamesInWarning) + "; each attacking IP address is limited to one attempt per hour; run `" + accountsCommand(logins) + "`"
	}
	if len(entered) > 0 {
		warnings["accounts entered"] = "successful login from a new network during a brute-force attack on " + hint.JoinFirst(entered, maxNamesInWarning) + "; confirm the login with the account owner, and run `" + accountsCommand(entered) + "` to see the network"
	}
}

// accountsCommand returns the command that shows details of the given accounts. It is safe to paste into a shell.
func accountsCommand(logins []string) string {
	if len(logins) != 1 || strings.Trim(strings.ToLower(logins[0]), "abcdefghijklmnopqrstuvwxyz0123456789-_.+@") != "" || strings.HasPrefix(logins[0], "-") {
		return "mxshieldctl accounts"
	}
	return "mxshieldctl accounts " + logins[0]
}
