package trials

import (
	"maps"
	"math"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const (
	smtp = 25
	imap = 143
	day  = 24 * time.Hour
)

// A host is a Schedule with a simulated clock, packet filter and state file.
type host struct {
	t        *testing.T
	schedule *Schedule
	now      time.Time
	state    map[string][]byte
	clients  int

	offers  map[netip.AddrPort]Offer     // the latest one for each address and local port
	grants  map[Connection]time.Duration // 0 if revoked
	started []Start
	closed  []netip.Prefix
	passed  []netip.Addr
}

func newHost(t *testing.T) *host {
	return &host{
		t:        t,
		schedule: New(1),
		now:      t0,
		state:    map[string][]byte{},
		offers:   map[netip.AddrPort]Offer{},
		grants:   map[Connection]time.Duration{},
	}
}

// applyChanges passes the changes of the schedule to the filter, and returns them.
func (h *host) applyChanges() Changes {
	changes := h.schedule.TakeChanges()
	for _, o := range changes.Offers {
		h.offers[netip.AddrPortFrom(o.Addr, o.Port)] = o
	}
	for _, g := range changes.Grants {
		h.grants[g.Connection] = g.Duration
	}
	h.started = append(h.started, changes.Started...)
	h.closed = append(h.closed, changes.Closed...)
	return changes
}

// wait advances the clock and calls Expire.
func (h *host) wait(d time.Duration) { h.waitUntil(h.now.Add(d)) }

func (h *host) waitUntil(now time.Time) {
	h.now = now
	passed := h.schedule.Expire(now, now, func(Connection) bool { return true })
	h.passed = append(h.passed, passed...)
	h.applyChanges()
}

func (h *host) save() { maps.Copy(h.state, save(h.schedule)) }

func (h *host) restart() {
	h.t.Helper()
	h.save()
	h.schedule = New(1)
	if err := h.schedule.Restore(func(name string) []byte { return h.state[name] }); err != nil {
		h.t.Fatalf("Restore: %v", err)
	}
}

// A profile describes a client and the terms of its block.
type profile struct {
	past  Past
	block Block
}

var (
	unknown = profile{}
	listed  = profile{block: Block{IsListing: true, NeedsNoRetry: true}}
	sender  = profile{Past{HadMail: true}, Block{HasDelivered: true}}
	user    = profile{Past{HadLogin: true}, Block{AllPorts: true}}

	// These are blocked for brute force.
	guesser        = profile{block: Block{AllPorts: true, NeedsLogin: true}}
	office         = profile{Past{HadLogin: true}, guesser.block}
	officeWithMail = profile{Past{true, true}, Block{AllPorts: true, NeedsLogin: true, HasDelivered: true}}
)

// A blockedClient is a client of a host.
type blockedClient struct {
	*host
	profile
	lastPort uint16
}

// addClient returns another client, which is blocked for three days from t0.
func (h *host) addClient(p profile) *blockedClient {
	h.clients++
	p.block.Client = clientNumber(h.clients)
	p.block.Prefix = p.block.Client
	p.block.Since = t0
	p.block.Until = t0.Add(3 * day)
	return &blockedClient{host: h, profile: p}
}

// clientAfter returns the first client of a new host, some time after the start of its block.
func clientAfter(t *testing.T, p profile, d time.Duration) *blockedClient {
	c := newHost(t).addClient(p)
	c.wait(d)
	return c
}

// inTrial returns a client that has just started its first ordinary trial.
func inTrial(t *testing.T, p profile) *blockedClient {
	t.Helper()
	c := newHost(t).addClient(p)
	c.waitUntil(c.status().Next)
	c.connect(smtp)
	return c
}

// inDailyTrial returns a client that has just started its first daily trial.
func inDailyTrial(t *testing.T, p profile) *blockedClient {
	t.Helper()
	c := clientAfter(t, p, firstDailyDelay)
	c.connect(smtp)
	return c
}

func (c *blockedClient) newConnection(port uint16) Connection {
	c.lastPort++
	conn := Connection{Peer: netip.AddrPortFrom(c.block.Client.Addr(), c.lastPort), Port: port}
	if port == imap {
		conn.Service = maillog.ServiceMailbox
	}
	return conn
}

// admit reports a connection attempt, and returns the offer that answers it.
func (c *blockedClient) admit(conn Connection, isOpen bool) Offer {
	c.schedule.Admit(&c.block, c.past, conn, isOpen, c.now)
	offers := c.applyChanges().Offers
	return offers[len(offers)-1]
}

func (c *blockedClient) sendSYN(port uint16) Offer { return c.admit(c.newConnection(port), false) }

// connect opens a connection, for which the client must get an offer.
func (c *blockedClient) connect(port uint16) Connection {
	c.t.Helper()
	conn := c.newConnection(port)
	if c.admit(conn, false).Count == 0 {
		c.t.Fatalf("%v after its block, %v got no offer for port %d, want one", c.now.Sub(t0), c.block.Client, port)
	}
	c.admit(conn, true)
	return conn
}

// disconnect ends all connections of the client.
func (c *blockedClient) disconnect() {
	for _, conn := range c.granted() {
		c.schedule.Release(c.block.Client, conn, c.now)
	}
	c.applyChanges()
}

// granted returns the connections of the client that pass the filter.
func (c *blockedClient) granted() (list []Connection) {
	for conn, duration := range c.grants {
		if duration > 0 && c.block.Client.Contains(conn.Peer.Addr()) {
			list = append(list, conn)
		}
	}
	return list
}

// offered returns the number of further connections that the filter would accept from the client.
func (c *blockedClient) offered() (n int) {
	for _, o := range c.offers {
		if c.block.Client.Contains(o.Addr) {
			n += o.Count
		}
	}
	return n
}

func (c *blockedClient) offend(offences ...Offence) {
	for _, o := range offences {
		c.schedule.Charge(&c.block, o, c.now)
	}
	c.applyChanges()
}

// pass reports whether an event passes the client's trial.
func (c *blockedClient) pass(e maillog.Event) bool {
	defer c.applyChanges()
	return c.schedule.Pass(&c.block, &e, c.now)
}

func (c *blockedClient) lift() {
	c.schedule.RecordLift(&c.block, c.past, c.now)
	c.applyChanges()
}

// blockAgain starts another block of three days. Before the end of a lifted block, that is a relapse.
func (c *blockedClient) blockAgain() {
	c.block.Since = c.now
	c.block.Until = c.now.Add(3 * day)
}

func (c *blockedClient) status() Status { return c.schedule.Status(&c.block, c.past, c.now) }

// pause returns the time until the next ordinary trial.
func (c *blockedClient) pause() time.Duration { return c.status().Next.Sub(c.now) }

// pauseFor returns the pause of a client that has spent some points.
func pauseFor(points float64) time.Duration {
	return time.Duration(float64(basePause) * math.Exp2(points/Budget))
}

var (
	message = maillog.Event{Kind: maillog.Delivered}
	login   = maillog.Event{Kind: maillog.AuthSuccess}
)

// offence returns an offence that has added points to the score. Its recipient or login name is always the same.
func offence(kind maillog.Kind, points float64, options ...func(*Offence)) Offence {
	o := Offence{Event: &maillog.Event{Kind: kind, User: 1 << 32, Count: 1}, Points: points}
	for _, apply := range options {
		apply(&o)
	}
	return o
}

func failedLogin(options ...func(*Offence)) Offence {
	return offence(maillog.AuthFailure, 0, options...)
}

// These are the options of an offence.
func repeated(o *Offence)     { o.IsRepeat = true }
func deferred(o *Offence)     { o.Temporary = true }
func newName(o *Offence)      { o.Login = score.NewLogin }
func noName(o *Offence)       { o.User = 0 }
func ofAccount(o *Offence)    { o.IsAccount = true }
func onSubmission(o *Offence) { o.Submission = true }
func unchecked(o *Offence)    { o.PasswordUnchecked = true }

func times(n int, o Offence) []Offence { return slices.Repeat([]Offence{o}, n) }

func check[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}
