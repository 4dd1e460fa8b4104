package notify

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// Account tells of a login that somebody must look at now. That a password is guessed is told as long as it lasts, see guessed.
func (m *Collector) Account(c *control.AccountCase, now time.Time) {
	if c.Kind == control.CaseNewNetwork && m.Notifier.Speaks() {
		m.Notifier.Happened(now, Trouble{Topic: loginTopic, Key: c.Login, Text: c.Login + ": " + c.Text + ".", Cure: "If the owner does not know of it, give the account a new password and end its sessions."})
	}
}

// maxGuessTroubles leaves room for other troubles: the notifier remembers 1,000 of all kinds, and attackers can guess at as many accounts.
const maxGuessTroubles = 100

// Guessed returns the accounts whose password is guessed, those first that have been guessed for the longest time.
func (m *Collector) Guessed(now time.Time) (list []Trouble) {
	all := m.o.Accounts.Guessed(m.o.Table.Steady(now))
	slices.SortStableFunc(all, func(a, b control.Account) int { return a.Guessed.Since.Compare(b.Guessed.Since) })
	for _, a := range all[:min(len(all), maxGuessTroubles)] {
		list = append(list, Trouble{Topic: guessTopic, Key: a.Login, Text: "The password of " + a.Login + " is guessed from many addresses.", Since: a.Guessed.Since})
	}
	return list
}

// Hacked returns the accounts that somebody else uses.
func (m *Collector) Hacked() (list []Trouble) {
	for _, c := range m.o.Accounts.Cases(control.CaseHacked, time.Time{}) {
		list = append(list, Trouble{Topic: hackedTopic, Key: c.Login, Text: "Somebody else seems to send mail as " + c.Login + ": " + c.Text + ".", Since: c.Since})
	}
	return list
}
