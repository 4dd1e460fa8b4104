package dispatch

import (
	"bytes"
	"cmp"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/ops/anomaly"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// mailOf gives a line that p has parsed to the habits, and returns the alarm that it leads to. e is its event, or nil.
func (m *AccountMonitor) mailOf(p *maillog.Parser, e *maillog.Event, now time.Time) (alarm anomaly.Alarm, ok bool) {
	soon := m.o.Table.Steady(now).Add(time.Hour) // a line from the future would end all that is known of the past
	if e != nil && e.Kind == maillog.AuthSuccess && e.Time.Before(soon) {
		m.o.Anomalies.Login(string(e.Login), e.Source, e.Time)
	}
	var o maillog.Outgoing
	if !p.Outgoing(&o) || o.Here || !o.Time.Before(soon) {
		return alarm, false
	}
	m.sendsBy.Store(uint32(o.MTA))
	if o.Writer == maillog.ByProgram {
		o.Name = m.o.Users.Name(o.Name)
		if site := siteOf(o.Name, o.Place); site != "" {
			o.Name = []byte(site)
		}
	}
	return m.o.Anomalies.Sent(&o)
}

// webServers are the users as which distributions run web servers and PHP. All sites of a host may belong to one of them.
var webServers = map[string]bool{"www-data": true, "apache": true, "nginx": true, "http": true, "www": true, "wwwrun": true, "nobody": true, "lighttpd": true, "caddy": true}

// siteOf returns the folder of a web site whose programs run as the web server's user, such as /var/www/shop of /var/www/shop/html/contact.php. Each
// site has habits of its own. It is empty if the user has one site, or the log does not say from where it sent.
func siteOf(user, place []byte) string {
	if !webServers[string(user)] || !bytes.HasPrefix(place, []byte("/")) {
		return ""
	}
	parts := strings.SplitAfterN(control.Printable(string(place)), "/", 5) // "/", "var/", "www/", "shop/", "html/contact.php"
	if last := len(parts) - 1; last < 4 && strings.Contains(parts[last], ".php") {
		parts = parts[:last] // a file in there
	}
	return strings.TrimSuffix(strings.Join(parts[:min(len(parts), 4)], ""), "/")
}

// LocalUsers are the names of the users whose programs send mail, by what the log has. Postfix logs their numbers.
type LocalUsers struct{ known sync.Map }

func (u *LocalUsers) Name(logged []byte) []byte {
	if name, ok := u.known.Load(string(logged)); ok {
		return name.([]byte)
	}
	name := []byte(cmp.Or(control.UserName(string(logged)), string(logged)))
	u.known.Store(string(logged), name)
	return name
}

// observeLine looks for a compromised account in a line. tickAnomalies reports a stale alarm if it still applies then.
func (m *AccountMonitor) observeLine(parser *maillog.Parser, e *maillog.Event, at pipeline.Clock) {
	if a, ok := m.mailOf(parser, e, at.Now); ok && !at.Stale(a.Since) {
		m.tellHacked(&a, at.Now)
	}
}

// tellHacked opens a case about an account that somebody else uses, or renews it. A new one is told to account_hook.
func (m *AccountMonitor) tellHacked(a *anomaly.Alarm, now time.Time) {
	if !m.o.Logins.Open(caseOf(a)) {
		return
	}
	m.o.Log.Warn("somebody else seems to send mail with an account: `mxshieldctl accounts` names it")
	if a.Kind == maillog.ByLogin {
		m.o.Alerts.TellHacked(now, a.Name, a.Text)
	}
	m.o.State.ScheduleCommit()
}

func caseOf(a *anomaly.Alarm) control.AccountCase {
	c := control.AccountCase{Login: a.Name, Kind: control.CaseHacked, Since: a.Since.UTC(), Text: a.Text, Queue: a.Queue}
	switch {
	case a.Text == "": // the case from before a restart stays as it is
	case a.Kind == maillog.ByAddress:
		c.Of = control.OfMachine
		c.Text += "; it is a machine that sends without a login"
	case a.Kind == maillog.ByProgram:
		c.Of, c.Place = control.OfProgram, control.Printable(a.Place)
		switch {
		case c.Place != "":
			c.Text += "; most of it from " + c.Place
		case strings.HasPrefix(a.Name, "/"):
			c.Text += "; it is a web site on this host"
		default:
			c.Text += "; it is the user of a program on this host, such as a web application"
		}
	}
	return c
}

// RenewHacked adds to the cases what the accounts have sent since.
func (m *AccountMonitor) RenewHacked(now time.Time) {
	for _, a := range m.o.Anomalies.Alarms(now) {
		m.tellHacked(&a, now)
	}
}

// tickAnomalies is called once a minute. It brings the cases to the present.
func (m *AccountMonitor) tickAnomalies(now time.Time) {
	m.o.Anomalies.Tick(now)
	m.RenewHacked(now)
	for _, c := range m.o.Logins.Cases(control.CaseHacked, time.Time{}) {
		if !m.o.Anomalies.Hacked(now, m.namesOf(c.Login, now)...) {
			m.o.Logins.Close(c.Login, control.CaseHacked)
		}
	}
}

// ClearCase ends a case about an account, because somebody has looked at it. A login that account_hook has locked is told to unlock_hook.
func (m *AccountMonitor) ClearCase(c *control.AccountCase, owner bool, why string, now time.Time) {
	m.o.Anomalies.Clear(now, owner, m.namesOf(c.Login, now)...)
	m.o.Logins.Close(c.Login, c.Kind)
	if c.Kind == control.CaseHacked && c.Of == "" {
		m.o.Alerts.TellCleared(now, c.Login, why)
	}
}

// namesOf returns all names of an account. Some log in to read mail with another name than to send it.
func (m *AccountMonitor) namesOf(login string, now time.Time) []string {
	names := []string{login}
	for _, a := range m.o.Logins.About(login, now).Accounts {
		if a.Login == login {
			names = append(names, a.Also...)
		}
	}
	return names
}

// warnCompromised warns of hacked accounts.
func (m *AccountMonitor) warnCompromised(warnings map[string]string) {
	var names, logins []string
	for _, c := range m.o.Logins.Cases(control.CaseHacked, time.Time{}) {
		names, logins = append(names, c.Login+" ("+c.Text+")"), append(logins, c.Login)
	}
	if len(names) > 0 {
		warnings["accounts hacked"] = "somebody else seems to send mail as " + hint.Few(names, maxNamed) + "; `" + accountsCommand(logins) + "` says what to do"
	}
}

// AddMail adds to accounts what mail they send, and which mail server has it.
func (m *AccountMonitor) AddMail(a *control.Accounts, now time.Time) {
	for i := range a.Accounts {
		x := &a.Accounts[i]
		x.Mail = m.o.Anomalies.About(now, append([]string{x.Login}, x.Also...)...)
	}
	if by := maillog.MTA(m.sendsBy.Load()); by != maillog.Auto { // it may only send, and then it has no events
		a.Server = by.String()
	}
}

// Forget removes all that is known about an account, and returns the names under which it was known.
func (m *AccountMonitor) Forget(login string) (names []string) {
	names = m.o.Logins.Forget(login)
	m.o.Anomalies.Forget(names...)
	return names
}

// About returns the accounts that match login, or all that need attention if it is empty.
func (m *AccountMonitor) About(login string, now time.Time) control.Accounts {
	return m.o.Logins.About(login, now)
}
