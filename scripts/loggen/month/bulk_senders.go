package month

import (
	"fmt"
	"slices"
	"time"
)

// addBulkMail generates legitimate mail to many recipients.
func (g *generator) addBulkMail() {
	g.addNewsletter()
	g.addMailingList()
	g.addAutomatedMail()
	g.addChristmasMail()
}

// addNewsletter sends a newsletter every Thursday at 10:00, as a separate message to each of 1,200 subscribers.
func (g *generator) addNewsletter() {
	const login = "news@example.org"
	g.month.Logins = append(g.month.Logins, login)
	subscribers := makeRecipients(1200, g.newExternalAddress)

	for day := 3; day < dayCount; day += 7 {
		at := dayStart(day).Add(10*time.Hour + g.randomDuration(10*time.Minute))
		for _, subscriber := range subscribers {
			at = at.Add(g.randomDuration(2 * time.Second))
			g.mta.logMessage(&message{
				at:     at,
				login:  login,
				from:   login,
				client: client{"office.example.org", "192.0.2.130"},
				to:     g.assignOutcomes([]string{subscriber}, 40, 25),
			})
		}
	}
}

// listUID is the user ID of the mailing list software, as on Debian.
const listUID = 38

// addMailingList generates a mailing list with 90 members, whose posts are submitted locally by the list software.
func (g *generator) addMailingList() {
	members := makeRecipients(90, g.randomContact)

	for day := range dayCount {
		for range g.randomCount(5) {
			g.mta.logMessage(&message{
				at:       dayStart(day).Add(8*time.Hour + g.randomDuration(12*time.Hour)),
				localUID: listUID,
				from:     "club-bounces@example.org",
				to:       g.assignOutcomes(members, 80, 40),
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
				to:     g.assignOutcomes([]string{g.newExternalAddress()}, 30, 40),
			})
		}
		g.mta.logMessage(&message{
			at:       dayStart(day).Add(6*time.Hour + 25*time.Minute),
			localUID: 0,
			from:     "root@mx1.example.org",
			to:       []recipient{{"u000@example.org", outcomeSent}},
		})
	}
}

// addChristmasMail makes 40 users send Christmas greetings to all their contacts. The office account also sends
// greetings to all customers, some of whose addresses no longer exist.
func (g *generator) addChristmasMail() {
	for i := range 40 {
		user := g.users[i*5]
		at := dayStart(14 + g.rnd.IntN(8)).Add(9*time.Hour + g.randomDuration(8*time.Hour))
		for to := range slices.Chunk(user.contacts, 50) {
			g.sendAsUser(user, at, to)
			at = at.Add(time.Minute + g.randomDuration(5*time.Minute))
		}
	}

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
			g.mta.logMessage(&message{
				at:     at,
				login:  login,
				from:   login,
				client: officeClient,
				to:     g.assignOutcomes([]string{customers[g.rnd.IntN(len(customers))]}, 60, 50),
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
			to:     g.assignOutcomes(to, 25, 40),
		})
		at = at.Add(2*time.Minute + g.randomDuration(3*time.Minute))
	}
}

func makeRecipients(n int, each func() string) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = each()
	}
	return list
}

// botClient returns a random address in the numbered network of a botnet.
func (g *generator) botClient(n int) client {
	return client{"unknown", fmt.Sprintf("198.19.%d.%d", 120+n, 1+g.rnd.IntN(250))}
}
