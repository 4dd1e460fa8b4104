package month

import (
	"fmt"
	"time"
)

// addCompromisedAccounts generates the spam from each compromised account, and records its queue IDs as the ground
// truth. The attacker logs in to the mailbox five hours before it starts sending.
func (g *generator) addCompromisedAccounts() {
	for _, abuse := range accountAbuses {
		a := &attacker{generator: g, victim: g.users[abuse.userIndex], nextSendAt: abuse.start}
		g.mta.logLogin(abuse.start.Add(-5*time.Hour), a.victim.login, g.botClient(60), loginSucceeds)
		abuse.run(g, a)
		g.month.Hacked = append(g.month.Hacked, CompromisedAccount{
			Login: a.victim.login,
			Story: abuse.description,
			First: abuse.start,
			Bad:   a.spamQueueIDs,
		})
	}
}

// An accountAbuse describes how an attacker uses a compromised account.
type accountAbuse struct {
	userIndex   int
	description string
	start       time.Time
	run         func(g *generator, a *attacker)
}

var accountAbuses = []accountAbuse{
	{
		userIndex:   101,
		description: "a botnet sends one message to each of 900 recipients at night; half of them do not exist",
		start:       dayStart(11).Add(3 * time.Hour),
		run: func(g *generator, a *attacker) {
			for range 900 {
				const recipients, bounceOneIn = 1, 2
				a.sendSpam(g.botClient(g.rnd.IntN(25)), recipients, bounceOneIn)
				a.nextSendAt = a.nextSendAt.Add(g.randomDuration(8 * time.Second))
			}
		},
	},
	{
		userIndex:   142,
		description: "one rented server sends all day, to fifteen recipients in each message",
		start:       dayStart(17).Add(9 * time.Hour),
		run: func(g *generator, a *attacker) {
			for range 200 {
				const recipients, bounceOneIn = 15, 6
				a.sendSpam(g.botClient(30), recipients, bounceOneIn)
				a.nextSendAt = a.nextSendAt.Add(2*time.Minute + g.randomDuration(time.Minute))
			}
		},
	},
	{
		userIndex: 163,
		description: "a few servers send to thirty recipients in each message; " +
			"our own filter refuses one message in five",
		start: dayStart(24).Add(14 * time.Hour),
		run: func(g *generator, a *attacker) {
			for range 150 {
				a.rejectNextMessage = g.oneIn(5)
				const recipients, bounceOneIn = 30, 12
				a.sendSpam(g.botClient(40+g.rnd.IntN(3)), recipients, bounceOneIn)
				a.nextSendAt = a.nextSendAt.Add(3*time.Minute + g.randomDuration(4*time.Minute))
			}
		},
	},
}

// An attacker sends spam through a compromised account.
type attacker struct {
	*generator
	victim            *user
	nextSendAt        time.Time
	rejectNextMessage bool // whether the local spam filter rejects the next message
	spamQueueIDs      []string
}

// sendSpam sends a spam message to n recipients. On average, one in bounceOneIn recipients does not exist.
func (a *attacker) sendSpam(from client, n, bounceOneIn int) {
	to := makeRecipients(n, a.newExternalAddress)
	id := a.mta.logMessage(&message{
		at:             a.nextSendAt,
		login:          a.victim.login,
		from:           a.victim.login,
		client:         from,
		rejectedAsSpam: a.rejectNextMessage,
		to:             a.assignOutcomes(to, odds{bounce: bounceOneIn, deferral: 10}),
	})
	a.spamQueueIDs = append(a.spamQueueIDs, id)
}

// botClient returns a random address in the numbered network of a botnet.
func (g *generator) botClient(network int) client {
	return client{"unknown", fmt.Sprintf("198.19.%d.%d", 120+network, 1+g.rnd.IntN(250))}
}
