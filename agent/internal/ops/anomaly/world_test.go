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

// A world is a mail host with people and machines that have random habits, for some weeks. Nothing in it knows the model.
type world struct {
	r       *rand.Rand
	from    time.Time
	days    int
	people  []*someone
	records []record // of one day
	message uint64
	owners  int  // addresses that exist so far
	reads   bool // the log has the logins of who reads mail
	others  bool // it has the habits of other, on which the model was not tuned
	outage  int  // day on which a large provider refuses our mail; 0: none
}

type record struct {
	maillog.Outgoing
	who   *someone
	login bool // a login, and no mail
	evil  bool
}

// someone is a person or a machine.
type someone struct {
	kind     maillog.WriterKind
	name     string
	habit    string
	daily    float64 // messages on a usual day
	weekend  float64 // share of that on a weekend
	begins   float64 // hour of the day
	lasts    float64 // hours
	friends  []uint64
	strange  float64 // share of recipients that are new to him
	copies   float64 // more recipients of a message, on average
	fails    float64
	homes    []netip.Addr
	mobile   []netip.Addr // networks of the phone
	every    int          // days between two mailings; 0: none
	list     []uint64
	churn    float64 // share of a list that is new each time
	starts   int     // day of the first mail
	away     [2]int  // days of a journey
	abroad   []netip.Addr
	tools    []uint16    // with which he writes
	special  map[int]int // day -> recipients of a mailing like that at Christmas
	oldFails float64     // share of old addresses that fail then
	attack   *attack
}

type attack struct {
	kind     string
	day      int
	hour     float64
	perHour  float64
	size     int // recipients of a message
	fails    float64
	networks int
	nights   bool
	most     int // messages a day
	tool     uint16
	stolen   []uint64 // a list that many share; nil: any addresses
}

func (w *world) address() uint64 {
	w.owners++
	return uint64(w.owners) * 0x9e3779b97f4a7c15
}

func (w *world) addresses(n int) (list []uint64) {
	for range n {
		list = append(list, w.address())
	}
	return list
}

func (w *world) client() netip.Addr {
	return netip.AddrFrom4([4]byte{byte(1 + w.r.IntN(220)), byte(w.r.IntN(256)), byte(w.r.IntN(256)), byte(1 + w.r.IntN(250))})
}

func (w *world) clients(n int) (list []netip.Addr) {
	for range n {
		list = append(list, w.client())
	}
	return list
}

// between draws a number whose logarithm is even.
func (w *world) between(a, b float64) float64 { return a * math.Pow(b/a, w.r.Float64()) }

func (w *world) poisson(mean float64) (n int) {
	if mean > 50 {
		return max(0, int(math.Round(mean+math.Sqrt(mean)*w.r.NormFloat64())))
	}
	for p := w.r.Float64(); p > math.Exp(-mean); n++ {
		p *= w.r.Float64()
	}
	return n
}

func newWorld(seed uint64, people, days int, others bool) *world {
	w := &world{others: others, r: rand.New(rand.NewPCG(seed, 7)), from: time.Date(2026, 11, 29, 0, 0, 0, 0, time.UTC), days: days}
	w.reads = w.r.Float64() < 0.7
	phones := w.clients(5) // the mobile networks of the country
	colleagues := w.addresses(20 + w.r.IntN(200))
	for i := range people {
		p := &someone{kind: maillog.ByLogin, name: fmt.Sprintf("user%d", i), special: map[int]int{}}
		p.daily, p.weekend = w.between(0.3, 40), w.r.Float64()*0.8
		p.begins, p.lasts = 5+5*w.r.Float64(), 4+12*w.r.Float64()
		p.friends = w.addresses(int(w.between(5, 300)))
		p.friends = append(p.friends, colleagues[:w.r.IntN(len(colleagues))]...)
		p.strange, p.copies, p.fails = w.between(0.01, 0.6), w.between(0.05, 3), w.between(0.001, 0.04)
		p.homes = w.clients(1 + w.r.IntN(3))
		if w.r.Float64() < 0.6 {
			p.mobile = slices.Clone(phones[:1+w.r.IntN(3)])
		}
		for range 1 + w.r.IntN(3) {
			p.tools = append(p.tools, uint16(1+w.r.IntN(1<<16-1)))
		}
		p.habit = "person"
		if others {
			w.other(p)
		} else {
			w.habit(p)
			w.life(p)
		}
		w.people = append(w.people, p)
	}
	if w.r.Float64() < 0.3 {
		w.outage = 5 + w.r.IntN(days-5)
	}
	return w
}

// habit makes some people into something else.
func (w *world) habit(p *someone) {
	switch x := w.r.Float64(); {
	case x < 0.05:
		p.habit, p.every, p.list = "newsletter", []int{1, 2, 7, 7, 14, 30, 31}[w.r.IntN(7)], w.addresses(int(w.between(30, 5000)))
		p.churn, p.fails = w.between(0.005, 0.15), w.between(0.002, 0.05)
	case x < 0.08:
		p.habit, p.kind, p.name, p.homes, p.mobile = "shop", maillog.ByProgram, "www-"+p.name, nil, nil
		p.daily, p.strange, p.copies, p.fails = w.between(1, 1000), 0.5+w.r.Float64()/2, 0.01, w.between(0.002, 0.08)
		p.begins, p.lasts, p.weekend = 0, 24, 1
	case x < 0.10:
		p.habit, p.kind, p.name, p.mobile = "machine", maillog.ByAddress, "", nil
		p.homes = []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(w.r.IntN(256)), byte(w.r.IntN(256))})}
		p.daily, p.strange, p.friends, p.begins, p.lasts, p.weekend = w.between(1, 500), 0, w.addresses(3), 0, 24, 1
	case x < 0.13:
		p.habit, p.strange, p.daily = "salesman", 0.5+0.4*w.r.Float64(), w.between(10, 60)
	}
}

// life has what happens once to somebody.
func (w *world) life(p *someone) {
	r := w.r
	if r.Float64() < 0.1 {
		p.starts = r.IntN(w.days)
	}
	if r.Float64() < 0.25 { // a journey
		p.away[0] = r.IntN(w.days)
		p.away[1] = p.away[0] + 1 + r.IntN(14)
		p.abroad = w.clients(1 + r.IntN(6))
	}
	if r.Float64() < 0.25 && p.habit != "machine" { // greetings, invitations, a new address: to friends and to people of former years
		p.special[r.IntN(w.days)] = int(w.between(10, 400))
		p.oldFails = w.between(0.01, 0.12)
	}
	if r.Float64() < 0.1 && p.kind == maillog.ByLogin { // a new phone with another provider
		p.mobile = append(p.mobile, w.client())
	}
}

// at is a time on a day.
func (w *world) at(day int, hour float64) time.Time {
	return w.from.Add(time.Duration(day)*24*time.Hour + time.Duration(hour*float64(time.Hour)))
}

// mail adds a message.
func (w *world) mail(p *someone, t time.Time, client netip.Addr, to []uint64, fails float64, evil bool) {
	w.message++
	queue := binary.BigEndian.AppendUint64(nil, w.message)
	if p.kind == maillog.ByLogin {
		w.records = append(w.records, record{Outgoing: maillog.Outgoing{Time: t, Client: client, Name: []byte(p.name)}, who: p, login: true, evil: evil})
	}
	for i, x := range to {
		o := maillog.Outgoing{
			Time: t.Add(time.Duration(i) * 50 * time.Millisecond), Writer: p.kind, Name: []byte(p.name), Client: client, Queue: queue, Message: w.message * 0xff51afd7ed558ccd,
			To: x, Domain: x >> 60, Result: maillog.Sent, Tool: p.tool(w, evil),
		}
		if w.r.Float64() < fails {
			o.Result = maillog.Bounced
		}
		if w.outage != 0 && int(t.Sub(w.from)/(24*time.Hour)) == w.outage && o.Domain < 4 {
			o.Result = maillog.Bounced
		}
		if o.Result == maillog.Sent && w.r.Float64() < 0.03 {
			o.Result = maillog.Deferred
			w.records = append(w.records, record{Outgoing: o, who: p, evil: evil})
			o.Time, o.Result = o.Time.Add(10*time.Minute), maillog.Sent
		}
		w.records = append(w.records, record{Outgoing: o, who: p, evil: evil})
	}
}

// tool is the program that he writes with.
func (p *someone) tool(w *world, evil bool) uint16 {
	if evil {
		return p.attack.tool
	}
	return p.tools[min(int(w.r.ExpFloat64()), len(p.tools)-1)]
}

func (p *someone) client(w *world, day int) netip.Addr {
	switch {
	case len(p.homes) == 0:
		return netip.Addr{}
	case day >= p.away[0] && day < p.away[1]:
		return p.abroad[(day-p.away[0])*len(p.abroad)/(p.away[1]-p.away[0])]
	case len(p.mobile) > 0 && w.r.Float64() < 0.3:
		return p.mobile[w.r.IntN(len(p.mobile))]
	}
	a := p.homes[min(int(w.r.ExpFloat64()), len(p.homes)-1)]
	if p.kind == maillog.ByAddress {
		return a
	}
	b := a.As4()
	if b[3]%2 == 0 { // a provider who gives a new address each day
		b[2] += byte(day * 37)
	}
	return netip.AddrFrom4(b)
}

// someTo draws the recipients of a usual message.
func (p *someone) someTo(w *world) (to []uint64) {
	for range 1 + w.poisson(p.copies*w.r.Float64()) {
		if w.r.Float64() < p.strange {
			x := w.address()
			to = append(to, x)
			if w.r.Float64() < 0.3 {
				p.friends = append(p.friends, x)
			}
		} else {
			to = append(to, p.friends[int(float64(len(p.friends))*math.Pow(w.r.Float64(), 2))])
		}
	}
	return to
}

// live returns all records of a day in their order.
func (w *world) live(day int) []record {
	w.records = w.records[:0]
	for _, p := range w.people {
		if day < p.starts {
			continue
		}
		if p.kind == maillog.ByLogin && w.reads { // his programs look for mail
			for range 4 {
				w.records = append(w.records, record{Outgoing: maillog.Outgoing{Time: w.at(day, p.begins+p.lasts*w.r.Float64()), Client: p.client(w, day)}, who: p, login: true})
			}
		}
		share := 1.0
		if wd := w.at(day, 0).Weekday(); wd == time.Sunday || wd == time.Saturday {
			share = p.weekend
		}
		for range w.poisson(p.daily * share * w.between(0.3, 2)) {
			w.mail(p, w.at(day, p.begins+p.lasts*w.r.Float64()), p.client(w, day), p.someTo(w), p.fails, false)
		}
		if p.every > 0 && (day+p.every-p.starts%p.every)%p.every == 0 {
			for i := range p.list {
				if w.r.Float64() < p.churn {
					p.list[i] = w.address()
				}
			}
			w.mailing(p, day, p.list, p.fails)
		}
		if n := p.special[day]; n > 0 {
			known := min(int(float64(n)*w.r.Float64()), len(p.friends))
			to := append(slices.Clone(p.friends[:known]), w.addresses(n-known)...)
			w.r.Shuffle(len(to), func(i, j int) { to[i], to[j] = to[j], to[i] })
			w.mailing(p, day, to, p.oldFails)
		}
		w.strike(p, day)
	}
	slices.SortStableFunc(w.records, func(a, b record) int { return a.Time.Compare(b.Time) })
	return w.records
}

// mailing sends to many, in one message or in one for each.
func (w *world) mailing(p *someone, day int, to []uint64, fails float64) {
	t, client := w.at(day, p.begins+min(p.lasts, 12)*w.r.Float64()), p.client(w, day)
	if w.r.Float64() < 0.5 {
		for len(to) > 0 {
			n := min(len(to), 100)
			w.mail(p, t, client, to[:n], fails, false)
			to, t = to[n:], t.Add(time.Minute)
		}
		return
	}
	for _, x := range to {
		w.mail(p, t, client, []uint64{x}, fails, false)
		t = t.Add(time.Second)
	}
}

// hack lets somebody else use an account from a day on.
func (w *world) hack(p *someone, kind string, day int) {
	a := &attack{kind: kind, most: 400, tool: uint16(1 + w.r.IntN(1<<16-1)), day: day, hour: 24 * w.r.Float64(), perHour: w.between(50, 3000), size: 1, fails: w.between(0.15, 0.5), networks: 1}
	switch kind {
	case "botnet":
		a.networks = 3 + w.r.IntN(100)
	case "slow":
		a.perHour, a.nights, a.hour = 30, true, 0
	case "one message":
		a.size = 500
	case "one provider":
		a.fails = w.between(0.02, 0.15)
	case "form":
		a.networks, a.tool = 0, p.tools[0] // it is the same program that sends
	case "own computer":
		a.networks = 0
	case "own program":
		a.networks, a.most, a.perHour, a.tool = 0, 3000, w.between(300, 3000), p.tools[0]
	}
	p.attack = a
}

func (w *world) strike(p *someone, day int) {
	a := p.attack
	if a == nil || day < a.day || day > a.day+1 {
		return
	}
	from := w.clients(a.networks)
	until := a.hour + 8
	if a.nights {
		until = 5
	}
	n := 0
	for t := a.hour; t < until && n < a.most; t += w.r.ExpFloat64() / a.perHour {
		client := p.client(w, -1)
		if len(from) > 0 {
			client = from[w.r.IntN(len(from))]
		}
		to := w.addresses(a.size)
		if a.stolen != nil {
			to = []uint64{a.stolen[w.r.IntN(len(a.stolen))]}
		}
		w.mail(p, w.at(day, t), client, to, a.fails, true)
		n++
	}
}

// other gives people habits that nobody looked at while the numbers of the model were chosen.
func (w *world) other(p *someone) {
	r := w.r
	p.strange, p.copies, p.fails, p.oldFails = w.between(0.02, 0.3), w.between(0.01, 1), w.between(0.002, 0.03), w.between(0.005, 0.06)
	switch r.IntN(10) {
	case 0:
		p.habit, p.daily = "teacher", w.between(0.5, 6) // writes to all parents of a class, and to those of a new one
		for range 3 {
			p.special[r.IntN(w.days)] = 20 + r.IntN(70)
		}
	case 1:
		p.habit, p.daily, p.every, p.list = "club", w.between(0.2, 3), 10+r.IntN(20), w.addresses(40+r.IntN(400))
		p.churn = 0.02
	case 2:
		p.habit, p.daily, p.strange, p.weekend, p.begins, p.lasts = "support", w.between(20, 200), 0.4+0.5*r.Float64(), 1, 0, 24
	case 3:
		p.habit, p.daily, p.strange, p.fails = "recruiter", w.between(5, 60), 0.6+0.3*r.Float64(), w.between(0.03, 0.1)
	case 4:
		p.habit, p.mobile = "commuter", w.clients(4+r.IntN(4))
	case 5:
		p.habit, p.begins, p.lasts, p.weekend = "shifts", 0, 24, 1
	case 6:
		p.habit, p.away, p.abroad = "vpn", [2]int{r.IntN(5), w.days}, w.clients(8+r.IntN(20)) // it comes out in another country every few days
	case 7:
		p.habit, p.starts = "newcomer", r.IntN(w.days)
		p.strange = 0.8
	case 8:
		p.habit, p.kind, p.name, p.homes, p.mobile = "ticket system", maillog.ByProgram, "app-"+p.name, nil, nil
		p.daily, p.strange, p.copies, p.fails, p.begins, p.lasts = w.between(5, 400), 0.3+0.6*r.Float64(), 0.5, w.between(0.01, 0.05), 0, 24
	default:
		p.habit, p.daily = "organizer", w.between(1, 20)
		p.special[r.IntN(w.days)] = int(w.between(30, 1000))
	}
}
