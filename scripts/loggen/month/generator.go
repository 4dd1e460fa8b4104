// Package month generates a synthetic mail log for one December in which 200 users send through the server, and records
// which accounts were compromised. Tests use it to check that exactly those accounts are detected:
//
//	m := month.New(month.Options{Seed: 1})
//	for _, line := range m.Lines { ... }
//	for _, c := range m.Hacked { ... c.Login, c.Bad[0] ... }
//
// The same options always produce the same log. Legitimate behavior that looks suspicious is defined in
// legitimate_users.go and bulk_senders.go, and the attacks are in compromised_accounts.go. All addresses and domains
// are reserved for documentation and benchmarks (RFC 5737, 3849, 2544, 2606).
package month

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Options selects the log to generate. The zero value is valid.
type Options struct {
	Seed uint64
	Exim bool // write an Exim log instead of a Postfix and Dovecot log
}

// Month is one month of synthetic mail log, with the list of the accounts that were really compromised.
type Month struct {
	Lines  []string // log lines in timestamp order
	Logins []string // all accounts that send mail
	Hacked []CompromisedAccount
}

// CompromisedAccount describes an account that an attacker uses to send spam.
type CompromisedAccount struct {
	Login string    `json:"login"`
	Story string    `json:"story"`
	First time.Time `json:"first"` // arrival time of the first spam message
	Bad   []string  `json:"bad"`   // queue IDs of the spam messages, in order
}

// Start is the time at which the generated log begins, midnight on a Monday. The log covers 31 days.
var Start = time.Date(2025, time.December, 1, 0, 0, 0, 0, time.FixedZone("CET", 3600))

const dayCount = 31

// New generates the log for one month.
func New(o Options) *Month {
	g := &generator{rnd: rand.New(rand.NewPCG(o.Seed, 2512)), month: new(Month)}
	g.mta = &postfixLogWriter{generator: g}
	if o.Exim {
		g.mta = &eximLogWriter{generator: g}
	}

	g.createUsers()
	g.addDailyActivity()
	g.addOneOffEvents()
	g.addBulkMail()
	g.addCompromisedAccounts()
	g.addInboundTraffic()

	slices.SortStableFunc(g.lines, func(a, b logLine) int { return a.at.Compare(b.at) })
	g.month.Lines = make([]string, len(g.lines))
	for i, l := range g.lines {
		g.month.Lines[i] = l.text
	}
	return g.month
}

// generator holds the state for generating one Month. Each add method writes its lines for the whole month, and New
// sorts them afterwards.
type generator struct {
	rnd          *rand.Rand
	mta          logWriter
	users        []*user
	lines        []logLine
	month        *Month
	queueIDCount int // number of queue IDs assigned so far
}

type logLine struct {
	at   time.Time
	text string
}

// A logWriter writes log lines in the format of one MTA.
type logWriter interface {
	// logMessage writes all lines for a message and returns its queue ID.
	logMessage(msg *message) string
	// logLogin writes the lines for a login attempt.
	logLogin(at time.Time, login string, from client, ok bool)
}

// These are the values of the last argument of logLogin.
const (
	loginSucceeds = true
	loginFails    = false
)

// A message is an email with the delivery outcome for each recipient.
type message struct {
	at             time.Time
	login          string // SASL user name; empty for unauthenticated mail
	localUID       int    // UID of the submitting local program, if there is no client
	client         client
	from           string
	to             []recipient
	rejectedAsSpam bool // whether the local spam filter rejects the message
}

// isLocal reports whether a program on the server submits the message, rather than an SMTP client.
func (m *message) isLocal() bool { return m.client.addr == "" }

// A client is a host that connects to the server. Its name is "unknown" if it has no PTR record.
type client struct{ name, addr string }

type recipient struct {
	address string
	outcome outcome
}

// outcome is the delivery result for one recipient.
type outcome uint8

const (
	outcomeSent     outcome = iota
	outcomeDeferred         // the message is deferred, and delivered ten minutes later
	outcomeBounced          // the remote server rejects the recipient or the message
)

func (g *generator) addLine(at time.Time, text string) { g.lines = append(g.lines, logLine{at, text}) }

// oneIn returns true with probability 1/n.
func (g *generator) oneIn(n int) bool { return g.rnd.IntN(n) == 0 }

// randomDuration returns a random duration shorter than d.
func (g *generator) randomDuration(d time.Duration) time.Duration {
	return time.Duration(g.rnd.Int64N(int64(d)))
}

// randomCount returns a random integer between about 0.5*n and 1.5*n.
func (g *generator) randomCount(n float64) int {
	exact := n * (0.5 + g.rnd.Float64())

	// Round up or down at random, so that a small n, such as 0.2, still has the right average.
	count := int(exact)
	if g.rnd.Float64() < exact-float64(count) {
		count++
	}
	return count
}

// dayStart returns the midnight at which day n begins. Day 0 is December 1.
func dayStart(n int) time.Time { return Start.AddDate(0, 0, n) }

// newExternalAddress returns a random external email address that no user has written to before.
func (g *generator) newExternalAddress() string {
	return fmt.Sprintf("r%d@d%d.example", g.rnd.IntN(1e6), g.randomDomain())
}

// randomDomain returns the number of an external domain. Half of the results are one of eight large providers.
func (g *generator) randomDomain() int {
	if g.oneIn(2) {
		return g.rnd.IntN(8)
	}
	return 8 + g.rnd.IntN(400)
}

// parseDomainNumber returns the number of an external domain, such as 17 for d17.example.
func parseDomainNumber(domain string) int {
	number := 0
	fmt.Sscanf(domain, "d%d.", &number)
	return number
}
