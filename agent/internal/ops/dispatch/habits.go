package dispatch

import (
	"bytes"
	"cmp"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/anomaly"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file connects package habits, which finds hacked accounts by the mail that they send, with the log lines, the cases of package
// accounts, the messages and account_hook.

// mailOf gives a line that p has parsed to the habits, and returns the alarm that it leads to. parsed says that e is its event.
func (d *Office) mailOf(p *maillog.Parser, e *maillog.Event, parsed bool, now time.Time) (alarm anomaly.Alarm, ok bool) {
	soon := d.Steady(now).Add(time.Hour) // a line from the future would end all that is known of the past
	if parsed && e.Kind == maillog.AuthSuccess && e.Time.Before(soon) {
		d.Habits.Login(string(e.Login), e.Source, e.Time)
	}
	var o maillog.Outgoing
	if !p.Outgoing(&o) || o.Here || !o.Time.Before(soon) {
		return alarm, false
	}
	d.sendsBy.Store(uint32(o.MTA))
	if o.Writer == maillog.ByProgram {
		o.Name = d.Programs.Name(o.Name)
		if site := siteOf(o.Name, o.Place); site != "" {
			o.Name = []byte(site)
		}
	}
	return d.Habits.Sent(&o)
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

// Line counts who reads mail here, and looks for hacked accounts in a line. An alarm about the past is told by tickHabits, if it is not over by then.
func (d *Office) Line(p *maillog.Parser, e *maillog.Event, parsed, old bool, now time.Time) {
	if parsed && e.Kind == maillog.Recipient {
		d.Readers.Got(e.User, e.Time)
	}
	if a, ok := d.mailOf(p, e, parsed, now); ok && !old && !d.IsPast(a.Since, now) {
		d.tellHacked(&a, now)
	}
	if parsed && !old && d.OwnMail != nil {
		d.OwnMail(e)
	}
}

// tellHacked opens a case about an account that somebody else uses, or renews it. A new one is told to account_hook.
func (d *Office) tellHacked(a *anomaly.Alarm, now time.Time) {
	if !d.Accounts.Open(caseOf(a)) {
		return
	}
	d.Log.Warn("somebody else seems to send mail with an account: `mxshieldctl accounts` names it")
	if a.Kind == maillog.ByLogin {
		d.Messenger.TellHacked(now, a.Name, a.Text)
	}
	d.Keeper.ScheduleCommit()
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
func (d *Office) RenewHacked(now time.Time) {
	for _, a := range d.Habits.Alarms(now) {
		d.tellHacked(&a, now)
	}
}

// TickHabits is called once a minute. It brings the cases to the present.
func (d *Office) TickHabits(now time.Time) {
	d.Habits.Tick(now)
	d.RenewHacked(now)
	for _, c := range d.Accounts.Cases(control.CaseHacked, time.Time{}) {
		if !d.Habits.Hacked(now, d.namesOf(c.Login, now)...) {
			d.Accounts.Close(c.Login, control.CaseHacked)
		}
	}
}

// ClearCase ends a case about an account, because somebody has looked at it. A login that account_hook has locked is told to unlock_hook.
func (d *Office) ClearCase(c *control.AccountCase, owner bool, why string, now time.Time) {
	d.Habits.Clear(now, owner, d.namesOf(c.Login, now)...)
	d.Accounts.Close(c.Login, c.Kind)
	if c.Kind == control.CaseHacked && c.Of == "" {
		d.Messenger.TellCleared(now, c.Login, why)
	}
}

// namesOf returns all names of an account. Some log in to read mail with another name than to send it.
func (d *Office) namesOf(login string, now time.Time) []string {
	names := []string{login}
	for _, a := range d.Accounts.About(login, now).Accounts {
		if a.Login == login {
			names = append(names, a.Also...)
		}
	}
	return names
}

// HabitStatus warns of hacked accounts.
func (d *Office) HabitStatus(_ *control.Status, warnings map[string]string) {
	var names, logins []string
	for _, c := range d.Accounts.Cases(control.CaseHacked, time.Time{}) {
		names, logins = append(names, c.Login+" ("+c.Text+")"), append(logins, c.Login)
	}
	if len(names) > 0 {
		warnings["accounts hacked"] = "somebody else seems to send mail as " + Some(names) + "; `" + AccountsCommand(logins) + "` says what to do"
	}
}

// AddMail adds to accounts what mail they send, and which mail server has it.
func (d *Office) AddMail(a *control.Accounts, now time.Time) {
	for i := range a.Accounts {
		x := &a.Accounts[i]
		x.Mail = d.Habits.About(now, append([]string{x.Login}, x.Also...)...)
	}
	if by := maillog.MTA(d.sendsBy.Load()); by != maillog.Auto { // it may only send, and then it has no events
		a.Server = by.String()
	}
	d.Mu.Lock()
	defer d.Mu.Unlock()
	most := uint64(0)
	for _, mta := range []maillog.MTA{maillog.Postfix, maillog.Exim, maillog.Sendmail, maillog.OpenSMTPD, maillog.Courier} {
		n := uint64(0)
		for _, x := range d.Events[mta] {
			n += x
		}
		if n > most {
			most, a.Server = n, mta.String()
		}
	}
}

// ForgetMail forgets what mail some accounts have sent.
func (d *Office) ForgetMail(names []string) {
	d.Habits.Forget(names...)
	d.Mu.Lock()
	defer d.Mu.Unlock()
	d.Parser.Forget(names...)
	d.Keeper.Put("parser", d.Parser.Pending())
}
