package month

import (
	"slices"
	"time"
)

// This file generates legitimate senders that resemble a compromised account, because they write to many recipients in
// a short time, and some of their mail bounces. None of them may be detected.

// addBulkMail generates legitimate mail to many recipients.
func (g *generator) addBulkMail() {
	g.addNewsletter()
	g.addMailingList()
	g.addAutomatedMail()
	g.addUserGreetings()
	g.addOfficeMail()
}

// addNewsletter sends a newsletter every Thursday at 10:00, as a separate message to each of 1,200 subscribers.
func (g *generator) addNewsletter() {
	const login = "news@example.org"
	g.month.Logins = append(g.month.Logins, login)
	subscribers := makeRecipients(1200, g.newExternalAddress)

	const firstThursday = 3
	for day := firstThursday; day < dayCount; day += 7 {
		at := dayStart(day).Add(10*time.Hour + g.randomDuration(10*time.Minute))
		for _, subscriber := range subscribers {
			at = at.Add(g.randomDuration(2 * time.Second))
			g.mta.logMessage(&message{
				at:     at,
				login:  login,
				from:   login,
				client: client{"office.example.org", "192.0.2.130"},
				to:     g.assignOutcomes([]string{subscriber}, odds{bounce: 40, deferral: 25}),
			})
		}
	}
}

// These are the user IDs of the local programs that submit mail.
const (
	rootUID = 0
	listUID = 38 // the mailing list software, as on Debian
)

// addMailingList generates a mailing list with 90 members, whose posts are submitted locally by the list software.
func (g *generator) addMailingList() {
	members := makeRecipients(90, g.randomContact)

	for day := range dayCount {
		for range g.randomCount(5) {
			g.mta.logMessage(&message{
				at:       dayStart(day).Add(8*time.Hour + g.randomDuration(12*time.Hour)),
				localUID: listUID,
				from:     "club-bounces@example.org",
				to:       g.assignOutcomes(members, odds{bounce: 80, deferral: 40}),
			})
		}
	}
}

// addAutomatedMail generates mail from cron and from a web shop in a container.
func (g *generator) addAutomatedMail() {
	for day := range dayCount {
		for range g.randomCount(60) {
			g.mta.logMessage(&message{
				at:     dayStart(day).Add(g.randomDuration(24 * time.Hour)),
				from:   "shop@example.org",
				client: client{"shop", "10.0.0.7"},
				to:     g.assignOutcomes([]string{g.newExternalAddress()}, odds{bounce: 30, deferral: 40}),
			})
		}
		g.mta.logMessage(&message{
			at:       dayStart(day).Add(6*time.Hour + 25*time.Minute),
			localUID: rootUID,
			from:     "root@mx1.example.org",
			to:       []recipient{{"u000@example.org", outcomeSent}},
		})
	}
}

// addUserGreetings makes every fifth user send Christmas greetings to all contacts, 50 in each message.
func (g *generator) addUserGreetings() {
	for i := range 40 {
		user := g.users[i*5]
		at := dayStart(14 + g.rnd.IntN(8)).Add(9*time.Hour + g.randomDuration(8*time.Hour))
		for to := range slices.Chunk(user.contacts, 50) {
			g.sendAsUser(user, at, to)
			at = at.Add(time.Minute + g.randomDuration(5*time.Minute))
		}
	}
}

// addOfficeMail generates the mail of the office account. It includes Christmas greetings to all customers, some of
// whose addresses no longer exist.
func (g *generator) addOfficeMail() {
	const login = "office@example.org"
	g.month.Logins = append(g.month.Logins, login)
	customers := makeRecipients(700, g.newExternalAddress)
	officeClient := client{"office.example.org", "192.0.2.131"}

	// The office writes to a few customers on every working day.
	for day := range dayCount {
		if !isWorkingDay(day) {
			continue
		}
		for range g.randomCount(20) {
			at := dayStart(day).Add(8*time.Hour + g.randomDuration(9*time.Hour))
			customer := customers[g.rnd.IntN(len(customers))]
			g.mta.logMessage(&message{
				at:     at,
				login:  login,
				from:   login,
				client: officeClient,
				to:     g.assignOutcomes([]string{customer}, odds{bounce: 60, deferral: 50}),
			})
		}
	}

	// On December 17, it writes to all of them.
	at := dayStart(16).Add(11 * time.Hour)
	for to := range slices.Chunk(customers, 50) {
		g.mta.logMessage(&message{
			at:     at,
			login:  login,
			from:   login,
			client: officeClient,
			to:     g.assignOutcomes(to, odds{bounce: 25, deferral: 40}),
		})
		at = at.Add(2*time.Minute + g.randomDuration(3*time.Minute))
	}
}

// makeRecipients returns the results of n calls of newAddress.
func makeRecipients(n int, newAddress func() string) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = newAddress()
	}
	return list
}
