package anomaly

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A simulation models a mail host whose users and machines have random profiles, over several weeks. It is independent
// of the scoring model.
type simulation struct {
	rng   *rand.Rand
	start time.Time
	days  int
	users []*simUser

	records        []logRecord // log records of the current day
	messageCount   uint64
	addressCount   int  // number of email addresses generated so far
	logsReadLogins bool // the log includes logins for reading mail
	holdout        bool // use the profiles on which the model was not tuned
	outageDay      int  // day on which a large provider rejects all mail, or 0
}

type logRecord struct {
	maillog.Outgoing
	user      *simUser
	isLogin   bool // the record is a login, not a delivery
	malicious bool
}

// A simUser is a simulated person or machine.
type simUser struct {
	kind maillog.SenderKind
	name string
	role string

	messagesPerDay   float64 // messages on an ordinary day
	weekendFactor    float64 // weekend volume as a fraction of the daily volume
	startHour        float64 // hour of the day at which activity starts
	activeHours      float64 // hours of activity per day
	contacts         []uint64
	newRecipientRate float64 // fraction of recipients that are new to the user
	extraRecipients  float64 // average number of additional recipients per message
	failureRate      float64

	usualAddrs  []netip.Addr
	mobileAddrs []netip.Addr // addresses of the user's phone

	mailingInterval int // days between mailings, or 0 for none
	mailingList     []uint64
	churn           float64 // fraction of the list that is replaced for each mailing

	firstDay          int    // day of the first message
	tripDays          [2]int // first day of a trip, and the day of return
	tripAddrs         []netip.Addr
	mailClients       []uint16    // fingerprints of the user's mail clients
	oneOffMailings    map[int]int // recipient count of one-off mailings, by day
	oneOffFailureRate float64     // fraction of addresses that fail in a one-off mailing

	attack *attack
}

type attack struct {
	kind                 string
	day                  int
	hour                 float64
	perHour              float64
	recipientsPerMessage int
	failureRate          float64
	networks             int
	nightOnly            bool
	maxPerDay            int // maximum number of messages a day
	mailClient           uint16
}

// newRecipient returns the hash of an address that has had no mail. The odd factor spreads it over all 64 bits.
func (sim *simulation) newRecipient() uint64 {
	sim.addressCount++
	return uint64(sim.addressCount) * 0x9e3779b97f4a7c15
}

func (sim *simulation) newRecipients(n int) (list []uint64) {
	for range n {
		list = append(list, sim.newRecipient())
	}
	return list
}

func (sim *simulation) randomIP() netip.Addr {
	r := sim.rng
	return netip.AddrFrom4([4]byte{byte(1 + r.IntN(220)), byte(r.IntN(256)), byte(r.IntN(256)), byte(1 + r.IntN(250))})
}

func (sim *simulation) randomIPs(n int) (list []netip.Addr) {
	for range n {
		list = append(list, sim.randomIP())
	}
	return list
}

// logUniform returns a log-uniformly distributed number between a and b.
func (sim *simulation) logUniform(a, b float64) float64 { return a * math.Pow(b/a, sim.rng.Float64()) }

// poisson returns a number with a Poisson distribution. For a large mean, it uses the normal approximation.
func (sim *simulation) poisson(mean float64) (n int) {
	if mean > 50 {
		return max(0, int(math.Round(mean+math.Sqrt(mean)*sim.rng.NormFloat64())))
	}
	for p := sim.rng.Float64(); p > math.Exp(-mean); n++ {
		p *= sim.rng.Float64()
	}
	return n
}

func newSimulation(seed uint64, users, days int, holdout bool) *simulation {
	sim := &simulation{
		holdout: holdout,
		rng:     rand.New(rand.NewPCG(seed, 7)),
		start:   time.Date(2026, 11, 29, 0, 0, 0, 0, time.UTC),
		days:    days,
	}

	sim.logsReadLogins = sim.rng.Float64() < 0.7
	phones := sim.randomIPs(5) // the country's mobile networks
	colleagues := sim.newRecipients(20 + sim.rng.IntN(200))

	for i := range users {
		user := &simUser{kind: maillog.ByLogin, name: fmt.Sprintf("user%d", i), oneOffMailings: map[int]int{}}
		user.messagesPerDay = sim.logUniform(0.3, 40)
		user.weekendFactor = sim.rng.Float64() * 0.8
		user.startHour = 5 + 5*sim.rng.Float64()
		user.activeHours = 4 + 12*sim.rng.Float64()
		user.contacts = sim.newRecipients(int(sim.logUniform(5, 300)))
		user.contacts = append(user.contacts, colleagues[:sim.rng.IntN(len(colleagues))]...)
		user.newRecipientRate = sim.logUniform(0.01, 0.6)
		user.extraRecipients = sim.logUniform(0.05, 3)
		user.failureRate = sim.logUniform(0.001, 0.04)

		user.usualAddrs = sim.randomIPs(1 + sim.rng.IntN(3))
		if sim.rng.Float64() < 0.6 {
			user.mobileAddrs = slices.Clone(phones[:1+sim.rng.IntN(3)])
		}
		for range 1 + sim.rng.IntN(3) {
			user.mailClients = append(user.mailClients, uint16(1+sim.rng.IntN(1<<16-1)))
		}

		user.role = "person"
		if holdout {
			sim.assignHoldoutProfile(user)
		} else {
			sim.assignRole(user)
			sim.addOneOffEvents(user)
		}
		sim.users = append(sim.users, user)
	}

	if sim.rng.Float64() < 0.3 {
		sim.outageDay = 5 + sim.rng.IntN(days-5)
	}
	return sim
}

// assignRole turns some users into newsletters, shops, machines or salespeople.
func (sim *simulation) assignRole(user *simUser) {
	switch draw := sim.rng.Float64(); {
	case draw < 0.05:
		user.role = "newsletter"
		user.mailingInterval = []int{1, 2, 7, 7, 14, 30, 31}[sim.rng.IntN(7)]
		user.mailingList = sim.newRecipients(int(sim.logUniform(30, 5000)))
		user.churn = sim.logUniform(0.005, 0.15)
		user.failureRate = sim.logUniform(0.002, 0.05)
	case draw < 0.08:
		user.role = "shop"
		user.kind = maillog.ByProgram
		user.name = "www-" + user.name
		user.usualAddrs = nil
		user.mobileAddrs = nil
		user.messagesPerDay = sim.logUniform(1, 1000)
		user.newRecipientRate = 0.5 + sim.rng.Float64()/2
		user.extraRecipients = 0.01
		user.failureRate = sim.logUniform(0.002, 0.08)
		user.startHour = 0
		user.activeHours = 24
		user.weekendFactor = 1
	case draw < 0.10:
		user.role = "machine"
		user.kind = maillog.ByAddress
		user.name = ""
		user.mobileAddrs = nil
		addr := netip.AddrFrom4([4]byte{10, 0, byte(sim.rng.IntN(256)), byte(sim.rng.IntN(256))})
		user.usualAddrs = []netip.Addr{addr}
		user.messagesPerDay = sim.logUniform(1, 500)
		user.newRecipientRate = 0
		user.contacts = sim.newRecipients(3)
		user.startHour = 0
		user.activeHours = 24
		user.weekendFactor = 1
	case draw < 0.13:
		user.role = "salesman"
		user.newRecipientRate = 0.5 + 0.4*sim.rng.Float64()
		user.messagesPerDay = sim.logUniform(10, 60)
	}
}

// addOneOffEvents gives a user a random late start, trip, one-off mailing or new phone.
func (sim *simulation) addOneOffEvents(user *simUser) {
	r := sim.rng
	if r.Float64() < 0.1 {
		user.firstDay = r.IntN(sim.days)
	}
	if r.Float64() < 0.25 { // the user goes on a trip
		user.tripDays[0] = r.IntN(sim.days)
		user.tripDays[1] = user.tripDays[0] + 1 + r.IntN(14)
		user.tripAddrs = sim.randomIPs(1 + r.IntN(6))
	}
	if r.Float64() < 0.25 && user.role != "machine" { // a one-off mailing to current and former contacts
		user.oneOffMailings[r.IntN(sim.days)] = int(sim.logUniform(10, 400))
		user.oneOffFailureRate = sim.logUniform(0.01, 0.12)
	}
	if r.Float64() < 0.1 && user.kind == maillog.ByLogin { // the user gets a phone with another provider
		user.mobileAddrs = append(user.mobileAddrs, sim.randomIP())
	}
}

// timeAt returns the time for an hour of a simulated day.
func (sim *simulation) timeAt(day int, hour float64) time.Time {
	return sim.start.Add(time.Duration(day)*24*time.Hour + time.Duration(hour*float64(time.Hour)))
}

// activeTime returns a random time within the user's active hours of a day.
func (sim *simulation) activeTime(user *simUser, day int) time.Time {
	return sim.timeAt(day, user.startHour+user.activeHours*sim.rng.Float64())
}

// addMessage appends the log records of one message.
func (sim *simulation) addMessage(
	user *simUser, t time.Time, client netip.Addr, to []uint64, fails float64, malicious bool,
) {
	sim.messageCount++
	queue := binary.BigEndian.AppendUint64(nil, sim.messageCount)
	if user.kind == maillog.ByLogin {
		sim.records = append(sim.records, logRecord{
			Outgoing:  maillog.Outgoing{Time: t, Client: client, Name: []byte(user.name)},
			user:      user,
			isLogin:   true,
			malicious: malicious,
		})
	}

	for i, recipient := range to {
		out := maillog.Outgoing{
			Time:       t.Add(time.Duration(i) * 50 * time.Millisecond),
			SenderKind: user.kind,
			Name:       []byte(user.name),
			Client:     client,
			QueueID:    queue,
			Message:    sim.messageCount * 0xff51afd7ed558ccd,
			To:         recipient,
			Domain:     recipient >> 60, // one of 16
			Result:     maillog.Sent,
			MUAHash:    user.pickMailClient(sim, malicious),
		}

		if sim.rng.Float64() < fails {
			out.Result = maillog.Bounced
		}
		isOutageDay := sim.outageDay != 0 && int(t.Sub(sim.start)/(24*time.Hour)) == sim.outageDay
		if isOutageDay && out.Domain < 4 { // the provider hosts a quarter of the domains
			out.Result = maillog.Bounced
		}

		if out.Result == maillog.Sent && sim.rng.Float64() < 0.03 {
			out.Result = maillog.Deferred
			sim.records = append(sim.records, logRecord{Outgoing: out, user: user, malicious: malicious})
			out.Time = out.Time.Add(10 * time.Minute)
			out.Result = maillog.Sent
		}
		sim.records = append(sim.records, logRecord{Outgoing: out, user: user, malicious: malicious})
	}
}

// pickMailClient returns the fingerprint of the mail client that sends the next message.
func (u *simUser) pickMailClient(sim *simulation, malicious bool) uint16 {
	if malicious {
		return u.attack.mailClient
	}
	return u.mailClients[min(int(sim.rng.ExpFloat64()), len(u.mailClients)-1)]
}

// pickIP returns the address from which the user connects on a day: on a trip, from a phone, or from a usual place.
func (u *simUser) pickIP(sim *simulation, day int) netip.Addr {
	switch {
	case len(u.usualAddrs) == 0:
		return netip.Addr{}
	case day >= u.tripDays[0] && day < u.tripDays[1]:
		daysAway := day - u.tripDays[0]
		tripLength := u.tripDays[1] - u.tripDays[0]
		return u.tripAddrs[daysAway*len(u.tripAddrs)/tripLength]
	case len(u.mobileAddrs) > 0 && sim.rng.Float64() < 0.3:
		return u.mobileAddrs[sim.rng.IntN(len(u.mobileAddrs))]
	}

	a := u.usualAddrs[min(int(sim.rng.ExpFloat64()), len(u.usualAddrs)-1)]
	if u.kind == maillog.ByAddress {
		return a
	}
	b := a.As4()
	if b[3]%2 == 0 { // this provider assigns a new address every day
		b[2] += byte(day * 37)
	}
	return netip.AddrFrom4(b)
}

// pickRecipients draws the recipients of an ordinary message.
func (u *simUser) pickRecipients(sim *simulation) (to []uint64) {
	for range 1 + sim.poisson(u.extraRecipients*sim.rng.Float64()) {
		if sim.rng.Float64() < u.newRecipientRate {
			recipient := sim.newRecipient()
			to = append(to, recipient)
			if sim.rng.Float64() < 0.3 {
				u.contacts = append(u.contacts, recipient)
			}
		} else {
			position := math.Pow(sim.rng.Float64(), 2) // early contacts get more mail
			to = append(to, u.contacts[int(float64(len(u.contacts))*position)])
		}
	}
	return to
}

// simulateDay returns the log records of a day in chronological order.
func (sim *simulation) simulateDay(day int) []logRecord {
	sim.records = sim.records[:0]
	for _, user := range sim.users {
		if day < user.firstDay {
			continue
		}
		if user.kind == maillog.ByLogin && sim.logsReadLogins { // the user's mail clients poll for mail
			for range 4 {
				at := sim.activeTime(user, day)
				login := maillog.Outgoing{Time: at, Client: user.pickIP(sim, day)}
				sim.records = append(sim.records, logRecord{Outgoing: login, user: user, isLogin: true})
			}
		}

		share := 1.0
		if wd := sim.timeAt(day, 0).Weekday(); wd == time.Sunday || wd == time.Saturday {
			share = user.weekendFactor
		}
		for range sim.poisson(user.messagesPerDay * share * sim.logUniform(0.3, 2)) {
			at := sim.activeTime(user, day)
			sim.addMessage(user, at, user.pickIP(sim, day), user.pickRecipients(sim), user.failureRate, false)
		}

		if user.mailingInterval > 0 && (day-user.firstDay)%user.mailingInterval == 0 {
			for i := range user.mailingList {
				if sim.rng.Float64() < user.churn {
					user.mailingList[i] = sim.newRecipient()
				}
			}
			sim.sendMailing(user, day, user.mailingList, user.failureRate)
		}

		if n := user.oneOffMailings[day]; n > 0 {
			known := min(int(float64(n)*sim.rng.Float64()), len(user.contacts))
			to := append(slices.Clone(user.contacts[:known]), sim.newRecipients(n-known)...)
			sim.rng.Shuffle(len(to), func(i, j int) { to[i], to[j] = to[j], to[i] })
			sim.sendMailing(user, day, to, user.oneOffFailureRate)
		}

		sim.runAttack(user, day)
	}

	slices.SortStableFunc(sim.records, func(a, b logRecord) int { return a.Time.Compare(b.Time) })
	return sim.records
}

// sendMailing sends mail to many recipients, either in batches or in one message each.
func (sim *simulation) sendMailing(user *simUser, day int, to []uint64, fails float64) {
	t := sim.timeAt(day, user.startHour+min(user.activeHours, 12)*sim.rng.Float64())
	client := user.pickIP(sim, day)
	if sim.rng.Float64() < 0.5 {
		for len(to) > 0 {
			n := min(len(to), 100)
			sim.addMessage(user, t, client, to[:n], fails, false)
			to = to[n:]
			t = t.Add(time.Minute)
		}
		return
	}
	for _, recipient := range to {
		sim.addMessage(user, t, client, []uint64{recipient}, fails, false)
		t = t.Add(time.Second)
	}
}

// compromise schedules an attack on an account, starting on the given day.
func (sim *simulation) compromise(user *simUser, kind string, day int) {
	a := &attack{
		kind:                 kind,
		maxPerDay:            400,
		mailClient:           uint16(1 + sim.rng.IntN(1<<16-1)),
		day:                  day,
		hour:                 24 * sim.rng.Float64(),
		perHour:              sim.logUniform(50, 3000),
		recipientsPerMessage: 1,
		failureRate:          sim.logUniform(0.15, 0.5),
		networks:             1,
	}

	switch kind {
	case "botnet":
		a.networks = 3 + sim.rng.IntN(100)
	case "slow":
		a.perHour = 30
		a.nightOnly = true
		a.hour = 0
	case "one message":
		a.recipientsPerMessage = 500
	case "one provider":
		a.failureRate = sim.logUniform(0.02, 0.15)
	case "form":
		a.networks = 0
		a.mailClient = user.mailClients[0] // the abused form uses the usual mail client
	case "own computer":
		a.networks = 0
	case "own program":
		a.networks = 0
		a.maxPerDay = 3000
		a.perHour = sim.logUniform(300, 3000)
		a.mailClient = user.mailClients[0]
	}
	user.attack = a
}

// runAttack sends the day's spam, if an attack on the user begins on that day or began on the day before.
func (sim *simulation) runAttack(user *simUser, day int) {
	a := user.attack
	if a == nil || day < a.day || day > a.day+1 {
		return
	}

	from := sim.randomIPs(a.networks)
	until := a.hour + 8
	if a.nightOnly {
		until = 5
	}

	n := 0
	for t := a.hour; t < until && n < a.maxPerDay; t += sim.rng.ExpFloat64() / a.perHour {
		client := user.pickIP(sim, -1) // never on a trip
		if len(from) > 0 {
			client = from[sim.rng.IntN(len(from))]
		}
		to := sim.newRecipients(a.recipientsPerMessage)
		sim.addMessage(user, sim.timeAt(day, t), client, to, a.failureRate, true)
		n++
	}
}

// assignHoldoutProfile gives a user a profile that was not used to tune the model.
func (sim *simulation) assignHoldoutProfile(user *simUser) {
	r := sim.rng
	user.newRecipientRate = sim.logUniform(0.02, 0.3)
	user.extraRecipients = sim.logUniform(0.01, 1)
	user.failureRate = sim.logUniform(0.002, 0.03)
	user.oneOffFailureRate = sim.logUniform(0.005, 0.06)

	switch r.IntN(10) {
	case 0:
		user.role = "teacher"
		user.messagesPerDay = sim.logUniform(0.5, 6) // mails all parents of a class
		for range 3 {
			user.oneOffMailings[r.IntN(sim.days)] = 20 + r.IntN(70)
		}
	case 1:
		user.role = "club"
		user.messagesPerDay = sim.logUniform(0.2, 3)
		user.mailingInterval = 10 + r.IntN(20)
		user.mailingList = sim.newRecipients(40 + r.IntN(400))
		user.churn = 0.02
	case 2:
		user.role = "support"
		user.messagesPerDay = sim.logUniform(20, 200)
		user.newRecipientRate = 0.4 + 0.5*r.Float64()
		user.weekendFactor = 1
		user.startHour = 0
		user.activeHours = 24
	case 3:
		user.role = "recruiter"
		user.messagesPerDay = sim.logUniform(5, 60)
		user.newRecipientRate = 0.6 + 0.3*r.Float64()
		user.failureRate = sim.logUniform(0.03, 0.1)
	case 4:
		user.role = "commuter"
		user.mobileAddrs = sim.randomIPs(4 + r.IntN(4))
	case 5:
		user.role = "shifts"
		user.startHour = 0
		user.activeHours = 24
		user.weekendFactor = 1
	case 6:
		// The VPN exits in another country every few days.
		user.role = "vpn"
		user.tripDays = [2]int{r.IntN(5), sim.days}
		user.tripAddrs = sim.randomIPs(8 + r.IntN(20))
	case 7:
		user.role = "newcomer"
		user.firstDay = r.IntN(sim.days)
		user.newRecipientRate = 0.8
	case 8:
		user.role = "ticket system"
		user.kind = maillog.ByProgram
		user.name = "app-" + user.name
		user.usualAddrs = nil
		user.mobileAddrs = nil
		user.messagesPerDay = sim.logUniform(5, 400)
		user.newRecipientRate = 0.3 + 0.6*r.Float64()
		user.extraRecipients = 0.5
		user.failureRate = sim.logUniform(0.01, 0.05)
		user.startHour = 0
		user.activeHours = 24
	default:
		user.role = "organizer"
		user.messagesPerDay = sim.logUniform(1, 20)
		user.oneOffMailings[r.IntN(sim.days)] = int(sim.logUniform(30, 1000))
	}
}
