package anomaly

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A simulation models a mail host whose users and machines have random profiles, over several weeks. It is independent
// of the scoring model.
type simulation struct {
	rng            *rand.Rand
	start          time.Time
	days           int
	users          []*simUser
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
	kind              maillog.SenderKind
	name              string
	role              string
	messagesPerDay    float64 // messages on an ordinary day
	weekendFactor     float64 // weekend volume as a fraction of the daily volume
	startHour         float64 // hour of the day at which activity starts
	activeHours       float64 // hours of activity per day
	contacts          []uint64
	newRecipientRate  float64 // fraction of recipients that are new to the user
	extraRecipients   float64 // average number of additional recipients per message
	failureRate       float64
	usualAddrs        []netip.Addr
	mobileAddrs       []netip.Addr // addresses of the user's phone
	mailingInterval   int          // days between mailings, or 0 for none
	mailingList       []uint64
	churn             float64 // fraction of the list that is replaced for each mailing
	firstDay          int     // day of the first message
	tripDays          [2]int  // first day of a trip, and the day of return
	tripAddrs         []netip.Addr
	mailClients       []uint16    // fingerprints of the user's mail clients
	oneOffMailings    map[int]int // recipient count of one-off mailings, by day
	oneOffFailureRate float64     // fraction of addresses that fail in a one-off mailing
	attack            *attack
}

type attack struct {
	kind                 string
	day                  int
	hour                 float64
	perHour              float64
	recipientsPerMessage int // recipients per message
	failureRate          float64
	networks             int
	nightOnly            bool
	maxPerDay            int // maximum number of messages a day
	mailClient           uint16
	addressList          []uint64 // shared address list, or nil for arbitrary addresses
}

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
	return netip.AddrFrom4([4]byte{byte(1 + sim.rng.IntN(220)), byte(sim.rng.IntN(256)), byte(sim.rng.IntN(256)), byte(1 + sim.rng.IntN(250))})
}

func (sim *simulation) randomIPs(n int) (list []netip.Addr) {
	for range n {
		list = append(list, sim.randomIP())
	}
	return list
}

// logUniform returns a log-uniformly distributed number between a and b.
func (sim *simulation) logUniform(a, b float64) float64 { return a * math.Pow(b/a, sim.rng.Float64()) }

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
	w := &simulation{
		holdout: holdout,
		rng:     rand.New(rand.NewPCG(seed, 7)),
		start:   time.Date(2026, 11, 29, 0, 0, 0, 0, time.UTC),
		days:    days,
	}
	w.logsReadLogins = w.rng.Float64() < 0.7
	phones := w.randomIPs(5) // the country's mobile networks
	colleagues := w.newRecipients(20 + w.rng.IntN(200))
	for i := range users {
		p := &simUser{kind: maillog.ByLogin, name: fmt.Sprintf("user%d", i), oneOffMailings: map[int]int{}}
		p.messagesPerDay, p.weekendFactor = w.logUniform(0.3, 40), w.rng.Float64()*0.8
		p.startHour, p.activeHours = 5+5*w.rng.Float64(), 4+12*w.rng.Float64()
		p.contacts = w.newRecipients(int(w.logUniform(5, 300)))
		p.contacts = append(p.contacts, colleagues[:w.rng.IntN(len(colleagues))]...)
		p.newRecipientRate, p.extraRecipients, p.failureRate = w.logUniform(0.01, 0.6), w.logUniform(0.05, 3), w.logUniform(0.001, 0.04)
		p.usualAddrs = w.randomIPs(1 + w.rng.IntN(3))
		if w.rng.Float64() < 0.6 {
			p.mobileAddrs = slices.Clone(phones[:1+w.rng.IntN(3)])
		}
		for range 1 + w.rng.IntN(3) {
			p.mailClients = append(p.mailClients, uint16(1+w.rng.IntN(1<<16-1)))
		}
		p.role = "person"
		if holdout {
			w.assignHoldoutProfile(p)
		} else {
			w.assignRole(p)
			w.addOneOffEvents(p)
		}
		w.users = append(w.users, p)
	}
	if w.rng.Float64() < 0.3 {
		w.outageDay = 5 + w.rng.IntN(days-5)
	}
	return w
}

// assignRole turns some users into newsletters, shops, machines or salespeople.
func (sim *simulation) assignRole(p *simUser) {
	switch x := sim.rng.Float64(); {
	case x < 0.05:
		p.role, p.mailingInterval, p.mailingList = "newsletter", []int{1, 2, 7, 7, 14, 30, 31}[sim.rng.IntN(7)], sim.newRecipients(int(sim.logUniform(30, 5000)))
		p.churn, p.failureRate = sim.logUniform(0.005, 0.15), sim.logUniform(0.002, 0.05)
	case x < 0.08:
		p.role = "shop"
		p.kind = maillog.ByProgram
		p.name = "www-" + p.name
		p.usualAddrs = nil
		p.mobileAddrs = nil
		p.messagesPerDay, p.newRecipientRate, p.extraRecipients, p.failureRate = sim.logUniform(1, 1000), 0.5+sim.rng.Float64()/2, 0.01, sim.logUniform(0.002, 0.08)
		p.startHour = 0
		p.activeHours = 24
		p.weekendFactor = 1
	case x < 0.10:
		p.role = "machine"
		p.kind = maillog.ByAddress
		p.name = ""
		p.mobileAddrs = nil
		p.usualAddrs = []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(sim.rng.IntN(256)), byte(sim.rng.IntN(256))})}
		p.messagesPerDay, p.newRecipientRate, p.contacts, p.startHour, p.activeHours, p.weekendFactor = sim.logUniform(1, 500), 0, sim.newRecipients(3), 0, 24, 1
	case x < 0.13:
		p.role, p.newRecipientRate, p.messagesPerDay = "salesman", 0.5+0.4*sim.rng.Float64(), sim.logUniform(10, 60)
	}
}

// addOneOffEvents gives a user a random late start, trip, one-off mailing or new phone.
func (sim *simulation) addOneOffEvents(p *simUser) {
	r := sim.rng
	if r.Float64() < 0.1 {
		p.firstDay = r.IntN(sim.days)
	}
	if r.Float64() < 0.25 { // the user goes on a trip
		p.tripDays[0] = r.IntN(sim.days)
		p.tripDays[1] = p.tripDays[0] + 1 + r.IntN(14)
		p.tripAddrs = sim.randomIPs(1 + r.IntN(6))
	}
	if r.Float64() < 0.25 && p.role != "machine" { // a one-off mailing to current and former contacts
		p.oneOffMailings[r.IntN(sim.days)] = int(sim.logUniform(10, 400))
		p.oneOffFailureRate = sim.logUniform(0.01, 0.12)
	}
	if r.Float64() < 0.1 && p.kind == maillog.ByLogin { // the user gets a phone with another provider
		p.mobileAddrs = append(p.mobileAddrs, sim.randomIP())
	}
}

// timeAt returns the time for an hour of a simulated day.
func (sim *simulation) timeAt(day int, hour float64) time.Time {
	return sim.start.Add(time.Duration(day)*24*time.Hour + time.Duration(hour*float64(time.Hour)))
}

// addMessage appends the log records of one message.
func (sim *simulation) addMessage(p *simUser, t time.Time, client netip.Addr, to []uint64, fails float64, malicious bool) {
	sim.messageCount++
	queue := binary.BigEndian.AppendUint64(nil, sim.messageCount)
	if p.kind == maillog.ByLogin {
		sim.records = append(sim.records, logRecord{
			Outgoing:  maillog.Outgoing{Time: t, Client: client, Name: []byte(p.name)},
			user:      p,
			isLogin:   true,
			malicious: malicious,
		})
	}
	for i, x := range to {
		o := maillog.Outgoing{
			Time:       t.Add(time.Duration(i) * 50 * time.Millisecond),
			SenderKind: p.kind,
			Name:       []byte(p.name),
			Client:     client,
			QueueID:    queue,
			Message:    sim.messageCount * 0xff51afd7ed558ccd,
			To:         x,
			Domain:     x >> 60,
			Result:     maillog.Sent,
			MUAHash:    p.pickMailClient(sim, malicious),
		}
		if sim.rng.Float64() < fails {
			o.Result = maillog.Bounced
		}
		if sim.outageDay != 0 && int(t.Sub(sim.start)/(24*time.Hour)) == sim.outageDay && o.Domain < 4 {
			o.Result = maillog.Bounced
		}
		if o.Result == maillog.Sent && sim.rng.Float64() < 0.03 {
			o.Result = maillog.Deferred
			sim.records = append(sim.records, logRecord{Outgoing: o, user: p, malicious: malicious})
			o.Time = o.Time.Add(10 * time.Minute)
			o.Result = maillog.Sent
		}
		sim.records = append(sim.records, logRecord{Outgoing: o, user: p, malicious: malicious})
	}
}

// pickMailClient returns the fingerprint of the mail client that sends the next message.
func (p *simUser) pickMailClient(w *simulation, malicious bool) uint16 {
	if malicious {
		return p.attack.mailClient
	}
	return p.mailClients[min(int(w.rng.ExpFloat64()), len(p.mailClients)-1)]
}

func (p *simUser) pickIP(w *simulation, day int) netip.Addr {
	switch {
	case len(p.usualAddrs) == 0:
		return netip.Addr{}
	case day >= p.tripDays[0] && day < p.tripDays[1]:
		return p.tripAddrs[(day-p.tripDays[0])*len(p.tripAddrs)/(p.tripDays[1]-p.tripDays[0])]
	case len(p.mobileAddrs) > 0 && w.rng.Float64() < 0.3:
		return p.mobileAddrs[w.rng.IntN(len(p.mobileAddrs))]
	}
	a := p.usualAddrs[min(int(w.rng.ExpFloat64()), len(p.usualAddrs)-1)]
	if p.kind == maillog.ByAddress {
		return a
	}
	b := a.As4()
	if b[3]%2 == 0 { // this provider assigns a new address every day
		b[2] += byte(day * 37)
	}
	return netip.AddrFrom4(b)
}

// pickRecipients draws the recipients of an ordinary message.
func (p *simUser) pickRecipients(w *simulation) (to []uint64) {
	for range 1 + w.poisson(p.extraRecipients*w.rng.Float64()) {
		if w.rng.Float64() < p.newRecipientRate {
			x := w.newRecipient()
			to = append(to, x)
			if w.rng.Float64() < 0.3 {
				p.contacts = append(p.contacts, x)
			}
		} else {
			to = append(to, p.contacts[int(float64(len(p.contacts))*math.Pow(w.rng.Float64(), 2))])
		}
	}
	return to
}

// simulateDay returns the log records of a day in chronological order.
func (sim *simulation) simulateDay(day int) []logRecord {
	sim.records = sim.records[:0]
	for _, p := range sim.users {
		if day < p.firstDay {
			continue
		}
		if p.kind == maillog.ByLogin && sim.logsReadLogins { // the user's mail clients poll for mail
			for range 4 {
				sim.records = append(sim.records, logRecord{Outgoing: maillog.Outgoing{Time: sim.timeAt(day, p.startHour+p.activeHours*sim.rng.Float64()), Client: p.pickIP(sim, day)}, user: p, isLogin: true})
			}
		}
		share := 1.0
		if wd := sim.timeAt(day, 0).Weekday(); wd == time.Sunday || wd == time.Saturday {
			share = p.weekendFactor
		}
		for range sim.poisson(p.messagesPerDay * share * sim.logUniform(0.3, 2)) {
			sim.addMessage(p, sim.timeAt(day, p.startHour+p.activeHours*sim.rng.Float64()), p.pickIP(sim, day), p.pickRecipients(sim), p.failureRate, false)
		}
		if p.mailingInterval > 0 && (day+p.mailingInterval-p.firstDay%p.mailingInterval)%p.mailingInterval == 0 {
			for i := range p.mailingList {
				if sim.rng.Float64() < p.churn {
					p.mailingList[i] = sim.newRecipient()
				}
			}
			sim.sendMailing(p, day, p.mailingList, p.failureRate)
		}
		if n := p.oneOffMailings[day]; n > 0 {
			known := min(int(float64(n)*sim.rng.Float64()), len(p.contacts))
			to := append(slices.Clone(p.contacts[:known]), sim.newRecipients(n-known)...)
			sim.rng.Shuffle(len(to), func(i, j int) { to[i], to[j] = to[j], to[i] })
			sim.sendMailing(p, day, to, p.oneOffFailureRate)
		}
		sim.runAttack(p, day)
	}
	slices.SortStableFunc(sim.records, func(a, b logRecord) int { return a.Time.Compare(b.Time) })
	return sim.records
}

// sendMailing sends mail to many recipients, either in batches or in one message each.
func (sim *simulation) sendMailing(p *simUser, day int, to []uint64, fails float64) {
	t := sim.timeAt(day, p.startHour+min(p.activeHours, 12)*sim.rng.Float64())
	client := p.pickIP(sim, day)
	if sim.rng.Float64() < 0.5 {
		for len(to) > 0 {
			n := min(len(to), 100)
			sim.addMessage(p, t, client, to[:n], fails, false)
			to, t = to[n:], t.Add(time.Minute)
		}
		return
	}
	for _, x := range to {
		sim.addMessage(p, t, client, []uint64{x}, fails, false)
		t = t.Add(time.Second)
	}
}

// compromise schedules an attack on an account, starting on the given day.
func (sim *simulation) compromise(p *simUser, kind string, day int) {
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
		a.networks, a.mailClient = 0, p.mailClients[0] // the abused form uses the usual mail client
	case "own computer":
		a.networks = 0
	case "own program":
		a.networks, a.maxPerDay, a.perHour, a.mailClient = 0, 3000, sim.logUniform(300, 3000), p.mailClients[0]
	}
	p.attack = a
}

func (sim *simulation) runAttack(p *simUser, day int) {
	a := p.attack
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
		client := p.pickIP(sim, -1)
		if len(from) > 0 {
			client = from[sim.rng.IntN(len(from))]
		}
		to := sim.newRecipients(a.recipientsPerMessage)
		if a.addressList != nil {
			to = []uint64{a.addressList[sim.rng.IntN(len(a.addressList))]}
		}
		sim.addMessage(p, sim.timeAt(day, t), client, to, a.failureRate, true)
		n++
	}
}

// assignHoldoutProfile gives a user a profile that was not used to tune the model.
func (sim *simulation) assignHoldoutProfile(p *simUser) {
	r := sim.rng
	p.newRecipientRate, p.extraRecipients, p.failureRate, p.oneOffFailureRate = sim.logUniform(0.02, 0.3), sim.logUniform(0.01, 1), sim.logUniform(0.002, 0.03), sim.logUniform(0.005, 0.06)
	switch r.IntN(10) {
	case 0:
		p.role, p.messagesPerDay = "teacher", sim.logUniform(0.5, 6) // mails all parents of a class
		for range 3 {
			p.oneOffMailings[r.IntN(sim.days)] = 20 + r.IntN(70)
		}
	case 1:
		p.role, p.messagesPerDay, p.mailingInterval, p.mailingList = "club", sim.logUniform(0.2, 3), 10+r.IntN(20), sim.newRecipients(40+r.IntN(400))
		p.churn = 0.02
	case 2:
		p.role, p.messagesPerDay, p.newRecipientRate, p.weekendFactor, p.startHour, p.activeHours = "support", sim.logUniform(20, 200), 0.4+0.5*r.Float64(), 1, 0, 24
	case 3:
		p.role, p.messagesPerDay, p.newRecipientRate, p.failureRate = "recruiter", sim.logUniform(5, 60), 0.6+0.3*r.Float64(), sim.logUniform(0.03, 0.1)
	case 4:
		p.role, p.mobileAddrs = "commuter", sim.randomIPs(4+r.IntN(4))
	case 5:
		p.role = "shifts"
		p.startHour = 0
		p.activeHours = 24
		p.weekendFactor = 1
	case 6:
		// The VPN exits in another country every few days.
		p.role, p.tripDays, p.tripAddrs = "vpn", [2]int{r.IntN(5), sim.days}, sim.randomIPs(8+r.IntN(20))
	case 7:
		p.role, p.firstDay = "newcomer", r.IntN(sim.days)
		p.newRecipientRate = 0.8
	case 8:
		p.role = "ticket system"
		p.kind = maillog.ByProgram
		p.name = "app-" + p.name
		p.usualAddrs = nil
		p.mobileAddrs = nil
		p.messagesPerDay, p.newRecipientRate, p.extraRecipients, p.failureRate, p.startHour, p.activeHours = sim.logUniform(5, 400), 0.3+0.6*r.Float64(), 0.5, sim.logUniform(0.01, 0.05), 0, 24
	default:
		p.role, p.messagesPerDay = "organizer", sim.logUniform(1, 20)
		p.oneOffMailings[r.IntN(sim.days)] = int(sim.logUniform(30, 1000))
	}
}
