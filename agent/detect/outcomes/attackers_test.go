package outcomes

import (
	"fmt"
	"time"
)

// paces are the times between the sessions of an attacker. Those around a minute are the hardest to tell from a device
// that retries.
var paces = []time.Duration{
	100 * time.Millisecond, time.Second, 10 * time.Second, 30 * time.Second, 46 * time.Second,
	time.Minute, 2 * time.Minute, 10 * time.Minute,
}

// slowPaces are longer than some or all of the pauses between trials.
var slowPaces = []time.Duration{time.Hour, 6 * time.Hour, day}

var (
	loginServers = []server{submission, dovecot, exim, sendmail, opensmtpd}
	mxServers    = []server{postfix, exim, sendmail, opensmtpd}
)

// A bot begins a session at a fixed pace, whether or not its last one has passed the filter.
type bot struct {
	server     server
	pace       time.Duration
	listSize   int
	name       func(int) string
	isRandom   bool // it picks names at random instead of going round its list
	isNameless bool // it has no verified name
	perSession int  // attempts in each session, each under the next name
	perName    int  // attempts in a row under each name

	// A bot normally has one connection, and gets its replies at once. One with waitsForReplies gets Dovecot's delays,
	// and has up to maxConnections, whose guesses are under way before the first one is logged.
	waitsForReplies bool

	attempt func(b *bot, s *session, name string) // makes one attempt
	before  func(w *world)                        // what it has done in the days before
	proof   func(w *world) bool                   // passes a trial, if the bot can
}

// maxConnections is Postfix's default limit for one client.
const maxConnections = 50

func (b bot) scenario() scenario {
	b.perSession = max(1, b.perSession)
	b.perName = max(1, b.perName)
	name := fmt.Sprintf("%s, list of %d, every %s", b.server, b.listSize, b.pace)
	if b.isRandom {
		name += ", at random"
	}
	if b.isNameless {
		name += ", without a name"
	}
	return scenario{name: name, siteSize: b.siteSize(), isNameless: b.isNameless, before: b.before, run: b.run}
}

// siteSize makes the site large enough for a list of real names.
func (b *bot) siteSize() int {
	if b.name != nil && b.name(0) == user(0) {
		return max(100, b.listSize)
	}
	return 0
}

func (b bot) run(w *world) {
	isBlocked := func() bool { return w.blocks(w.client, b.server.service) }
	connections := 0
	for n := 0; ; n++ {
		w.sleepUntil(start.Add(time.Duration(n) * b.pace))
		if b.proof != nil && isBlocked() && b.proof(w) && !isBlocked() {
			continue
		}
		if connections == maxConnections {
			continue
		}

		s := w.connect(w.client, b.server)
		if s == nil {
			// Skip the sessions that the filter would drop without telling the agent.
			n += max(0, int(b.silence(w)/b.pace)-1)
			continue
		}

		first := n * b.perSession
		if !b.waitsForReplies {
			b.runSession(s, first)
			continue
		}

		connections++
		w.spawn(func() {
			b.runSession(s, first)
			connections--
		})
	}
}

// silence returns for how long the filter reports no attempt of the bot.
func (b *bot) silence(w *world) time.Duration {
	d := w.silentUntil[w.client].Sub(w.now)

	if b.proof == nil { // a bot with a proof may use another port meanwhile
		d = max(d, w.node.portSilence(b.server.service))
	}
	return d
}

// runSession makes the attempts of one session, beginning at the given position in the list.
func (b *bot) runSession(s *session, position int) {
	if b.name == nil { // the session is all that a storm needs
		s.w.result.Attempts++
		b.attempt(b, s, "")
		return
	}

	for i := 0; i < b.perSession && s.isOpen(); i++ {
		index := (position + i) / b.perName % b.listSize
		if b.isRandom {
			index = s.w.rand.IntN(b.listSize)
		}
		s.w.result.Attempts++
		b.attempt(b, s, b.name(index))
	}
	s.quit()
}

func guessPassword(b *bot, s *session, name string) {
	if b.waitsForReplies {
		s.tryPassword(name, s.w.result.Attempts, "LOGIN")
	} else {
		s.failLogin(name, "LOGIN")
	}
}

// guessAndRelay also tries three new relay domains, which compete with its login names for the scorer's memory.
func guessAndRelay(b *bot, s *session, name string) {
	guessPassword(b, s, name)
	for range 3 {
		s.reject(foreign(s.w.rand.Int()), b.server.relayDenied)
	}
}

// overLimitAndGreylisted exceeds the connection limit, except for one greylisted recipient every five minutes.
func overLimitAndGreylisted(b *bot, s *session, name string) {
	if s.w.elapsed()%(5*time.Minute) == 0 {
		postgrey(s, user(1))
	}
	logAndQuit(overConnectionLimit)(b, s, name)
}

func quit(_ *bot, s *session, _ string) { s.quit() }

func guessRecipient(b *bot, s *session, name string) { s.reject(name, b.server.unknownUser) }

func guessWithBounces(b *bot, s *session, name string) {
	s.sender = ""
	guessRecipient(b, s, name)
}

func tryRelay(b *bot, s *session, name string) { s.reject(name, b.server.relayDenied) }

func sendSpam(_ *bot, s *session, name string) { spam.reject(s, name) }

func deferForPTR(_ *bot, s *session, name string) { s.reject(name, hostnameNotFound) }

// mixWithMail delivers a message for every n guessed recipients, as a sender with an old list does.
func mixWithMail(n int) func(*bot, *session, string) {
	return func(b *bot, s *session, name string) {
		if s.w.result.Attempts%n == 0 {
			s.accept(user(0))
		}
		guessRecipient(b, s, name)
	}
}

func hangUp(_ *bot, s *session, _ string) { s.hangUp() }

// logAndQuit returns the attempt of a session that has one line.
func logAndQuit(line string) func(*bot, *session, string) {
	return func(_ *bot, s *session, _ string) {
		s.log(line, "", "")
		s.quit()
	}
}

// vary returns the scenarios of a bot for each size of its list and each pace. Each of them meets the first server, and
// one of the others in turn. Every second one has no name.
func (b bot) vary(servers []server, listSizes []int, paces []time.Duration) (list []scenario) {
	others := servers[1:]
	for i, listSize := range listSizes {
		for j, pace := range paces {
			b.listSize = listSize
			b.pace = pace
			b.isNameless = (i+j)%2 == 1

			b.server = servers[0]
			list = append(list, b.scenario())
			if len(others) > 0 {
				b.server = others[(i+j)%len(others)]
				list = append(list, b.scenario())
			}
		}
	}
	return list
}

// storms returns the scenarios of a bot that makes two to ten sessions a second for one day.
func storms(attempt func(*bot, *session, string), servers ...server) (list []scenario) {
	for _, server := range servers {
		for _, perSecond := range []time.Duration{2, 10} {
			b := bot{server: server, pace: time.Second / perSecond, attempt: attempt}
			list = append(list, scenario{
				name: fmt.Sprintf("%s, every %s", server, b.pace),
				run: func(w *world) {
					w.stopAfter(day)
					b.run(w)
				},
			})
		}
	}
	return list
}

// pregreetThenStorm is blocked for another offence, and then makes one fruitless session a second for a day.
func pregreetThenStorm(w *world) {
	w.stopAfter(day)
	for range 2 {
		s := w.connect(w.client, postfix)
		s.log(`postfix/postscreen[702]: PREGREET 11 after 0.1 from [%[1]s]:4%[2]d: GET / HTTP/1.1\r\n`, "", "")
		s.hangUp()
	}
	bot{server: postfix, pace: time.Second, attempt: hangUp}.run(w)
}

const (
	overConnectionLimit = "warning: Connection rate limit exceeded: 31 from " + postfixClient + " for service smtp"
	deferredAtConnect   = "NOQUEUE: reject: CONNECT from " + postfixClient +
		": 450 4.7.25 Client host rejected: cannot find your hostname, [%[1]s]; proto=SMTP"
)

func deliverOnce(w *world) { w.deliver(w.client, postfix, user(0)) }

// afterMail returns the family of a bot that has delivered one message, and then makes an attempt every ten seconds.
func afterMail(name string, b bot, to server, listSize, maxAttempts int) family {
	b.before = deliverOnce
	return family{
		name:      "after mail: " + name,
		limit:     result{Attempts: maxAttempts},
		scenarios: b.vary([]server{to}, []int{listSize}, paces[2:3]),
	}
}

// harvestAfterLifts delivers only good mail in its trials, so that each of them lifts its block.
func harvestAfterLifts(w *world) {
	for {
		if w.blocks(w.client, mxPort) {
			deliverOnce(w)
			w.sleep(10 * time.Minute)
			continue
		}

		w.result.Attempts++
		s := w.connect(w.client, postfix)
		asUnknown(s, invented(w.result.Attempts))
		s.quit()
		w.sleep(10 * time.Second)
	}
}

// attackers returns the families of attackers.
func attackers() []family {
	var (
		many, some, few = []int{15, 30, 100, 5000}, []int{7, 10, 14}, []int{1, 3, 6}
		fast, slow      = paces[:4], paces[5:]
		twoServers      = []server{submission, dovecot}

		ownAccount = func(w *world) bool { return w.logIn(w.client, dovecot, user(0)) }
		ownMailbox = func(w *world) bool { return w.deliver(w.client, postfix, user(0)) }

		guesser     = bot{name: invented, attempt: guessPassword}
		realGuesser = bot{name: user, attempt: guessPassword}
		harvester   = bot{name: invented, attempt: guessRecipient}
		oldList     = bot{name: invented, attempt: mixWithMail(19)}
		relayer     = bot{name: foreign, attempt: tryRelay}
	)
	with := func(b bot, change func(*bot)) bot {
		change(&b)
		return b
	}

	return []family{
		{
			name:      "login names: 15 or more",
			limit:     result{Sessions: 80},
			scenarios: guesser.vary(loginServers, many, paces),
		}, {
			name:      "login names: 15 or more, at random",
			limit:     result{Sessions: 80},
			scenarios: with(guesser, func(b *bot) { b.isRandom = true }).vary(twoServers, many, paces),
		}, {
			name:      "login names: 7 to 14",
			limit:     result{Sessions: 1000},
			scenarios: guesser.vary(loginServers, some, paces),
		}, {
			name:      "login names: 7 to 14, at random",
			limit:     result{Sessions: 1000},
			scenarios: with(guesser, func(b *bot) { b.isRandom = true }).vary(twoServers, some, paces),
		}, {
			name:      "login names: 7 or more of real users",
			limit:     result{Attempts: maxPasswordsOfRealUsers},
			scenarios: realGuesser.vary(twoServers, []int{7, 15, 100, 1000}, paces),
		}, {
			name:      "login names: 3 in each session",
			limit:     result{Sessions: 100},
			scenarios: with(guesser, func(b *bot) { b.perSession = 3 }).vary(twoServers, []int{100, 5000}, paces),
		}, {
			name:      "login names: 12 in each session",
			limit:     result{Sessions: 100},
			scenarios: with(guesser, func(b *bot) { b.perSession = 12 }).vary(twoServers, []int{100, 5000}, paces),
		}, {
			name:      "login names: 3 sessions for each",
			limit:     result{Sessions: 200},
			scenarios: with(guesser, func(b *bot) { b.perName = 3 }).vary(twoServers, []int{15, 100}, paces),
		}, {
			name:      "login names: 20 sessions for each",
			limit:     result{Sessions: 700},
			scenarios: with(guesser, func(b *bot) { b.perName = 20 }).vary(twoServers, []int{15, 100}, paces),
		}, {
			name:      "login names: mixed with relay attempts",
			limit:     result{Sessions: 100},
			scenarios: with(guesser, func(b *bot) { b.attempt = guessAndRelay }).vary(twoServers[:1], []int{15}, paces),
		}, {
			name:  "login names: on up to 50 connections",
			limit: result{Sessions: 300},
			scenarios: with(guesser, func(b *bot) {
				b.waitsForReplies = true
				b.perSession = 3
			}).vary(twoServers, []int{100, 5000}, fast),
		}, {
			name:      "login names: with one valid account",
			limit:     result{Attempts: 250},
			scenarios: with(guesser, func(b *bot) { b.proof = ownAccount }).vary(twoServers, []int{1000}, paces),
		}, {
			name:  "login names: from an address with a login",
			limit: result{Attempts: 250},
			scenarios: with(guesser, func(b *bot) {
				b.before = func(w *world) { ownAccount(w) }
			}).vary(twoServers, []int{1000}, paces),
		}, {
			name:      "passwords: 1 to 6 names, two a minute or more",
			limit:     result{Attempts: 1200},
			scenarios: guesser.vary(loginServers, few, fast),
		}, {
			name:      "passwords: 1 to 6 names, 3 in each session",
			limit:     result{Attempts: 2400},
			scenarios: with(guesser, func(b *bot) { b.perSession = 3 }).vary(twoServers, few, fast),
		}, {
			name:      "passwords: one name, with Dovecot's delays",
			limit:     result{Attempts: 1200},
			scenarios: delayedGuessers(),
		}, {
			name:      "passwords: names not logged, two a minute or more",
			limit:     result{Attempts: 100},
			scenarios: guesser.vary([]server{submissionWithoutNames}, []int{100}, fast),
		}, {
			name:      "recipients: 1,000 or more",
			limit:     result{Attempts: 1000},
			scenarios: harvester.vary(append(mxServers, postfix450), []int{1000, 100_000}, paces),
		}, {
			name:      "recipients: 12 to 100",
			limit:     result{Attempts: maxGuesses},
			scenarios: harvester.vary(mxServers, []int{12, 100}, paces[:7]),
		}, {
			name:      "recipients: 1 to 6, two a minute or more",
			limit:     result{Attempts: maxGuesses},
			scenarios: harvester.vary(mxServers, few, fast),
		}, {
			name:      "recipients: 12 in each session",
			limit:     result{Attempts: maxGuesses},
			scenarios: with(harvester, func(b *bot) { b.perSession = 12 }).vary(mxServers, []int{12, 5000}, paces),
		}, {
			name:  "recipients: as bounces, one a second or more",
			limit: result{Attempts: 1800},
			scenarios: with(harvester, func(b *bot) {
				b.attempt = guessWithBounces
			}).vary([]server{postfix, exim}, []int{100_000}, paces[:2]),
		}, {
			name:  "recipients: with one valid recipient",
			limit: result{Attempts: maxGuessesWithHits},
			scenarios: with(harvester, func(b *bot) {
				b.proof = ownMailbox
			}).vary([]server{postfix}, []int{100_000}, paces),
		}, {
			name:      "relay domains: 7 or more",
			limit:     result{Attempts: 2000},
			scenarios: relayer.vary(mxServers, []int{7, 12, 5000}, paces[:7]),
		}, {
			name:      "relay domains: 1 to 6, one a second or more",
			limit:     result{Attempts: 3200},
			scenarios: relayer.vary(mxServers, few, paces[:2]),
		}, {
			name:      "storms for a day: hang-ups",
			limit:     result{Sessions: 8640}, // 5% of two a second
			scenarios: storms(hangUp, postfix, submissions, dovecot, exim, eximVerbose, sendmail, opensmtpd),
		}, {
			name:      "storms for a day: over the connection limit",
			limit:     result{Sessions: 8640},
			scenarios: storms(logAndQuit(overConnectionLimit), postfix),
		}, {
			name:      "storms for a day: over the limit, and greylisted",
			limit:     result{Sessions: 8640},
			scenarios: storms(overLimitAndGreylisted, postfix),
		}, {
			name:      "storms for a day: QUIT",
			limit:     result{Sessions: 8640},
			scenarios: storms(quit, postfix, eximVerbose, opensmtpd),
		}, {
			name:      "storms for a day: deferred at CONNECT",
			limit:     result{Sessions: 8640},
			scenarios: storms(logAndQuit(deferredAtConnect), postfix),
		}, {
			name:      "storms for a day: one a second, after a block",
			limit:     result{Sessions: 4320},
			scenarios: []scenario{{name: "Postfix", run: pregreetThenStorm}},
		},

		{
			name:      "slow: a login name every hour",
			limit:     result{Attempts: 55},
			scenarios: guesser.vary(twoServers, many[2:], slowPaces[:1]),
		}, {
			name:      "slow: a login name every six hours",
			limit:     result{Attempts: 25},
			scenarios: guesser.vary(twoServers, many[2:], slowPaces[1:2]),
		}, {
			name:      "slow: 12 recipients every hour or less often",
			limit:     result{Attempts: 600},
			scenarios: with(harvester, func(b *bot) { b.perSession = 12 }).vary(mxServers, many[3:], slowPaces),
		}, {
			name:      "passwords: 1 to 6 real users, two a minute or more",
			limit:     result{Attempts: maxPasswordsOfRealUsers},
			scenarios: realGuesser.vary(twoServers, few, fast),
		}, {
			name:      "real users: with one valid account",
			limit:     result{Attempts: 320},
			scenarios: with(realGuesser, func(b *bot) { b.proof = ownAccount }).vary(twoServers, []int{1000}, paces[2:3]),
		}, {
			name:  "real users: from an address with a login",
			limit: result{Attempts: 350},
			scenarios: with(realGuesser, func(b *bot) {
				b.before = func(w *world) { ownAccount(w) }
			}).vary(twoServers, []int{1000}, paces[2:3]),
		}, {
			name:      "deferred for its PTR record: invented recipients",
			limit:     result{Attempts: 20_000},
			scenarios: bot{name: invented, attempt: deferForPTR}.vary(mxServers[:1], []int{100_000}, paces[:1]),
		},

		// These attackers have daily trials.
		afterMail("recipients", harvester, postfix, 100_000, maxGuesses),
		afterMail("recipients that get 450", harvester, postfix450, 100_000, maxGuesses),
		afterMail("100 recipients", harvester, postfix, 100, maxRepeatedGuesses),
		afterMail("a message for 19 recipients", oldList, postfix, 100_000, maxGuesses),
		afterMail("relay domains", relayer, postfix, 5000, maxOtherRejections),
		afterMail("spam", bot{name: user, attempt: sendSpam}, postfix, 100, maxOtherRejections),
		afterMail("login names on port 25", guesser, postfix, 5000, 60),
		afterMail("login names", guesser, dovecot, 5000, 55),
		afterMail("login names of real users", realGuesser, dovecot, 1000, maxPasswordsOfRealUsers),
		{
			name:      "after mail: recipients, one a second or more",
			limit:     result{Attempts: maxGuesses},
			scenarios: with(harvester, func(b *bot) { b.before = deliverOnce }).vary(mxServers, []int{1e8}, paces[:2]),
		}, {
			name:      "after mail: recipients, only while not blocked",
			limit:     result{Attempts: 1000},
			scenarios: []scenario{{name: "Postfix", before: deliverOnce, run: harvestAfterLifts}},
		},

		// These attackers look like legitimate clients, and have no limit.
		{
			name:      "not covered: 1 to 6 names, one a minute",
			scenarios: guesser.vary(twoServers, few, slow[:1]),
		}, {
			name:      "not covered: names not logged, one a minute",
			scenarios: guesser.vary([]server{submissionWithoutNames}, []int{100}, slow[:1]),
		}, {
			name:      "not covered: 15 names, of which the log shows 5",
			scenarios: with(guesser, func(b *bot) { b.perSession = 3 }).vary([]server{dovecot}, []int{15}, slow),
		}, {
			name:      "not covered: few names, with one valid account",
			scenarios: with(guesser, func(b *bot) { b.proof = ownAccount }).vary(twoServers, []int{10, 30}, slow[:1]),
		}, {
			name:      "not covered: 12 recipients that get 450",
			scenarios: harvester.vary([]server{postfix450}, []int{12}, slow[:1]),
		}, {
			name:      "not covered: 12 recipients, one in ten minutes",
			scenarios: harvester.vary([]server{postfix}, []int{12}, paces[7:]),
		}, {
			name:      "not covered: a recipient every hour or less often",
			scenarios: harvester.vary([]server{postfix}, many[3:], slowPaces),
		},
	}
}
