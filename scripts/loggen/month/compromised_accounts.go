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
		abuse.run(a)
		g.month.Hacked = append(g.month.Hacked, CompromisedAccount{
			Login: a.victim.login,
			Story: abuse.description,
			First: abuse.start,    // time of the first spam message
			Bad:   a.spamQueueIDs, // the spam messages
		})
	}
}

// An accountAbuse describes how an attacker uses a compromised account.
type accountAbuse struct {
	userIndex   int
	description string
	start       time.Time
	run         func(a *attacker)
}

var accountAbuses = []accountAbuse{
	{
		userIndex:   101,
		description: "a botnet sends one message to each of 900 recipients at night; half of them do not exist",
		start:       dayStart(11).Add(3 * time.Hour),
		run: func(a *attacker) {
			for range 900 {
				network := a.rnd.IntN(25)
				a.sendSpam(spam{from: a.botClient(network), recipients: 1, bounceOneIn: 2})
				a.nextSendAt = a.nextSendAt.Add(a.randomDuration(8 * time.Second))
			}
		},
	},
	{
		userIndex:   142,
		description: "one rented server sends all day, to fifteen recipients in each message",
		start:       dayStart(17).Add(9 * time.Hour),
		run: func(a *attacker) {
			for range 200 {
				a.sendSpam(spam{from: a.botClient(30), recipients: 15, bounceOneIn: 6})
				a.nextSendAt = a.nextSendAt.Add(2*time.Minute + a.randomDuration(time.Minute))
			}
		},
	},
	{
		userIndex: 163,
		description: "a few servers send to thirty recipients in each message; " +
			"our own filter refuses one message in five",
		start: dayStart(24).Add(14 * time.Hour),
		run: func(a *attacker) {
			for range 150 {
				isRejected := a.oneIn(5)
				network := 40 + a.rnd.IntN(3)
				a.sendSpam(spam{from: a.botClient(network), recipients: 30, bounceOneIn: 12, isRejected: isRejected})
				a.nextSendAt = a.nextSendAt.Add(3*time.Minute + a.randomDuration(4*time.Minute))
			}
		},
	},
}

// An attacker sends spam through a compromised account.
type attacker struct {
	*generator
	victim       *user
	nextSendAt   time.Time
	spamQueueIDs []string
}

// A spam describes one message of an attacker.
type spam struct {
	from        client
	recipients  int
	bounceOneIn int  // on average, one in this many recipients does not exist
	isRejected  bool // whether the local spam filter rejects the message
}

// sendSpam sends a message at a.nextSendAt, and records its queue ID.
func (a *attacker) sendSpam(s spam) {
	to := makeRecipients(s.recipients, a.newExternalAddress)
	id := a.mta.logMessage(&message{
		at:             a.nextSendAt,
		login:          a.victim.login,
		from:           a.victim.login,
		client:         s.from,
		rejectedAsSpam: s.isRejected,
		to:             a.assignOutcomes(to, odds{bounce: s.bounceOneIn, deferral: 10}),
	})
	a.spamQueueIDs = append(a.spamQueueIDs, id)
}

// botClient returns a random address in the numbered network of a botnet.
func (g *generator) botClient(network int) client {
	return client{"unknown", fmt.Sprintf("198.19.%d.%d", 120+network, 1+g.rnd.IntN(250))}
}
