package notify

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// ReportAccountCase raises an alert for a suspicious login that needs immediate attention. Ongoing brute force attacks
// are reported by BruteForceAlerts instead.
func (c *Collector) ReportAccountCase(ac *control.AccountCase, now time.Time) {
	if ac.Kind == control.CaseNewNetwork && c.Notifier.HasRecipients() {
		c.Notifier.AddOneShot(now, Alert{
			Topic: suspiciousLoginTopic,
			Key:   ac.Login,
			Text:  "Account " + ac.Login + ": " + ac.Text + ".",
			Hint:  "If the owner does not recognize this login, reset the account's password and close its sessions.",
		})
	}
}

// maxBruteForceAlerts limits the number of alerts about accounts under attack. The notifier tracks at most 1,000
// alerts, so an attack on that many accounts would otherwise displace all other alerts.
const maxBruteForceAlerts = 100

// BruteForceAlerts returns an alert for each account under a distributed brute force attack, oldest attack first.
func (c *Collector) BruteForceAlerts(now time.Time) (list []Alert) {
	attacked := c.opts.Accounts.AccountsUnderAttack(c.opts.Table.TrustedNow(now))
	slices.SortStableFunc(attacked, func(a, b control.Account) int { return a.Guessed.Since.Compare(b.Guessed.Since) })

	for _, a := range attacked[:min(len(attacked), maxBruteForceAlerts)] {
		list = append(list, Alert{
			Topic: bruteForceTopic,
			Key:   a.Login,
			Text:  "Account " + a.Login + " is under a distributed brute-force attack.",
			Since: a.Guessed.Since,
		})
	}
	return list
}

// CompromisedAlerts returns an alert for each account that appears to be compromised.
func (c *Collector) CompromisedAlerts() (list []Alert) {
	for _, ac := range c.opts.Accounts.OpenCases(control.CaseHacked, time.Time{}) {
		text := "Account " + ac.Login + " may be compromised: " + ac.Text + ". " + describeContainment(&ac)
		list = append(list, Alert{Topic: compromisedTopic, Key: ac.Login, Text: text, Since: ac.Since})
	}
	return list
}

// settledCompromisedAlerts is like CompromisedAlerts, but omits the accounts for which account_hook is still running.
// An alert is sent only once, so it must wait for the result.
func (c *Collector) settledCompromisedAlerts(now time.Time) []Alert {
	var locking []string // determined first, because a call may end at any time
	for _, ac := range c.opts.Accounts.OpenCases(control.CaseHacked, time.Time{}) {
		if c.Notifier.isLocking(ac.Login, now) {
			locking = append(locking, ac.Login)
		}
	}
	return slices.DeleteFunc(c.CompromisedAlerts(), func(a Alert) bool { return slices.Contains(locking, a.Key) })
}

// describeContainment returns a sentence that states whether a compromised account can still send mail.
func describeContainment(ac *control.AccountCase) string {
	switch state := ac.LockState(); {
	case ac.Of != "":
		return "It can keep sending mail until you stop it."
	case state == "":
		return "It can keep sending mail until you lock it."
	case state == control.LockConfirmed:
		return "It was " + ac.DescribeLock() + "."
	case state == control.LockFailed:
		return "It can keep sending mail until you lock it, because account_hook failed."
	}
	return "Check whether it is locked (" + ac.DescribeLock() + ")."
}
