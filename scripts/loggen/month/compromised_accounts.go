package month

import "time"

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
				a.sendSpam(g.botClient(g.rnd.IntN(25)), 1, 2)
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
				a.sendSpam(g.botClient(30), 15, 6)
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
				a.sendSpam(g.botClient(40+g.rnd.IntN(3)), 30, 12)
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
	id := a.mta.logMessage(&message{
		at:             a.nextSendAt,
		login:          a.victim.login,
		from:           a.victim.login,
		client:         from,
		rejectedAsSpam: a.rejectNextMessage,
		to:             a.assignOutcomes(makeRecipients(n, a.newExternalAddress), bounceOneIn, 10),
	})
	a.spamQueueIDs = append(a.spamQueueIDs, id)
}

// addCompromisedAccounts generates the spam from each compromised account. The attacker logs in to the mailbox five
// hours before it starts sending.
func (g *generator) addCompromisedAccounts() {
	for _, abuse := range accountAbuses {
		a := &attacker{generator: g, victim: g.users[abuse.userIndex], nextSendAt: abuse.start}
		g.mta.logLogin(abuse.start.Add(-5*time.Hour), a.victim.login, g.botClient(60), true)
		abuse.run(g, a)
		g.month.Hacked = append(g.month.Hacked, CompromisedAccount{
			Login: a.victim.login,
			Story: abuse.description,
			First: abuse.start,
			Bad:   a.spamQueueIDs,
		})
	}
}
