package month

import (
	"fmt"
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
	subscribers := make([]string, 1200)
	for i := range subscribers {
		subscribers[i] = g.newExternalAddress()
	}
	for d := 3; d < dayCount; d += 7 {
		at := dayStart(d).Add(10*time.Hour + g.randomDuration(10*time.Minute))
		for _, r := range subscribers {
			at = at.Add(g.randomDuration(2 * time.Second))
			g.mta.logMessage(&message{
				at:     at,
				login:  login,
				from:   login,
				client: client{"office.example.org", "192.0.2.130"},
				to:     g.assignOutcomes([]string{r}, 40, 25),
			})
		}
	}
}

// addMailingList generates a mailing list with 90 members, whose posts are submitted locally by the list software.
func (g *generator) addMailingList() {
	members := make([]string, 90)
	for i := range members {
		members[i] = g.randomContact()
	}
	for d := range dayCount {
		for range g.randomCount(5) {
			g.mta.logMessage(&message{
				at:       dayStart(d).Add(8*time.Hour + g.randomDuration(12*time.Hour)),
				localUID: 38,
				from:     "club-bounces@example.org",
				to:       g.assignOutcomes(members, 80, 40),
			})
		}
	}
}

// addAutomatedMail generates mail from cron and from a web shop in a container.
func (g *generator) addAutomatedMail() {
	for d := range dayCount {
		for range g.randomCount(60) {
			g.mta.logMessage(&message{
				at:     dayStart(d).Add(g.randomDuration(24 * time.Hour)),
				from:   "shop@example.org",
				client: client{"shop", "10.0.0.7"},
				to:     g.assignOutcomes([]string{g.newExternalAddress()}, 30, 40),
			})
		}
		g.mta.logMessage(&message{
			at:       dayStart(d).Add(6*time.Hour + 25*time.Minute),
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
		p := g.users[i*5]
		at := dayStart(14 + g.rnd.IntN(8)).Add(9*time.Hour + g.randomDuration(8*time.Hour))
		for _, to := range splitIntoChunks(p.contacts, 50) {
			g.sendAsUser(p, at, to)
			at = at.Add(time.Minute + g.randomDuration(5*time.Minute))
		}
	}
	const login = "office@example.org"
	g.month.Logins = append(g.month.Logins, login)
	customers := make([]string, 700)
	for i := range customers {
		customers[i] = g.newExternalAddress()
	}
	officeClient := client{"office.example.org", "192.0.2.131"}
	for d := range dayCount {
		if !isWorkingDay(d) {
			continue
		}
		for range g.randomCount(20) {
			at := dayStart(d).Add(8*time.Hour + g.randomDuration(9*time.Hour))
			g.mta.logMessage(&message{
				at:     at,
				login:  login,
				from:   login,
				client: officeClient,
				to:     g.assignOutcomes([]string{customers[g.rnd.IntN(len(customers))]}, 60, 50),
			})
		}
	}
	at := dayStart(16).Add(11 * time.Hour)
	for _, to := range splitIntoChunks(customers, 50) {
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

func splitIntoChunks(list []string, size int) (parts [][]string) {
	for len(list) > size {
		parts = append(parts, list[:size])
		list = list[size:]
	}
	return append(parts, list)
}

func makeRecipients(n int, each func() string) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = each()
	}
	return list
}

func (g *generator) botClient(n int) client {
	return client{"unknown", fmt.Sprintf("198.19.%d.%d", 120+n, 1+g.rnd.IntN(250))}
}
