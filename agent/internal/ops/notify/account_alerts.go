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
		c.Notifier.AddOneShot(now, Alert{Topic: suspiciousLoginTopic, Key: ac.Login, Text: "Account " + ac.Login + ": " + ac.Text + ".", Hint: "If the owner does not recognize this login, reset the account's password and close its sessions."})
	}
}

// maxBruteForceAlerts limits the number of alerts about accounts under attack. The notifier tracks at most 1,000
// alerts, so an attack on that many accounts would otherwise displace all other alerts.
const maxBruteForceAlerts = 100

// BruteForceAlerts returns an alert for each account under a distributed brute force attack, oldest attack first.
func (c *Collector) BruteForceAlerts(now time.Time) (list []Alert) {
	all := c.opts.Accounts.AccountsUnderAttack(c.opts.Table.TrustedNow(now))
	slices.SortStableFunc(all, func(a, b control.Account) int { return a.Guessed.Since.Compare(b.Guessed.Since) })
	for _, a := range all[:min(len(all), maxBruteForceAlerts)] {
		list = append(list, Alert{Topic: bruteForceTopic, Key: a.Login, Text: "Account " + a.Login + " is under a distributed brute-force attack.", Since: a.Guessed.Since})
	}
	return list
}

// CompromisedAlerts returns an alert for each account that appears to be compromised.
func (c *Collector) CompromisedAlerts() (list []Alert) {
	for _, ac := range c.opts.Accounts.OpenCases(control.CaseHacked, time.Time{}) {
		list = append(list, Alert{Topic: compromisedTopic, Key: ac.Login, Text: "Account " + ac.Login + " may be compromised: " + ac.Text + ".", Since: ac.Since})
	}
	return list
}
