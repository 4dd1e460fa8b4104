package month

import (
	"fmt"
	"time"
)

// This file generates the everyday traffic of the month. Users send from the office, from home and from phones, so
// their client addresses change often. A detector must not take that, or a trip abroad, for a compromised account.

// A user is a simulated account holder, with the parameters that determine when and from where it sends mail.
type user struct {
	index          int
	login          string
	messagesPerDay float64 // average number of messages on a working day
	inOffice       bool    // whether the user sends from the office on working days
	startHour      int     // hour at which the user's day starts
	contacts       []string
}

const userCount = 200

func (g *generator) createUsers() {
	for n := range userCount {
		u := &user{
			index:     n,
			login:     fmt.Sprintf("u%03d@example.org", n),
			inOffice:  n%5 < 3,
			startHour: 7 + g.rnd.IntN(3),
		}
		u.messagesPerDay = []float64{1, 2, 4, 6, 9, 14, 25}[g.rnd.IntN(7)]
		for range 10 + g.rnd.IntN(70) {
			u.contacts = append(u.contacts, g.randomContact())
		}

		g.users = append(g.users, u)
		g.month.Logins = append(g.month.Logins, u.login)
	}
}

// randomContact returns the address of a colleague or of an external recipient.
func (g *generator) randomContact() string {
	if g.rnd.IntN(10) < 4 {
		return fmt.Sprintf("u%03d@example.org", g.rnd.IntN(userCount))
	}
	return g.newExternalAddress()
}

// isTraveling reports whether the user is on another continent at the given time. Only one user makes such a trip.
func (u *user) isTraveling(at time.Time) bool {
	const traveler, departureDay, returnDay = 42, 8, 14
	return u.index == traveler && dayOf(at) >= departureDay && dayOf(at) < returnDay
}

// dayOf returns the number of the day that contains the given time. Day 0 is December 1.
func dayOf(at time.Time) int { return int(at.Sub(Start) / (24 * time.Hour)) }

func isWorkingDay(day int) bool {
	weekday := dayStart(day).Weekday()
	isWeekend := weekday == time.Saturday || weekday == time.Sunday
	isHoliday := day >= 23 && day <= 25 // December 24 to 26, since days count from 0
	return !isWeekend && !isHoliday
}

// addDailyActivity generates every user's routine messages and mailbox logins for the whole month.
func (g *generator) addDailyActivity() {
	for day := range dayCount {
		for _, u := range g.users {
			average := u.messagesPerDay
			if !isWorkingDay(day) {
				average /= 8
			}
			for range g.randomCount(average) {
				at := g.activityTime(u, day)
				to := g.pickOrAddContacts(u)
				g.sendAsUser(u, at, to)
			}

			const loginsPerDay = 4
			for range loginsPerDay {
				at := g.activityTime(u, day)
				g.mta.logLogin(at, u.login, g.clientAt(u, at), loginSucceeds)
			}
		}
	}
}

// activityTime returns a random time on the given day within the user's active hours.
func (g *generator) activityTime(u *user, day int) time.Time {
	at := dayStart(day).Add(time.Duration(u.startHour)*time.Hour + g.randomDuration(10*time.Hour))
	if g.oneIn(8) { // in the evening
		at = dayStart(day).Add(18*time.Hour + g.randomDuration(5*time.Hour))
	}

	if u.isTraveling(at) {
		return at.Add(-7 * time.Hour) // the user is in another time zone
	}
	return at
}

// clientAt returns the client from which the user connects at the given time: the office, home, a phone or a hotel.
func (g *generator) clientAt(u *user, at time.Time) client {
	day := dayOf(at)
	if u.isTraveling(at) { // in a different hotel each day
		return client{"unknown", fmt.Sprintf("198.19.%d.%d", 100+day, 10+day%3)}
	}

	isAtWork := u.inOffice && isWorkingDay(day) && at.Hour() >= 7 && at.Hour() < 18
	switch {
	case g.oneIn(4):
		return g.mobileClient(u.index % 4)
	case isAtWork:
		return client{"office.example.org", fmt.Sprintf("192.0.2.%d", 130+u.index%3)}
	case u.index%6 == 0: // at home with IPv6, where the address changes every three days
		return client{"unknown", fmt.Sprintf("2001:db8:%x:1::%x", 0x100+u.index, 1+day/3)}
	}
	// The home address changes every week.
	return client{fmt.Sprintf("home%d.isp.example", u.index), fmt.Sprintf("198.18.%d.%d", u.index, 10+day/7)}
}

// mobileClient returns a random address of a mobile carrier, which shares each address among many customers.
func (g *generator) mobileClient(carrier int) client {
	return client{"unknown", fmt.Sprintf("198.19.%d.%d", carrier*4+g.rnd.IntN(4), 1+g.rnd.IntN(250))}
}

// pickOrAddContacts returns the recipients of one of the user's messages. Usually that is a single existing contact.
// Sometimes a recipient is new, and is added to the user's contacts.
func (g *generator) pickOrAddContacts(u *user) (to []string) {
	n := 1
	if g.oneIn(5) {
		n += g.rnd.IntN(4)
	}
	if g.oneIn(40) {
		n += g.rnd.IntN(15)
	}

	for range n {
		if g.oneIn(15) {
			newContact := g.randomContact()
			u.contacts = append(u.contacts, newContact)
			to = append(to, newContact)
		} else {
			to = append(to, u.contacts[g.rnd.IntN(len(u.contacts))])
		}
	}
	return to
}

// sendAsUser sends a legitimate message from the user.
func (g *generator) sendAsUser(u *user, at time.Time, to []string) {
	g.mta.logMessage(&message{
		at:     at,
		login:  u.login,
		from:   u.login,
		client: g.clientAt(u, at),
		to:     g.assignOutcomes(to, userOdds),
	})
}

// odds holds the probabilities of failed deliveries, each as the N of "one in N recipients".
type odds struct{ bounce, deferral int }

// userOdds applies to the mail that users write to their contacts.
var userOdds = odds{bounce: 120, deferral: 50}

// assignOutcomes picks a random delivery outcome for each recipient. Only one that does not bounce can be deferred.
func (g *generator) assignOutcomes(to []string, failure odds) (list []recipient) {
	for _, address := range to {
		result := outcomeSent
		if g.oneIn(failure.bounce) {
			result = outcomeBounced
		} else if g.oneIn(failure.deferral) {
			result = outcomeDeferred
		}
		list = append(list, recipient{address, result})
	}
	return list
}

// addOneOffEvents generates unusual but legitimate events that happen once in the month.
func (g *generator) addOneOffEvents() {
	// A user gets a new phone with a different carrier. It logs in repeatedly to download all mail, and the user starts
	// sending from it.
	const newCarrier = 7
	u := g.users[17]
	at := dayStart(14).Add(12 * time.Hour)
	for i := range 60 {
		g.mta.logLogin(at.Add(time.Duration(i)*20*time.Second), u.login, g.mobileClient(newCarrier), loginSucceeds)
	}
	for day := 14; day < dayCount; day++ {
		for i := range 3 {
			at := dayStart(day).Add(time.Duration(12+3*i)*time.Hour + g.randomDuration(time.Hour))
			g.mta.logMessage(&message{
				at:     at,
				login:  u.login,
				from:   u.login,
				client: g.mobileClient(newCarrier),
				to:     g.assignOutcomes(g.pickOrAddContacts(u), userOdds),
			})
		}
	}

	// A user changes the password, and a tablet at home keeps trying the old one for two days.
	u = g.users[99]
	for at := dayStart(20).Add(9 * time.Hour); at.Before(dayStart(22)); at = at.Add(15 * time.Minute) {
		g.mta.logLogin(at, u.login, client{"home99.isp.example", "198.18.99.12"}, loginFails)
	}
}

// addInboundTraffic generates incoming mail and password guessing from external hosts.
func (g *generator) addInboundTraffic() {
	for day := range dayCount {
		// Other servers deliver mail to the users.
		for range 80 {
			domain := g.randomDomain()
			g.mta.logMessage(&message{
				at:     dayStart(day).Add(g.randomDuration(24 * time.Hour)),
				from:   fmt.Sprintf("s%d@d%d.example", g.rnd.IntN(50), domain),
				client: client{fmt.Sprintf("mx.d%d.example", domain), mxAddr(domain)},
				to:     []recipient{{g.users[g.rnd.IntN(userCount)].login, outcomeSent}},
			})
		}

		// Bots try one password each, without success.
		for range 30 {
			at := dayStart(day).Add(g.randomDuration(24 * time.Hour))
			target := g.users[g.rnd.IntN(userCount)]
			addr := fmt.Sprintf("198.19.%d.%d", 200+g.rnd.IntN(50), 1+g.rnd.IntN(250))
			g.mta.logLogin(at, target.login, client{"unknown", addr}, loginFails)
		}
	}
}

// mxAddr returns the IP address of the mail server of the numbered domain.
func mxAddr(domain int) string { return fmt.Sprintf("203.0.113.%d", 1+domain%250) }
