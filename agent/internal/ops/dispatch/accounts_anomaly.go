package dispatch

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/ops/anomaly"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// detectAnomaly passes the log line that p has just parsed to the anomaly detector and returns any resulting alarm. The
// parameter e is the event parsed from that line, or nil.
func (m *AccountMonitor) detectAnomaly(p *maillog.Parser, e *maillog.Event, at *engine.Clock) (alarm anomaly.Alarm, ok bool) {
	if e != nil && e.Kind == maillog.AuthSuccess {
		m.opts.Anomalies.ObserveLogin(string(e.Login), e.Source, e.Time)
	}
	var o maillog.Outgoing
	if !p.Outgoing(&o) || o.LocalDomain {
		return alarm, false
	}
	// Lines far in the future of both clocks would all count as written now, which looks like a burst of mail.
	if min(o.Time.Sub(at.Now), o.Time.Sub(at.Trusted())) >= time.Hour {
		return alarm, false
	}
	o.Time = at.LineTime(o.Time)
	m.outgoingMTA.Store(uint32(o.MTA))
	if o.SenderKind == maillog.ByProgram {
		o.Name = m.opts.Users.Name(o.Name)
		if site := webSiteDir(o.Name, o.Path); site != "" {
			o.Name = []byte(site)
		}
	}
	return m.opts.Anomalies.ObserveDelivery(&o)
}

// webServerUsers lists the users under which distributions run web servers and PHP. All sites on a host may share one
// of them.
var webServerUsers = map[string]bool{"www-data": true, "apache": true, "nginx": true, "http": true, "www": true, "wwwrun": true, "nobody": true, "lighttpd": true, "caddy": true}

// webSiteDir returns the directory of the web site that contains a script run by a web server user, such as
// /var/www/shop for /var/www/shop/html/contact.php. Each site gets its own baseline. The result is empty for other
// users, and if the log has no absolute path.
func webSiteDir(user, path []byte) string {
	if !webServerUsers[string(user)] || !bytes.HasPrefix(path, []byte("/")) {
		return ""
	}
	// Split the path into parts such as "/", "var/", "www/", "shop/" and "html/contact.php".
	parts := strings.SplitAfterN(control.Printable(string(path)), "/", 5)
	if last := len(parts) - 1; last < 4 && strings.Contains(parts[last], ".php") {
		parts = parts[:last] // drop the script's file name
	}
	return strings.TrimSuffix(strings.Join(parts[:min(len(parts), 4)], ""), "/")
}

// LocalUsers resolves and caches the names of local users whose programs send mail. Postfix logs only their UIDs.
type LocalUsers struct{ cache sync.Map }

// Name returns the user name for a logged UID, or the logged value if it cannot be resolved.
func (u *LocalUsers) Name(logged []byte) []byte {
	if name, ok := u.cache.Load(string(logged)); ok {
		return name.([]byte)
	}
	name := []byte(cmp.Or(control.UserName(string(logged)), string(logged)))
	u.cache.Store(string(logged), name)
	return name
}

// observeLine checks a log line for signs of a compromised account and reports any alarm. An alarm caused by an old log
// line is left to Tick, which reports it if it is still active.
func (m *AccountMonitor) observeLine(parser *maillog.Parser, e *maillog.Event, at *engine.Clock) {
	if a, ok := m.detectAnomaly(parser, e, at); ok && !at.IsStale(a.RaisedAt) {
		now := at.Trusted()
		// An incident that awaits an unlock outlasts its alarm, so a new alarm may need a new lock.
		if !m.reportCompromised(&a, now) && a.Kind == maillog.ByLogin && m.hasUncertainLock(a.Name, now) {
			m.lock(a.Name, a.Text, now)
		}
	}
}

// reportCompromised opens or updates the incident about a compromised account. If the incident is new and the account
// is a login, it runs the configured account_hook.
func (m *AccountMonitor) reportCompromised(a *anomaly.Alarm, now time.Time) (isNew bool) {
	if !m.opts.Logins.OpenCase(caseFromAlarm(a)) {
		return false
	}
	m.opts.Log.Warn("possibly compromised account is sending mail; run `mxshieldctl accounts` for details")
	if a.Kind == maillog.ByLogin {
		m.lock(a.Name, a.Text, now)
	}
	m.opts.State.ScheduleCommit()
	return true
}

func caseFromAlarm(a *anomaly.Alarm) control.AccountCase {
	c := control.AccountCase{
		Login: a.Name,
		Kind:  control.CaseHacked,
		Since: a.RaisedAt.UTC(),
		Text:  a.Text,
		Queue: a.QueueIDs,
	}
	switch {
	case a.Text == "": // the alarm predates a restart, so the incident keeps its saved description
	case a.Kind == maillog.ByAddress:
		c.Of = control.OfMachine
		c.Text += "; sent by a machine without authentication"
	case a.Kind == maillog.ByProgram:
		c.Of, c.Place = control.OfProgram, control.Printable(a.Path)
		switch {
		case c.Place != "":
			c.Text += "; mostly sent from " + c.Place
		case strings.HasPrefix(a.Name, "/"):
			c.Text += "; sent by a website on this host"
		default:
			c.Text += "; sent by a local program, such as a web application"
		}
	}
	return c
}

// UpdateCompromisedCases adds the queue IDs of newly sent messages to the incidents about compromised accounts.
func (m *AccountMonitor) UpdateCompromisedCases(now time.Time) {
	for _, a := range m.opts.Anomalies.UpdatedAlarms(now) {
		m.reportCompromised(&a, now)
	}
}

// Tick updates the incidents about compromised accounts and closes those whose alarm has ended. It is
// called once a minute.
func (m *AccountMonitor) Tick(now time.Time) {
	m.opts.Anomalies.Tick(now)
	m.UpdateCompromisedCases(now)
	for _, c := range m.opts.Logins.OpenCases(control.CaseHacked, time.Time{}) {
		if !m.awaitsUnlock(&c) && !m.opts.Anomalies.IsCompromised(now, m.accountNames(c.Login, now)...) {
			m.opts.Logins.CloseCase(c.Login, control.CaseHacked)
		}
	}
}

// CloseIncident closes an incident after an operator has reviewed it. If it concerns a compromised login, which the
// configured account_hook may have locked, CloseIncident runs unlock_hook.
func (m *AccountMonitor) CloseIncident(c *control.AccountCase, owner bool, now time.Time) {
	m.opts.Anomalies.ClearAlarm(now, owner, m.accountNames(c.Login, now)...)
	m.opts.Logins.CloseCase(c.Login, c.Kind)
	if c.Kind == control.CaseHacked && c.Of == "" {
		m.unlock(c, owner, now)
	}
}

// findAccount returns the account that has exactly this login as its name or alias, or else an account without records.
func (m *AccountMonitor) findAccount(login string, now time.Time) control.Account {
	name := strings.ToLower(login)
	for _, a := range m.opts.Logins.QueryAccounts(login, now).Accounts {
		if a.Login == name || slices.Contains(a.Also, name) {
			return a
		}
	}
	return control.Account{Login: login}
}

// accountNames returns all names of a login's account. Some users read mail under a different name than they send it.
func (m *AccountMonitor) accountNames(login string, now time.Time) []string {
	a := m.findAccount(login, now)
	return append([]string{a.Login}, a.Also...)
}

// warnCompromised adds a status warning about the compromised accounts that are locked, and one about the others.
func (m *AccountMonitor) warnCompromised(warnings map[string]string) {
	var names, logins, lockedNames, lockedLogins []string
	for _, c := range m.opts.Logins.OpenCases(control.CaseHacked, time.Time{}) {
		if c.LockState() == control.LockConfirmed {
			lockedNames = append(lockedNames, c.Login+" ("+c.Text+")")
			lockedLogins = append(lockedLogins, c.Login)
			continue
		}
		if lock := c.DescribeLock(); lock != "" {
			c.Text += "; " + lock
		}
		names = append(names, c.Login+" ("+c.Text+")")
		logins = append(logins, c.Login)
	}
	if len(names) > 0 {
		warnings["accounts hacked"] = "possibly compromised account is sending mail: " + hint.JoinFirst(names, maxNamesInWarning) + "; run `" + accountsCommand(logins) + "` for the next steps"
	}
	if len(lockedNames) > 0 {
		warnings["accounts locked"] = "possibly compromised account was locked by account_hook: " + hint.JoinFirst(lockedNames, maxNamesInWarning) + "; run `" + accountsCommand(lockedLogins) + "` for the next steps"
	}
}

// AddMailStats adds each account's sending statistics to the API response, and the name of the MTA that queues the
// mail.
func (m *AccountMonitor) AddMailStats(a *control.Accounts, now time.Time) {
	for i := range a.Accounts {
		x := &a.Accounts[i]
		x.Mail = m.opts.Anomalies.MailStats(now, append([]string{x.Login}, x.Also...)...)
	}
	// Prefer the MTA seen in outgoing mail, because an MTA that only sends mail produces no events to identify it by.
	if by := maillog.MTA(m.outgoingMTA.Load()); by != maillog.Auto {
		a.Server = by.String()
	}
}

// Forget deletes all records of an account and returns all of its names.
func (m *AccountMonitor) Forget(login string) (names []string) {
	names = m.opts.Logins.Forget(login)
	m.opts.Anomalies.Forget(names...)
	return names
}

// QueryAccounts returns the accounts that match login. If login is empty, it returns all accounts that need an
// operator's attention.
func (m *AccountMonitor) QueryAccounts(login string, now time.Time) control.Accounts {
	return m.opts.Logins.QueryAccounts(login, now)
}
